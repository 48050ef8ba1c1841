"""How many bytes the record of a failed attempt may add to a job when the store is full, in format 4.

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
"""Bytes of a job's error text that are kept even in a full store: enough for an exception's class name."""

RESERVE_DIVISOR = 16
"""The store's size divided by this is the space that records of expired deliveries may take, even beyond the quota.

Without such a record, a worker's late report of a job's outcome has no effect.
"""

MIN_RESERVED_DELIVERIES = 16
"""How many expired deliveries all jobs together may always remember, however small or full the store is."""


class Space(NamedTuple):
    """The store's usage and quota, measured without the job that is about to be put back."""

    size: int
    """The store's size in bytes without the job that is being put back, plus that job's fixed ``JOB_BYTES``."""
    quota: int
    deliveries: int
    """How many expired deliveries are recorded in the store's other jobs."""


def within_quota(job: JobState, before: JobState, space: Space) -> JobState:
    """Return the job with its failure details trimmed to the quota.  It may always keep the size it had ``before``."""
    allowed = max(space.quota - space.size, size_of_job(before))
    if size_of_job(job) > allowed:
        excess = size_of_job(job) - allowed
        job = job._replace(error=_start_of(job.error, max(len(job.error) - excess, SHORT_ERROR_BYTES)))
    if size_of_job(job) > allowed:
        job = job._replace(holder=b"")
    if size_of_job(job) > allowed and len(job.expired) > len(before.expired):
        reserve = max(space.size // RESERVE_DIVISOR // DELIVERY_BYTES, MIN_RESERVED_DELIVERIES)
        if space.deliveries + len(job.expired) > reserve:
            job = job._replace(expired=before.expired)
    return job


def _start_of(error: bytes, most_bytes: int) -> bytes:
    """Truncate a UTF-8 error text to ``most_bytes``, without splitting a character."""
    return error[:most_bytes].decode(errors="ignore").encode()
