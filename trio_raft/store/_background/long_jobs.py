"""Names a worker's oldest job in the log if it takes long, because a job that hangs looks like one that works.

    the oldest job is named                                    after
    if the worker has no free place, and other jobs wait       one minute without a new job
    otherwise, unless the worker has a time limit              ten minutes

It is named again whenever its age has doubled.
"""

import math
from collections.abc import Callable, Collection
from contextlib import suppress

import trio

from trio_raft import RaftError
from trio_raft.store._background.attempt import Attempt
from trio_raft.store._client.calls import Calls
from trio_raft.store._client.deliveries import Demand
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._log import logger

STALL_SECONDS = 60.0
LONG_SECONDS = 600.0


class LongJobs:
    """Warns when a job of the worker ``name`` takes long.  ``attempts`` has its running jobs, oldest first."""

    def __init__(
        self,
        calls: Calls,
        name: str,
        queue: str,
        time_limit: float,
        attempts: Collection[Attempt],
        demand: Callable[[], Demand],
    ) -> None:
        self._calls = calls
        self._name = name
        self._queue = queue
        self._time_limit = time_limit
        self._attempts = attempts
        self._demand = demand
        self._scope = trio.CancelScope()
        self._has_job = trio.Event()
        self._named: Attempt | None = None
        """The job attempt that the last warning was about."""
        self._next_age = 0.0
        """The age, in seconds, at which the job in the last warning gets another warning."""

    def note_job(self) -> None:
        self._has_job.set()

    def stop(self) -> None:
        self._scope.cancel()

    async def run(self) -> None:
        """Check the worker's oldest job periodically, and warn if it takes long.  Runs until ``stop``."""
        with self._scope:
            while True:
                if not self._attempts:
                    self._has_job = trio.Event()
                    await self._has_job.wait()
                await trio.sleep(STALL_SECONDS / 2)
                if self._attempts:
                    await self._look_at(next(iter(self._attempts)))

    async def _look_at(self, oldest: Attempt) -> None:
        age = trio.current_time() - oldest.came
        has_limit = self._time_limit < math.inf
        if oldest is self._named and age < self._next_age:
            await trio.sleep(min(self._next_age - age, LONG_SECONDS))
            return
        is_long = age >= LONG_SECONDS and not has_limit
        if not is_long and not await self._is_stalled():
            return
        self._named = oldest
        self._next_age = 2 * age
        advice = f"Its time_limit is {self._time_limit:g} s" if has_limit else "If it hangs, set time_limit"
        text = "%s has worked on the job %s for %.0f s, and has %d free places. %s"
        logger.warning(text, self._name, oldest.job.id, age, self._demand().room, advice)

    async def _is_stalled(self) -> bool:
        last_came = max(attempt.came for attempt in self._attempts)
        if self._demand().room or trio.current_time() - last_came < STALL_SECONDS:
            return False
        with suppress(RaftError, trio.ClosedResourceError):
            [waiting] = await self._calls.query(v1.StoreLengthV1(self._queue))
            return bool(waiting)
        return False
