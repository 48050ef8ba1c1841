"""Enforces the time limit on calls of the user's function in a child process.

The function runs in threads, on asyncio or on Trio, just as it would without ``--processes``.
"""

import asyncio
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, cast

import attrs
import trio

from trio_raft._cli.worker.function import Function
from trio_raft._cli.worker.processes.reports import Report, Reporter
from trio_raft._cli.worker.stop import Stop
from trio_raft._cli.worker.styles import ASYNCIO_STOPS, TRIO_STOPS, without_exits
from trio_raft.store import Job

POLL_SECONDS = 0.05
STEPS = 20
"""The number of steps in which a job's time limit is counted down.

If another job freezes the process, the freeze costs this job at most two steps.
"""
CLEANUP_SECONDS = 1.0
"""How long a cancelled async job gets to clean up before its process is killed."""


@attrs.define(eq=False)
class _Call:
    job: Job[Any]
    run_soon: Callable[[Callable[[], None]], object]
    """Runs a callback in this call's event loop, or at once if it has none.  Any thread may use it."""
    cancel: Callable[[], object] | None
    seconds_left: float
    counted_at: float = attrs.field(factory=time.monotonic)


class Calls:
    """Tracks the running calls of the user's function, and enforces ``time_limit``, which may be infinite."""

    def __init__(self, time_limit: float, stop: Stop, reporter: Reporter) -> None:
        self.time_limit = time_limit
        self.has_limit = time_limit < math.inf
        self._step = max(time_limit / STEPS, POLL_SECONDS)
        self._stop = stop
        self._reporter = reporter
        self.running: set[_Call] = set()
        self.has_overdue = False

    def watched(self, function: Function) -> Function:
        """Wrap ``function`` so that each call is timed, and its start and end are reported to the parent process."""

        def in_thread(job: Job[Any]) -> object:
            with self._watch(_Call(job, lambda count: count(), None, self.time_limit)):
                return function.call(job)

        async def on_asyncio(job: Job[Any]) -> None:
            task = cast("asyncio.Task[None]", asyncio.current_task())
            with self._watch(_Call(job, task.get_loop().call_soon_threadsafe, task.cancel, self.time_limit)):
                await without_exits(function.call, ASYNCIO_STOPS)(job)

        async def on_trio(job: Job[Any]) -> None:
            run_soon = trio.lowlevel.current_trio_token().run_sync_soon
            with trio.CancelScope() as scope, self._watch(_Call(job, run_soon, scope.cancel, self.time_limit)):
                await without_exits(function.call, TRIO_STOPS)(job)

        wrappers = {"threads": in_thread, "asyncio": on_asyncio, "trio": on_trio}
        return attrs.evolve(function, call=wrappers[function.style])

    @contextmanager
    def _watch(self, call: _Call) -> Iterator[None]:
        self._reporter.send(Report.BEGAN, f"{call.job.lease_id} {call.job.id}")
        self.running.add(call)
        try:
            yield
        finally:
            self.running.discard(call)
            self._reporter.send(Report.ENDED, call.job.lease_id)

    def cancel_async_calls(self) -> None:
        """Cancel the async calls that are still running at the end of the grace period."""
        for call in self.running.copy():
            if call.cancel is not None and call.seconds_left > 0:
                call.seconds_left, call.counted_at = 0, time.monotonic()
                call.job._overdue = InterruptedError("the job has outlasted the grace period")  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
                with suppress(RuntimeError):  # Its event loop has ended.
                    call.run_soon(cast("Callable[[], None]", call.cancel))

    @property
    def are_cleaning_up(self) -> bool:
        cancelled = [call for call in self.running.copy() if call.cancel is not None and call.seconds_left <= 0]
        return any(time.monotonic() < call.counted_at + CLEANUP_SECONDS for call in cancelled)

    def count_time(self) -> None:
        """Count down each running call's time limit, in its own event loop, so no time counts while that is blocked."""
        now = time.monotonic()
        for call in self.running.copy():
            if call.seconds_left > 0 and now >= call.counted_at + min(self._step, call.seconds_left):
                call.run_soon(partial(self._count, call))

    def _count(self, call: _Call) -> None:
        if call.seconds_left <= 0 or call not in self.running:
            return
        now = time.monotonic()
        call.seconds_left -= min(now - call.counted_at, 2 * self._step)
        call.counted_at = now
        if call.seconds_left > 0:
            return
        why = f"has exceeded its time limit of {self.time_limit:g} s"
        call.job._overdue = TimeoutError(f"the job {why}")  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        self.has_overdue = True
        self._stop.request(0, f"the job {call.job.id} {why}")
        self._reporter.send(Report.ENDED, call.job.lease_id)
        if call.cancel is not None:
            call.cancel()
