"""``Store.worker``: makes an attempt at each job that its session gets, and stops gracefully.

    state      takes jobs    running calls      is left by                            for
    working    yes           go on              the end of its block                  stopping
    stopping   no            go on              the end of the grace period           cut off
    cut off    no            are interrupted

The end of the store cuts a worker off at once.  A worker also pauses during a ``Shutdown`` of a block inside it, while
a job of its process runs alone, and while it has too many abandoned calls.

House rule: a delivery gets exactly one outcome.  It takes one of the ``concurrency`` slots until its call has ended or
is abandoned.
"""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import attrs
import trio

from trio_raft import RaftError, lease_clock
from trio_raft.store._background.attempt import UNUSED, Attempt
from trio_raft.store._background.call import MIN_ABANDONED_CALLS, Caller
from trio_raft.store._background.function import UserFunction
from trio_raft.store._background.long_jobs import LongJobs
from trio_raft.store._background.process import Process, this_process
from trio_raft.store._background.shutdown import LAST_SECONDS, Shutdown
from trio_raft.store._background.supervisor import supervisors
from trio_raft.store._background.trouble import TroubleLog
from trio_raft.store._client.deliveries import Delivery, Demand, Report
from trio_raft.store._client.renewal import RELEASE_SECONDS, HeldLeases, error_bytes
from trio_raft.store._client.values import pack
from trio_raft.store._client.worker_session import LastCommand, WorkerSession
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.outcomes import Isolation
from trio_raft.store._log import logger

FAREWELL_SECONDS = 0.25
"""The least time a stopping worker gives its calls and the store, even if nested blocks used up its grace period."""

QUIET_SECONDS = 60.0
"""The least time between two logged errors about a lack of threads."""

at_bound: list[Callable[[], object]] = []
"""Callbacks for when a worker has too many hung (abandoned) calls.  ``trio-raft worker`` then exits."""

_NO_DEMAND = Demand(room=0, takes_isolated=False)


@attrs.frozen
class Options:
    request: v2.StoreTakeV2
    concurrency: int
    grace: float
    time_limit: float
    """The time limit of one job, in seconds; infinite if there is none."""
    value_type: Any


