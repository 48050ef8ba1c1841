"""The jobs of all queues.

A queue is no object: it is a range of one sorted list, so a million queues cost no more than a million jobs.  A job
comes in the order of the log time at which it is *due*.  Delays and the pauses between attempts only set that time, so
nothing has to move when it comes.  In format 1 it is always 0, and the id gives the order.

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

from trio_raft.store._format.commands_v1 import FAILED, MOST_ITEMS
from trio_raft.store._format.outcomes import Isolation
from trio_raft.store._machine.keys import size_of
from trio_raft.store._machine.tally import Tally

JOB_BYTES = 110
"""What a job counts beyond ``ITEM_BYTES``, from format 2 on."""

DELIVERY_BYTES = 200
"""What a remembered delivery counts towards the quota."""


class JobState(NamedTuple):
    """Its fields are part of the snapshot format.  Jobs sort by the first three."""

    queue: str
    due: float
    """Log time."""
    id: bytes
    value: bytes
    attempts: int = 0
    """Used so far, without one that is under way."""
    cancels: int = 0
    """Deliveries that were cancelled."""
    error: bytes = b""
    """Why the last attempt failed, in UTF-8."""
    # Format 3 adds these.  They are stored only if one is set.
    isolation: int = int(Isolation.TOGETHER)
    """An ``Isolation``."""
    holder: bytes = b""
    """Of the last attempt."""
    used: int = 0
    """The attempts after which it has moved to the failed queue."""
    expired: tuple[tuple[str, int], ...] = ()
    """Worker and number of deliveries that have expired without an outcome."""
    # Format 4 adds this.  It is stored only if it is set.
    spent_by: int = 0
    """The number of a delivery that was no death, and by which it has used its attempts: see ``attempts.py``."""


class ExpiredDelivery(NamedTuple):
    """One that a job remembers."""

    worker: str
    number: int
    job_id: bytes


def size_of_job(job: JobState) -> int:
    """Bytes, for the quota."""
    return size_of(job.queue, job.value) + len(job.error) + len(job.holder) + DELIVERY_BYTES * len(job.expired)


def charged_to(queue: str) -> str:
    """The name whose namespace a job counts for.  ``shop/failed`` has the failed jobs of a queue without one."""
    return queue.removesuffix(FAILED)


_Stored = tuple[Any, ...]
"""The fields of a job.  The garbage collector skips plain tuples, but would visit each of a million ``JobState``s."""

_QUEUE = JobState._fields.index("queue")
_ISOLATION = JobState._fields.index("isolation")

_FIELDS_IN_FORMAT_2 = 7
_FIELDS_IN_FORMAT_3 = 11
_NOTHING_ADDED = JobState("", 0, b"", b"")[_FIELDS_IN_FORMAT_2:]


class Jobs:
    """See the top of this module."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        """Of bytes, as format 2 counts them."""
        self._waiting = SortedList[_Stored]()
        self._isolated = SortedList[_Stored]()
        self._taken = SortedList[_Stored]()
        # The rest follows from the above.
        self.takers: dict[bytes, str] = {}
        """The lease that has each taken job."""
        self.size = 0
        """Bytes, for the quota."""
        self.failed = 0
        """Jobs in failed queues."""
        self._lists = self._waiting, self._isolated, self._taken
        self._by_id: dict[bytes, _Stored] = {}
        self._expired = SortedList[tuple[Any, ...]]()
        """The fields of each ``ExpiredDelivery``."""
        self._dues = SortedList[float]()
        """Of all jobs but the failed ones."""
        self._undated_since: float | None = None
        """When this server first looked at jobs of format 1.  Not replicated."""

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, job_id: bytes) -> JobState | None:
        stored = self._by_id.get(job_id)
        return None if stored is None else JobState(*stored)

    def first(self, queue: str, *, isolated: bool = False) -> JobState | None:
        """The waiting job that is due first, of those that are isolated or of the others."""
        jobs = self._isolated if isolated else self._waiting
        if not jobs:
            return None
        stored = next(jobs.irange((queue,)), None)
        if stored is None or stored[_QUEUE] != queue:
            return None
        return JobState(*stored)

    def expired(self, worker: str, start: int, end: float = math.inf) -> list[ExpiredDelivery]:
        """The remembered deliveries to this worker whose numbers are in this range; at most ``MOST_ITEMS``."""
        if not self._expired:
            return []
        found = self._expired.irange((worker, start), (worker, end))
        return list(starmap(ExpiredDelivery, islice(found, MOST_ITEMS)))

    def count_expired(self) -> int:
        """The deliveries that all jobs remember."""
        return len(self._expired)

    def count(self, queue: str, *, taken: bool = False) -> int:
        lists = [self._taken] if taken else [self._waiting, self._isolated]
        return sum(jobs.bisect_left((queue + "\0",)) - jobs.bisect_left((queue,)) for jobs in lists)

    def from_on(self, queue: str, due: float, job_id: bytes) -> Iterator[JobState]:
        """The jobs of a queue in their order, also the taken ones."""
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
        """The taken jobs come last."""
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
        """While it waits."""
        if len(stored) > _ISOLATION and stored[_ISOLATION]:
            return self._isolated
        return self._waiting
