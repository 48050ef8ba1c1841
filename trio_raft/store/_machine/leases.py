"""Leases, and the locks and queues that they wait for.

Each request for a lock or a job has a lease of its own.  A lock and a queue are both a *line*: requests are served in
the order of the log.

A waiter may be dead, and its ttl may be long.  So in format 2 a waiter that is served is also *asked* to renew its
lease, which otherwise ends within seconds.  Until it has answered, its job has used no attempt.  If it stays silent,
all others in its line are asked at once, so that many dead waiters cost no more time than two.

In format 3 a worker waits with one lease for several jobs (``workers.py``).  It gets one, and goes to the end of the
line.  So a burst is spread over all that wait.

House rule: ``end`` serves nobody; ``serve`` does.  So when several leases end together, none of them is served.
"""

import math
from collections import OrderedDict
from collections.abc import Callable
from itertools import takewhile

import attrs
from sortedcontainers import SortedList

from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.commands_v1 import FAILED, SHORTEST_LEASE, Grant
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._machine.jobs import MOST_EXPIRED, SPARE_ATTEMPTS, Jobs, JobState, after_attempt, isolated

MOST_LEASES = 20_000
"""All of them may end in one step, after an outage."""

ANSWER_SECONDS, ANSWERS_PER_SECOND = 3.0, 2000
"""A waiter that is asked has so long to renew its lease, and longer if many before it are asked, too."""

PLAIN, LOCK, TAKE, RELEASED = range(4)
"""Kinds of leases.  RELEASED only keeps the id from being granted."""

LineName = tuple[int, str]
"""LOCK or TAKE, and the name of the lock or queue."""


@attrs.define
class LeaseState:
    """Its fields are part of the snapshot format."""

    id: str
    ttl: float
    ends: float
    kind: int
    name: str = ""
    """Of its lock or queue."""
    limit: int = 0
    """Of a worker: how many more jobs it takes."""
    value: bytes = b""
    """What the holder of a lock or a worker publishes."""
    grant: Grant | None = None
    """Without the value of a job.  None while it waits, and after its job is finished."""
    waits: bool = False
    number: int = 0
    """Orders leases that end at the same time.  Their random ids would make simulated runs differ."""
    # Format 2 adds:
    renewed: float | None = None
    """When it was granted or last renewed.  None if its caller does not answer when asked."""
    asked_in: int = 0
    """The term in which it was asked to renew; 0 if it has answered."""
    attempts: int = v2.ATTEMPTS
    backoff: float | None = None
    """None: a job that fails keeps its place, as in format 1."""
    # Format 3 adds:
    worker: str = ""
    """Of a worker's own lease, and of its deliveries."""
    takes_isolated: bool = False
    since: float = 0.0
    """When it got its job."""
    term: int = 0
    """Of a delivery's last renewal."""
    has_company: bool = False
    """Has another delivery to its process been lost?"""


@attrs.define
class Line:
    holders: dict[str, LeaseState] = attrs.field(factory=dict[str, LeaseState])
    """Only of a lock."""
    waiting: OrderedDict[str, LeaseState] = attrs.field(factory=OrderedDict[str, LeaseState])
    for_isolated: OrderedDict[str, LeaseState] = attrs.field(factory=OrderedDict[str, LeaseState])
    """Those of them that take an isolated job."""
    due: float | None = None
    """Of the first job, while workers wait for it."""

    def enter(self, lease: LeaseState) -> None:
        self.waiting[lease.id] = lease
        if lease.kind == TAKE and (lease.takes_isolated or not lease.worker):
            self.for_isolated[lease.id] = lease

    def leave(self, lease: LeaseState) -> None:
        for leases in self.holders, self.waiting, self.for_isolated:
            leases.pop(lease.id, None)


