"""One call in a child.  It runs as a task of its own, so that its attempt can end although it does not.

House rule: a job that has not ended in time goes back to the store only when its programs are dead.

================================================  ===========================================================
the call                                          the job
================================================  ===========================================================
ends within the time limit, and before the cut    gets the call's result
exceeds the time limit                            stops the child, and uses an attempt when the cut is complete
meets the cut                                     is given back when the store's worker cancels it
================================================  ===========================================================
"""

import math
import time
from typing import Any, NoReturn

from trio_raft._cli.worker.function import Function
from trio_raft._cli.worker.processes.cutoff import POLL_SECONDS, Cutoff
from trio_raft._cli.worker.processes.tasks import AsyncioTask, Task, ThreadTask, TrioTask
from trio_raft.store import Job

STEPS = 10
"""The time limit is counted in so many waits.  So if another job freezes the process, that costs a call only one."""
CLEANUP_SECONDS = 1.0
"""For a call that was cancelled, or whose programs were killed."""

_TASKS: dict[str, type[Task]] = {"threads": ThreadTask, "asyncio": AsyncioTask, "trio": TrioTask}


def limited(function: Function, time_limit: float | None, cutoff: Cutoff) -> Function:
    """The function for the store's worker.  Trio waits for threads."""
    kind = _TASKS[function.style]

    async def call(job: Job[Any]) -> None:
        if cutoff.has_begun:
            await kind.sleep(math.inf)
        number = cutoff.begin_call(job.id)
        try:
            await _Call(kind(function.call, job), job.id, number, time_limit or math.inf, cutoff).run()
        finally:
            cutoff.end_call(number)

    return Function(call, "asyncio" if function.style == "asyncio" else "trio", function.value_type)


class _Call:
    def __init__(self, task: Task, job_id: str, number: int, time_limit: float, cutoff: Cutoff) -> None:
        self._task = task
        self._job_id = job_id
        self._number = number
        self._time_limit = time_limit
        self._cutoff = cutoff
        self._began = time.monotonic()

    async def run(self) -> None:
        try:
            if not await self._ends_in_time():
                await self._fail_after_cut()
            if self._cutoff.has_begun:
                await self._task.sleep(math.inf)  # It may have ended only because its program was killed.
        except self._task.CANCELLED:
            await self._withdraw()
            if self._task.error is None or self._cutoff.has_begun:
                raise
        self._task.raise_error()

    async def _ends_in_time(self) -> bool:
        for _ in range(STEPS):
            if await self._task.wait(self._time_limit / STEPS):
                return True
        return False

    async def _fail_after_cut(self) -> NoReturn:
        self._note_overdue()
        self._task.cancel()
        await self._task.wait(CLEANUP_SECONDS)
        while not self._cutoff.is_complete:
            await self._task.sleep(POLL_SECONDS)
        raise TimeoutError(f"the job has exceeded its time limit of {self._time_limit:g} s")

    async def _withdraw(self) -> None:
        """The store's worker gives the job up.  Unless the process is ending, it must see how long the call lasts."""
        self._task.withdraw()
        while not await self._task.wait_shielded(CLEANUP_SECONDS) and not self._cutoff.has_begun:
            if time.monotonic() >= self._began + self._time_limit:
                self._note_overdue()

    def _note_overdue(self) -> None:
        reason = f"the job {self._job_id} has exceeded its time limit of {self._time_limit:g} s"
        self._cutoff.note_overdue(self._number, reason)
