"""The jobs of all queues.

A queue is not an object: it is a range of one sorted list, so a million queues cost no more than a million jobs.  Jobs
are sorted by the log time at which they are *due*.  Delays and the backoff between attempts only set that time, so
nothing has to move when a job becomes due.  In format 1 the time is always 0, and the id gives the order.

Each job is in one of three lists::

    state       it is there after                   it goes to
    waiting     ``add``                             the first in the queue's line, when it is due
    isolated    ``add``, if it has an isolation     the first in that line who takes such a job, when it is due
    taken       ``take``                            nobody else

A stored job never changes: it is removed, and added again (``attempts.py``).  A failed job is an ordinary job, in a
queue whose name ends with ``/failed``.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator
from itertools import islice, starmap, takewhile
from typing import Any, NamedTuple

from sortedcontainers import SortedList

from trio_raft.store._format.commands_v1 import FAILED, MAX_ITEMS
from trio_raft.store._format.outcomes import Isolation
from trio_raft.store._machine.keys import size_of
from trio_raft.store._machine.tally import Tally

JOB_BYTES = 110
"""Bytes that each job counts towards the quota on top of ``ITEM_BYTES``, from format 2 on."""

DELIVERY_BYTES = 200
"""Bytes that each entry of ``JobState.expired`` counts towards the quota."""


class JobState(NamedTuple):
    """A job in a queue.  The fields are part of the snapshot format, and jobs sort by the first three."""

    queue: str
    due: float
    """The log time from which a worker may take the job."""
    id: bytes
    value: bytes
    attempts: int = 0
    """How many attempts the job has used, not counting one that is still running."""
    cancels: int = 0
    """How often work on the job was cancelled without using an attempt."""
    error: bytes = b""
    """Why the last attempt failed, in UTF-8."""
    # Format 3 adds these.  They are stored only if one is set.
    isolation: int = int(Isolation.TOGETHER)
    """How strictly the job must run apart from other jobs, as the value of an ``Isolation``."""
    holder: bytes = b""
    """The packed description of the worker that made the last attempt."""
    used: int = 0
    """How many attempts the job had used when it moved to the failed queue."""
    expired: tuple[tuple[str, int], ...] = ()
    """``(worker id, delivery number)`` of recent attempts whose lease expired with no outcome reported."""
    # Format 4 adds this.  It is stored only if it is set.
    spent_by: int = 0
    """The number of the delivery that used up the job's attempts without its process dying, or 0 (``attempts.py``)."""


class ExpiredDelivery(NamedTuple):
    """A delivery of a job to a worker, whose lease expired before the worker reported an outcome."""

    worker: str
    number: int
    job_id: bytes


def size_of_job(job: JobState) -> int:
    """Return the bytes that the job counts towards the quota, without ``JOB_BYTES``."""
    return size_of(job.queue, job.value) + len(job.error) + len(job.holder) + DELIVERY_BYTES * len(job.expired)


def charged_to(queue: str) -> str:
    """Return the queue name that decides which namespace a job is charged to: ``queue`` without ``/failed``.

    ``shop/failed`` is not in the namespace ``shop``: it holds the failed jobs of the queue ``shop``, which has none.
    """
    return queue.removesuffix(FAILED)


_Stored = tuple[Any, ...]
"""A job as a plain tuple.  The garbage collector skips those, but would visit each of a million ``JobState``s."""

_QUEUE = JobState._fields.index("queue")
_ISOLATION = JobState._fields.index("isolation")

_FIELDS_IN_FORMAT_2 = 7
_FIELDS_IN_FORMAT_3 = 11
_NOTHING_ADDED = JobState("", 0, b"", b"")[_FIELDS_IN_FORMAT_2:]


