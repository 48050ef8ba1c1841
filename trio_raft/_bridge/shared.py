"""One answer of a node for many readers, on asyncio or on Trio."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

import trio

from trio_raft._runtime.real_time import real_seconds

T = TypeVar("T")


class Shared(Generic[T]):
    """Caches the result of ``make`` for ``seconds``, so that more readers put no more load on the node."""

    def __init__(self, make: Callable[[], Awaitable[T]], *, seconds: float, on_asyncio: bool) -> None:
        self._make, self._seconds = make, seconds
        self._turn = asyncio.Lock() if on_asyncio else trio.Lock()
        self._now: Callable[[], float] = real_seconds if on_asyncio else trio.current_time
        self._value: T
        self._stale_at = -math.inf

    async def get(self) -> T:
        """Return the cached value, computing it first if it is stale.  If cancelled, the next caller computes it."""
        asked_at = self._now()
        async with self._turn:
            if asked_at >= self._stale_at:
                self._value = await self._make()
                self._stale_at = self._now() + self._seconds
            return self._value
