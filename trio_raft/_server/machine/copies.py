"""This module tracks the copies of the state (``copying.py``), because nothing may be applied during one."""

import math

import attrs

from trio_raft._types.entry import LogIndex
from trio_raft.events import SnapshotFailed


@attrs.define
class CopyTracker:
    """Tracks whether the machine's state is being copied, and how long the last copy took."""

    running: int = 0
    """How many copies of the state are in progress.  Nothing is applied or restored until this is 0."""
    index: LogIndex = LogIndex(0)
    """The log index of the state that was copied last."""
    seconds: float = 0.0
    """How long the last copy of the state took, not counting the pauses between its steps."""
    ended_at: float = -math.inf
    delayed_through: LogIndex = LogIndex(0)
    """The last entry that had to wait for a copy of the state before it could be applied."""
    reported: SnapshotFailed | None = None
    """The last event about a value that cannot be saved."""
