"""What becomes of a job that its worker has not finished.

::

    outcome      attempts          then
    UNUSED       as before         it keeps its place
    CANCELLED    as before         likewise; after ``FREE_CANCELS``, as FAILED
    FAILED       one more          a pause; or the failed queue, if it has used its attempts
    LOST         one more          likewise, but isolated; and with ``SPARE_ATTEMPTS`` if it died beside others

A lease that expires counts as LOST.  If its worker was only cut off, it reports the true outcome later: ``corrected``.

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
"""A cancel may be a deploy or a timeout.  After so many, each uses an attempt, so that the job fails in the end."""

LONGEST_BACKOFF = 3600.0
"""Seconds.  Doubling ends here."""

SPARE_ATTEMPTS = 2
"""For a job that dies beside others.  Any of them may have been the cause."""

MOST_EXPIRED = 4
"""Deliveries that a job remembers."""


def after_attempt(
    job: JobState, outcome: JobOutcome, error: bytes, *, time: float, attempts: int, backoff: float | None
) -> JobState:
    """By the table at the top of this module.  ``attempts`` and ``backoff`` are the worker's."""
    if outcome == JobOutcome.CANCELLED and job.cancels < FREE_CANCELS:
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


def corrected(job: JobState, queue: str, outcome: JobOutcome, error: bytes, time: float) -> JobState:
    """After ``without_delivery``: the worker of this queue has lived, and says how that delivery ended."""
    if outcome != JobOutcome.LOST:
        job = _less_isolated(job)
    if outcome in (JobOutcome.FAILED, JobOutcome.LOST):
        return job._replace(error=error or job.error)
    return _refunded(job, queue, time)


def corrected_in_format_4(
    job: JobState, queue: str, outcome: JobOutcome, error: bytes, *, time: float, number: int, attempts: int
) -> JobState:
    """As ``corrected``, and notes if the job is spent.  ``number`` is the delivery's, ``attempts`` the worker's."""
    new = corrected(job, queue, outcome, error, time)
    if queue.endswith(FAILED):
        return new  # There the attempts have no limit.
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
    """``last_failure`` is the number of the last delivery that is known to have failed without a death, or 0."""
    perhaps_deaths = [number for _, number in job.expired if number > last_failure]
    return used - len(perhaps_deaths) >= attempts


def failed_if_spent(job: JobState, time: float) -> JobState:
    """For a job that nobody has."""
    if not job.spent_by or job.queue.endswith(FAILED):
        return job
    return in_failed_queue(job._replace(used=job.attempts), time)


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
