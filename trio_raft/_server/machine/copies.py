"""This module tracks the copies of the state (``copying.py``), because nothing may be applied during one."""

import math

import attrs

from trio_raft._types.entry import LogIndex
from trio_raft.events import SnapshotFailed


@attrs.define
class Copies:
    """This tells the tasks of a server whether a copy is running, and what the last one has cost."""

    running: int = 0
    """While there is one, nothing is applied or restored."""
    index: LogIndex = LogIndex(0)
    """The entry whose state the last one has."""
    seconds: float = 0.0
    """That its steps took."""
    ended_at: float = -math.inf
    delayed_through: LogIndex = LogIndex(0)
    """The last entry that had to wait for one."""
    reported: SnapshotFailed | None = None
    """The last event about a value that cannot be saved."""
