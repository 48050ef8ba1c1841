"""This module holds what a running node knows about builds.  The rest of the node reaches it as ``Server.deploys``."""

from typing import TYPE_CHECKING, NoReturn

import trio

from trio_raft._errors import ConfigurationError
from trio_raft._server.deploys.builds import Build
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

    def unguarded_edits(self) -> frozenset[str]:
        """The commands and hooks that may expect a version that is not in force: edited or new, without a branch."""
        build = self.build
        earlier = self.logged.newest(below_version=build.state_version) if self._server.versions.is_ahead else Build()
        if not earlier.methods:
            return frozenset()
        edit = build.conflict_with(earlier)
        added = [name for name, each in build.methods.items() if name not in earlier.methods and not each.branches]
        return frozenset([*added, *(edit.names if edit else ())])

    async def on_refused_replay(self, last: int) -> None:
        """The replay up to entry ``last`` differs.  If this build was only assumed to have logged it, it has not."""
        if last <= (self.last_start.value.unknown_through or 0) and not self.old_calls.old_through:
            await self.last_start.forget()
