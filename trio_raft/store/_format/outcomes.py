"""How the work on a job ends, and how a job is kept apart from others.

House rule: commands and snapshots hold these as plain integers, so the numbers never change.
"""

from enum import IntEnum


class JobOutcome(IntEnum):
    """Of the work on a job, or of a schedule's run."""

    UNUSED = 0
    """The function never got it, or its worker has stopped in order."""
    CANCELLED = 1
    FAILED = 2
    # Format 3 adds:
    LOST = 3
    """Its process died, or stood still until the lease had ended."""
    DONE = 4


class Isolation(IntEnum):
    """Of a job.  It grows when the job's process dies, so that the next death shows which job is to blame."""

    TOGETHER = 0
    APART = 1
    """Its process runs no other isolated job meanwhile."""
    ALONE = 2
    """Its process runs no other job meanwhile."""
