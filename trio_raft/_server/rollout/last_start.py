"""This module stores the build of a member's last start, so that the next start knows whether it is a deploy.

The file is ``build.notes``.  A start writes it once the node listens, so a refused start leaves it unchanged.  Its one
record is ``[build]``, or ``[build, replaced build, last index, date]`` until a leader has dealt with that start.

House rule: the file may be missing, so neither a damaged one nor a full disk stops a start.
"""

from contextlib import suppress

import attrs

from trio_raft._errors import RaftError
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.notes import NotesFile
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ChangedStart

NOTES_NAME = "build"


class LastStartFile:
    """Reads and writes what a member with ``build`` knows of its start."""

    def __init__(self, notes: NotesFile, build: str, environment: Environment) -> None:
        self._notes = notes
        self._build = build
        self._environment = environment
        self._on_disk: list[object] = []

    async def load(self, last_index: LogIndex) -> ChangedStart | None:
        """The start that has changed the build: this one, or an earlier one that no leader has dealt with."""
        replaced = ""
        with suppress(RaftError, ValueError, TypeError):
            [(build, *start)] = await self._environment.run_blocking(Worker.JOURNAL, self._notes.read)
            if build == self._build:
                earlier = ChangedStart(*start) if start else None
                self._on_disk = [build, *start]
                return earlier
            replaced = build
        return ChangedStart(replaced, last_index, self._environment.clock.wall_time())

    async def save(self, start: ChangedStart | None) -> None:
        record: list[object] = [self._build, *(attrs.astuple(start) if start else ())]
        if record != self._on_disk:
            with suppress(RaftError):
                await self._environment.run_blocking(Worker.PREPARE, self._notes.replace, [record])
                self._on_disk = record
