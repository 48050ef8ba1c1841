"""``Store.worker``: calls a function for each job that its party gets, and decides what the call's end means.

House rule: each delivery gets exactly one outcome, and then its place is free.  A call that goes on is *abandoned*.
"""

import math
import traceback
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft import lease_clock
from trio_raft._errors import leaves
from trio_raft.store._background.call import ABANDON_SECONDS, FEWEST_ABANDONED, FunctionCall
from trio_raft.store._background.long_jobs import LongJobs
from trio_raft.store._background.process import Process, this_process
from trio_raft.store._background.shutdown import Shutdown
from trio_raft.store._background.tasks import LAST_SECONDS, Background, UserFunction
from trio_raft.store._client.deliveries import Delivery, Demand
from trio_raft.store._client.leases import Job
from trio_raft.store._client.renewal import RELEASE_SECONDS, HeldLeases, error_bytes
from trio_raft.store._client.values import pack
from trio_raft.store._client.worker_session import WorkerSession
from trio_raft.store._errors import LeaseLost
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import Isolation, Outcome
from trio_raft.store._log import logger
from trio_raft.store._typed.values import from_plain

ALONE_SECONDS = 60.0
"""A job that should run alone waits so long for the others of its process, and then keeps new ones out for so long."""
BLOCKED_SECONDS = 0.25
"""If the end of a lease is noticed so late, this process has stood still."""

at_bound: list[Callable[[], object]] = []
"""Called when a worker has too many abandoned calls.  ``trio-raft worker`` then exits."""

_Outcome = tuple[Outcome, str]


@attrs.frozen
class Options:
    request: v2.StoreTakeV2
    concurrency: int
    grace: float
    time_limit: float
    value_type: Any


