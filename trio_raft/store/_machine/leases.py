"""Leases, and the locks and queues that they wait for.

Each request for a lock or a job has a lease of its own.  Each lock and each queue has a *line* of waiting requests,
which are *served* (given the lock or a job) in the order of the log.

A waiter may be dead, and its ttl may be long.  So in format 2 a waiter that is served is also *asked* to renew its
lease, which otherwise ends within seconds.  Until it has answered, its job has used no attempt.  If it stays silent,
all others in its line are asked at once, so that many dead waiters cost no more time than two.

In format 3 a worker waits with one lease for several jobs (``workers.py``).  It gets one, and goes to the end of the
line.  So a burst is spread over all that wait.  In format 4 one lease may wait for many locks (``lock_groups.py``).

The states of a lease for a lock or a job::

    state       waits   grant   asked_in    what follows
    waiting     yes     None    0           its turn: served.  One before it stays silent: asked
    asked       yes     None    a term      it renews: waiting.  Its turn: served
    served      no      set     a term      it renews: holding.  If it ends, its job has used no attempt
    holding     no      set     0           if it ends, its lock is free, or ``attempts.py`` decides on its job
    finished    no      None    0           nothing: a commit has finished its job

A lease may end in each state, by a release or by expiry.  A plain lease is always holding, and a request of format 1
is never asked.  A worker's own lease never has a grant, and waits while the worker wants jobs.  Each of its jobs gets a
new lease, a *delivery*, which begins as served.

House rule: ``end`` serves nobody; ``serve`` does.  So when several leases end together, none of them is served.
"""

import math
from collections import OrderedDict
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

import attrs
from sortedcontainers import SortedList

from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import FAILED, MIN_LEASE_SECONDS, Grant
from trio_raft.store._format.namespaces import namespace_of
from trio_raft.store._format.outcomes import JobOutcome
from trio_raft.store._format.rules import FIRST_RULES
from trio_raft.store._machine.attempts import SPARE_ATTEMPTS, after_attempt, failed_if_spent, isolated, with_delivery
from trio_raft.store._machine.failure_quota import Space, within_quota
from trio_raft.store._machine.jobs import Jobs, JobState
from trio_raft.store._machine.tally import Tally

MAX_LEASES = 20_000
"""The most leases in a store, not counting the reserve.  After an outage, all of them may end in one step."""

ANSWER_SECONDS = 3.0
"""Seconds that a waiter has to renew its lease, once the store asks it to prove that it is alive."""
ANSWERS_PER_SECOND = 2000
"""When all waiters are asked to renew at once, each gets one extra second per this many waiters ahead of it."""


class LeaseKind(IntEnum):
    """What a lease is for.  Snapshots hold these as plain integers, so the numbers never change."""

    PLAIN = 0
    LOCK = 1
    TAKE = 2
    """A lease that waits for or holds a job.  Includes a worker's own lease, and those of the jobs it is given."""
    RELEASED = 3
    """A tombstone for a lease that was released before it was granted.  It keeps the id from being granted.

    It counts towards the limit of leases, and lasts for the lease's ttl, but at most for a minute.
    """
    GROUP = 4
    """A lock group's lease, under which one process holds or waits for the locks of many singletons."""


# Aliases for speed: each job uses these many times, and Python 3.11 is slow to look up an enum's member.
PLAIN = LeaseKind.PLAIN
LOCK = LeaseKind.LOCK
TAKE = LeaseKind.TAKE
RELEASED = LeaseKind.RELEASED
GROUP = LeaseKind.GROUP

LineName = tuple[LeaseKind, str]
"""Identifies a lock or a queue: ``(LOCK, lock name)`` or ``(TAKE, queue name)``."""


