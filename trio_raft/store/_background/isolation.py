"""How a process keeps a job apart that was running when a process died.  It has at most one such job at a time.

    level      the workers take      is left by                               for
    TOGETHER   any job               ``admit``                                APART
    APART      no isolated job       ``run_alone``                            ALONE
                                     ``end``                                  TOGETHER
    ALONE      no job                ``end``                                  TOGETHER
                                     the end of the job's time alone          APART

One death can leave many jobs that should run alone.  They share an allowance, so that the other jobs are not held up
for each of them.  Without an allowance, a job runs apart.  That costs no sound job its life: whatever dies beside
others gets spare attempts (X13).
"""

import math
from collections.abc import Awaitable, Callable

import trio

from trio_raft.store._format.outcomes import Isolation

ALONE_SECONDS = 60.0
"""A job waits at most so long for the others of its process, and then keeps new ones out for at most so long."""

ALLOWANCE_SECONDS = 2 * ALONE_SECONDS
"""For which a process takes no job in all, in one period.  Only the first half may be spent on waiting."""

PERIOD_SECONDS = 600.0


class Isolator:
    """See the top of this module."""

    def __init__(self, nursery: trio.Nursery, wake_workers: Callable[[], None]) -> None:
        self._nursery = nursery
        self._wake_workers = wake_workers
        self.level = Isolation.TOGETHER
        self._period_ends = -math.inf
        self._spent = 0.0
        """Seconds at the level ALONE in this period, without the present stay."""
        self._alone_since = 0.0
        self._timer = trio.CancelScope()
        """Around the wait for the end of a job's time alone."""

    def admit(self) -> None:
        """An isolated job has come.  The others that came with it were asked for, so they may still begin."""
        self.level = Isolation.APART

    async def run_alone(self, wait_for_others: Callable[[], Awaitable[None]]) -> None:
        """Returns when the admitted job may begin.  Cancelled: ``end`` must still follow."""
        now = trio.current_time()
        if now >= self._period_ends:
            self._period_ends = now + PERIOD_SECONDS
            self._spent = 0.0
        allowance = ALLOWANCE_SECONDS - self._spent
        if allowance <= 0:
            return
        self._alone_since = now
        self._move_to(Isolation.ALONE)
        with trio.move_on_at(now + allowance - ALONE_SECONDS):
            await wait_for_others()
        self._timer = trio.CancelScope()
        until = min(trio.current_time() + ALONE_SECONDS, now + allowance)
        self._nursery.start_soon(self._let_others_in, until, self._timer)

    def end(self) -> None:
        """The admitted job has given up its place."""
        self._timer.cancel()
        self._move_to(Isolation.TOGETHER)

    async def _let_others_in(self, until: float, timer: trio.CancelScope) -> None:
        with timer:
            await trio.sleep_until(until)
        if not timer.cancel_called:
            self._move_to(Isolation.APART)

    def _move_to(self, level: Isolation) -> None:
        if self.level is Isolation.ALONE:
            self._spent += trio.current_time() - self._alone_since
        self.level = level
        self._wake_workers()
