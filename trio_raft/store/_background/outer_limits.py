"""A child of ``trio-raft worker --processes`` enforces the user's limits itself, and gives its workers wider ones.

The log must state the user's.
"""

from typing import NamedTuple


class StatedLimits(NamedTuple):
    """In seconds."""

    grace: float
    time_limit: float
    """Infinite if there is none."""


outer_limits: dict[str, StatedLimits] = {}
"""By queue.  Only such a child fills it."""
