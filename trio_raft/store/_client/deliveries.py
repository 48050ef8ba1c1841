"""A job on its way through a worker, and what the worker's session needs from the worker.

    a delivery is   shown by             until
    received        not ``has_begun``    the function gets it: *begun*; or it is given back: *reported*
    begun           ``has_begun``        the work on it ends: *reported*
    reported        a ``Report`` of it   the store confirms the report

In each state it may also be *lost*: ``job.lost`` is set and ``scope`` is cancelled.  It must still be reported.
"""

from typing import Any, NamedTuple, Protocol

import attrs
import trio

from trio_raft.store._client.leases import Job
from trio_raft.store._format.outcomes import Isolation, JobOutcome


@attrs.define(eq=False)
class Delivery:
    """One job with its lease, from the moment at which the worker gets it."""

    job: Job[Any]
    number: int = 0
    """The serial number that the store gave this delivery.  0 in store formats 1 and 2."""
    isolation: int = Isolation.TOGETHER
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    """The cancel scope of the work on the job.  Cancelled when the lease may have ended, or by the worker."""
    has_begun: bool = False
    """Whether the job has been passed to the worker's function."""
    to_taker: "trio.MemorySendChannel[Report] | None" = None
    """In store formats 1 and 2, the channel that carries the job's outcome to the task that took the job."""

    @property
    def was_taken_away(self) -> bool:
        """Whether somebody ended the job's lease, as by deleting the job.

        False if the lease may simply have expired, or was lost in a restore from a backup.
        """
        return self.job._was_taken_away  # noqa: SLF001

    def note_begin(self) -> None:
        """Record that the job has been passed to the worker's function.  Any thread may call this."""
        self.has_begun = True

    def prolong(self, deadline: float, safe_until: float) -> None:
        """Extend the job's deadline after a renewal, given both on Trio's clock and on ``lease_clock``."""
        # A call that outlasts its worker's stop is cancelled too, but keeps its lease.
        if not self.job.lost.is_set() and trio.current_time() < self.scope.deadline:
            self.scope.deadline = deadline
            self.job._safe_until = safe_until  # noqa: SLF001

    def lose(self) -> None:
        self.job.lost.set()
        self.scope.cancel()

    def note_end(self) -> None:
        """Mark the job as lost and cancel its work, because the store has just reported that its lease has ended."""
        self.job._note_end()  # noqa: SLF001
        self.lose()


class Report(NamedTuple):
    """The outcome of the work on one delivered job, to be sent to the store."""

    delivery: Delivery
    outcome: JobOutcome
    error: bytes


class Demand(NamedTuple):
    """How many more jobs a worker wants now, and of which kind."""

    room: int
    """How many more jobs the worker can take."""
    takes_isolated: bool
    """Whether the worker accepts a job that must run in isolation from other jobs."""


class Receiver(Protocol):
    """The interface through which a ``WorkerSession`` hands jobs and events to the worker that runs them."""

    @property
    def has_trouble(self) -> bool:
        """Whether calls to the store are failing: ``note_trouble`` was called, and no ``note_answer`` since."""
        ...

    def now(self) -> float:
        """Return the current time on the clock that measures leases (``lease_clock``)."""
        ...

    def demand(self) -> Demand: ...

    def receive(self, delivery: Delivery) -> None:
        """Take a delivered job.  The worker must report each one exactly once, even if it no longer wants it."""

    def note_trouble(self, error: Exception) -> None:
        """Called when the store has refused one of the worker's calls, or does not answer."""

    def note_answer(self) -> None:
        """Called when the store answers normally, which ends any failure reported by ``note_trouble``."""

    def note_exchange(self) -> None:
        """Called after the store has confirmed the outcomes of jobs, or delivered new jobs."""

    def close(self) -> None:
        """Stop the worker, and give all its jobs back at once."""
