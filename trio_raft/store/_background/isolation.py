"""Isolates a job that was running when a process died, and may be the cause.  A process runs one such job at a time.

    level      the workers take      is left by                               for
    TOGETHER   any job               ``admit``                                APART
    APART      no isolated job       ``run_alone``                            ALONE
                                     ``end``                                  TOGETHER
    ALONE      no job                ``end``                                  TOGETHER
                                     the end of the job's time alone          APART

One death can leave many jobs that should run alone.  They share a time allowance, so that the other jobs are not held
up for each of them.  Once it is used up, a job runs at the level APART.  No healthy job fails for good because of that:
a job that dies beside others gets extra attempts (X13).
"""

import math
from collections.abc import Awaitable, Callable

import trio

from trio_raft.store._format.outcomes import Isolation

ALONE_SECONDS = 60.0
"""The longest that a job which must run alone waits for running jobs, and the longest it then keeps new ones out."""

ALLOWANCE_SECONDS = 2 * ALONE_SECONDS
"""The most time per ``PERIOD_SECONDS`` for which a process stops taking jobs, so that a suspect job can run alone.

A job is suspect if it was running when a process died.  Only the first half of this time may be spent on waiting for
running jobs to end.
"""

PERIOD_SECONDS = 600.0


class Isolator:
    """Limits which jobs a process's workers take while it runs a job that is suspected of crashing a process."""

    def __init__(self, nursery: trio.Nursery, wake_workers: Callable[[], None]) -> None:
        self._nursery = nursery
        self._wake_workers = wake_workers
        self.level = Isolation.TOGETHER
        self._period_ends = -math.inf
        self._spent = 0.0
        """Seconds spent at the level ALONE in the current period, not counting a stretch that is still going on."""
        self._alone_since = 0.0
        self._timer = trio.CancelScope()
        """The cancel scope of the timer that ends a job's time of running alone."""

    def admit(self) -> None:
        """Record the arrival of a job that needs isolation.

        Jobs that arrived with it may still begin, because the workers had asked for them.
        """
        self.level = Isolation.APART

    async def run_alone(self, wait_for_others: Callable[[], Awaitable[None]]) -> None:
        """Stop taking jobs and wait for the running ones, so that the isolated job runs alone.

        Returns when that job may begin, which is earlier if the time allowance runs short.  The caller must call
        ``end`` afterwards, even if this is cancelled.
        """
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
        """Let the workers take any job again, because the isolated job has given up its concurrency slot."""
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
