"""What the store remembers of periodic work.

A schedule with a period has its times in log time, and one with ``cron`` in calendar time.  0 stands for none.

House rule: snapshots and answers hold these tuples field by field, and released clients take no further field.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from trio_raft.store._format.outcomes import JobOutcome

RUNNING, UNKNOWN = 5, 6
"""Beside the outcomes of jobs.  UNKNOWN: there was no run, or 0.4.0 has made it."""

OUTCOMES = {
    JobOutcome.DONE: "done",
    JobOutcome.FAILED: "failed",
    JobOutcome.CANCELLED: "cancelled",
    JobOutcome.LOST: "lost",
    RUNNING: "running",
    UNKNOWN: "",
}

OVERDUE_SECONDS = 60.0
"""Enough for an election, a dead holder's lease and a restart."""

SHORT_PERIOD = 2.0
"""The store announces a due run with its next heartbeat.  For periods of up to so many seconds, a timer is closer."""


class Run(NamedTuple):
    id: str = ""
    lease: str = ""
    holder: bytes = b""
    started: float = 0.0
    ended: float = 0.0
    outcome: int = UNKNOWN
    error: bytes = b""


class Schedule(NamedTuple):
    name: str
    cron: str
    """The expression and its zone; or empty."""
    period: float
    lead: float
    """A run may start so many seconds early."""
    base: float = 0.0
    """When the present period began."""
    next: float = 0.0
    requested: float = 0.0
    """When an operator asked for a run that has not started yet."""
    is_due: bool = False
    last: Run = Run()
    before: tuple[float, float, float, Run] | None = None
    """``base``, ``next``, ``requested`` and ``last`` before the last claim, while that may be given back."""
    blocked: float = 0.0
    """Since when claims of the shell wait for the lock of a run that has not ended."""

    @property
    def due(self) -> float:
        return min(self.next, self.requested or math.inf)

    @property
    def overdue(self) -> float:
        """When somebody should look."""
        return min(self.due, self.blocked or math.inf) + self.lead + OVERDUE_SECONDS


def schedule_in(fields: Sequence[Any]) -> Schedule:
    """From its unpacked fields."""
    plain = Schedule(*fields)
    before = plain.before and (*plain.before[:3], Run(*plain.before[3]))
    return plain._replace(last=Run(*plain.last), before=before)


class Claim(NamedTuple):
    """The result of ``StoreClaimV3``."""

    time: float
    due: float = 0.0
    """What the caller's run is for, if it has got one."""
    next: float = 0.0
    """0 if the caller's instants were out of date.  It must claim again, with those around ``time``."""
    missed: float = 0.0
    """The first instant that gets no run of its own."""
    lost: float = 0.0
    """The start of the last run, if that has lost its lock without an outcome."""
