"""When a client probes its member, and what the member's times mean here (``_server/requests/beats.py``).

A beat may have waited in a buffer for any time, so its arrival says nothing about its age.  But the member has read its
clock for the reply to a probe after that probe had left.  From then on, the two clocks differ only by their rates.
"""

import math
from collections import deque

from trio_raft._runtime.environment import Clock
from trio_raft._transport.frames import encode_frame
from trio_raft._types.messages import ClientAsks, ClientCall, ClientReply

DRIFT = 0.05
"""The most by which the rates of two clocks differ, as for leases."""


class Probes:
    """Of one connection."""

    def __init__(self, clock: Clock, interval: float) -> None:
        """``interval``: seconds between two probes, or two beats."""
        self._clock = clock
        self._frame = encode_frame(ClientCall(ClientAsks.MEMBERS, beat_ms=round(1000 * interval)), request_id=0)
        self._unanswered: deque[tuple[float, float]] = deque()
        """When each has left, also on the clock for leases."""
        self._due_at = -math.inf
        self._anchor: tuple[float, int] | None = None
        """A time on the clock for leases, and one on the member's clock that was not earlier."""

    @property
    def has_beats(self) -> bool:
        return self._anchor is not None

    @property
    def waiting_since(self) -> float:
        return self._unanswered[0][0] if self._unanswered else math.inf

    def is_due(self) -> bool:
        return self._clock.now() >= self._due_at

    def next_frame(self) -> bytes:
        self._unanswered.append((self._clock.now(), self._clock.now_for_leases()))
        return self._frame

    def note_reply(self, reply: ClientReply) -> float:
        """Returns until when the waiting queries were certainly current, on the clock for leases."""
        if not reply.is_beat and self._unanswered:
            sent, sent_for_leases = self._unanswered.popleft()
            if reply.probe_ms > 0:
                self._due_at, self._anchor = sent + reply.probe_ms / 1000, (sent_for_leases, reply.time_ms)
        if self._anchor is None or reply.current_ms <= 0:
            return -math.inf
        since = (reply.current_ms - self._anchor[1]) / 1000
        latest = self._clock.now_for_leases() - (reply.time_ms - reply.current_ms) / 1000
        return min(self._anchor[0] + since - DRIFT * abs(since), latest)