class Leases:
    """See the top of this module."""

    def __init__(self, notify: Callable[[str], None], new_token: Callable[[], bytes]) -> None:
        """``notify`` gets the id of each lease that is served, is asked, or ends."""
        self.by_id: dict[str, LeaseState] = {}
        """In the order of their grants; a worker's from when it last entered its line.  So a snapshot has the lines."""
        self.jobs = Jobs()
        self.granted = 0
        self.has_format_3 = False
        # The rest follows from the above, and from the entry that is being applied.
        self.time, self.term = 0.0, 0
        self.count = 0
        """Without those that were released before their grant."""
        self.waiters = 0
        self.lines: dict[LineName, Line] = {}
        self._of_process: dict[str, dict[str, LeaseState]] = {}
        """The deliveries to the workers of each process, in the order of their numbers."""
        self._notify, self._new_token = notify, new_token
        self._by_end = SortedList[tuple[float, int, str]]()
        self._by_due = SortedList[tuple[float, str]]()
        """The queues whose workers wait for a job that is not due yet."""

    def get(self, lease_id: str) -> LeaseState:
        """Raises LeaseLost."""
        lease = self.by_id.get(lease_id)
        if lease is None or lease.kind == RELEASED:
            raise LeaseLost("the lease has ended")
        return lease

    @property
    def is_full(self) -> bool:
        return len(self.by_id) >= MOST_LEASES

    def holders(self, name: str) -> list[LeaseState]:
        line = self.lines.get((LOCK, name))
        return [] if line is None else list(line.holders.values())

    def job_of(self, lease: LeaseState) -> JobState | None:
        return self.jobs.get(lease.grant[0]) if lease.kind == TAKE and lease.grant is not None else None

    # ------------------------------------------------------------------------------------ leases

    def grant(self, lease: LeaseState, *, may_wait: bool = True) -> None:
        """Raises LeaseLost, StoreFull and Conflict."""
        if lease.id in self.by_id:
            raise LeaseLost("the lease was granted or released before")
        if self.is_full:
            raise StoreFull(f"the store has {MOST_LEASES} leases, locks and waiters. Try again when some have ended")
        if lease.kind == LOCK and (holders := self.holders(lease.name)):
            if holders[0].limit != lease.limit:
                raise Conflict(f"the lock {lease.name!r} has the limit {holders[0].limit}, not {lease.limit}")
            if not may_wait and len(holders) == lease.limit:
                raise Conflict(f"the lock {lease.name!r} is held")
        if lease.kind == TAKE and not may_wait and self._first_due(lease.name) is None:
            raise Conflict(f"the queue {lease.name!r} has no job that is due")
        self.granted = lease.number = self.granted + 1
        self.add(lease)
        self.serve(lease.kind, lease.name)
        if lease.asked_in:
            self.renew(lease)  # Served at once: its request has just shown that it lives.

    def add(self, lease: LeaseState) -> None:
        """Also for the leases of a snapshot, after its jobs."""
        self.by_id[lease.id] = lease
        self.count += lease.kind != RELEASED
        self.waiters += lease.waits
        self._by_end.add((lease.ends, lease.number, lease.id))
        if lease.waits:
            self._line_of(lease).enter(lease)
        elif lease.kind == LOCK:
            self._line_of(lease).holders[lease.id] = lease
        elif lease.kind == TAKE and lease.grant is not None:
            self.jobs.take(lease.grant[0], lease.id)
        if lease.worker not in ("", lease.id):
            self._of_process.setdefault(v3.process_of(lease.worker), {})[lease.id] = lease

    def renew(self, lease: LeaseState) -> None:
        if lease.worker:
            lease.term = self.term
        if lease.renewed is not None:
            lease.renewed, lease.asked_in = self.time, 0
        self._move_end(lease, self.time + lease.ttl)

    def _ask(self, lease: LeaseState, seconds: float = ANSWER_SECONDS) -> None:
        """Let the lease end unless it is renewed within so many seconds."""
        if lease.renewed is None or lease.asked_in == self.term:
            return
        lease.asked_in = self.term
        # A client of 0.4.0 may enter a lock before it has answered, and relies on the shortest lease.
        earliest = lease.renewed + SHORTEST_LEASE * (lease.kind == LOCK)
        self._move_end(lease, min(max(self.time + seconds, earliest), lease.renewed + lease.ttl))
        self._notify(lease.id)

    def _move_end(self, lease: LeaseState, ends: float) -> None:
        self._by_end.remove((lease.ends, lease.number, lease.id))
        lease.ends = ends
        self._by_end.add((lease.ends, lease.number, lease.id))

    def end(self, lease: LeaseState, outcome: Outcome, error: bytes) -> list[LineName]:
        """``outcome`` and ``error`` are for its job.  Returns the lines that may have something to give now."""
        del self.by_id[lease.id]
        self.count -= lease.kind != RELEASED
        self.waiters -= lease.waits
        self._by_end.remove((lease.ends, lease.number, lease.id))
        self._notify(lease.id)
        if lease.worker not in ("", lease.id):
            self._end_delivery(lease, is_lost=outcome == Outcome.LOST)
        if lease.waits or lease.kind == LOCK:
            self._line_of(lease).leave(lease)
            return [(lease.kind, lease.name)]
        if (job := self.finish(lease)) is None or outcome == Outcome.DONE:
            return []
        if outcome != Outcome.UNUSED and not lease.asked_in:
            job = self._after_attempt(lease, job, outcome, error)
        self.jobs.add(job)
        return [(TAKE, job.queue)]

    # ------------------------------------------------------------------------------------ workers

    def deliveries_after(self, worker: str, number: int) -> list[LeaseState]:
        newest_first = reversed(self._of_process.get(v3.process_of(worker), {}).values())
        later = takewhile(lambda each: each.number > number, newest_first)
        return [each for each in later if each.worker == worker][::-1]

    def set_room(self, worker: LeaseState, room: int, *, takes_isolated: bool = False) -> None:
        """A worker that waits for the same kinds of jobs as before keeps its place.  ``serve`` must follow."""
        if (bool(room), takes_isolated) != (worker.waits, worker.takes_isolated):
            (line := self._line_of(worker)).leave(worker)
            self.waiters += bool(room) - worker.waits
            worker.waits, worker.takes_isolated = bool(room), takes_isolated
            if room:
                self.by_id[worker.id] = self.by_id.pop(worker.id)
                line.enter(worker)
        worker.limit = room

    def renew_worker(self, worker: LeaseState, *, has_offers: bool) -> None:
        self.renew(worker)
        if has_offers:
            self._ask(worker)

    def _offer(self, worker: LeaseState, job: JobState) -> None:
        room, takes_isolated = worker.limit, worker.takes_isolated
        self._ask(worker)
        self.set_room(worker, 0)
        if self.is_full:
            return
        self.granted += 1
        while (lease_id := v3.lease_of(worker.id, self.granted)) in self.by_id:
            self.granted += 1
        offer = LeaseState(lease_id, worker.ttl, self.time + ANSWER_SECONDS, TAKE, worker.name, value=worker.value)
        offer.grant, offer.number, offer.worker = (job.id, b"", job.attempts + 1), self.granted, worker.id
        offer.renewed, offer.asked_in = self.time, self.term
        offer.attempts, offer.backoff = worker.attempts, worker.backoff
        self.add(offer)
        self.set_room(worker, room - 1, takes_isolated=takes_isolated and not job.isolation)

    def _end_delivery(self, lease: LeaseState, *, is_lost: bool) -> None:
        others = self._of_process[process := v3.process_of(lease.worker)]
        del others[lease.id]
        if not others:
            del self._of_process[process]
        if is_lost and lease.grant is not None and not lease.asked_in and not lease.has_company:
            for other in others.values():
                if other.grant is not None and not other.asked_in:
                    lease.has_company = other.has_company = True
        if (worker := self.by_id.get(lease.worker)) is not None and worker.worker == worker.id:
            self._ask(worker)  # So it learns at once.

    # ------------------------------------------------------------------------------------ jobs

    def _after_attempt(self, lease: LeaseState, job: JobState, outcome: Outcome, error: bytes) -> JobState:
        attempts, before = lease.attempts, job
        if outcome == Outcome.LOST:
            job = isolated(job, attempts)
            attempts += SPARE_ATTEMPTS * lease.has_company
            if lease.worker and lease.ends <= self.time:
                job = job._replace(expired=(*job.expired, (lease.worker, lease.number))[-MOST_EXPIRED:])
        job = after_attempt(job, outcome, error, time=self.time, attempts=attempts, backoff=lease.backoff)
        if not self.has_format_3:
            return job
        has_moved = job.queue == before.queue + FAILED
        return job._replace(holder=lease.value, used=before.attempts + 1 if has_moved else job.used)

    def finish(self, lease: LeaseState) -> JobState | None:
        """Remove the job of this lease."""
        if lease.kind != TAKE or lease.grant is None:
            return None
        job, lease.grant = self.jobs.remove(lease.grant[0]), None
        return job

    def _first_due(self, queue: str) -> JobState | None:
        jobs = self.jobs.first(queue), self.jobs.first(queue, isolated=True)
        return next((job for job in jobs if job is not None and job.due <= self.time), None)

    def _next_deal(self, line: Line, queue: str) -> tuple[JobState, LeaseState] | None:
        """The first job that one in this line takes, due or not, and the first that takes it."""
        if not line.waiting:
            return None
        job, special = self.jobs.first(queue), self.jobs.first(queue, isolated=True)
        if special is not None and line.for_isolated and (job is None or special[:3] < job[:3]):
            return special, next(iter(line.for_isolated.values()))
        return None if job is None else (job, next(iter(line.waiting.values())))

    # ------------------------------------------------------------------------------------ lines

    def serve(self, kind: int, name: str) -> None:
        """Give the first requests in this line what is free."""
        if (line := self.lines.get((kind, name))) is None:
            return
        while line.waiting:
            lease = next(iter(line.waiting.values()))
            if kind == LOCK and len(line.holders) < lease.limit:
                lease.grant, line.holders[lease.id] = (self._new_token(), b"", 0), lease
            elif kind == TAKE and (deal := self._next_deal(line, name)) is not None and deal[0].due <= self.time:
                job, lease = deal
                if lease.worker:
                    self._offer(lease, job)
                    continue
                self.jobs.take(job.id, lease.id)
                lease.grant, lease.since = (job.id, b"", job.attempts + 1), self.time * self.has_format_3
            else:
                break
            lease.waits = False
            self.waiters -= 1
            del line.waiting[lease.id]
            line.for_isolated.pop(lease.id, None)
            self._ask(lease)
            self._notify(lease.id)
        if kind == TAKE:
            self.schedule(name)
        if not line.waiting and not line.holders:
            del self.lines[kind, name]

    def schedule(self, queue: str) -> None:
        """Note when the workers that wait for this queue can be served."""
        line = self.lines[TAKE, queue]
        if line.due is not None:
            self._by_due.remove((line.due, queue))
        deal = self._next_deal(line, queue)
        line.due = None if deal is None else deal[0].due
        if line.due is not None:
            self._by_due.add((line.due, queue))

    def _line_of(self, lease: LeaseState) -> Line:
        return self.lines.setdefault((lease.kind, lease.name), Line())

    # ------------------------------------------------------------------------------------ expiry

    def next_expiry(self) -> float:
        return min(self._by_end[0][0] if self._by_end else math.inf, self._by_due[0][0] if self._by_due else math.inf)

    def overdue(self) -> list[LeaseState]:
        """The leases that must end now.  First asks the waiters behind a silent one."""
        for lease in self._ending():
            if lease.asked_in:
                self._ask(lease)  # If it was asked in an earlier term, an election has taken its time to answer.
            elif lease.worker and lease.grant is not None and lease.term != self.term:
                lease.term = self.term  # Likewise.  The worker may have an outcome that it could not send.
                self._move_end(lease, self.time + ANSWER_SECONDS)
        silent = [(lease.kind, lease.name) for lease in self._ending() if lease.asked_in and not lease.waits]
        for name in dict.fromkeys(silent):
            for place, lease in enumerate(self.lines.get(name, Line()).waiting.values()):
                self._ask(lease, ANSWER_SECONDS + place // ANSWERS_PER_SECOND)
        return self._ending()

    def _ending(self) -> list[LeaseState]:
        return [self.by_id[each[2]] for each in self._by_end.irange(maximum=(self.time, self.granted + 1, ""))]

    def serve_due_jobs(self) -> None:
        while self._by_due and self._by_due[0][0] <= self.time:
            self.serve(TAKE, self._by_due[0][1])
