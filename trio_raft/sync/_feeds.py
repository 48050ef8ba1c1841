"""A node's changes and events, as iterators that block.

House rule: an item is kept on this side in the step in which it is taken, so a timeout or Ctrl-C skips nothing.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Generic, Self, TypeVar

import trio

from trio_raft._runtime import event_hub
from trio_raft._types.event import Event
from trio_raft.sync._caller import Caller
from trio_raft.sync._timeouts import nothing_came

T = TypeVar("T")


class Feed(Generic[T]):
    """An iterator.  You may go on after a timeout.  If threads share it, each item goes to one of them."""

    def __init__(self, caller: Caller, take: Callable[[], Awaitable[T]], seconds: float | None) -> None:
        """If ``seconds`` is 0, ``take`` raises ``trio.WouldBlock`` where it would wait."""
        self._caller = caller
        self._take = take
        self._seconds = seconds
        self._turn = trio.Lock()
        self._kept: deque[T | Exception] = deque()
        """What the node's thread has taken, and no caller has got.  An entry's error may come only once, too."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        item = self._next_kept()
        if isinstance(item, Exception):
            raise item
        return item

    def _next_kept(self) -> T | Exception:
        while True:
            with suppress(IndexError):  # Another thread may be quicker.
                return self._kept.popleft()
            self._caller.wait(self._seconds, self._fetch, is_ready=lambda: True)

    async def _fetch(self) -> None:
        async with self._turn:
            if self._kept:
                return
            try:
                self._kept.append(await self._take())
            except trio.WouldBlock:
                raise nothing_came(0) from None
            except trio.ClosedResourceError:
                raise
            except Exception as error:
                self._kept.append(error)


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
