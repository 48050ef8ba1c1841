"""The jobs of all queues, and what becomes of one that fails.

A queue is no object: it is a range of one sorted list, so a million queues cost no more than a million jobs.  A job
comes in the order of the log time at which it is *due*.  Delays and the pauses between attempts only set that time, so
nothing has to move when it comes.  In format 1 it is always 0, and the id gives the order.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Iterator
from itertools import starmap, takewhile
from typing import Any, NamedTuple

from sortedcontainers import SortedList

from trio_raft.store._format.commands_v1 import FAILED, as_text
from trio_raft.store._format.outcomes import Isolation, Outcome
from trio_raft.store._log import log_failure
from trio_raft.store._machine.keys import size_of

FREE_CANCELS = 20
"""A cancel may be a deploy or a timeout.  After so many, each uses an attempt, so that the job fails in the end."""

LONGEST_BACKOFF = 3600.0
"""Seconds.  Doubling ends here."""

SPARE_ATTEMPTS = 2
"""For a job that dies beside others.  Any of them may have been the cause."""

MOST_EXPIRED = 4
"""Deliveries that a job remembers."""


class JobState(NamedTuple):
    """Its fields are part of the snapshot format."""

    queue: str
    due: float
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
    holder: bytes = b""
    """Of the last attempt."""
    used: int = 0
    """The attempts after which it has moved to the failed queue."""
    expired: tuple[tuple[str, int], ...] = ()
    """Worker and number of deliveries that have expired without an outcome."""


_FIELDS_IN_FORMAT_2 = 7
_NOTHING_ADDED = JobState("", 0, b"", b"")[_FIELDS_IN_FORMAT_2:]


def after_attempt(
    job: JobState, outcome: Outcome, error: bytes, *, time: float, attempts: int, backoff: float | None
) -> JobState:
    """What becomes of a job whose worker has not finished it.  ``attempts`` and ``backoff`` are the worker's."""
    if outcome == Outcome.CANCELLED and job.cancels < FREE_CANCELS:
        return job._replace(cancels=job.cancels + 1)
    job = job._replace(attempts=job.attempts + 1, error=error or job.error)
    if job.attempts >= attempts and not job.queue.endswith(FAILED):
        log_failure(as_text(job.id), job.queue, job.attempts)
        return job._replace(queue=job.queue + FAILED, due=job.due and time, attempts=0, cancels=0)
    if backoff is None:
        return job
    pause = min(backoff * 2 ** min(job.attempts - 1, 64), max(backoff, LONGEST_BACKOFF))
    return job._replace(due=time + pause)


def isolated(job: JobState, attempts: int) -> JobState:
    """Before ``after_attempt``, for a job whose process has died.  Its last attempt must show if it is to blame."""
    is_next_the_last = job.attempts + 2 >= attempts
    return job._replace(isolation=int(Isolation.ALONE if job.isolation or is_next_the_last else Isolation.APART))


def corrected(job: JobState, queue: str, outcome: Outcome, error: bytes, time: float) -> JobState:
    """The worker of this queue has lived, and says how a delivery ended that has expired."""
    if outcome != Outcome.LOST:
        job = job._replace(isolation=job.isolation - 1 if job.expired and job.isolation else int(Isolation.TOGETHER))
    if outcome in (Outcome.FAILED, Outcome.LOST):
        return job._replace(error=error or job.error)
    attempts = max((job.attempts if job.queue == queue else job.used) - 1, 0)
    used = job.used if job.queue == queue else 0
    error = job.error if attempts or used else b""
    return job._replace(queue=queue, due=min(job.due, time), attempts=attempts, used=used, error=error)


_Stored = tuple[Any, ...]
"""The fields of a job.  The garbage collector skips plain tuples, but would visit each of a million ``JobState``s."""


