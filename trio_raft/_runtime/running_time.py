"""This module has a timeout that a stall of the process cannot use up (K2).

When a stalled process continues, Trio expires deadlines before it hears of work that a thread has finished meanwhile.
So an ordinary timeout takes a stall for a hung disk.  This one adds up short sleeps, and caps what each counts.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from trio_raft._runtime.environment import Clock

MAX_STALL_SHARE = 0.25
"""The largest share of the allowed time that one stall uses up.  So a loop that stalls often still gets to the end."""

MAX_SLEEP_SECONDS = 0.1

_ROUNDING_SECONDS = 1e-6


class RunningTimeout:
    """Cancels its ``scope`` once the event loop has run for the allowed time."""

    def __init__(self, clock: Clock, seconds: float) -> None:
        self._clock = clock
        self.scope = trio.CancelScope()
        self.allow(seconds)

    def allow(self, seconds: float) -> None:
        """Begin anew, with this many seconds."""
        self._seconds_left = seconds
        self._longest_step = MAX_STALL_SHARE * seconds
        self._counted_at = self._clock.now()

    async def count_down(self) -> None:
        while self._seconds_left > _ROUNDING_SECONDS:
            await self._clock.sleep(min(self._seconds_left, self._longest_step / 2, MAX_SLEEP_SECONDS))
            now = self._clock.now()
            self._seconds_left -= min(now - self._counted_at, self._longest_step)
            self._counted_at = now
        self.scope.cancel()


@asynccontextmanager
async def move_on_after_running(clock: Clock, seconds: float) -> AsyncIterator[RunningTimeout]:
    """Like ``Clock.move_on_after``, but a stall of the process counts little.  Raises the block's error ungrouped."""
    timeout = RunningTimeout(clock, seconds)
    failure: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timeout.count_down)
        try:
            with timeout.scope:
                yield timeout
        except Exception as error:
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure
