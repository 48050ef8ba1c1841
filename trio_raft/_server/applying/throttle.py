"""The apply task sometimes pauses before its next batch, although entries are waiting.  The reasons are all here."""

from trio_raft._server.raft.core.server import Server


class ApplyThrottle:
    """The pause that the apply task takes before its next batch.  A batch is synchronous, so it cannot sleep itself."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.seconds = 0.0
        """The length of the pending pause; 0 if the next batch may begin at once."""

    def after_blocking(self, seconds: float) -> None:
        """Request a pause that lets heartbeats pass, after a call blocked the event loop for ``seconds`` (K1)."""
        self.seconds = min(seconds / 10, self._server.config.timeouts.heartbeat_interval / 4)

    def for_disk_space(self) -> None:
        """Request a pause before retrying the next entry, whose note could not be written to the full disk."""
        self.seconds = self._server.config.timeouts.heartbeat_interval

    def to_gather(self, seconds: float) -> None:
        """Request a pause in which entries accumulate into a larger batch, while no caller waits for them."""
        self.seconds = max(self.seconds, seconds)

    async def pause(self) -> None:
        """Sleep for the requested pause, and clear the request."""
        await self._server.environment.clock.sleep(self.seconds)
        self.seconds = 0.0