@attrs.define
class LeaseState:
    """The replicated state of one lease.  Its fields are part of the snapshot format.  All times are log time."""

    id: str
    ttl: float
    ends: float
    kind: LeaseKind
    name: str = ""
    """The name of the lock or queue that the lease is for."""
    limit: int = 0
    """For a lock's lease, how many may hold the lock at once.  For a worker's, how many more jobs it takes."""
    value: bytes = b""
    """The packed value that a lock's holder or a worker publishes about itself."""
    grant: Grant | None = None
    """The lock or job granted, without the job's value.  None while the lease waits, and once its job is finished."""
    waits: bool = False
    """Whether the lease is queued for a lock or a job."""
    number: int = 0
    """A serial number, to order leases that end at the same time.  Random ids would make simulated runs differ."""
    # Format 2 adds:
    renewed: float | None = None
    """When the lease was granted or last renewed.  None if its client cannot be asked to renew on demand."""
    asked_in: int = 0
    """The Raft term in which the client was asked to renew, to prove that it is alive; 0 once it has renewed."""
    attempts: int = v2.ATTEMPTS
    """How many attempts the lease's client allows each job."""
    backoff: float | None = None
    """Seconds before the first retry of a failed job.

    If None, the job keeps its place in the queue, as in format 1.
    """
    # Format 3 adds:
    worker: str = ""
    """The worker's id, on a worker's own lease and on the leases of its jobs; otherwise empty."""
    takes_isolated: bool = False
    """Whether this worker's next job may be one that must run in isolation from other jobs."""
    since: float = 0.0
    """The log time at which the lease got its job."""
    term: int = 0
    """For the lease of a worker's job: the term in which it was last renewed, or extended for an election."""
    has_company: bool = False
    """Whether another job of the same process was lost too, so that this lease's job may not be to blame.

    In format 4, only a lease that has expired since this one was last renewed counts.
    """
    # Format 4 adds:
    group: str = ""
    """For a lock held by a lock group, the id of the group's lease, with which this lease ends; otherwise empty."""

    @property
    def token(self) -> bytes:
        """The fencing token of the lease's lock, or the id of its job; empty if it has neither."""
        if self.grant is None:
            return b""
        token, _, _ = self.grant
        return token

    @property
    def is_holding(self) -> bool:
        return self.grant is not None and not self.asked_in


@attrs.define
class Line:
    """The leases that hold or wait for one lock, or wait for a job of one queue, keyed by lease id."""

    holders: dict[str, LeaseState] = attrs.field(factory=dict[str, LeaseState])
    """The leases that hold the lock, by id.  Always empty for a queue."""
    waiting: OrderedDict[str, LeaseState] = attrs.field(factory=OrderedDict[str, LeaseState])
    for_isolated: OrderedDict[str, LeaseState] = attrs.field(factory=OrderedDict[str, LeaseState])
    """The waiting leases that also accept a job that must run in isolation."""
    due: float | None = None
    """The due time of the queue's next job, while workers are waiting for it; otherwise None."""

    def enter(self, lease: LeaseState) -> None:
        self.waiting[lease.id] = lease
        if lease.kind == TAKE and (lease.takes_isolated or not lease.worker):
            self.for_isolated[lease.id] = lease

    def leave(self, lease: LeaseState) -> None:
        for leases in self.holders, self.waiting, self.for_isolated:
            leases.pop(lease.id, None)


class _Deal(NamedTuple):
    job: JobState
    taker: LeaseState