class Jobs:
    """See the top of this module."""

    def __init__(self) -> None:
        self._waiting, self._taken = SortedList[_Stored](), SortedList[_Stored]()
        self._isolated = SortedList[_Stored]()
        """These wait, too, but not every worker takes one."""
        # The rest follows from the above.
        self._by_id: dict[bytes, _Stored] = {}
        self.takers: dict[bytes, str] = {}
        """The lease that has each taken job."""
        self._expired = SortedList[tuple[Any, ...]]()
        """Worker and number of each delivery that a job remembers, and that job."""
        self.size = self.failed = 0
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
        stored = next(jobs.irange((queue,)), None) if jobs else None
        return JobState(*stored) if stored is not None and stored[0] == queue else None

    def expired(self, worker: str, start: int, end: float = math.inf) -> Iterator[tuple[str, int, bytes]]:
        """Worker, number and job of the remembered deliveries whose numbers are in this range."""
        return self._expired.irange((worker, start), (worker, end))

    def count(self, queue: str, *, taken: bool = False) -> int:
        lists = [self._taken] if taken else [self._waiting, self._isolated]
        return sum(jobs.bisect_left((queue + "\0",)) - jobs.bisect_left((queue,)) for jobs in lists)

    def from_on(self, queue: str, due: float, job_id: bytes) -> Iterator[JobState]:
        """The jobs of a queue in their order, also the taken ones."""
        merged = heapq.merge(*(jobs.irange((queue, due, job_id)) for jobs in self._lists))
        return takewhile(lambda job: job.queue == queue, starmap(JobState, merged))

    def queues(self, start: str) -> Iterator[str]:
        """The names of the queues that have a job, in order."""
        while following := [job[0] for jobs in self._lists if (job := next(jobs.irange((start,)), ()))]:
            yield (name := min(following))
            start = name + "\0"

    def age_of_oldest(self, time: float) -> float:
        """Seconds since the first job became due, failed ones aside.  For a job of format 1, a lower bound."""
        since = next(self._dues.irange(math.ulp(0.0)), time)
        if self._dues and not self._dues[0]:
            self._undated_since = self._undated_since or time
            since = min(since, self._undated_since)
        return max(time - since, 0.0)

    def capture(self) -> list[_Stored]:
        return [*self._waiting, *self._isolated, *self._taken]

    @property
    def _lists(self) -> Iterable[SortedList[_Stored]]:
        return self._waiting, self._isolated, self._taken

    def _list_for(self, stored: _Stored) -> SortedList[_Stored]:
        """While it waits."""
        return self._isolated if len(stored) > _FIELDS_IN_FORMAT_2 and stored[_FIELDS_IN_FORMAT_2] else self._waiting

    def add(self, job: JobState) -> None:
        stored = job[:_FIELDS_IN_FORMAT_2] if job[_FIELDS_IN_FORMAT_2:] == _NOTHING_ADDED else tuple(job)
        self._by_id[job.id] = stored
        self._list_for(stored).add(stored)
        for worker, number in job.expired:
            self._expired.add((worker, number, job.id))
        self.size += size_of_job(job)
        if job.queue.endswith(FAILED):
            self.failed += 1
        else:
            self._dues.add(job.due)

    def take(self, job_id: bytes, lease: str) -> None:
        self._list_for(stored := self._by_id[job_id]).remove(stored)
        self._taken.add(stored)
        self.takers[job_id] = lease

    def remove(self, job_id: bytes) -> JobState:
        job = JobState(*(stored := self._by_id.pop(job_id)))
        (self._list_for(stored) if self.takers.pop(job_id, None) is None else self._taken).remove(stored)
        for worker, number in job.expired:
            self._expired.remove((worker, number, job.id))
        self.size -= size_of_job(job)
        if job.queue.endswith(FAILED):
            self.failed -= 1
        else:
            self._dues.remove(job.due)
        return job


def size_of_job(job: JobState) -> int:
    return size_of(job.queue, job.value) + len(job.error) + len(job.holder) + 200 * len(job.expired)
