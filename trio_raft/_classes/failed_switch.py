"""Lets a member remember that the trial run of a migration has failed (``_server/deploys/switch_trial.py``).

No leader tries again while a member remembers, unless the operator asks.  Otherwise a leader with a corrected
``switch_version`` would switch while the others still have the faulty one.  A cluster's sole node tries at each start.

House rule: a member forgets when it starts with other migrations, so the deploy after a rollback is a new attempt.
A class has no scripts that would show a correction, so its member forgets at each start.
"""

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from trio_raft._calls.versions import FailedSwitch
from trio_raft._errors import RaftError, one_line
from trio_raft._types.entry import LogIndex

if TYPE_CHECKING:
    from trio_raft._server.notes import NotesFile

NOTES_NAME = "failed-switch"

RECORD = b"switch failed "
"""The prefix of the no-op entry that records a failed migration.  The migrations' hash and the error follow."""

MAX_PROBLEM_CHARS = 300
"""The most characters of a failed migration's error that are written to the Raft log."""


def record_of_failure(scripts: str, problem: str) -> bytes:
    return RECORD + f"{scripts} {one_line(problem, longest=MAX_PROBLEM_CHARS)}".encode(errors="replace")


class FailureMemory:
    """Remembers a failed migration in a member's data directory, if that member has the same migrations.

    ``scripts`` is the hash of these migrations.  The methods block, and never raise.
    """

    def __init__(self, notes: "NotesFile", scripts: str, *, outlasts_restart: bool) -> None:
        self._notes = notes
        self._scripts = scripts
        self._read_through = 0
        """The log index of the newest failure seen, so that a replay of the log does not record it again."""
        self.failure: FailedSwitch | None = None
        saved = []
        with suppress(RaftError):
            saved = notes.read()
        for index, failed_scripts, problem in saved:
            self._note(index, failed_scripts if outlasts_restart else "", problem)
            if failed_scripts and self.failure is None:
                self._save()

    def note_record(self, index: LogIndex, data: bytes) -> None:
        if index > self._read_through:
            scripts, _, problem = data.removeprefix(RECORD).decode(errors="replace").partition(" ")
            self._note(index, scripts, problem)
            self._save()
            if self.failure is not None:
                logging.getLogger("trio_raft").error("%s. %s", self.failure.text, self.failure.remedy)

    def _note(self, index: LogIndex, scripts: str, problem: str) -> None:
        self._read_through = index
        self.failure = FailedSwitch(index, problem) if scripts == self._scripts else None

    def _save(self) -> None:
        kept = ("", "") if self.failure is None else (self._scripts, self.failure.problem)
        with suppress(RaftError):  # The other members remember, too.
            self._notes.replace([(self._read_through, *kept)])
