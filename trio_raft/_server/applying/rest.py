"""The apply task sometimes pauses before its next batch, although entries are waiting.  The reasons are all here."""

from trio_raft._server.raft.core.server import Server


class Rest:
    """This class holds the pause that a batch has asked for.  A batch cannot wait itself, because it is synchronous."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.seconds = 0.0
        """0 if the next batch may begin at once."""

    def after_blocking(self, seconds: float) -> None:
        """A call has blocked the event loop so long, and the next may too.  First let heartbeats pass (K1)."""
        self.seconds = min(seconds / 10, self._server.config.timeouts.heartbeat_interval / 4)

    def for_disk_space(self) -> None:
        """The disk has no room for a note that the next entry needs.  Try again later."""
        self.seconds = self._server.config.timeouts.heartbeat_interval

    def to_gather(self, seconds: float) -> None:
        """Nobody waits for this member.  So let entries gather, and apply more of them in one batch."""
        self.seconds = max(self.seconds, seconds)

    async def take(self) -> None:
        """Sleep for the pause, which is then over."""
        await self._server.environment.clock.sleep(self.seconds)
        self.seconds = 0.0
