"""The thread of a state machine, for the faults that need a call to stop halfway.

Other simulated calls run at once and to their end.  The calls here run in a real thread, so that they can hang.

House rule: either that thread runs, or the event loop.  So only the seed decides what happens.
"""

import contextvars
import threading
from collections.abc import Callable
from typing import TypeVar

import trio

from trio_raft.testing._world.determinism import in_this_run
from trio_raft.testing._world.disk import PowerCut
from trio_raft.testing._world.environment import is_in_stepped_thread

T = TypeVar("T")


class SteppedThread:
    """Runs one call at a time in a real thread that takes turns with the event loop, so that the call can hang."""

    def __init__(self) -> None:
        self.is_hanging = False
        self._is_killed = False
        self._loop_may_run = threading.Semaphore(0)
        self._thread_may_run = threading.Semaphore(0)
        self._went_on = trio.lowlevel.ParkingLot()

    async def call(self, function: Callable[[], T]) -> T:
        """Run ``function`` in a thread, and return its result.

        If cancelled, a call that has begun goes on hanging, and one that has not begun never does.
        """
        answers: list[T] = []
        failures: list[BaseException] = []

        def run() -> None:
            is_in_stepped_thread.set(True)
            try:
                answers.append(function())
            except BaseException as error:
                failures.append(error)
            self._loop_may_run.release()

        await self._wait_while_hanging()
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=[in_this_run(run)], daemon=True).start()
        self._loop_may_run.acquire()
        await self._wait_while_hanging()
        if failures:
            raise failures[0]
        return answers[0]

    async def _wait_while_hanging(self) -> None:
        while self.is_hanging:
            await self._went_on.park()

    def hang(self) -> None:
        """Block the calling thread, and let the event loop run, until ``go_on``.  Raises PowerCut after ``kill``."""
        self.is_hanging = True
        self._loop_may_run.release()
        self._thread_may_run.acquire()
        if self._is_killed:
            raise PowerCut

    def go_on(self) -> None:
        """Resume the hanging call, if there is one, and run it to its end."""
        if self.is_hanging:
            self.is_hanging = False
            self._thread_may_run.release()
            self._loop_may_run.acquire()
            self._went_on.unpark_all()

    def kill(self) -> None:
        """End the call that hangs.  Its ``finally`` blocks still run, so the caller must undo what they write."""
        self._is_killed = True
        self.go_on()
