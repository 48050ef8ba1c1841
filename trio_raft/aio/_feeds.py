"""A feed is an asynchronous iterator for asyncio, whose items come from Trio's thread."""

from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Generic, Self, TypeVar

import trio

from trio_raft._bridge.feed import BLOCK_ENDED
from trio_raft._bridge.from_asyncio import Portal
from trio_raft._calls.published import Message, State
from trio_raft._calls.subscription import Subscription

T = TypeVar("T")


class Feed(Generic[T]):
    """An async iterator over changes, events or messages, for one task at a time.  Cancelling loses no item."""

    def __init__(self, portal: Portal, inner: AsyncIterator[T]) -> None:
        self._portal = portal
        self._inner = inner
        self._kept: deque[T | Exception] = deque()
        """The items that were fetched in Trio's thread, but not yet returned to the caller.

        Errors are queued here too, because the inner iterator may raise an entry's error only once.
        """

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._kept:
            await self._portal.call(self._fetch)
        if isinstance(item := self._kept.popleft(), Exception):
            raise item
        return item

    async def _fetch(self) -> None:
        try:
            self._kept.extend(await self._take())
        except Exception as error:
            self._kept.append(error)

    async def _take(self) -> list[T]:
        return [await anext(self._inner)]


class _SubscriptionFeed(Feed[State[T] | Message]):
    """The feed of a subscription.  Each trip to Trio's thread fetches all items that have arrived."""

    def __init__(self, portal: Portal, inner: Subscription[T]) -> None:
        super().__init__(portal, inner)
        self._subscription = inner
        self.is_closed = False

    async def __anext__(self) -> State[T] | Message:
        if self.is_closed:
            raise trio.ClosedResourceError(BLOCK_ENDED)
        return await super().__anext__()

    async def _take(self) -> list[State[T] | Message]:
        return await self._subscription._next_batch()  # noqa: SLF001


@asynccontextmanager
async def subscribed(
    portal: Portal, subscribe: Callable[[], AbstractAsyncContextManager[Subscription[T]]]
) -> AsyncIterator[Feed[State[T] | Message]]:
    """Enter ``subscribe()`` in Trio's thread, and yield the subscription as an asyncio ``Feed``."""
    async with portal.hold(subscribe) as subscription:
        feed = _SubscriptionFeed(portal, subscription)
        try:
            yield feed
        finally:
            feed.is_closed = True
