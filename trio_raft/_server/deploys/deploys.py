"""This module holds what a running node knows about builds.  The rest of the node reaches it as ``Server.deploys``."""

from collections.abc import Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, NoReturn

import trio

from trio_raft._errors import ConfigurationError
from trio_raft._server.deploys.builds import Build, BuildRange
from trio_raft._server.deploys.last_start import LastStartFile
from trio_raft._server.deploys.logged_builds import LoggedBuilds
from trio_raft._server.deploys.old_calls import OldCallGuard
from trio_raft._server.deploys.peers import Peers

if TYPE_CHECKING:
    from trio_raft._server.raft.core.server import Server


class Deploys:
    """This node's build, and the guards around it.  They object to nothing until ``edits.check_start`` has run."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self.build = Build()
        self.last_start = LastStartFile(server)
        self.logged = LoggedBuilds(server)
        self.began_unedited = False
        """Did this build await a conversion at its start, and was it known to have no edit beside that?"""
        self._logged_at_start: Sequence[BuildRange] = ()
        """The builds in the log at the start.  A snapshot may have covered their terms since."""
        self.old_calls = OldCallGuard(server, self.logged)
        self.peers = Peers(server)
        self.error: ConfigurationError | None = None
        """Why this node must stop."""
        self._must_stop = trio.Event()

    def stop(self, error: ConfigurationError) -> None:
        """End the node, or its start, with ``error``."""
        self.error = error
        self._must_stop.set()

    async def run(self) -> NoReturn:
        """Wait until this node must stop, and then raise ConfigurationError."""
        while self.error is None:
            await self._must_stop.wait()
        await self._server.host.note_refusal(is_over=False)
        if not self._server.state.log.last_index:  # This build has run nothing.
            await self.last_start.forget()
        raise self.error

    def note_log_at_start(self) -> None:
        """Call this once ``build`` is set, and ``logged`` has read the log."""
        self._logged_at_start = self.logged.ranges()
        self.began_unedited = bool(self._server.versions.tables.converts_from) and not self.converts_from

    def unguarded_edits(self) -> dict[str, int]:
        """The commands and hooks that are edited or new without a branch, each with the version that it may expect.

        That is the version of the last build that has edited it.  None of these versions is in force.
        """
        tables = self._server.versions.tables.converts_from
        expected: dict[str, int] = {}
        for earlier, build in pairwise(reversed([self.build, *self.logged.replaced_by(self.build)])):
            edit = build.conflict_with(earlier)
            added = [name for name, each in build.methods.items() if name not in earlier.methods and not each.branches]
            names = {*added, *(edit.names if edit else ())} - self._unedited(build, max(earlier.state_version, tables))
            expected |= dict.fromkeys(names, build.state_version)
        return expected

    @property
    def converts_from(self) -> int:
        """``Tables.converts_from``, or 0 if this build is known to bring no edit beside that conversion.

        It then differs from another build only by other deploys, such as one that has missed a member.
        """
        version = self._server.versions.tables.converts_from
        if not version or not (earlier := self._builds_of(version)):
            return version
        edits = {name for each in earlier if (edit := self.build.conflict_with(each)) for name in edit.names}
        is_unedited = not self.build.conflict_with(earlier[-1]) or edits <= self._unedited(self.build, version)
        return 0 if is_unedited else version

    def _unedited(self, build: Build, version: int) -> set[str]:
        """The commands and hooks of ``build`` whose very code a leader of this version has had."""
        return {name for each in self._builds_of(version) for name in build.alike(each.methods)}

    def _builds_of(self, version: int) -> list[Build]:
        """The builds of this version that have led, oldest first, from the last that had to wait for it.

        One that has waited earlier may have had another migration, which was taken back.
        """
        ranges = (*self._logged_at_start, *self.logged.ranges())
        found = [each for each in ranges if each.build.methods and each.build.state_version == version]
        first = max((number for number, each in enumerate(found) if each.began_ahead), default=0)
        return [each.build for each in found[first:]]

    async def on_refused_replay(self, last: int) -> None:
        """The replay up to entry ``last`` differs.  If this build was only assumed to have logged it, it has not."""
        if last <= (self.last_start.value.unknown_through or 0) and not self.old_calls.old_through:
            await self.last_start.forget()
