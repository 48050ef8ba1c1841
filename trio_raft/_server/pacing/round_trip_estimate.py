"""This module estimates the round trip to a peer.  A reply that takes much longer has waited in a queue.

Many small requests in flight hide the latency.  But on a thin link their headers queue up in front of the heartbeats,
and the leader would lose its quorum.  So while a reply is late, calls share few requests.  A follower's reads and
writes do so while the leader's reply is a ``heartbeat_interval`` later than the shortest round trip.
"""

import attrs


@attrs.define(eq=False)
class RoundTripEstimate:
    """Remembers the shortest round trip to one peer, to tell a late reply from a far one.  Times are in seconds."""

    _tolerance: float
    """The time that a request may spend in queues."""
    _shortest: float | None = attrs.field(init=False, default=None)

    def note_round_trip(self, seconds: float, *, was_idle: bool = False) -> None:
        """Record a round trip.  If the link ``was_idle``, nothing queued, so even a longer one is the new baseline."""
        if was_idle or self._shortest is None or seconds < self._shortest:
            self._shortest = seconds

    def is_late(self, waited: float) -> bool:
        """Has a request ``waited`` longer for its reply than the shortest round trip plus the tolerance?"""
        return waited > (self._shortest or 0.0) + self._tolerance
