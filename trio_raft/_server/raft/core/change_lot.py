"""This module lets tasks wait until a server has changed, without waking thousands of them at each change.

``park`` wakes its task at each change, and the task looks whether it is the one that it waits for.  That is simple,
but costs a switch of tasks each time.  The program may have thousands of tasks that wait for a condition
(``Node.wait_for``).  So one task, ``run``, looks at all of their conditions once after each change, and wakes only
those whose condition holds.  If that takes long, it looks less often.

House rule: a task that was woken looks again.  The state may have changed since.
"""

from collections.abc import Callable

import attrs
import trio

from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._runtime.environment import Clock

LOOKS_AT_ONCE = 100
"""The most conditions of waiting tasks that are evaluated in one turn of the event loop (X5)."""

SHARE_OF_TIME = 0.1
"""The largest share of time spent on evaluating waiting tasks' conditions, if there are over ``LOOKS_AT_ONCE``."""


@attrs.define(eq=False)
class _Waiter:
    """A waiter is a sleeping task, with the condition for which ``ChangeLot.run`` wakes it."""

    condition: Callable[[], bool]
    task: trio.lowlevel.Task


@protected_from_ctrl_c
class ChangeLot:
    """Tasks wait here for the server's next change, or until a condition of theirs holds."""

    def __init__(self) -> None:
        self._lot = trio.lowlevel.ParkingLot()
        self._waiters: dict[_Waiter, None] = {}
        self._idle_lot = trio.lowlevel.ParkingLot()
        """Where ``run`` waits while no task waits for a condition."""
        self._changes = 0

    def __bool__(self) -> bool:
        return bool(self._lot) or bool(self._waiters)

    async def park(self) -> None:
        """Wait for the next change.  Cancelled: no effect."""
        await self._lot.park()

    # Protected: otherwise a task may be registered here that does not wait, and waking it crashes Trio.
    @trio.lowlevel.enable_ki_protection
    async def wait_for(self, condition: Callable[[], bool]) -> None:
        """Wait until ``condition`` was seen to hold, or until ``wake_all``.  The caller must check it again.

        If the condition raises an exception, this returns, too, so that the caller raises it.  Cancelled: no effect.
        """
        waiter = _Waiter(condition, trio.lowlevel.current_task())
        self._waiters[waiter] = None
        self._idle_lot.unpark_all()

        def give_up(_: object) -> trio.lowlevel.Abort:
            del self._waiters[waiter]
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(give_up)

    def unpark_all(self) -> None:
        """Report a change: wake the parked tasks, and let ``run`` look at the conditions."""
        self._changes += 1
        if self._lot:
            self._lot.unpark_all()

    def wake_all(self) -> None:
        """Wake every waiting task, whatever its condition, because the node is closed or refuses calls."""
        self.unpark_all()
        for waiter in list(self._waiters):
            self._wake(waiter)

    async def run(self, clock: Clock) -> None:
        """After each change of the server, wake the tasks whose conditions hold.  Runs until cancelled."""
        while True:
            while not self._waiters:
                await self._idle_lot.park()
            changes, began, waiters = self._changes, clock.stopwatch(), list(self._waiters)
            for first in range(0, len(waiters), LOOKS_AT_ONCE):
                self._look_at(waiters[first : first + LOOKS_AT_ONCE])
                await trio.lowlevel.checkpoint()
            if len(waiters) > LOOKS_AT_ONCE:
                await clock.sleep((clock.stopwatch() - began) * (1 / SHARE_OF_TIME - 1))
            if self._changes == changes:
                await self._lot.park()

    def _look_at(self, waiters: list[_Waiter]) -> None:
        for waiter in waiters:
            if waiter in self._waiters and _may_hold(waiter.condition):
                self._wake(waiter)

    def _wake(self, waiter: _Waiter) -> None:
        del self._waiters[waiter]
        trio.lowlevel.reschedule(waiter.task)


def _may_hold(condition: Callable[[], bool]) -> bool:
    try:
        return bool(condition())
    except Exception:
        return True