class Worker:
    """The ``Receiver`` of a party, and a ``Neighbour`` in its process."""

    def __init__(self, holding: HeldLeases, process: Process, function: UserFunction, options: Options) -> None:
        self._holding, self._process, self._function, self._options = holding, process, function, options
        self._name = f"the worker of {options.request.queue!r}"
        self._log = Background(holding, self._name)
        self._session = WorkerSession(holding, self, options.request, process.id, pack(this_process(), "holder"))
        self._shutdown = Shutdown(holding.calls.nursery)
        self._running: dict[Delivery, float] = {}
        """With the time at which each came, oldest first."""
        self._abandoned, self._most_abandoned = 0, max(FEWEST_ABANDONED, 2 * options.concurrency)
        self._is_cut_off = False
        """Has the grace period ended, or the store closed?"""
        self._stopping, self._idle = trio.Event(), trio.Event()
        self._long_jobs = LongJobs(holding.calls, self._name, options.request.queue, self._running, self.demand)
        self.now = lease_clock()

    @asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._holding.check_open()
        with self._process.block(self._function.owner, self.wake) as self._shutdown:
            self._process.workers.append(self)
            self._session.start()
            if self._options.time_limit == math.inf:
                self._holding.calls.nursery.start_soon(self._long_jobs.report)
            try:
                yield
            finally:
                with self._shutdown.ending() as began:
                    try:
                        await self._stop(began + self._options.grace)
                    finally:
                        self._process.workers.remove(self)

    # ------------------------------------------------------------------------------------ stopping

    def _leave(self) -> None:
        self._stopping.set()
        self._long_jobs.scope.cancel()
        self._session.leave()
        if not self._running:
            self._idle.set()

    def close(self) -> None:
        self._is_cut_off = True
        self._leave()
        for delivery in self._running:
            delivery.scope.cancel()

    async def _stop(self, grace_ends: float) -> None:
        self._leave()
        for worker in self._process.workers:
            worker.wake()
        try:
            with trio.move_on_at(grace_ends, shield=True):
                await self._idle.wait()
        finally:  # Also after Ctrl-C.
            if calls := sum(each.has_begun for each in self._running):
                logger.warning("%s cancels %d unfinished calls after %g s", self._name, calls, self._options.grace)
            self.close()
        now = trio.current_time()
        last = max(min(grace_ends, now) + LAST_SECONDS, now + BLOCKED_SECONDS)
        with trio.move_on_at(last, shield=True):
            await self._idle.wait()
        if any(not each.job.lost.is_set() for each in self._running):
            logger.warning("%s was stopped, but its function still runs, and keeps its lease", self._name)
            return
        # In an outage, only work that is done is worth the wait.
        has_results = self._session.has_results or self._running
        with trio.move_on_at(max(grace_ends, last) if has_results else min(last, now + RELEASE_SECONDS), shield=True):
            await self._session.ended.wait()

    # ------------------------------------------------------------------------------------ for the party

    @property
    def _may_begin(self) -> bool:
        return not self._stopping.is_set() and self._shutdown.began is None and self._holding.aborted_by is None

    def demand(self) -> Demand:
        if not self._may_begin or self._process.isolation == Isolation.ALONE or self._abandoned >= self._most_abandoned:
            return Demand(0, takes_isolated=False)
        return Demand(max(self._options.concurrency - len(self._running), 0), not self._process.isolation)

    def receive(self, delivery: Delivery) -> None:
        room, takes_isolated = self.demand()
        is_wanted = room > 0 and (takes_isolated or not delivery.isolation)
        self._running[delivery] = trio.current_time()
        self._long_jobs.has_begun.set()
        if is_wanted and delivery.isolation:
            self._process.isolation = Isolation.APART  # The other jobs of this result were wanted.
        self._holding.calls.nursery.start_soon(self._work_on, delivery, is_wanted, name=self._name)

    @property
    def leases(self) -> int:
        return max(len(self._session.held), len(self._running))

    @property
    def has_trouble(self) -> bool:
        return self._log.has_trouble

    def wake(self) -> None:
        self._session.wake()

    def note_trouble(self, error: Exception) -> None:
        if not self._holding.is_closed:
            self._log.begin_trouble(error)

    def note_answer(self) -> None:
        self._log.end_trouble()

    def note_exchange(self) -> None:
        self._process.changed.unpark_all()
        if self._session.is_left:
            self._session.wake()

    # ------------------------------------------------------------------------------------ one job

    @trio.lowlevel.enable_ki_protection
    async def _work_on(self, delivery: Delivery, is_wanted: bool) -> None:
        outcome, error = await self._attempt(delivery) if is_wanted else (Outcome.UNUSED, "")
        delivery.job.lost.set()
        await self._session.report(delivery, outcome, error_bytes(error))
        del self._running[delivery]
        if is_wanted and delivery.isolation:
            self._process.isolate(Isolation.TOGETHER)
        if self._stopping.is_set() and not self._running:
            self._idle.set()
        self._session.wake()

    async def _attempt(self, delivery: Delivery) -> _Outcome:
        job, call, limit = delivery.job, None, self._options.time_limit
        try:
            job.value = from_plain(job.value, self._options.value_type, f"the job {job.id}")
        except Exception as error:
            return self._failure(job, error)
        with delivery.scope:
            if delivery.isolation:
                await self._isolate(delivery)
            if not self._may_begin or delivery.scope.cancel_called:
                return Outcome.UNUSED, ""
            call = FunctionCall(self._function, job, partial(setattr, delivery, "has_begun", True))
            if limit == math.inf:
                await call.ended.wait()
            while not (call.ended.is_set() or call.has_lasted(limit)):
                with trio.move_on_at(call.began + limit):
                    await call.ended.wait()
        if call is None:
            return Outcome.UNUSED, ""
        # A job that is finished needs no lease any more.
        while job.is_finished and not (call.ended.is_set() or self._is_cut_off or call.has_lasted(limit)):
            await call.wait(ABANDON_SECONDS)
        try:
            return await self._judge(delivery, call)
        finally:
            if call.ended.is_set():
                call.free()

    async def _isolate(self, delivery: Delivery) -> None:
        async def let_others_in() -> None:
            await trio.sleep(ALONE_SECONDS)
            if delivery in self._running:
                self._process.isolate(Isolation.APART)

        self._process.isolate(delivery.isolation)
        if delivery.isolation == Isolation.ALONE:
            with trio.move_on_after(ALONE_SECONDS):
                while self._may_begin and sum(each.leases for each in self._process.workers) > 1:
                    await self._process.changed.park()
            self._holding.calls.nursery.start_soon(let_others_in)

    async def _judge(self, delivery: Delivery, call: FunctionCall) -> _Outcome:
        """The call has ended, or must."""
        job, stopped = delivery.job, None
        if not (call.ended.is_set() and (call.was_in_time or job.is_finished)):
            stopped = self._why_stopped(delivery, call)
            await self._interrupt(job, call, is_orderly=stopped[0] == Outcome.UNUSED)
        error = call.error if call.ended.is_set() else None
        if error is not None and not call.was_interrupted and not (stopped and isinstance(error, LeaseLost)):
            failure = self._failure(job, error)
            stopped = stopped or failure
        if job.is_finished or (call.ended.is_set() and call.was_in_time and error is None):
            return Outcome.DONE, ""
        if stopped is not None:
            return stopped if delivery.has_begun else (Outcome.UNUSED, "")
        # The program has interrupted the call.  If it is ending, so will this block be in a moment.
        with trio.move_on_after(0 if isinstance(error, KeyboardInterrupt) else BLOCKED_SECONDS):
            await self._stopping.wait()
        if isinstance(error, KeyboardInterrupt) or not (self._may_begin or isinstance(error, SystemExit)):
            return Outcome.UNUSED, ""
        return Outcome.CANCELLED, "the worker was cancelled or stopped too often, perhaps by a timeout or sys.exit"

    def _why_stopped(self, delivery: Delivery, call: FunctionCall) -> _Outcome:
        job, late = delivery.job, self.now() - delivery.job._safe_until  # noqa: SLF001
        if (self._is_cut_off and late < 0) or (job.is_finished and not call.has_lasted(self._options.time_limit)):
            return Outcome.UNUSED, ""
        if late > BLOCKED_SECONDS:
            text = (
                "%s has lost the job %s, because this process was paused or blocked beyond its ttl of %g s. A call "
                "that keeps the GIL, or blocks Trio's event loop, stops the renewals. Raise ttl, or use a subprocess"
            )
            logger.warning(text, self._name, job.id, job.ttl)
            return Outcome.LOST, "the worker lost its lease, because its process was paused or blocked"
        if late >= 0 or job.lost.is_set() or delivery.scope.cancel_called:
            why = "its lease was not renewed in time" if late >= 0 else "it was deleted, requeued or lost in a restore"
            self.note_trouble(LeaseLost(f"the job {job.id} is stopped: {why}"))
            return Outcome.FAILED, "the worker lost its lease"
        why = f"has exceeded its time limit of {self._options.time_limit:g} s"
        outage = self._holding.calls.why_not_connected() and ". It may be waiting for the store, which does not answer"
        logger.error("%s: attempt %d at the job %s %s%s", self._name, job.attempt, job.id, why, outage)
        return Outcome.FAILED, f"the job {why}"

    def _failure(self, job: Job[Any], error: BaseException) -> _Outcome:
        logger.error("%s: attempt %d at the job %s has failed", self._name, job.attempt, job.id, exc_info=error)
        return Outcome.FAILED, "".join(traceback.format_exception_only(leaves(error)[0])).strip()

    async def _interrupt(self, job: Job[Any], call: FunctionCall, *, is_orderly: bool) -> None:
        """In an orderly stop, a task keeps its lease until it has ended, and a thread gives it up at once."""
        if call.cancel is None or not is_orderly:
            job.lost.set()
        if call.cancel is not None:
            call.cancel()
        if not is_orderly:
            await call.wait(ABANDON_SECONDS)
        while is_orderly and call.cancel is not None and not call.ended.is_set():
            await call.wait(ABANDON_SECONDS)
            is_orderly = not self._holding.is_closed
        if not call.ended.is_set():
            self._abandon(job, call)

    # ------------------------------------------------------------------------------------ calls that do not end

    def _abandon(self, job: Job[Any], call: FunctionCall) -> None:
        call.abandon(self._name)
        self._abandoned += 1
        self._holding.calls.nursery.start_soon(self._outwait, call)
        if self._stopping.is_set():
            return
        text = "%s abandons its call for the job %s, which has not ended. That makes %d of at most %d"
        logger.warning(text, self._name, job.id, self._abandoned, self._most_abandoned)
        if self._abandoned == self._most_abandoned:
            text = "%s takes no more jobs, because %d of its calls never ended. Restart this process"
            logger.critical(text, self._name, self._abandoned)
            for callback in at_bound:
                callback()

    async def _outwait(self, call: FunctionCall) -> None:
        await call.ended.wait()
        self._abandoned -= 1
        if self._abandoned == self._most_abandoned - 1 and not self._stopping.is_set():
            logger.warning("%s takes jobs again, because a call has ended", self._name)
        self._session.wake()
