"""A feed is an iterator that blocks a plain thread, and whose items come from Trio's thread.

House rule: an item is kept on this side in the step in which it is taken, so a timeout or Ctrl-C skips nothing.
"""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Generic, Protocol, Self, TypeVar

import trio

from trio_raft._bridge.blocking import ANSWER_SECONDS, nothing_came
from trio_raft._bridge.thread import Block, Bridge
from trio_raft._errors import without_catcher
from trio_raft._runtime.environment import TrioClock

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

BLOCK_ENDED = "the block of this subscription has ended"

ERROR_SECONDS = 1.0
"""How long a fetch's error waits for a reader.  Then the fetch is retried, because the outage may be over."""


class FeedCaller(Protocol):
    """How a blocking iterator makes its calls to a node or a client.  ``sync/_caller.py`` describes each method."""

    bridge: Bridge

    def ask(self, timeout: float | None, function: Callable[[], Awaitable[T]]) -> T: ...

    def wait(
        self, timeout: float | None, function: Callable[[], Awaitable[T]], is_ready: Callable[[], object]
    ) -> T: ...

    def soon(self, function: Callable[[], object]) -> None: ...


class Batches(Protocol[T_co]):
    """A ``trio_raft.Subscription``, as the bridge uses it."""

    async def _next_batch(self) -> Sequence[T_co]: ...


Subscribe = Callable[[], AbstractAsyncContextManager[Batches[T]]]


class Feed(Generic[T]):
    """A blocking iterator.  You may go on after a timeout.  If threads share it, each item goes to one of them."""

    def __init__(self, caller: FeedCaller, take: Callable[[], Awaitable[T]], seconds: float | None) -> None:
        """``take`` fetches one item.  If ``seconds`` is 0, it raises ``trio.WouldBlock`` where it would wait."""
        self._caller = caller
        self._take = take
        self._seconds = seconds
        self._turn = trio.Lock()
        self._kept: deque[T | Exception] = deque()
        """Items that were fetched but not yet returned; also errors, since an entry's error may be raised only once."""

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


class _SubscriptionFeed(Feed[T]):
    """Iterates over a subscription, which a task prefetches, so that timeouts cannot keep cancelling a slow fetch."""

    def __init__(self, caller: FeedCaller, seconds: float | None) -> None:
        super().__init__(caller, self._receive, seconds)
        self._sender, self._receiver = trio.open_memory_channel[Sequence[T] | Exception](0)
        self.is_closed = False

    def __next__(self) -> T:
        if self.is_closed:
            raise trio.ClosedResourceError(BLOCK_ENDED)
        return super().__next__()

    @asynccontextmanager
    async def filling(self, subscribe: Subscribe[T]) -> AsyncIterator[None]:
        """Subscribe, and prefetch messages during the block.  Runs on Trio; only a cancellation ends the block."""
        with self._receiver:
            async with subscribe() as subscription:
                self._kept.extend(await subscription._next_batch())  # noqa: SLF001
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._read_ahead, subscription)
                    yield

    async def _read_ahead(self, subscription: Batches[T]) -> None:
        while True:
            try:
                batch = await subscription._next_batch()  # noqa: SLF001
            except Exception as error:
                with TrioClock().move_on_after(ERROR_SECONDS):
                    await self._sender.send(without_catcher(error))
            else:
                await self._sender.send(batch)

    async def _receive(self) -> T:
        try:
            batch = self._receiver.receive_nowait() if self._seconds == 0 else await self._receiver.receive()
        except trio.ClosedResourceError:
            raise trio.ClosedResourceError(BLOCK_ENDED) from None
        if isinstance(batch, Exception):
            raise batch
        self._kept.extend(batch[:-1])
        return batch[-1]


@contextmanager
def subscribed(caller: FeedCaller, subscribe: Subscribe[T], seconds: float | None) -> Iterator[Feed[T]]:
    """Subscribe in Trio's thread, and yield a blocking iterator.  The exit never waits, even for a hung node."""
    feed = _SubscriptionFeed[T](caller, seconds)
    block = Block(caller.bridge, partial(feed.filling, subscribe), interrupt=bool)
    try:
        caller.ask(ANSWER_SECONDS if seconds == 0 else seconds, block.enter)
        yield feed
    finally:
        feed.is_closed = True
        with suppress(trio.ClosedResourceError):
            caller.soon(block.cancel)
