"""Reads that become ready together take turns with the other tasks of the event loop, and so with the heartbeats (Q10).

Reads run in *slices*.  A slice lasts ``SLICE_SECONDS`` from its first read, so it includes what the callers do with
their answers.  Where the stopwatch stands still, as in a simulation, it ends after ``SLICE_READS``.  Further reads wait
in line.  Only the start of a slice wakes a task, so a read that need not wait costs one look at the stopwatch.

House rule: the task ``run`` takes a step between the starts of two slices.  So a turn has parts of two slices at most.
"""

import math
from collections import OrderedDict
from itertools import islice

import trio

from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._runtime.environment import Clock

SLICE_SECONDS = 0.025
"""How long reads may run before other tasks get a turn.  Scaled down if ``heartbeat_timeout`` is below a second."""

SLICE_READS = 64


@protected_from_ctrl_c
class ReadTurns:
    """Decides which of one node's reads run in this turn of the event loop.  Without ``run``, none waits."""

    def __init__(self, clock: Clock, heartbeat_timeout: float) -> None:
        self._stopwatch = clock.stopwatch
        self._seconds = SLICE_SECONDS * min(heartbeat_timeout, 1)
        self._ends_at = -math.inf
        self._last_read_at = -math.inf
        self._reads = 0
        """The number of reads that have run in the current time slice."""
        self._reads_from_line = 0
        self._may_begin_slice = True
        self._is_running = False
        self._line = OrderedDict[trio.lowlevel.Task, bool]()
        """The tasks that wait to read, each with whether it is asleep.

        A woken task keeps its place, because the time slice may end before it runs.
        """
        self._slice_lot = trio.lowlevel.ParkingLot()

    @property
    def has_line(self) -> bool:
        return bool(self._line)

    def take(self, is_next: bool = False) -> bool:
        """Admit a read if it fits into the current time slice, or return False.  ``is_next``: it skips the queue."""
        if self._line and not is_next:
            return False
        now = self._stopwatch()
        if now > self._ends_at or (now == self._last_read_at and self._reads >= SLICE_READS):
            if not self._may_begin_slice:
                return False
            self._begin_slice(now)
        self._last_read_at = now
        self._reads += 1
        return True

    # Protected: otherwise a task may be in line that does not wait, and waking it crashes Trio.
    @trio.lowlevel.enable_ki_protection
    async def wait(self) -> None:
        """After ``take`` has returned False, queue until the read is admitted.  Cancelled: no effect."""
        task = trio.lowlevel.current_task()

        def give_up(_: object) -> trio.lowlevel.Abort:
            self._line[task] = False
            return trio.lowlevel.Abort.SUCCEEDED

        try:
            while self._is_running:
                self._line[task] = True
                await trio.lowlevel.wait_task_rescheduled(give_up)
                if self.take(is_next=True):
                    self._reads_from_line += 1
                    return
        finally:
            self._line.pop(task, None)

    @trio.lowlevel.enable_ki_protection
    async def wait_for_line(self) -> None:
        """Wait until all reads that are queued now have left the queue.  ``wait`` keeps their order only roughly."""
        task = trio.lowlevel.current_task()
        self._line[task] = False
        try:
            while next(iter(self._line)) is not task:
                await trio.lowlevel.checkpoint()
        finally:
            del self._line[task]

    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        """Allow one new time slice of reads per pass of the event loop.  When cancelled, release all queued reads."""
        self._is_running = True
        try:
            while True:
                if self._line:
                    await trio.lowlevel.checkpoint()
                else:
                    await self._slice_lot.park()
                self._may_begin_slice = True
                if self._line:
                    self._ends_at = -math.inf
                    # Wake enough tasks to fill a slice with cheap reads, but few in vain if the reads are slow.
                    self._wake(max(SLICE_READS, 2 * self._reads_from_line))
        finally:
            self._is_running = False
            self._may_begin_slice = True
            self._wake(len(self._line))

    def _begin_slice(self, now: float) -> None:
        self._ends_at = now + self._seconds
        self._reads = 0
        self._reads_from_line = 0
        self._may_begin_slice = not self._is_running
        self._slice_lot.unpark_all()

    def _wake(self, count: int) -> None:
        for task, sleeps in list(islice(self._line.items(), count)):
            if sleeps:
                self._line[task] = False
                trio.lowlevel.reschedule(task)
