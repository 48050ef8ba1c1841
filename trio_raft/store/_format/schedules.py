"""What the store remembers of periodic work.

A schedule with a period has its times in log time, and one with ``cron`` in calendar time.  0 stands for none.

House rule: snapshots and answers hold these tuples field by field, and released clients take no further field.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from trio_raft.store._format.outcomes import JobOutcome

RUNNING, UNKNOWN = 5, 6
"""Values of ``Run.outcome`` beyond those of ``JobOutcome``.  UNKNOWN: there was no run, or release 0.4.0 made it."""

OUTCOMES = {
    JobOutcome.DONE: "done",
    JobOutcome.FAILED: "failed",
    JobOutcome.CANCELLED: "cancelled",
    JobOutcome.LOST: "lost",
    RUNNING: "running",
    UNKNOWN: "",
}

OVERDUE_SECONDS = 60.0
"""Seconds after which a due run counts as overdue: enough for an election, a dead holder's lease and a restart."""

SHORT_PERIOD = 2.0
"""The longest period, in seconds, for which a client times its runs itself instead of waiting to be notified.

The store announces a due run only with its next heartbeat, so a timer is more punctual.
"""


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
    """The cron expression and its time zone; empty for a schedule with a period."""
    period: float
    lead: float
    """How many seconds before its due time a run may start."""
    base: float = 0.0
    """When the present period began."""
    next: float = 0.0
    requested: float = 0.0
    """When an operator asked for a run that has not started yet."""
    is_due: bool = False
    last: Run = Run()
    before: tuple[float, float, float, Run] | None = None
    """``(base, next, requested, last)`` from before the latest run was claimed, kept while that can be undone."""
    blocked: float = 0.0
    """Since when runs claimed from the command line have waited for the lock of an unfinished run; or 0."""

    @property
    def due(self) -> float:
        return min(self.next, self.requested or math.inf)

    @property
    def overdue(self) -> float:
        """The time from which the schedule is reported as overdue, if its run has not started."""
        return min(self.due, self.blocked or math.inf) + self.lead + OVERDUE_SECONDS


def schedule_in(fields: Sequence[Any]) -> Schedule:
    """Build a ``Schedule`` from its fields as msgpack has decoded them."""
    plain = Schedule(*fields)
    before = plain.before and (*plain.before[:3], Run(*plain.before[3]))
    return plain._replace(last=Run(*plain.last), before=before)


class Claim(NamedTuple):
    """The result of ``StoreClaimV3``: whether the caller may run the schedule now, and when it is next due."""

    time: float
    due: float = 0.0
    """The scheduled time of the run that the caller is granted; 0 if it gets none."""
    next: float = 0.0
    """When the next run is due.  0 if the caller's cron times were stale: it must retry with those around ``time``."""
    missed: float = 0.0
    """The first scheduled time that was skipped without a run; 0 if none was."""
    lost: float = 0.0
    """The start time of the previous run, if that run lost its lock without reporting an outcome; otherwise 0."""
