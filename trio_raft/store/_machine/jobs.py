"""The jobs of all queues, and what becomes of one that fails.

A queue is no object: it is a range of one sorted list, so a million queues cost no more than a million jobs.  A job
comes in the order of the log time at which it is *due*.  Delays and the pauses between attempts only set that time, so
nothing has to move when it comes.  In format 1 it is always 0, and the id gives the order.
"""

import heapq
import math
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, NamedTuple

from sortedcontainers import SortedList

from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.commands_v1 import FAILED, as_text
from trio_raft.store._log import log_failure
from trio_raft.store._machine.keys import size_of

FREE_CANCELS = 20
"""A cancel may be a deploy or a timeout.  After so many, each uses an attempt, so that the job fails in the end."""

LONGEST_BACKOFF = 3600.0
"""Seconds.  Doubling ends here."""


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


def after_attempt(
    job: JobState, outcome: int, error: bytes, *, time: float, attempts: int, backoff: float | None
) -> JobState:
    """What becomes of a job whose worker has not finished it.  ``attempts`` and ``backoff`` are the worker's."""
    if outcome == v2.CANCELLED and job.cancels < FREE_CANCELS:
        return job._replace(cancels=job.cancels + 1)
    job = job._replace(attempts=job.attempts + 1, error=error or job.error)
    if job.attempts >= attempts and not job.queue.endswith(FAILED):
        log_failure(as_text(job.id), job.queue, job.attempts)
        return job._replace(queue=job.queue + FAILED, due=job.due and time, attempts=0, cancels=0)
    if backoff is None:
        return job
    pause = min(backoff * 2 ** min(job.attempts - 1, 64), max(backoff, LONGEST_BACKOFF))
    return job._replace(due=time + pause)


_Stored = tuple[Any, ...]
"""The fields of a job.  The garbage collector skips plain tuples, but would visit each of a million ``JobState``s."""


class Jobs:
    """See the top of this module."""

    def __init__(self) -> None:
        self._waiting, self._taken = SortedList[_Stored](), SortedList[_Stored]()
        # The rest follows from the above.
        self._by_id: dict[bytes, _Stored] = {}
        self.takers: dict[bytes, str] = {}
        """The lease that has each taken job."""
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

    def first(self, queue: str) -> JobState | None:
        """The waiting job that is due first."""
        stored = next(self._waiting.irange((queue,)), None)
        return JobState(*stored) if stored is not None and stored[0] == queue else None

    def count(self, queue: str, *, taken: bool = False) -> int:
        jobs = self._taken if taken else self._waiting
        return jobs.bisect_left((queue + "\0",)) - jobs.bisect_left((queue,))

    def from_on(self, queue: str, due: float, job_id: bytes) -> Iterator[JobState]:
        """The jobs of a queue in their order, also the taken ones."""
        merged = heapq.merge(*(jobs.irange((queue, due, job_id)) for jobs in (self._waiting, self._taken)))
        return takewhile(lambda job: job.queue == queue, map(JobState._make, merged))

    def queues(self, start: str) -> Iterator[str]:
        """The names of the queues that have a job, in order."""
        while following := [
            job[0] for jobs in (self._waiting, self._taken) if (job := next(jobs.irange((start,)), ()))
        ]:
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
        return [*self._waiting, *self._taken]

    def add(self, job: JobState) -> None:
        self._by_id[job.id] = stored = tuple(job)
        self._waiting.add(stored)
        self.size += size_of_job(job)
        if job.queue.endswith(FAILED):
            self.failed += 1
        else:
            self._dues.add(job.due)

    def take(self, job_id: bytes, lease: str) -> None:
        self._waiting.remove(stored := self._by_id[job_id])
        self._taken.add(stored)
        self.takers[job_id] = lease

    def remove(self, job_id: bytes) -> JobState:
        job = JobState(*(stored := self._by_id.pop(job_id)))
        (self._waiting if self.takers.pop(job_id, None) is None else self._taken).remove(stored)
        self.size -= size_of_job(job)
        if job.queue.endswith(FAILED):
            self.failed -= 1
        else:
            self._dues.remove(job.due)
        return job


def size_of_job(job: JobState) -> int:
    return size_of(job.queue, job.value) + len(job.error)
