"""The statements that have failed here although the class was not ahead of the cluster's version.

If a later class fails at one of them, the earlier one has not accepted that entry either.  So the failure stays a
rejection (``guards.py``), and a migration that adds a forgotten table halts nobody.

House rule: a failure that is not known counts as new.
"""

import zlib
from contextlib import suppress
from typing import TYPE_CHECKING

from trio_raft._errors import RaftError

if TYPE_CHECKING:
    from trio_raft._server.core.notes import Notes

NOTES_NAME = "failures"

MOST_FAILURES = 100
"""Of one version."""


class OldFailures:
    """Of one member.  Its methods block, and never raise."""

    def __init__(self, notes: "Notes") -> None:
        self._notes = notes
        self._known: set[tuple[int, int]] = set()
        with suppress(RaftError):
            self._known = set(notes.read())

    def has(self, version: int, method: str, sql: str) -> bool:
        return _key(version, method, sql) in self._known

    def add(self, version: int, method: str, sql: str) -> None:
        """Forgets those of other versions."""
        known = {each for each in self._known if each[0] == version}
        if len(known) < MOST_FAILURES and not self.has(version, method, sql):
            self._known = {*known, _key(version, method, sql)}
            with suppress(RaftError):
                self._notes.replace(sorted(self._known))


def _key(version: int, method: str, sql: str) -> tuple[int, int]:
    return version, zlib.crc32(f"{method} {sql}".encode(errors="replace"))
