"""This module limits the bytes in flight to one follower to what its link delivers within a short time (R15).

On a slow link, large requests would be answered so late that the leader takes the connection for dead, and a connection
that breaks often would never carry one completely.  So the window begins small.  It doubles as soon as the answers show
that the link is fast enough for it.  It halves when a send is slow, or when a connection ends before the answers.

Neither latency nor a slow disk makes the window smaller: there, smaller requests would not be answered sooner.
"""

import attrs

from trio_raft._rules.progress import NEVER

FIRST_BYTES = 256 << 10
"""The initial limit on the bytes in flight to a follower, before the link's speed is known."""

MIN_WINDOW_BYTES = 16 << 10

REQUESTS = 4
"""Roughly how many requests a send window is split into, so that each part gets its own reply."""

MAX_TIMEOUT_FACTOR = 16
"""The longest timeout for a follower's reply, as a multiple of the initial timeout."""


@attrs.define(eq=False)
class Window:
    """A window bounds the entries, or the snapshot chunks, in flight to one follower.  It outlives connections."""

    largest: int
    """The window's size on a fast link, in bytes."""
    first_patience: float
    """The initial reply timeout: seconds without progress after which an unanswered request ends the connection."""
    size: int = attrs.field(init=False)
    """Bytes that may be in flight before the next request is sent."""
    patience: float = attrs.field(init=False)
    """The current reply timeout, in seconds.  It doubles when a request was not answered: a single large entry cannot
    be sent in smaller requests, and the network may have accepted all of it long before it arrives."""
    _changed_at: float = attrs.field(init=False, default=NEVER)

    def __attrs_post_init__(self) -> None:
        self.size = min(FIRST_BYTES, self.largest)
        self.patience = self.first_patience

    @property
    def is_open(self) -> bool:
        """Is the window at its full size, with its initial timeout?  Then calling ``answered`` changes nothing."""
        return self.size >= self.largest and self.patience <= self.first_patience

    def request_bytes(self, largest: int) -> int:
        """Bytes that one request should have at most.  ``largest`` is the limit on a fast link."""
        return largest if self.size >= self.largest else min(largest, self.size // REQUESTS)

    def answered(self, *, sent_at: float, now: float, in_flight: int) -> None:
        """Record a reply, and double the window if the link has proved fast enough.

        The link is fast enough if a full window would take at most a quarter of the initial reply timeout.
        ``in_flight`` is the number of bytes that were in flight just before, this request included; they took no longer
        than this reply.
        """
        took = now - sent_at
        if 4 * took <= self.first_patience:
            self.patience = self.first_patience
        # An answer to a request from before the last change says nothing about the present size.
        if sent_at >= self._changed_at and 4 * took * self.size <= self.first_patience * in_flight:
            self.size, self._changed_at = min(2 * self.size, self.largest), now

    def sent_slowly(self, *, began: float, now: float) -> None:
        """Record a send that had to wait for the network, and shrink the window if the wait was long."""
        if now - began > self.first_patience / 2:
            self.shrink(now)

    def shrink(self, now: float) -> None:
        """Halve the window, because a send took too long or the connection ended with requests unanswered."""
        self.size, self._changed_at = max(self.size // 2, min(MIN_WINDOW_BYTES, self.largest)), now

    def wait_longer(self) -> None:
        """Double the reply timeout, up to its limit, after a request has timed out."""
        self.patience = min(2 * self.patience, MAX_TIMEOUT_FACTOR * self.first_patience)
