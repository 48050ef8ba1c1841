"""This module stores the build of a member's last start, so that the next start knows whether it brings an edit.

The file is ``code-hashes-2.notes``.  A start writes it once the node listens, so a refused start leaves it unchanged.
It has one record, of which release 0.18.0 has written only the first three fields::

    [state version, hashes, is certain, accepted, unnamed ranges, unknown through]

House rule: the file may be missing, so neither a damaged one nor a full disk stops a start.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from trio_raft._errors import RaftError
from trio_raft._legacy.hash_generation_2 import renewed, translated
from trio_raft._legacy.unnamed_ranges import UnnamedRanges
from trio_raft._runtime.environment import Worker
from trio_raft._server.deploys.builds import Build, CodeHashes
from trio_raft._server.notes import CODE_NOTES, NotesFile

if TYPE_CHECKING:
    from trio_raft._server.machine.stored_data import StoredData
    from trio_raft._server.raft.core.server import Server


class LastStart(NamedTuple):
    """What a member knows about its earlier starts."""

    build: Build = Build()
    is_certain: bool = True
    """Is ``build`` that of the very last start?  If that start had no hashes, it is that of an earlier one."""
    unnamed: UnnamedRanges = UnnamedRanges()
    """The builds behind the entries whose leader has not named its build in the log."""
    unknown_through: int | None = None
    """The end of the log when this file was begun.  Any build may have logged the unnamed entries up to there."""

    @classmethod
    def of(cls, plain: Any) -> "LastStart":
        """Rebuild the record that msgpack has decoded.  Raises ValueError and TypeError."""
        state_version, methods, is_certain, *later = plain
        absent: Any = (), ((), {}), None
        accepted, unnamed, unknown_through = later or absent
        return cls(Build.of((state_version, methods, accepted)), is_certain, UnnamedRanges.of(unnamed), unknown_through)

    @property
    def plain(self) -> object:
        build = self.build
        unnamed = self.unnamed.plain
        return build.state_version, build.marked_hashes, self.is_certain, build.accepted, unnamed, self.unknown_through


class LastStartFile:
    """Reads and writes a member's ``LastStart``."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self._file: NotesFile | None = None
        self._on_disk = LastStart()
        self.value = LastStart()

    async def load(self, stored: "StoredData", own: Build, hashes: CodeHashes) -> LastStart:
        """Read the file, and assign the new unnamed entries.  ``own`` is the build that starts now."""
        server = self._server
        log = server.state.log
        self._file = stored.notes(CODE_NOTES)
        with suppress(RaftError, ValueError, TypeError):
            [plain] = await server.environment.run_blocking(Worker.JOURNAL, self._file.read)
            self._on_disk = LastStart.of(plain)
        build, is_certain, unnamed, unknown_through = self._on_disk
        build = renewed(build, own, hashes)
        through = server.deploys.logged.unnamed_through
        if server.is_paused:  # No commands follow, so a follower that lacks the later entries may get them.
            through = min(through, server.state.configuration.paused_at)
        unnamed = unnamed.renewed(own, hashes).assigning(build, through=through, log_base=log.base_index)
        self.value = LastStart(
            build, is_certain, unnamed, log.last_index if unknown_through is None else unknown_through
        )
        [comparable] = translated([build], own, hashes)
        return self.value._replace(build=comparable)

    async def save(self) -> None:
        """Store this node's build and the ranges, unless the file has them."""
        own = self._server.deploys.build
        value = self.value._replace(build=own if own.methods else self.value.build, is_certain=bool(own.methods))
        if self._file is not None and value.build.methods and value != self._on_disk:
            with suppress(RaftError):
                await self._server.environment.run_blocking(Worker.PREPARE, self._file.replace, [value.plain])
                self._on_disk = value

    async def close_unnamed(self) -> None:
        """Assign the last unnamed entries to this node's build, now that a leader has named one.

        The next start may not see them behind a snapshot, but a recovery can go back to them.
        """
        log = self._server.state.log
        own = self._server.deploys.build
        unnamed = self.value.unnamed.assigning(own, through=log.last_index, log_base=log.base_index)
        self.value = self.value._replace(unnamed=unnamed)
        await self.save()

    async def forget(self) -> None:
        """Let the next start's build be no edit of this one.  Nothing more is saved until then."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(RaftError):
                await self._server.environment.run_blocking(Worker.PREPARE, file.clear)
