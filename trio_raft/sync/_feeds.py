"""A node's events, as an iterator that blocks."""

import trio

from trio_raft._bridge.feed import Feed
from trio_raft._runtime import event_hub
from trio_raft._types.event import Event
from trio_raft.sync._caller import Caller


class EventReceiver(Feed[Event]):
    """The events of one node.  The iteration ends when the node is closed."""

    def __init__(self, caller: Caller, inner: event_hub.EventReceiver, seconds: float | None) -> None:
        super().__init__(caller, self._receive, seconds)
        self._inner = inner

    @property
    def dropped(self) -> int:
        """Events that this reader lost because its buffer was full."""
        return self._inner.dropped

    def __next__(self) -> Event:
        try:
            return super().__next__()
        except trio.EndOfChannel:
            raise StopIteration from None
        except trio.ClosedResourceError:
            pass
        # The node publishes nothing any more.  Its last events say why it has ended.
        try:
            return self._inner.receive_nowait()
        except (trio.EndOfChannel, trio.WouldBlock, IndexError):
            raise StopIteration from None

    async def _receive(self) -> Event:
        return self._inner.receive_nowait() if self._seconds == 0 else await self._inner.receive()
