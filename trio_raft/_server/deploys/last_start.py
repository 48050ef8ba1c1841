"""This module stores the build of a member's last start, so that the next start knows whether it brings an edit.

The file also has the builds behind *unnamed* entries, whose leader has not named its build in the log.  Those are the
entries before format 6, and those of a class without hashes, or with too many.  Each start assigns the new ones to the
build of the last start.

The file is ``code-hashes-2.notes``.  A start writes it once the node listens, so a refused start leaves it unchanged.
It has one record, in the layout of release 0.19.0::

    [state version, hashes, is certain, accepted, [[[key, last entry], ...], {key: build}], unknown through]

Release 0.18.0 has written only the first three fields.

House rule: the file may be missing, so neither a damaged one nor a full disk stops a start.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from trio_raft._errors import RaftError
from trio_raft._runtime.environment import Worker
from trio_raft._server.deploys.builds import Build, BuildRange, CodeHash
from trio_raft._server.notes import CODE_NOTES, NotesFile
from trio_raft._types.entry import LogIndex

if TYPE_CHECKING:
    from trio_raft._server.machine.stored_data import StoredData
    from trio_raft._server.raft.core.server import Server

_OWN_KEY = "through "
"""Begins the keys that this release writes.  Those of 0.19.0 are fingerprints, and it ends a range only at an edit."""


class LastStart(NamedTuple):
    """What a member knows about its earlier starts."""

    build: Build = Build()
    is_certain: bool = True
    """Is ``build`` that of the very last start?  If that start had no hashes, it is that of an earlier one."""
    ends: tuple[tuple[str, LogIndex], ...] = ()
    """For each range of unnamed entries, oldest first: its key in ``builds``, and its last entry."""
    builds: Mapping[str, Build] = {}
    unknown_through: int | None = None
    """The end of the log when this file was begun.  Any build may have logged the unnamed entries up to there."""

    @classmethod
    def of(cls, plain: Any) -> "LastStart":
        """Rebuild the record that msgpack has decoded.  Raises ValueError and TypeError."""
        state_version, methods, is_certain, *later = plain
        absent: Any = (), ((), {}), None
        accepted, (ends, builds), unknown_through = later or absent
        return cls(
            Build.of((state_version, methods, accepted)),
            is_certain,
            tuple((key, last) for key, last in ends),
            {key: Build.of(each) for key, each in dict(builds).items()},
            unknown_through,
        )

    @property
    def plain(self) -> object:
        state_version, methods, accepted = self.build
        return state_version, methods, self.is_certain, accepted, (self.ends, self.builds), self.unknown_through

    def ranges(self, own: Build) -> list[BuildRange]:
        """The ranges of unnamed entries.  0.19.0 may have only a build's fingerprint, which ``own`` must then match."""
        unknown = Build(own.state_version, dict.fromkeys(own.names, CodeHash(0, 0)))
        builds = {own.fingerprint: own, **self.builds}
        return [BuildRange(last, builds.get(key, unknown), not key.startswith(_OWN_KEY)) for key, last in self.ends]

    def assigning(self, build: Build, *, through: LogIndex, log_base: LogIndex) -> "LastStart":
        """Give ``build`` the entries after the last range, and forget the ranges that the log has dropped."""
        ends = [(key, last) for key, last in self.ends if last >= log_base]
        builds = dict(self.builds)
        if build.methods and through > (ends[-1][1] if ends else 0):
            if ends and ends[-1][0].startswith(_OWN_KEY) and builds.get(ends[-1][0]) == build:
                ends.pop()
            ends.append((f"{_OWN_KEY}{through}", through))
            builds[ends[-1][0]] = build
        return self._replace(ends=tuple(ends), builds={key: builds[key] for key, _ in ends if key in builds})

    def with_hashes_of(self, own: Build) -> "LastStart":
        """Give each unedited build the hashes of ``own``, whose generation may be newer."""

        def renewed(build: Build) -> Build:
            return build._replace(methods=own.methods) if own.methods and build.has_hashes_of(own) else build

        builds = {key: renewed(each) for key, each in self.builds.items()}
        return self._replace(build=renewed(self.build), builds=builds)


class LastStartFile:
    """Reads and writes a member's ``LastStart``."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self._file: NotesFile | None = None
        self._on_disk = LastStart()
        self.value = LastStart()

    async def load(self, stored: "StoredData", own: Build, *, unnamed_through: LogIndex) -> LastStart:
        """Read the file, and assign the new unnamed entries.  ``own`` is the build that starts now."""
        server = self._server
        self._file = stored.notes(CODE_NOTES)
        with suppress(RaftError, ValueError, TypeError):
            [plain] = await server.environment.run_blocking(Worker.JOURNAL, self._file.read)
            self._on_disk = LastStart.of(plain)
        last = self._on_disk.with_hashes_of(own)
        if last.unknown_through is None:
            last = last._replace(unknown_through=server.state.log.last_index)
        if server.is_paused:  # No commands follow, so a follower that lacks the later entries may get them.
            unnamed_through = min(unnamed_through, server.state.configuration.paused_at)
        self.value = last.assigning(last.build, through=unnamed_through, log_base=server.state.log.base_index)
        return self.value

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
        self.value = self.value.assigning(self._server.deploys.build, through=log.last_index, log_base=log.base_index)
        await self.save()

    async def forget(self) -> None:
        """Let the next start's build be no edit of this one.  Nothing more is saved until then."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(RaftError):
                await self._server.environment.run_blocking(Worker.PREPARE, file.clear)
