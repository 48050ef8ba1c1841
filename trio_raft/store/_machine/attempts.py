"""What becomes of a job that its worker has not finished.

::

    outcome      attempts          then
    UNUSED       as before         it keeps its place
    CANCELLED    as before         likewise; after ``FREE_CANCELS``, as FAILED
    FAILED       one more          a pause; or the failed queue, if it has used its attempts
    LOST         one more          likewise, but isolated; and with ``SPARE_ATTEMPTS`` if it died beside others

A lease that expires counts as LOST.  If its worker was only cut off, it reports the true outcome later: ``corrected``.

House rule: these functions change no state.  They return the job as it must be stored.
"""

from trio_raft.store._format.commands_v1 import FAILED, as_text
from trio_raft.store._format.outcomes import Isolation, Outcome
from trio_raft.store._log import log_failure
from trio_raft.store._machine.jobs import JobState

FREE_CANCELS = 20
"""A cancel may be a deploy or a timeout.  After so many, each uses an attempt, so that the job fails in the end."""

LONGEST_BACKOFF = 3600.0
"""Seconds.  Doubling ends here."""

SPARE_ATTEMPTS = 2
"""For a job that dies beside others.  Any of them may have been the cause."""

MOST_EXPIRED = 4
"""Deliveries that a job remembers."""


def after_attempt(
    job: JobState, outcome: Outcome, error: bytes, *, time: float, attempts: int, backoff: float | None
) -> JobState:
    """By the table at the top of this module.  ``attempts`` and ``backoff`` are the worker's."""
    if outcome == Outcome.CANCELLED and job.cancels < FREE_CANCELS:
        return job._replace(cancels=job.cancels + 1)
    job = job._replace(attempts=job.attempts + 1, error=error or job.error)
    if job.attempts >= attempts and not job.queue.endswith(FAILED):
        return in_failed_queue(job, time)
    if backoff is None:
        return job
    doublings = min(job.attempts - 1, 64)
    pause = min(backoff * 2**doublings, max(backoff, LONGEST_BACKOFF))
    return job._replace(due=time + pause)


def in_failed_queue(job: JobState, time: float) -> JobState:
    """Logs the move."""
    log_failure(as_text(job.id), job.queue, job.attempts)
    due = time if job.due else 0.0  # Format 1 notes no times.
    return job._replace(queue=job.queue + FAILED, due=due, attempts=0, cancels=0)


def isolated(job: JobState, attempts: int) -> JobState:
    """Before ``after_attempt``, for a job whose process has died.  Its last attempt must show if it is to blame."""
    is_next_the_last = job.attempts + 2 >= attempts
    if job.isolation or is_next_the_last:
        return job._replace(isolation=int(Isolation.ALONE))
    return job._replace(isolation=int(Isolation.APART))


# ---------------------------------------------------------------------------------------------- late reports


def with_delivery(job: JobState, worker: str, number: int) -> JobState:
    """The job remembers this expired delivery, and perhaps forgets its oldest."""
    expired = (*job.expired, (worker, number))
    return job._replace(expired=expired[-MOST_EXPIRED:])


def without_delivery(job: JobState, worker: str, number: int) -> JobState:
    return job._replace(expired=tuple(each for each in job.expired if each != (worker, number)))


def corrected(job: JobState, queue: str, outcome: Outcome, error: bytes, time: float) -> JobState:
    """After ``without_delivery``: the worker of this queue has lived, and says how that delivery ended."""
    if outcome != Outcome.LOST:
        job = _less_isolated(job)
    if outcome in (Outcome.FAILED, Outcome.LOST):
        return job._replace(error=error or job.error)
    return _refunded(job, queue, time)


def _less_isolated(job: JobState) -> JobState:
    if job.expired and job.isolation:  # Another delivery may have been a death.
        return job._replace(isolation=job.isolation - 1)
    return job._replace(isolation=int(Isolation.TOGETHER))


def _refunded(job: JobState, queue: str, time: float) -> JobState:
    """With one attempt less, and due in this queue, also if it had moved to the failed one."""
    if job.queue != queue:
        job = job._replace(queue=queue, attempts=job.used, used=0)
    job = job._replace(due=min(job.due, time), attempts=max(job.attempts - 1, 0))
    if job.attempts or job.used:
        return job
    return job._replace(error=b"")
