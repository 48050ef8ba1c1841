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
    """The store's, which grows with each delivery.  0 in store formats 1 and 2."""
    isolation: int = Isolation.TOGETHER
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    """Cancelled when the lease may have ended, and by the worker."""
    has_begun: bool = False
    """Has it reached the function?"""
    to_taker: "trio.MemorySendChannel[Report] | None" = None
    """In store formats 1 and 2: carries its report to the task that has taken the job."""

    @property
    def was_taken_away(self) -> bool:
        """Did somebody end its lease, as by deleting the job?  False if it may have expired, and after a restore."""
        return self.job._was_taken_away  # noqa: SLF001

    def note_begin(self) -> None:
        """Any thread may call this."""
        self.has_begun = True

    def prolong(self, deadline: float, safe_until: float) -> None:
        """After a renewal.  Both arguments are the same moment: on Trio's clock, and on the clock of leases."""
        # A call that outlasts its worker's stop is cancelled too, but keeps its lease.
        if not self.job.lost.is_set() and trio.current_time() < self.scope.deadline:
            self.scope.deadline = deadline
            self.job._safe_until = safe_until  # noqa: SLF001

    def lose(self) -> None:
        self.job.lost.set()
        self.scope.cancel()

    def note_end(self) -> None:
        """The store has just said that its lease has ended."""
        self.job._note_end()  # noqa: SLF001
        self.lose()


class Report(NamedTuple):
    """How the work on a delivery has ended."""

    delivery: Delivery
    outcome: JobOutcome
    error: bytes


class Demand(NamedTuple):
    """What a worker wants now."""

    room: int
    """How many more jobs."""
    takes_isolated: bool
    """May one of them be isolated?"""


class Receiver(Protocol):
    """The worker that runs the function."""

    @property
    def has_trouble(self) -> bool:
        """Has no ``note_answer`` followed the last ``note_trouble``?"""
        ...

    def now(self) -> float:
        """On the clock of leases."""
        ...

    def demand(self) -> Demand: ...

    def receive(self, delivery: Delivery) -> None:
        """It must report each delivery once, also one that it no longer wants."""

    def note_trouble(self, error: Exception) -> None:
        """The store has refused a call, or does not answer."""

    def note_answer(self) -> None:
        """The store serves the worker."""

    def note_exchange(self) -> None:
        """The store has confirmed outcomes, or delivered jobs."""

    def close(self) -> None:
        """Give all jobs back at once, and leave."""
