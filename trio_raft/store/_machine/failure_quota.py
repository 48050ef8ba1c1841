"""How much a failure may add to its job, in format 4.

A failure cannot be refused, and its job is always kept.  So if the job no longer fits into the quota, it gives up these
parts in turn, until it does::

    part                        what is kept in any case
    the end of its error        the first ``SHORT_ERROR_BYTES``
    its holder                  nothing
    a newly expired delivery    that delivery, while those of all jobs fit into their reserve

Beyond the quota, a job thus grows by at most a short error and the name of the failed queue, and all jobs together by
the reserve.  The smallest job counts 272 bytes, so that is less than a quarter of the store's size.
"""

from typing import NamedTuple

from trio_raft.store._machine.jobs import DELIVERY_BYTES, JobState, size_of_job

SHORT_ERROR_BYTES = 40
"""Enough for the class of an exception."""

RESERVE_DIVISOR = 16
"""Remembered deliveries may always take this part of the store's size.  Without one, a late report has no effect."""

SMALLEST_RESERVE = 16
"""Deliveries."""


class Space(NamedTuple):
    """Of the store, while it lacks the job in question."""

    size: int
    """Bytes, with the overhead of that job."""
    quota: int
    deliveries: int
    """That the other jobs remember."""


def within_quota(job: JobState, before: JobState, space: Space) -> JobState:
    """What is stored of a job that was ``before`` until its failure.  It may always keep that size."""
    allowed = max(space.quota - space.size, size_of_job(before))
    if size_of_job(job) > allowed:
        excess = size_of_job(job) - allowed
        job = job._replace(error=_start_of(job.error, max(len(job.error) - excess, SHORT_ERROR_BYTES)))
    if size_of_job(job) > allowed:
        job = job._replace(holder=b"")
    if size_of_job(job) > allowed and len(job.expired) > len(before.expired):
        reserve = max(space.size // RESERVE_DIVISOR // DELIVERY_BYTES, SMALLEST_RESERVE)
        if space.deliveries + len(job.expired) > reserve:
            job = job._replace(expired=before.expired)
    return job


def _start_of(error: bytes, most_bytes: int) -> bytes:
    """Without half a character at its end."""
    return error[:most_bytes].decode(errors="ignore").encode()