class Leases:
    """The store's table of leases, which hands locks and jobs to waiting leases in the order of the log."""

    def __init__(
        self, jobs: Jobs, notify: Callable[[str], None], new_token: Callable[[], bytes], space: Callable[[], Space]
    ) -> None:
        """``notify`` is called with the id of each lease that gets a lock or job, is asked to renew, or ends."""
        self._notify = notify
        self._new_token = new_token
        self._space = space
        self.note_shared: Callable[[LeaseState], None] = lambda _: None
        """A callback that receives the lease of each lock that is granted to a lock group."""
        self.by_id: dict[str, LeaseState] = {}
        """All leases by id, in the order of their grants.  A worker's lease moves to the end whenever it queues again.

        This order lets a snapshot restore the order of the waiters.
        """
        self.jobs = jobs
        self.granted = 0
        """The serial number (``LeaseState.number``) of the latest lease granted."""
        self.rules = FIRST_RULES
        """The rules of the store's present format."""
        self.time = 0.0
        """The log time of the entry that is being applied."""
        self.term = 0
        """The Raft term of the entry that is being applied."""
        # The remaining attributes are derived from those above.
        self.count = 0
        """The number of leases, not counting locks held by lock groups, or leases released before their grant."""
        self._shared = 0
        self.tally = Tally()
        """The number of leases in each namespace, by the prefix of their ids.  Lock groups' locks are not counted."""
        self.waiters = 0
        """The number of waiting leases.  A lease counts once for each lock or queue that it waits for."""
        self.lines: dict[LineName, Line] = {}
        self._of_process: dict[str, dict[str, LeaseState]] = {}
        """For each process, the leases of the jobs delivered to its workers, oldest first."""
        self._by_end = SortedList[tuple[float, int, str]]()
        """``(end time, number, id)`` of each lease, sorted.  Locks held by lock groups are left out."""
        self._by_due = SortedList[tuple[float, str]]()
        """``(due time, queue)`` of each queue whose workers wait for a job that is not due yet, sorted."""

    def get(self, lease_id: str) -> LeaseState:
        """Return the live lease with this id, or raise LeaseLost."""
        lease = self.by_id.get(lease_id)
        if lease is None or lease.kind == RELEASED:
            raise LeaseLost("the lease has ended")
        return lease

    @property
    def is_full(self) -> bool:
        return len(self.by_id) - self._shared >= MAX_LEASES

    def has_room_for(self, lease_id: str) -> bool:
        """Whether the limit on leases allows one more in the namespace of ``lease_id``."""
        if not self.is_full:
            return True
        if not self.rules.has_reserves:
            return False
        total = len(self.by_id) - self._shared
        return self.tally.admits(namespace_of(lease_id), 1, total=total, limit=MAX_LEASES)

    def check_room(self, lease_id: str) -> None:
        """Raise StoreFull unless the limit on leases allows one more in the namespace of ``lease_id``."""
        if not self.has_room_for(lease_id):
            raise StoreFull(f"the store has {MAX_LEASES} leases, locks and waiters. Try again when some have ended")

    def of_namespace(self, namespace: str) -> list[LeaseState]:
        """Return the namespace's leases, waiters first, so that ending them in order gives none a lock or job."""
        prefixes = f"{namespace}/", f"/{namespace}/"
        inside = [lease for lease in self.by_id.values() if lease.id.startswith(prefixes)]
        found = [lease for lease in inside if lease.kind != RELEASED and not lease.group]
        return sorted(found, key=lambda lease: not lease.waits)

    def holders(self, name: str) -> list[LeaseState]:
        line = self.lines.get((LOCK, name))
        return [] if line is None else list(line.holders.values())

    def job_of(self, lease: LeaseState) -> JobState | None:
        if lease.kind != TAKE or lease.grant is None:
            return None
        job_id, _, _ = lease.grant
        return self.jobs.get(job_id)

    def taker_of(self, job: JobState) -> LeaseState | None:
        lease_id = self.jobs.takers.get(job.id)
        return None if lease_id is None else self.by_id[lease_id]

    # ------------------------------------------------------------------------------------ leases

    def grant(self, lease: LeaseState, *, may_wait: bool = True) -> None:
        """Admit a new lease, and give it its lock or job if one is free.  Raises LeaseLost, StoreFull and Conflict."""
        if lease.id in self.by_id:
            raise LeaseLost("the lease was granted or released before")
        self.check_room(lease.id)
        if lease.kind == LOCK and (holders := self.holders(lease.name)):
            if holders[0].limit != lease.limit:
                raise Conflict(f"the lock {lease.name!r} has the limit {holders[0].limit}, not {lease.limit}")
            if not may_wait and len(holders) == lease.limit:
                raise Conflict(f"the lock {lease.name!r} is held")
        if lease.kind == TAKE and not may_wait and not self._has_due_job(lease.name):
            raise Conflict(f"the queue {lease.name!r} has no job that is due")
        self.granted += 1
        lease.number = self.granted
        self.add(lease)
        self.serve(lease.kind, lease.name)
        if lease.asked_in:
            self.renew(lease)  # Served at once: the request itself has just shown that the client is alive.

    def add(self, lease: LeaseState) -> None:
        """Insert a lease into the table and its indexes.  When restoring a snapshot, add the jobs first."""
        self.by_id[lease.id] = lease
        if lease.group:
            self._shared += 1
            self._line_of(lease).holders[lease.id] = lease
            return
        self.tally.add_name(lease.id, 1)
        if lease.kind != RELEASED:
            self.count += 1
        self._by_end.add((lease.ends, lease.number, lease.id))
        if lease.waits:
            self.waiters += 1
            self._line_of(lease).enter(lease)
        elif lease.kind == LOCK:
            self._line_of(lease).holders[lease.id] = lease
        elif lease.kind == TAKE and lease.grant is not None:
            job_id, _, _ = lease.grant
            self.jobs.take(job_id, lease.id)
        is_delivery = lease.worker not in ("", lease.id)
        if is_delivery:
            self._of_process.setdefault(v3.process_of(lease.worker), {})[lease.id] = lease

    def renew(self, lease: LeaseState) -> None:
        if lease.group:
            return
        if lease.worker:
            lease.term = self.term
        if lease.has_company and self.rules.spares_only_deaths:
            lease.has_company = False  # Its process has not died.
        if lease.renewed is not None:
            lease.renewed = self.time
            lease.asked_in = 0
        self._move_end(lease, self.time + lease.ttl)

    def _ask(self, lease: LeaseState, seconds: float = ANSWER_SECONDS) -> None:
        """Ask the lease's client to prove that it is alive: the lease ends unless renewed within ``seconds``."""
        if lease.renewed is None or lease.asked_in == self.term:
            return
        lease.asked_in = self.term
        earliest = lease.renewed
        if lease.kind == LOCK:
            # A client of 0.4.0 may enter a lock before it has answered, and relies on the shortest lease.
            earliest += MIN_LEASE_SECONDS
        latest = lease.renewed + lease.ttl
        self._move_end(lease, min(max(self.time + seconds, earliest), latest))
        self._notify(lease.id)

    def _move_end(self, lease: LeaseState, ends: float) -> None:
        self._by_end.remove((lease.ends, lease.number, lease.id))
        lease.ends = ends
        self._by_end.add((lease.ends, lease.number, lease.id))

    def end(self, lease: LeaseState, outcome: JobOutcome, error: bytes) -> LineName | None:
        """End a lease, and apply ``outcome`` and ``error`` to its job, if it has one.

        Returns the lock or queue that may now have something for a waiter, to be passed to ``serve``; or None.
        """
        del self.by_id[lease.id]
        if lease.group:
            return self._end_shared(lease)
        self.tally.add_name(lease.id, -1)
        if lease.kind != RELEASED:
            self.count -= 1
        if lease.waits:
            self.waiters -= 1
        self._by_end.remove((lease.ends, lease.number, lease.id))
        self._notify(lease.id)
        is_delivery = lease.worker not in ("", lease.id)
        if is_delivery:
            self._end_delivery(lease, outcome)
        if lease.waits or lease.kind == LOCK:
            self._line_of(lease).leave(lease)
            return lease.kind, lease.name
        job = self.finish(lease)
        if job is None or outcome == JobOutcome.DONE:
            return None
        before = job
        if outcome != JobOutcome.UNUSED and not lease.asked_in:
            job = self._after_attempt(lease, job, outcome, error)
        job = self.put_back(job, before)
        return TAKE, job.queue

    # ------------------------------------------------------------------------------------ lock groups

    def is_in_line(self, group: LeaseState, name: str) -> bool:
        line = self.lines.get((LOCK, name))
        return line is not None and group.id in line.waiting

    def enter_line(self, group: LeaseState, name: str) -> None:
        """Queue a lock group's lease for the lock ``name``.  The caller must then call ``serve``."""
        if (LOCK, name) not in self.lines:
            self.lines[LOCK, name] = Line()
        self.lines[LOCK, name].enter(group)
        self.waiters += 1

    def leave_line(self, group: LeaseState, name: str) -> None:
        """Remove a lock group's lease from the waiters for the lock ``name``, if it is among them."""
        line = self.lines.get((LOCK, name))
        if line is not None and line.waiting.pop(group.id, None) is not None:
            self.waiters -= 1

    def excuse(self, group: LeaseState) -> bool:
        """Give a lease that ignored a request to renew the rest of its ttl.  Returns False if none is left."""
        ends = (group.renewed or 0.0) + group.ttl
        if ends <= self.time:
            return False
        group.asked_in = 0
        self._move_end(group, ends)
        return True

    def _share(self, group: LeaseState, name: str) -> None:
        """Grant the lock ``name`` to a lock group, with a new lease that lasts as long as the group's."""
        self.leave_line(group, name)
        self.granted += 1
        while (lease_id := v3.lease_of(group.id, self.granted)) in self.by_id:
            self.granted += 1
        lock = LeaseState(
            id=lease_id,
            ttl=group.ttl,
            ends=0.0,
            kind=LOCK,
            name=name,
            limit=1,
            value=group.value,
            grant=(self._new_token(), b"", 0),
            number=self.granted,
            group=group.id,
        )
        self.add(lock)
        self._ask(group)
        self.note_shared(lock)

    def _end_shared(self, lock: LeaseState) -> LineName:
        self._shared -= 1
        self._notify(lock.id)
        del self.lines[LOCK, lock.name].holders[lock.id]
        return LOCK, lock.name

    # ------------------------------------------------------------------------------------ workers

    def deliveries_after(self, worker: str, number: int) -> list[LeaseState]:
        """Return the leases of the worker's jobs whose serial number is above ``number``, oldest first."""
        of_process = self._of_process.get(v3.process_of(worker), {})
        later: list[LeaseState] = []
        for delivery in reversed(of_process.values()):
            if delivery.number <= number:
                break
            if delivery.worker == worker:
                later.append(delivery)
        return later[::-1]

    def set_room(self, worker: LeaseState, room: int, *, takes_isolated: bool = False) -> None:
        """Set how many more jobs the worker takes, and queue or dequeue it.  The caller must then call ``serve``.

        A worker that waits for the same kinds of jobs as before keeps its place.
        """
        worker.limit = room
        waits = room > 0
        if waits == worker.waits and takes_isolated == worker.takes_isolated:
            return
        line = self._line_of(worker)
        line.leave(worker)
        if worker.waits:
            self.waiters -= 1
        worker.waits = waits
        worker.takes_isolated = takes_isolated
        if waits:
            self.waiters += 1
            self.by_id[worker.id] = self.by_id.pop(worker.id)  # Keep ``by_id`` in the order of the line.
            line.enter(worker)

    def renew_worker(self, worker: LeaseState, *, has_offers: bool) -> None:
        self.renew(worker)
        if has_offers:
            self._ask(worker)

    def _offer(self, worker: LeaseState, job: JobState) -> None:
        """Offer the job to the worker under a new lease, and move the worker to the end of the waiting line.

        If the limit on leases allows no new one, the worker gets no offer, and leaves the line.
        """
        room_left = worker.limit - 1
        takes_isolated = worker.takes_isolated and not job.isolation
        self._ask(worker)
        self.set_room(worker, 0)
        if not self.has_room_for(worker.id):
            return
        self.granted += 1
        while (lease_id := v3.lease_of(worker.id, self.granted)) in self.by_id:
            self.granted += 1
        offer = LeaseState(
            id=lease_id,
            ttl=worker.ttl,
            ends=self.time + ANSWER_SECONDS,
            kind=TAKE,
            name=worker.name,
            value=worker.value,
            grant=(job.id, b"", job.attempts + 1),
            number=self.granted,
            renewed=self.time,
            asked_in=self.term,
            attempts=worker.attempts,
            backoff=worker.backoff,
            worker=worker.id,
        )
        self.add(offer)
        self.set_room(worker, room_left, takes_isolated=takes_isolated)

    def _end_delivery(self, lease: LeaseState, outcome: JobOutcome) -> None:
        process = v3.process_of(lease.worker)
        others = self._of_process[process]
        del others[lease.id]
        if not others:
            del self._of_process[process]
        # If ``has_company`` is already set, the first lost delivery has marked all those of the process.
        if self._is_death(lease, outcome) and lease.is_holding and not lease.has_company:
            for other in others.values():
                if other.is_holding:
                    other.has_company = True
                    lease.has_company = True
        worker = self.by_id.get(lease.worker)
        if worker is not None and worker.worker == worker.id:
            self._ask(worker)  # So that the worker learns of the delivery's end at once.

    def _is_death(self, lease: LeaseState, outcome: JobOutcome) -> bool:
        """Whether the lease's end counts as the death of its process.  In format 3, a reported stall counts too."""
        return outcome == JobOutcome.LOST and (not self.rules.spares_only_deaths or lease.ends <= self.time)

    # ------------------------------------------------------------------------------------ jobs

    def put_back(self, job: JobState, before: JobState, taker: LeaseState | None = None) -> JobState:
        """Store ``job``, the updated form of the removed job ``before``, and return it as stored.

        If ``taker`` is given, that lease goes on holding the job.
        """
        if self.rules.limits_failures_by_quota:
            if taker is None:
                job = failed_if_spent(job, self.time)
            job = within_quota(job, before, self._space())
        self.jobs.add(job)
        if taker is not None:
            self.jobs.take(job.id, taker.id)
        return job

    def _after_attempt(self, lease: LeaseState, job: JobState, outcome: JobOutcome, error: bytes) -> JobState:
        before = job
        attempts = lease.attempts
        if outcome == JobOutcome.LOST:
            job = isolated(job, attempts)
            if lease.has_company:
                attempts += SPARE_ATTEMPTS
            if lease.worker and lease.ends <= self.time:
                job = with_delivery(job, lease.worker, lease.number)
        job = after_attempt(job, outcome, error, time=self.time, attempts=attempts, backoff=lease.backoff)
        if not self.rules.records_holders:
            return job
        if job.queue == before.queue + FAILED:
            job = job._replace(used=before.attempts + 1)
            if self.rules.spares_only_deaths and not self._is_death(lease, outcome):
                job = job._replace(spent_by=job.spent_by or lease.number)
        return job._replace(holder=lease.value)

    def finish(self, lease: LeaseState) -> JobState | None:
        """Remove the job of this lease."""
        if lease.kind != TAKE or lease.grant is None:
            return None
        job_id, _, _ = lease.grant
        lease.grant = None
        return self.jobs.remove(job_id)

    def _has_due_job(self, queue: str) -> bool:
        firsts = self.jobs.first(queue), self.jobs.first(queue, isolated=True)
        return any(job is not None and job.due <= self.time for job in firsts)

    def _next_deal(self, line: Line, queue: str) -> _Deal | None:
        """Pair the first job that any waiter accepts, due or not, with the first waiter that accepts it."""
        if not line.waiting:
            return None
        job = self.jobs.first(queue)
        isolated_job = self.jobs.first(queue, isolated=True) if line.for_isolated else None
        if isolated_job is not None and (job is None or isolated_job < job):
            return _Deal(isolated_job, _first_of(line.for_isolated))
        if job is None:
            return None
        return _Deal(job, _first_of(line.waiting))

    # ------------------------------------------------------------------------------------ lines

    def serve(self, kind: LeaseKind, name: str) -> None:
        """Hand a free lock, or a queue's due jobs, to the leases that have waited longest."""
        line = self.lines.get((kind, name))
        if line is None:
            return
        if kind == LOCK:
            self._serve_lock(line, name)
        else:
            self._serve_queue(line, name)
        if not line.waiting and not line.holders:
            del self.lines[kind, name]

    def _serve_lock(self, line: Line, name: str) -> None:
        while line.waiting:
            lease = _first_of(line.waiting)
            if len(line.holders) >= lease.limit:
                return
            if lease.kind == GROUP:
                self._share(lease, name)
                continue
            self._hand_over(line, lease, (self._new_token(), b"", 0))
            line.holders[lease.id] = lease

    def _serve_queue(self, line: Line, queue: str) -> None:
        while (deal := self._next_deal(line, queue)) is not None and deal.job.due <= self.time:
            job, taker = deal
            if taker.worker:
                self._offer(taker, job)
                continue
            self.jobs.take(job.id, taker.id)
            if self.rules.records_holders:
                taker.since = self.time
            self._hand_over(line, taker, (job.id, b"", job.attempts + 1))
        self._note_due(line, queue, deal)

    def _hand_over(self, line: Line, lease: LeaseState, grant: Grant) -> None:
        line.leave(lease)
        self.waiters -= 1
        lease.waits = False
        lease.grant = grant
        self._ask(lease)
        self._notify(lease.id)

    def note_all_dues(self) -> None:
        """Record when each queue's waiting workers can next get a job.  Call after restoring a snapshot's leases."""
        for (kind, name), line in self.lines.items():
            if kind == TAKE:
                self._note_due(line, name, self._next_deal(line, name))

    def _note_due(self, line: Line, queue: str, next_deal: _Deal | None) -> None:
        """Note when the workers that wait for this queue can be served."""
        if line.due is not None:
            self._by_due.remove((line.due, queue))
        line.due = None if next_deal is None else next_deal.job.due
        if line.due is not None:
            self._by_due.add((line.due, queue))

    def _line_of(self, lease: LeaseState) -> Line:
        name = lease.kind, lease.name
        if name not in self.lines:
            self.lines[name] = Line()
        return self.lines[name]

    # ------------------------------------------------------------------------------------ expiry

    def next_expiry(self) -> float:
        if not self.by_id and not self.lines:
            return math.inf
        first_end = math.inf
        first_due = math.inf
        if self._by_end:
            first_end, _, _ = self._by_end[0]
        if self._by_due:
            first_due, _ = self._by_due[0]
        return min(first_end, first_due)

    def overdue(self) -> list[LeaseState]:
        """Return the leases that must end now.  Waiters behind an unresponsive one are first asked to renew."""
        for lease in self._ending():
            self._allow_for_election(lease)
        silent = [lease for lease in self._ending() if lease.asked_in and not lease.waits]
        for name in dict.fromkeys((lease.kind, lease.name) for lease in silent):
            self.ask_all(name)
        return self._ending()

    def _allow_for_election(self, lease: LeaseState) -> None:
        """Briefly extend an expiring lease if an election may have kept its client from renewing it."""
        if lease.asked_in:
            self._ask(lease)  # Does nothing if the lease was already asked in this term.
        elif lease.worker and lease.grant is not None and lease.term != self.term:
            # The worker may have an outcome that it could not send.
            lease.term = self.term
            self._move_end(lease, self.time + ANSWER_SECONDS)

    def ask_all(self, name: LineName) -> None:
        if name in self.lines:
            for place, lease in enumerate(self.lines[name].waiting.values()):
                self._ask(lease, ANSWER_SECONDS + place // ANSWERS_PER_SECOND)

    def _ending(self) -> list[LeaseState]:
        up_to_now = self._by_end.irange(maximum=(self.time, self.granted + 1, ""))
        return [self.by_id[lease_id] for _, _, lease_id in up_to_now]

    def serve_due_jobs(self) -> None:
        while self._by_due:
            due, queue = self._by_due[0]
            if due > self.time:
                return
            self.serve(TAKE, queue)


def _first_of(leases: OrderedDict[str, LeaseState]) -> LeaseState:
    return next(iter(leases.values()))
