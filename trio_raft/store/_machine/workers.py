"""Applies ``StoreWorkV3``, the command with which a worker reports on its jobs and asks for more.

A worker has one lease, with which it waits in the line of its queue.  Each job that it gets has a lease of its own, as
after ``take``: a *delivery*.  Its states::

    state       it begins when                      the worker's next command
    offered     the worker has its turn             accepts it; or gives it back, if it has no room
    accepted    a command has it in its result      gets it again, until its number is ``seen``
    seen        a command says so                   renews it, or ends it with an outcome
    expired     its lease ends after acceptance     corrects the job by its outcome; by UNUSED, if it was never seen

An offer that expires has used no attempt, and leaves no trace.  A later expiry counts as the death of the process.  But
the job remembers its last such deliveries, so a worker that was only cut off can still say what became of them.

Such a report may take several commands, and waits for a call that has not ended.  In format 4, a job that the report
could show to be spent (``attempts.py``) is delayed meanwhile.  If the worker then dies, the job is due within its ttl.
"""

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import FAILED
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.results import Offer, WorkResult
from trio_raft.store._machine.attempts import corrected, corrected_in_format_4, is_spent, without_delivery
from trio_raft.store._machine.jobs import JobState
from trio_raft.store._machine.leases import TAKE, LeaseState
from trio_raft.store._machine.state import StoreState

DELIVERED_BYTES = 48 << 10
"""The most bytes of jobs in one result for a worker, so that the result fits into a frame of 64 KiB.

A larger job is still delivered, in a result that has no other.
"""

_OFFER_BYTES = 50
"""Bytes that each job takes in a result for a worker, on top of the job's value and error."""


class Work:
    """Applies one command of a worker: records its jobs' outcomes, renews their leases, and hands it new jobs.

    Only the constructor refuses the command, by raising InvalidArgument.
    """

    def __init__(self, state: StoreState, command: v3.StoreWorkV3) -> None:
        own = state.leases.by_id.get(command.worker)
        if own is not None and (own.worker != command.worker or own.name != command.queue):
            raise InvalidArgument("another lease has the id of this worker")
        self._state = state
        self._leases = state.leases
        self._jobs = state.jobs
        self._command = command
        self._own = own
        """The worker's own lease, if it has one."""
        self._queues = {command.queue: None}
        """The queues that may now have a job for a waiting worker, as an ordered set."""

    def run(self) -> WorkResult:
        command = self._command
        if self._own is not None:
            self._own.asked_in = self._leases.term  # Mark it as asked: the worker is here, so its query need not wake.
        failed = self._take_outcomes()
        if self._state.rules.spares_only_deaths:
            self._delay_unreported_jobs()
        ended = self._renew_deliveries()
        self._wait_for_jobs()
        for queue in self._queues:
            self._leases.serve(TAKE, queue)
        if self._own is None:
            is_full = command.room >= 0
        else:
            is_full = command.room > 0 and not self._leases.has_room_for(command.worker)
        return WorkResult(is_full, ended, failed, self._accept_offers())

    # ------------------------------------------------------------------------------------ the jobs that it has

    def _take_outcomes(self) -> list[int]:
        """Apply the outcomes that the worker reports.  Returns the delivery numbers of jobs that failed for good."""
        command = self._command
        for number in command.done:
            self._end(number, JobOutcome.DONE, b"")
        failed: list[int] = []
        for number, outcome, error in command.returned:
            has_failed = self._end(number, JobOutcome(outcome), error)
            if has_failed:
                failed.append(number)
        for never_seen in self._jobs.expired(command.worker, command.seen + 1):
            self._end(never_seen.number, JobOutcome.UNUSED, b"")
        return failed

    def _renew_deliveries(self) -> list[int]:
        """Renew the leases of the worker's running jobs.  Returns the numbers of those that had already ended."""
        ended: list[int] = []
        for number in self._command.renewed:
            lease = self._delivery(number)
            if lease is None:
                ended.append(number)
            else:
                self._leases.renew(lease)
        return ended

    def _delivery(self, number: int) -> LeaseState | None:
        lease = self._leases.by_id.get(v3.lease_of(self._command.worker, number))
        if lease is None or lease.worker != self._command.worker:
            return None
        return lease

    def _end(self, number: int, outcome: JobOutcome, error: bytes) -> bool:
        """Apply the outcome of the job delivered as ``number``.  Returns True if it moves to the failed queue."""
        command = self._command
        lease = self._delivery(number)
        if lease is not None:
            if self._state.rules.spares_only_deaths and outcome == JobOutcome.LOST and lease.is_holding:
                self._leases.renew(lease)  # So its end does not count as a death.
            queue = self._end_lease(lease, outcome, error)
            return queue == command.queue + FAILED
        for expired in self._jobs.expired(command.worker, number, number + 1):
            job = self._jobs.get(expired.job_id)
            if job is not None and job.queue in (command.queue, command.queue + FAILED):
                self._correct(job, number, outcome, error)
                return job.queue == command.queue and self._has_failed(job.id)
        return False

    def _has_failed(self, job_id: bytes) -> bool:
        job = self._jobs.get(job_id)
        return job is not None and job.queue == self._command.queue + FAILED

    def _end_lease(self, lease: LeaseState, outcome: JobOutcome, error: bytes) -> str | None:
        """End a lease, and hide its keys.

        Returns the queue that its unfinished job is now in, or that it waited for; otherwise None.
        """
        self._state.keys.end_lease(lease.id)
        line = self._leases.end(lease, outcome, error)
        if line is None:
            return None
        _, queue = line
        self._queues[queue] = None
        return queue

    def _correct(self, job: JobState, number: int, outcome: JobOutcome, error: bytes) -> None:
        """Apply a late outcome to a job whose lease had expired, which was counted as the death of its process."""
        command = self._command
        taker = self._leases.taker_of(job)
        self._queues[job.queue] = None
        if outcome == JobOutcome.DONE:
            if taker is None:
                self._jobs.remove(job.id)
            else:
                self._end_lease(taker, JobOutcome.DONE, b"")
            return
        before = self._jobs.remove(job.id)
        job = without_delivery(job, command.worker, number)
        # A job that somebody has taken from the failed queue stays there.
        if taker is None or job.queue == command.queue:
            job = self._corrected(job, number, outcome, error)
        job = self._leases.put_back(job, before, taker)
        self._queues[job.queue] = None
        if job.spent_by and job.queue == command.queue and taker is not None and not taker.is_holding:
            self._end_lease(taker, JobOutcome.UNUSED, b"")  # The offer is withdrawn, and so the job fails.

    def _corrected(self, job: JobState, number: int, outcome: JobOutcome, error: bytes) -> JobState:
        queue = self._command.queue
        time = self._leases.time
        if not self._state.rules.spares_only_deaths:
            return corrected(job, queue, outcome, error, time)
        attempts = self._command.attempts
        return corrected_in_format_4(job, queue, outcome, error, time=time, number=number, attempts=attempts)

    def _delay_unreported_jobs(self) -> None:
        """Delay each job that may prove to have no attempts left once this worker reports its overdue outcome.

        The worker is alive, so these jobs must not get the spare attempts that follow the death of a process.
        """
        command = self._command
        for unreported in self._jobs.expired(command.worker, 0):
            job = self._jobs.get(unreported.job_id)
            if job is None or job.queue != command.queue or job.queue.endswith(FAILED):
                continue
            if is_spent(job, used=job.attempts, last_failure=unreported.number, attempts=command.attempts):
                self._delay(job)

    def _delay(self, job: JobState) -> None:
        """Postpone a job that is not running until after the worker's next command, due within a third of its ttl."""
        time = self._leases.time
        ttl = self._command.ttl
        taker = self._leases.taker_of(job)
        if taker is not None:
            if taker.is_holding:
                return
            self._end_lease(taker, JobOutcome.UNUSED, b"")
        if job.due < time + ttl / 2:
            job = self._jobs.remove(job.id)
            self._jobs.add(job._replace(due=time + ttl))

    # ------------------------------------------------------------------------------------ the jobs that it wants

    def _wait_for_jobs(self) -> None:
        """Queue the worker for as many jobs as it wants, and give back the jobs offered beyond that.

        Grants the worker's own lease if it has none, or ends that lease if the worker is stopping.
        """
        command = self._command
        room = max(command.room, 0)
        offers = self._leases.deliveries_after(command.worker, command.seen)
        for offer in offers[room:]:
            self._end_lease(offer, JobOutcome.UNUSED, b"")
        kept = offers[:room]
        if command.room < 0:
            if self._own is not None:
                self._end_lease(self._own, JobOutcome.UNUSED, b"")
            self._own = None
            return
        if self._own is None:
            if not self._leases.has_room_for(command.worker):
                return
            self._own = self._grant_own_lease()
        takes_isolated = command.takes_isolated and not any(map(self._has_isolated_job, kept))
        self._leases.set_room(self._own, room - len(kept), takes_isolated=takes_isolated)

    def _grant_own_lease(self) -> LeaseState:
        command = self._command
        own = LeaseState(
            id=command.worker,
            ttl=command.ttl,
            ends=self._leases.time + command.ttl,
            kind=TAKE,
            name=command.queue,
            value=command.holder,
            renewed=self._leases.time,
            attempts=command.attempts,
            backoff=command.backoff,
            worker=command.worker,
        )
        self._leases.grant(own)
        return own

    def _has_isolated_job(self, lease: LeaseState) -> bool:
        job = self._leases.job_of(lease)
        return job is not None and bool(job.isolation)

    def _accept_offers(self) -> list[Offer]:
        """Hand the worker as many of its offered jobs as fit into the result.  If more remain, ask it to call again."""
        leases = self._leases
        offers: list[Offer] = []
        size = 0
        has_more = False
        for lease in leases.deliveries_after(self._command.worker, self._command.seen):
            job = leases.job_of(lease)
            if job is None:
                continue  # A commit has finished the job.
            size += len(job.value) + len(job.error) + _OFFER_BYTES
            if offers and size > DELIVERED_BYTES:
                has_more = True
                break
            leases.renew(lease)
            lease.since = leases.time
            offers.append(Offer(lease.number, job.id, job.value, job.attempts + 1, job.isolation, job.error))
        if self._own is not None:
            leases.renew_worker(self._own, has_offers=has_more)
        return offers
