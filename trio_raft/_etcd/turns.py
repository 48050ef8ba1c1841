"""Fair scheduling of etcd requests: their order on the event loop, and a semaphore for work that may be large.

House rule: the namespaces take turns.  So a request waits for one request of each other namespace, not for all of them.
"""

from collections import deque
from collections.abc import AsyncGenerator, Hashable
from contextlib import asynccontextmanager
from typing import NamedTuple

import trio

WORK_PER_TURN = 64 << 10
"""Bytes that all connections may begin to work on in one turn of the event loop."""

SMALL_WORK = 8 << 10
"""The size in bytes up to which a request, such as a keepalive, is queued apart from its namespace's large requests."""


class _Waiter(NamedTuple):
    work: int
    turn: trio.Event


class Turns:
    """Spreads the work of many connections over turns of the event loop, so that the node runs in between."""

    def __init__(self) -> None:
        self._left = WORK_PER_TURN
        self._queues: dict[Hashable, deque[_Waiter]] = {}
        """The waiting tasks, by namespace and size class.  No queue is empty, and the first is served next."""
        self._idle = trio.lowlevel.ParkingLot()

    async def wait(self, work: int, namespace: str | None) -> None:
        """Wait for a turn to process ``work`` bytes.  This is a checkpoint only if the current budget is used up."""
        if self._left > 0:
            self._left -= work
            return
        waiter = _Waiter(work, trio.Event())
        self._queues.setdefault((namespace, work <= SMALL_WORK), deque()).append(waiter)
        self._idle.unpark()
        await waiter.turn.wait()

    async def run(self) -> None:
        """While tasks wait, renew the byte budget on each event loop pass, and wake them round-robin.

        Never returns.
        """
        while True:
            if self._queues:
                await trio.lowlevel.checkpoint()
            else:
                await self._idle.park()
            self._left = WORK_PER_TURN
            while self._queues and self._left > 0:
                waiter = self._take_next()
                self._left -= waiter.work
                waiter.turn.set()

    def _take_next(self) -> _Waiter:
        first = next(iter(self._queues))
        queue = self._queues.pop(first)
        waiter = queue.popleft()
        if queue:
            self._queues[first] = queue
        return waiter


class Line:
    """A semaphore that serves its waiting tasks round-robin by namespace."""

    def __init__(self, places: int) -> None:
        self._free = places
        self._waiting: dict[str, trio.lowlevel.ParkingLot] = {}
        """The waiting tasks, by namespace.  The first entry is served next, or dropped if its tasks were cancelled."""

    async def enter(self, namespace: str) -> None:
        """Acquire the semaphore.  This is a checkpoint only if it has to wait.  If cancelled, it has no effect."""
        if self._free:
            self._free -= 1
        else:
            await self._waiting.setdefault(namespace, trio.lowlevel.ParkingLot()).park()

    def leave(self) -> None:
        while self._waiting:
            first = next(iter(self._waiting))
            lot = self._waiting.pop(first)
            woken = lot.unpark()
            if lot:
                self._waiting[first] = lot
            if woken:
                return
        self._free += 1

    @asynccontextmanager
    async def place(self, namespace: str) -> AsyncGenerator[None]:
        await trio.lowlevel.checkpoint()
        await self.enter(namespace)
        try:
            yield
        finally:
            self.leave()