class Jobs:
    """The jobs of all queues, sorted by queue and due time."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        """The bytes that each namespace uses, as format 2 counts them."""
        self._waiting = SortedList[_Stored]()
        self._isolated = SortedList[_Stored]()
        self._taken = SortedList[_Stored]()
        # The remaining attributes are derived from those above.
        self.takers: dict[bytes, str] = {}
        """Maps the id of each taken job to the id of the lease that holds it."""
        self.size = 0
        """Bytes that all jobs count towards the quota, without ``JOB_BYTES`` for each."""
        self.failed = 0
        """The number of jobs in failed (dead-letter) queues."""
        self._lists = self._waiting, self._isolated, self._taken
        self._by_id: dict[bytes, _Stored] = {}
        self._expired = SortedList[tuple[Any, ...]]()
        """A sorted index of all jobs' expired deliveries, as ``(worker, number, job id)``."""
        self._dues = SortedList[float]()
        """The sorted due times of all jobs, except those in failed queues."""
        self._undated_since: float | None = None
        """When ``age_of_oldest`` first saw a job of format 1, which has no due time.  Not replicated."""

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, job_id: bytes) -> JobState | None:
        stored = self._by_id.get(job_id)
        return None if stored is None else JobState(*stored)

    def first(self, queue: str, *, isolated: bool = False) -> JobState | None:
        """Return the queue's waiting job that is due first: among isolated jobs if ``isolated``, else the rest."""
        jobs = self._isolated if isolated else self._waiting
        if not jobs:
            return None
        stored = next(jobs.irange((queue,)), None)
        if stored is None or stored[_QUEUE] != queue:
            return None
        return JobState(*stored)

    def expired(self, worker: str, start: int, end: float = math.inf) -> list[ExpiredDelivery]:
        """Return up to ``MAX_ITEMS`` of the worker's expired deliveries, numbered from ``start`` to before ``end``."""
        if not self._expired:
            return []
        found = self._expired.irange((worker, start), (worker, end))
        return list(starmap(ExpiredDelivery, islice(found, MAX_ITEMS)))

    def count_expired(self) -> int:
        """Return how many expired deliveries are recorded in all jobs together."""
        return len(self._expired)

    def count(self, queue: str, *, taken: bool = False) -> int:
        lists = [self._taken] if taken else [self._waiting, self._isolated]
        return sum(jobs.bisect_left((queue + "\0",)) - jobs.bisect_left((queue,)) for jobs in lists)

    def from_on(self, queue: str, due: float, job_id: bytes) -> Iterator[JobState]:
        """Iterate in order over a queue's jobs, including taken ones, starting at ``(due, job_id)``."""
        merged = heapq.merge(*(jobs.irange((queue, due, job_id)) for jobs in self._lists))
        return takewhile(lambda job: job.queue == queue, starmap(JobState, merged))

    def queues(self, start: str) -> Iterator[str]:
        """The names of the queues that have a job, in order."""
        while (name := self._first_queue(start)) is not None:
            yield name
            start = name + "\0"

    def _first_queue(self, start: str) -> str | None:
        firsts = [next(jobs.irange((start,)), None) for jobs in self._lists]
        return min((stored[_QUEUE] for stored in firsts if stored is not None), default=None)

    def age_of_oldest(self, time: float) -> float:
        """Seconds since the first job became due, failed ones aside.  For a job of format 1, a lower bound."""
        after_zero = math.ulp(0.0)
        since = next(self._dues.irange(after_zero), time)
        has_undated = bool(self._dues) and self._dues[0] == 0
        if has_undated:
            self._undated_since = self._undated_since or time
            since = min(since, self._undated_since)
        return max(time - since, 0.0)

    def capture(self) -> list[_Stored]:
        """Return all jobs as tuples for a snapshot, with the taken jobs last."""
        return [*self._waiting, *self._isolated, *self._taken]

    # ------------------------------------------------------------------------------------ changes

    def add(self, job: JobState) -> None:
        if job[_FIELDS_IN_FORMAT_2:] == _NOTHING_ADDED:
            stored = job[:_FIELDS_IN_FORMAT_2]
        elif not job.spent_by:
            stored = job[:_FIELDS_IN_FORMAT_3]
        else:
            stored = tuple(job)
        self._by_id[job.id] = stored
        self._list_for(stored).add(stored)
        for worker, number in job.expired:
            self._expired.add((worker, number, job.id))
        size = size_of_job(job)
        self.size += size
        self._tally.add_name(charged_to(job.queue), size + JOB_BYTES)
        if job.queue.endswith(FAILED):
            self.failed += 1
        else:
            self._dues.add(job.due)

    def take(self, job_id: bytes, lease: str) -> None:
        stored = self._by_id[job_id]
        self._list_for(stored).remove(stored)
        self._taken.add(stored)
        self.takers[job_id] = lease

    def remove(self, job_id: bytes) -> JobState:
        stored = self._by_id.pop(job_id)
        job = JobState(*stored)
        if job_id in self.takers:
            del self.takers[job_id]
            self._taken.remove(stored)
        else:
            self._list_for(stored).remove(stored)
        for worker, number in job.expired:
            self._expired.remove((worker, number, job.id))
        size = size_of_job(job)
        self.size -= size
        self._tally.add_name(charged_to(job.queue), -size - JOB_BYTES)
        if job.queue.endswith(FAILED):
            self.failed -= 1
        else:
            self._dues.remove(job.due)
        return job

    def _list_for(self, stored: _Stored) -> SortedList[_Stored]:
        """Return the list in which this job belongs while no worker has taken it."""
        if len(stored) > _ISOLATION and stored[_ISOLATION]:
            return self._isolated
        return self._waiting
