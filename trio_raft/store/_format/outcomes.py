"""How the work on a job ends, and how a job is kept apart from others.

House rule: commands and snapshots hold these as plain integers, so the numbers never change.
"""

from enum import IntEnum


class JobOutcome(IntEnum):
    """How an attempt at a job, or a run of a schedule, has ended."""

    UNUSED = 0
    """The attempt does not count: the job never reached the worker's function, or the worker shut down cleanly."""
    CANCELLED = 1
    FAILED = 2
    # Format 3 adds:
    LOST = 3
    """The process that ran the job died, or stalled until the lease had ended."""
    DONE = 4


class Isolation(IntEnum):
    """How strictly a job must run apart from other jobs.

    The level rises when the job's process dies, so that the next death shows which job is to blame.
    """

    TOGETHER = 0
    APART = 1
    """While a process runs this job, it runs no other job marked APART or ALONE."""
    ALONE = 2
    """While a process runs this job, it runs no other job."""
