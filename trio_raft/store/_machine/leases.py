"""Leases, and the locks and queues that they wait for.

Each request for a lock or a job has a lease of its own.  A lock and a queue are both a *line*: requests are served in
the order of the log.

A waiter may be dead, and its ttl may be long.  So in format 2 a waiter that is served is also *asked* to renew its
lease, which otherwise ends within seconds.  Until it has answered, its job has used no attempt.  If it stays silent,
all others in its line are asked at once, so that many dead waiters cost no more time than two.

House rule: ``end`` serves nobody; ``serve`` does.  So when several leases end together, none of them is served.
"""

import math
from collections import OrderedDict
from collections.abc import Callable

import attrs
from sortedcontainers import SortedList

from trio_raft.store._errors import Conflict, LeaseLost, StoreFull
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.commands_v1 import SHORTEST_LEASE, Grant
from trio_raft.store._machine.jobs import Jobs, JobState, after_attempt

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
    value: bytes = b""
    """What the holder of a lock publishes."""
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


@attrs.define
class Line:
    holders: dict[str, LeaseState] = attrs.field(factory=dict[str, LeaseState])
    """Only of a lock."""
    waiting: OrderedDict[str, LeaseState] = attrs.field(factory=OrderedDict[str, LeaseState])
    due: float | None = None
    """Of the first job, while workers wait for it."""


class Leases:
    """See the top of this module."""

    def __init__(self, notify: Callable[[str], None], new_token: Callable[[], bytes]) -> None:
        """``notify`` gets the id of each lease that is served, is asked, or ends."""
        self.by_id: dict[str, LeaseState] = {}
        """In the order of their grants."""
        self.jobs = Jobs()
        self.granted = 0
        # The rest follows from the above, and from the entry that is being applied.
        self.time, self.term = 0.0, 0
        self.count = 0
        """Without those that were released before their grant."""
        self.waiters = 0
        self.lines: dict[LineName, Line] = {}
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
        if len(self.by_id) >= MOST_LEASES:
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
            self._line_of(lease).waiting[lease.id] = lease
        elif lease.kind == LOCK:
            self._line_of(lease).holders[lease.id] = lease
        elif lease.kind == TAKE and lease.grant is not None:
            self.jobs.take(lease.grant[0], lease.id)

    def renew(self, lease: LeaseState) -> None:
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

    def end(self, lease: LeaseState, outcome: int, error: bytes) -> list[LineName]:
        """``outcome`` and ``error`` are for its job.  Returns the lines that may have something to give now."""
        del self.by_id[lease.id]
        self.count -= lease.kind != RELEASED
        self.waiters -= lease.waits
        self._by_end.remove((lease.ends, lease.number, lease.id))
        self._notify(lease.id)
        if lease.waits or lease.kind == LOCK:
            line = self._line_of(lease)
            del (line.waiting if lease.waits else line.holders)[lease.id]
            return [(lease.kind, lease.name)]
        if (job := self.finish(lease)) is None:
            return []
        if outcome != v2.UNUSED and not lease.asked_in:
            job = after_attempt(job, outcome, error, time=self.time, attempts=lease.attempts, backoff=lease.backoff)
        self.jobs.add(job)
        return [(TAKE, job.queue)]

    # ------------------------------------------------------------------------------------ jobs

    def finish(self, lease: LeaseState) -> JobState | None:
        """Remove the job of this lease."""
        if lease.kind != TAKE or lease.grant is None:
            return None
        job, lease.grant = self.jobs.remove(lease.grant[0]), None
        return job

    def _first_due(self, queue: str) -> JobState | None:
        job = self.jobs.first(queue)
        return job if job is not None and job.due <= self.time else None

    # ------------------------------------------------------------------------------------ lines

    def serve(self, kind: int, name: str) -> None:
        """Give the first requests in this line what is free."""
        if (line := self.lines.get((kind, name))) is None:
            return
        while line.waiting:
            lease = next(iter(line.waiting.values()))
            if kind == LOCK and len(line.holders) < lease.limit:
                lease.grant, line.holders[lease.id] = (self._new_token(), b"", 0), lease
            elif kind == TAKE and (job := self._first_due(name)) is not None:
                self.jobs.take(job.id, lease.id)
                lease.grant = job.id, b"", job.attempts + 1
            else:
                break
            lease.waits = False
            self.waiters -= 1
            del line.waiting[lease.id]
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
        job = self.jobs.first(queue) if line.waiting else None
        line.due = None if job is None else job.due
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