class Worker:
    """Takes jobs from one queue, and runs the user's function on each.

    It implements ``Receiver`` for its session, ``Neighbour`` for its process, and ``Workplace`` for its attempts.
    """

    def __init__(self, holding: HeldLeases, process: Process, function: UserFunction, options: Options) -> None:
        queue = options.request.queue
        most_abandoned = max(MIN_ABANDONED_CALLS, 2 * options.concurrency)
        self._name = f"the worker of {queue!r}"
        self._options = options
        self._nursery = holding.calls.nursery
        self.holding = holding
        self.process = process
        self.request = options.request
        self.value_type = options.value_type
        self.caller = Caller(self._name, function, options.time_limit, most_abandoned, self._nursery)
        self.now = lease_clock()
        self._attempts: dict[Attempt, None] = {}
        """The job attempts that count towards ``concurrency``, oldest first."""
        self.stopping = trio.Event()
        self._idle = trio.Event()
        """Set when the worker is stopping and has no job left."""
        self._shutdown = Shutdown(self._nursery)
        self._trouble = TroubleLog(holding.calls, self._name)
        self._quiet_until = -math.inf
        self._was_at_bound = False
        """Whether the worker last logged that it takes no more jobs, because too many calls hang."""
        self.token = trio.lowlevel.current_trio_token()
        self._supervisor = supervisors.get(queue)
        time_limit = options.time_limit if self._supervisor is None else self._supervisor.time_limit
        self._long_jobs = LongJobs(holding.calls, self._name, queue, time_limit, self._attempts, self.demand)
        self._session = WorkerSession(holding, self, options.request, process.id, pack(this_process(), "holder"))

    @asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        await trio.lowlevel.checkpoint_if_cancelled()
        self.holding.check_open()
        with self.process.block(self.caller.function.owner, self.wake) as self._shutdown:
            self.process.workers[self] = None
            if self._supervisor is not None:
                self._supervisor.workers.append(self)
            self._session.start()
            self._nursery.start_soon(self._long_jobs.run)
            try:
                yield
            finally:
                with self._shutdown.ending() as began:
                    try:
                        await self._stop(began + self._options.grace)
                    finally:
                        del self.process.workers[self]

    # ------------------------------------------------------------------------------------ one job

    @property
    def may_begin(self) -> bool:
        return not self.stopping.is_set() and not self._shutdown.is_under_way and self.holding.aborted_by is None

    def demand(self) -> Demand:
        isolation = self.process.isolator.level
        if not self.may_begin or isolation is Isolation.ALONE or self.caller.is_at_bound:
            return _NO_DEMAND
        room = max(self._options.concurrency - len(self._attempts), 0)
        return Demand(room, takes_isolated=isolation is Isolation.TOGETHER)

    def receive(self, delivery: Delivery) -> None:
        # The worker's capacity may have fallen while the job was in flight.
        demand = self.demand()
        is_wanted = demand.room > 0 and (demand.takes_isolated or not delivery.isolation)
        if is_wanted and delivery.isolation:
            self.process.isolator.admit()
        attempt = Attempt(self, delivery)
        self._attempts[attempt] = None
        self._long_jobs.note_job()
        self._nursery.start_soon(self._work_on, attempt, is_wanted, name=self._name)

    @trio.lowlevel.enable_ki_protection
    async def _work_on(self, attempt: Attempt, is_wanted: bool) -> None:
        may_run = is_wanted
        if is_wanted and self.holding.calls.is_behind():
            may_run = await self._catch_up()
        report = await attempt.run() if may_run else UNUSED
        attempt.job.lost.set()
        if attempt.is_overdue:
            # The job's subprocesses may still run, so its report is left to ``last_commands``.
            await trio.sleep_forever()
        await self._session.report(attempt.delivery, report.outcome, error_bytes(report.error))
        if attempt.is_running:
            self.wake()  # The store need not wait for the call.
        await attempt.wait_for_release()
        if is_wanted and attempt.delivery.isolation:
            self.process.isolator.end()
        self._free_place(attempt)
        was_abandoned = attempt.was_abandoned
        if was_abandoned:
            self._note_abandoned(attempt)
        await attempt.wait_for_end()
        if was_abandoned:
            self._note_end_of_abandoned()

    async def _catch_up(self) -> bool:
        """Wait until the local member's state is up to date, because a job may read it.

        Returns False after an error or the job's ttl: then another process should get the job.
        """
        with trio.move_on_after(self.request.ttl), suppress(RaftError, trio.ClosedResourceError):
            await self.holding.calls.catch_up()
            return True
        return False

    def _free_place(self, attempt: Attempt) -> None:
        del self._attempts[attempt]
        if self.stopping.is_set() and not self._attempts:
            self._idle.set()
        self.wake()

    def _note_abandoned(self, attempt: Attempt) -> None:
        if self.stopping.is_set():
            return
        count = len(self.caller.abandoned)
        text = "%s abandons its call for the job %s, which has not ended. That makes %d of at most %d"
        logger.warning(text, self._name, attempt.job.id, count, self.caller.most_abandoned)
        if self.caller.is_at_bound and not self._was_at_bound:
            self._was_at_bound = True
            text = "%s takes no more jobs, because %d of its calls never ended. Restart this process"
            logger.critical(text, self._name, count)
            for callback in at_bound:
                callback()

    def _note_end_of_abandoned(self) -> None:
        if self._was_at_bound and not self.caller.is_at_bound and not self.stopping.is_set():
            self._was_at_bound = False
            logger.warning("%s takes jobs again, because a call has ended", self._name)
        self.wake()

    def note_no_thread(self, error: Exception) -> None:
        if trio.current_time() >= self._quiet_until:
            self._quiet_until = trio.current_time() + QUIET_SECONDS
            text = "%s gives jobs back, because it cannot start their threads: %s. Lower its concurrency"
            logger.error(text, self._name, error)

    # ------------------------------------------------------------------------------------ stopping

    async def _stop(self, grace_ends: float) -> None:
        self._take_no_more_jobs()
        try:
            with trio.move_on_at(grace_ends, shield=True):
                await self._idle.wait()
        finally:  # Also after Ctrl-C.
            calls = sum(1 for attempt in self._attempts if attempt.delivery.has_begun)
            if calls:
                logger.warning("%s cancels %d unfinished calls after %g s", self._name, calls, self._options.grace)
            if self._supervisor is not None and any(each.is_running or each.is_overdue for each in self._attempts):
                await self._supervisor.cut()
            self.close()
        cut_off_at = trio.current_time()
        last_moment = max(min(grace_ends, cut_off_at) + LAST_SECONDS, cut_off_at + FAREWELL_SECONDS)
        with trio.move_on_at(last_moment, shield=True):
            await self._idle.wait()
        if any(not attempt.job.lost.is_set() for attempt in self._attempts):
            logger.warning("%s was stopped, but its function still runs, and keeps its lease", self._name)
            return
        # In an outage, only work that is done is worth a long wait for the store.
        if self._session.has_results or self._attempts:
            gives_up_at = max(last_moment, grace_ends)
        else:
            gives_up_at = min(last_moment, cut_off_at + RELEASE_SECONDS)
        with trio.move_on_at(gives_up_at, shield=True):
            await self._session.ended.wait()

    def _take_no_more_jobs(self) -> None:
        self.stopping.set()
        self._long_jobs.stop()
        self._session.leave()
        self.process.note_change()
        if not self._attempts:
            self._idle.set()

    def close(self) -> None:
        self._take_no_more_jobs()
        for attempt in self._attempts:
            attempt.cut_off()

    # ------------------------------------------------------------------------------------ as ``Supervised``

    @property
    def has_only_overdue_jobs(self) -> bool:
        return all(attempt.is_overdue for attempt in self._attempts)

    def last_commands(self) -> list[LastCommand]:
        reports: list[Report] = []
        for attempt in self._attempts:
            outcome, error = attempt.last_report()
            reports.append(Report(attempt.delivery, outcome, error_bytes(error)))
        return self._session.last_commands(reports)

    # ------------------------------------------------------------------------------------ for session and process

    @property
    def leases(self) -> int:
        return max(len(self._session.held), len(self._attempts))

    @property
    def has_trouble(self) -> bool:
        return self._trouble.has_trouble

    def wake(self) -> None:
        self._session.wake()

    def note_trouble(self, error: Exception) -> None:
        if not self.holding.is_closed:
            self._trouble.begin_trouble(error)

    def note_answer(self) -> None:
        self._trouble.end_trouble()

    def note_exchange(self) -> None:
        self.process.note_change()
        if self._session.is_left:
            self._session.wake()
