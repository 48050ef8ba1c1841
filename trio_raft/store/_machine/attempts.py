"""What becomes of a job that its worker has not finished.

::

    outcome      attempts          then
    UNUSED       as before         it keeps its place
    CANCELLED    as before         likewise; after ``FREE_CANCELS``, as FAILED
    FAILED       one more          a pause; or the failed queue, if it has used its attempts
    LOST         one more          likewise, but isolated; and with ``SPARE_ATTEMPTS`` if it died beside others

A *delivery* is one handing of a job to a worker, and a *death* a crash of that worker's process.  A lease that expires
counts as LOST.  If its worker was only cut off, it reports the true outcome later: ``corrected``.

In format 4, spare attempts are only for deaths.  A job is *spent* when it has used its attempts, not counting the
deliveries since its last failure that may have been deaths.  A late report can show that.  Then::

    the spent job                       becomes
    waits, or is only offered           failed at once
    runs elsewhere                      failed when that call ends, unless it succeeds
    has failed, and gets a refund       one attempt less; it returns to its queue only if it is no longer spent

House rule: these functions change no state.  They return the job as it must be stored.
"""

from trio_raft.store._format.commands_v1 import FAILED, as_text
from trio_raft.store._format.outcomes import Isolation, JobOutcome
from trio_raft.store._log import log_failure
from trio_raft.store._machine.jobs import JobState

FREE_CANCELS = 20
"""How often a job may be cancelled, by a deploy or a timeout, without using an attempt.

Each further cancellation uses one, so that the job fails in the end.
"""

MAX_BACKOFF_SECONDS = 3600.0
"""Seconds at which the backoff between a job's attempts stops doubling."""

SPARE_ATTEMPTS = 2
"""Extra attempts for a job whose process died while also running other jobs, any of which may have been the cause."""

MAX_EXPIRED_DELIVERIES = 4
"""The most expired deliveries that a job remembers, so that their workers can still report an outcome."""


def after_attempt(
    job: JobState, outcome: JobOutcome, error: bytes, *, time: float, attempts: int, backoff: float | None
) -> JobState:
    """Return the job after an unsuccessful attempt: ready for a retry, or moved to the failed queue.

    The module's first table has the rules.  ``attempts`` and ``backoff`` are the worker's settings.
    """
    if outcome == JobOutcome.CANCELLED and job.cancels < FREE_CANCELS:
        return job._replace(cancels=job.cancels + 1)
    job = job._replace(attempts=job.attempts + 1, error=error or job.error)
    if job.attempts >= attempts and not job.queue.endswith(FAILED):
        return in_failed_queue(job, time)
    if backoff is None:
        return job
    doublings = min(job.attempts - 1, 64)
    pause = min(backoff * 2**doublings, max(backoff, MAX_BACKOFF_SECONDS))
    return job._replace(due=time + pause)


def in_failed_queue(job: JobState, time: float) -> JobState:
    """Return a copy of the job that is in its failed (dead-letter) queue, and log the move."""
    log_failure(as_text(job.id), job.queue, job.attempts)
    due = time if job.due else 0.0  # Format 1 records no due times.
    return job._replace(queue=job.queue + FAILED, due=due, attempts=0, cancels=0)


def isolated(job: JobState, attempts: int) -> JobState:
    """Return the job marked to run apart from other jobs, because its process has died.

    Its last attempt runs alone, to show whether the job is to blame.  Call this before ``after_attempt``.
    """
    is_next_the_last = job.attempts + 2 >= attempts
    if job.isolation or is_next_the_last:
        return job._replace(isolation=int(Isolation.ALONE))
    return job._replace(isolation=int(Isolation.APART))


# ---------------------------------------------------------------------------------------------- late reports


def with_delivery(job: JobState, worker: str, number: int) -> JobState:
    """Return the job with this delivery added to its expired ones, keeping the newest ``MAX_EXPIRED_DELIVERIES``."""
    expired = (*job.expired, (worker, number))
    return job._replace(expired=expired[-MAX_EXPIRED_DELIVERIES:])


def without_delivery(job: JobState, worker: str, number: int) -> JobState:
    return job._replace(expired=tuple(each for each in job.expired if each != (worker, number)))


def corrected(job: JobState, queue: str, outcome: JobOutcome, error: bytes, time: float) -> JobState:
    """Return the job as corrected by a late ``outcome``, from a worker of ``queue`` that was presumed dead.

    Call ``without_delivery`` first.
    """
    if outcome != JobOutcome.LOST:
        job = _less_isolated(job)
    if outcome in (JobOutcome.FAILED, JobOutcome.LOST):
        return job._replace(error=error or job.error)
    return _refunded(job, queue, time)


def corrected_in_format_4(
    job: JobState, queue: str, outcome: JobOutcome, error: bytes, *, time: float, number: int, attempts: int
) -> JobState:
    """Correct the job by a late outcome, as ``corrected`` does, and record whether it has used up its attempts.

    ``number`` identifies the reported delivery, and ``attempts`` is the worker's limit.
    """
    new = corrected(job, queue, outcome, error, time)
    if queue.endswith(FAILED):
        return new  # A failed queue has no limit on attempts.
    last_failure = job.spent_by
    if outcome in (JobOutcome.FAILED, JobOutcome.LOST):
        last_failure = max(last_failure, number)
    used = new.attempts if new.queue == queue else new.used
    if not is_spent(new, used=used, last_failure=last_failure, attempts=attempts):
        return new._replace(spent_by=0)
    if new.queue != job.queue:  # The refund is not enough to leave the failed queue.
        new = job._replace(isolation=new.isolation, used=used)
    return new._replace(spent_by=last_failure or number)


def is_spent(job: JobState, *, used: int, last_failure: int, attempts: int) -> bool:
    """Whether the job has used up its ``attempts``, not counting recent ones in which its process may have died.

    Recent means after ``last_failure``: the number of the last delivery known to have failed without a death, or 0.
    """
    perhaps_deaths = [number for _, number in job.expired if number > last_failure]
    return used - len(perhaps_deaths) >= attempts


def failed_if_spent(job: JobState, time: float) -> JobState:
    """Return the job, moved to the failed queue if it has used up its attempts.  Only for a job that nobody holds."""
    if not job.spent_by or job.queue.endswith(FAILED):
        return job
    return in_failed_queue(job._replace(used=job.attempts), time)


def _less_isolated(job: JobState) -> JobState:
    if job.expired and job.isolation:  # In another expired delivery, the process may really have died.
        return job._replace(isolation=job.isolation - 1)
    return job._replace(isolation=int(Isolation.TOGETHER))


def _refunded(job: JobState, queue: str, time: float) -> JobState:
    """Return the job with one attempt refunded, and due in ``queue``, even if it had moved to the failed queue."""
    if job.queue != queue:
        job = job._replace(queue=queue, attempts=job.used, used=0)
    job = job._replace(due=min(job.due, time), attempts=max(job.attempts - 1, 0))
    if job.attempts or job.used:
        return job
    return job._replace(error=b"")
