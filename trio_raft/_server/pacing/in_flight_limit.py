"""This module bounds the bytes of commands in flight, so that an urgent one behind them does not wait long (X15).

Nothing overtakes a command once it is in the log, or on a connection.  So only as many bytes get there as have lately
passed in a *period*, a part of ``heartbeat_timeout``.  The other commands wait where an urgent one can overtake them.

While there is spare capacity, more bytes pass in a period than are in flight at once, so the window grows.  One
batch always fits.
"""

import math

from trio_raft._runtime.environment import Clock
from trio_raft._settings.config import Config

PERIOD_OF_LOG = 0.5
"""The period over which the log's throughput is measured to size its window, in heartbeat timeouts.

It must exceed the time of a commit, with its syncs, or the window stays at one batch.
"""

PERIOD_OF_LINK = 1 / 3
"""The period over which the throughput of a connection to the leader is measured, in heartbeat timeouts.

It can be short, because the leader answers without waiting for a disk.
"""


class InFlightLimit:
    """Limits the bytes in flight in a leader's log, or on a connection to the leader, by the recent throughput."""

    def __init__(self, clock: Clock, config: Config, period: float) -> None:
        self._now = clock.now
        self._period = period * config.timeouts.heartbeat_timeout
        self._least = config.limits.max_batch_bytes
        self._period_ends = -math.inf
        self._in_this_period = 0
        self._in_last_period = 0

    def has_room(self, under_way: int) -> bool:
        """May another command be admitted while ``under_way`` bytes are in flight?"""
        if under_way < self._least:
            return True
        self._advance()
        return under_way < max(self._in_this_period, self._in_last_period)

    def note_passed(self, size: int) -> None:
        """Count ``size`` bytes that are no longer in flight towards the current period's throughput."""
        self._advance()
        self._in_this_period += size

    def _advance(self) -> None:
        now = self._now()
        if now < self._period_ends:
            return
        is_recent = now < self._period_ends + self._period
        self._in_last_period = self._in_this_period if is_recent else 0
        self._in_this_period = 0
        self._period_ends = now + self._period
