"""This module has a timeout that counts only the time in which the event loop runs (K2).

When a stalled process continues, Trio expires deadlines before it hears of work that a thread has finished meanwhile.
So an ordinary timeout takes a stall for a hung disk.  This one counts short sleeps, and a stall lengthens only one.
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from trio_raft._runtime.environment import Clock

MAX_SLEEP_SECONDS = 0.1

MIN_SLEEPS = 8


class RunningTimeout:
    """Cancels its ``scope`` once the event loop has run for the allowed time."""

    def __init__(self, seconds: float) -> None:
        self.scope = trio.CancelScope()
        self.allow(seconds)

    def allow(self, seconds: float) -> None:
        """Begin anew, with this many seconds."""
        self._sleeps_left = max(MIN_SLEEPS, math.ceil(seconds / MAX_SLEEP_SECONDS))
        self._sleep_seconds = seconds / self._sleeps_left

    async def count_down(self, clock: Clock) -> None:
        while self._sleeps_left:
            self._sleeps_left -= 1
            await clock.sleep(self._sleep_seconds)
        self.scope.cancel()


@asynccontextmanager
async def move_on_after_running(clock: Clock, seconds: float) -> AsyncIterator[RunningTimeout]:
    """Like ``Clock.move_on_after``, but a stall of the process does not count.  Raises the block's error ungrouped."""
    timeout = RunningTimeout(seconds)
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timeout.count_down, clock)
        try:
            with timeout.scope:
                yield timeout
        except Exception as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure
