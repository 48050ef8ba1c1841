"""What the command of a worker does, and the answer about one job.

A worker has one lease, with which it waits in the line of its queue.  Each job that it gets has a lease of its own, as
after ``take``.  Such a lease begins as an *offer*, which uses no attempt.  The worker's next command accepts it.

A job remembers its last leases that have expired.  So a worker that was cut off can still say what became of them.
"""

from itertools import islice

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import FAILED, MOST_ITEMS, Answer, Result
from trio_raft.store._format.namespaces import is_queue
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._machine.jobs import JobState, corrected
from trio_raft.store._machine.leases import TAKE, LeaseState
from trio_raft.store._machine.state import State

DELIVERED_BYTES = 48 << 10
"""Of the jobs in a result that has more than one.  It then fits into a frame of 64 KiB."""


class Work:
    """One command.  Only the constructor raises, InvalidArgument."""

    def __init__(self, state: State, command: v3.StoreWorkV3) -> None:
        self._state, self._leases, self._command = state, state.leases, command
        self._own = own = state.leases.by_id.get(command.worker)
        if own is not None and (own.worker, own.name) != (command.worker, command.queue):
            raise InvalidArgument("another lease has the id of this worker")
        self._queues = {command.queue: None}
        """Those that may have something to give now."""

    def run(self) -> Result:
        command, leases = self._command, self._leases
        if self._own is not None:
            self._own.asked_in = leases.term  # It is here, so its query need not be woken to ask it.
        for number in command.done:
            self._end(number, Outcome.DONE, b"")
        failed = [number for number, outcome, error in command.returned if self._end(number, Outcome(outcome), error)]
        for _, number, _ in [*islice(leases.jobs.expired(command.worker, command.seen + 1), MOST_ITEMS)]:
            self._end(number, Outcome.UNUSED, b"")
        ended = [number for number in command.renewed if not self._renew(number)]
        own = self._wait_for_jobs()
        for queue in self._queues:
            leases.serve(TAKE, queue)
        is_full = command.room >= 0 if own is None else command.room > 0 and leases.is_full
        return [int(is_full), len(ended), *ended, len(failed), *failed, *self._accept_offers(own)]

    def _delivery(self, number: int) -> LeaseState | None:
        lease = self._leases.by_id.get(v3.lease_of(self._command.worker, number))
        return lease if lease is not None and lease.worker == self._command.worker else None

    def _renew(self, number: int) -> bool:
        if (lease := self._delivery(number)) is not None:
            self._leases.renew(lease)
        return lease is not None

    def _end(self, number: int, outcome: Outcome, error: bytes) -> bool:
        """True if the job moves to the failed queue."""
        leases, command = self._leases, self._command
        if (lease := self._delivery(number)) is None:
            expired = next(leases.jobs.expired(command.worker, number, number + 1), None)
            job = expired and leases.jobs.get(expired[2])
            if job and job.queue in (command.queue, command.queue + FAILED):
                self._correct(job, number, outcome, error)
            return False
        lines = self._end_lease(lease, outcome, error)
        return command.queue + FAILED in lines

    def _end_lease(self, lease: LeaseState, outcome: Outcome, error: bytes) -> list[str]:
        self._state.keys.end_lease(lease.id)
        queues = [queue for _, queue in self._leases.end(lease, outcome, error)]
        self._queues |= dict.fromkeys(queues)
        return queues

    def _correct(self, job: JobState, number: int, outcome: Outcome, error: bytes) -> None:
        """The delivery has expired, and was counted as the death of its process."""
        leases, command = self._leases, self._command
        taker = leases.jobs.takers.get(job.id)
        self._queues[job.queue] = None
        if outcome == Outcome.DONE and taker is not None:
            self._end_lease(leases.by_id[taker], Outcome.DONE, b"")
            return
        leases.jobs.remove(job.id)
        if outcome != Outcome.DONE:
            job = job._replace(expired=tuple(each for each in job.expired if each != (command.worker, number)))
            if taker is None or job.queue == command.queue:
                job = corrected(job, command.queue, outcome, error, leases.time)
            leases.jobs.add(job)
            if taker is not None:
                leases.jobs.take(job.id, taker)

    def _wait_for_jobs(self) -> LeaseState | None:
        """Give back the offers for which the worker has no room.  Returns its lease, if it has one."""
        command, leases, own = self._command, self._leases, self._own
        offers, room = leases.deliveries_after(command.worker, command.seen), max(command.room, 0)
        for lease in offers[room:]:
            self._end_lease(lease, Outcome.UNUSED, b"")
        if command.room < 0:
            if own is not None:
                self._end_lease(own, Outcome.UNUSED, b"")
            return None
        if own is None:
            if leases.is_full:
                return None
            own = LeaseState(command.worker, command.ttl, leases.time + command.ttl, TAKE, command.queue)
            own.worker, own.value, own.renewed = command.worker, command.holder, leases.time
            own.attempts, own.backoff = command.attempts, command.backoff
            leases.grant(own)
        has_isolated = any(job and job.isolation for job in map(leases.job_of, offers[:room]))
        leases.set_room(own, max(room - len(offers), 0), takes_isolated=command.takes_isolated and not has_isolated)
        return own

    def _accept_offers(self, own: LeaseState | None) -> list[bytes | int]:
        leases, parts, size, has_more = self._leases, list[bytes | int](), 0, False
        offers = leases.deliveries_after(self._command.worker, self._command.seen)
        for lease in offers:
            if (job := leases.job_of(lease)) is None:
                continue  # A commit has finished it.
            size += len(job.value) + len(job.error) + 50
            if has_more := bool(parts) and size > DELIVERED_BYTES:
                break
            leases.renew(lease)
            lease.since = leases.time
            parts += lease.number, job.id, job.value, job.attempts + 1, job.isolation, job.error
        if own is not None:
            leases.renew_worker(own, has_offers=has_more)
        return parts


def job_status(state: State, question: v3.StoreJobV3) -> Answer:
    if (job := state.jobs.get(question.job)) is None or not is_queue(question.prefix, job.queue):
        return []
    lease = state.leases.by_id.get(state.jobs.takers.get(job.id, ""))
    holder, since, attempts = job.holder, 0.0, job.attempts
    if lease is not None and not lease.asked_in:
        status, holder, since = "running", lease.value, lease.since
    elif job.queue.endswith(FAILED):
        status, attempts = "failed", job.used + job.attempts
    else:
        status = "delayed" if lease is None and job.due > state.leases.time else "waiting"
    return [job.queue, v3.STATES.index(status), job.value, attempts, repr(job.due), holder, repr(since), job.error]
