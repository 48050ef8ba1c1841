"""This module keeps digests of this server's state, so that members can compare them (``status/verifying.py``).

The leader appends a *mark*: a no-op entry with the data ``MARK``.  Every server calls ``StateMachine.state_digest``
when it reaches that entry, so all look at the same state.  To earlier releases it is an ordinary no-op entry.
"""

from collections import Counter, deque
from collections.abc import Iterable
from typing import NamedTuple

import trio

from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId
from trio_raft._values.digest import RULES
from trio_raft._values.digest_parts import Parts, Topic, packed, without_topic, without_traits

MARK = b"digest"

KEPT = 4
"""Digests that a server can tell, so that several comparisons may overlap."""

FRESH_SECONDS = 60.0
"""Nobody waits for the digest at an older mark, such as one that is replayed at a start."""


MOST_PARTS = 400
"""Parts of one digest in a status report.  It may have as many again for its declared types.  Its traits get
the room that these leave."""


class Digest(NamedTuple):
    """A digest is a hash of the whole state after one entry, with the hashes of its parts."""

    scheme: str
    """Only digests of one scheme are compared."""
    hash: str
    parts: Parts = {}
    names: str = ""
    """A hash of those that the parts depend on."""

    @property
    def text(self) -> str:
        """For a report.  Without its parts, it can be compared only with those of the same names."""
        names = f"/{self.names}" if self._is_large else ""
        return f"{self.scheme}{names}:{self.hash}"

    @property
    def reported_parts(self) -> bytes:
        parts = self.parts
        if len(parts) > 2 * MOST_PARTS:
            parts = without_topic(parts, Topic.COUNT)  # These go first, because the others excuse sound members.
        if len(parts) > 2 * MOST_PARTS:
            parts = without_traits(parts)
        return b"" if self._is_large else packed(parts)

    @property
    def _is_large(self) -> bool:
        counts = Counter(part.is_of_type for part in self.parts.values() if not part.is_trait)
        return any(count > MOST_PARTS for count in counts.values())


def report_key(index: int) -> str:
    """The key of a digest in a status report.  A member finds only the digests that were made by its own rules."""
    return f"{index}/{RULES}"


def indexes_in(keys: Iterable[str]) -> list[LogIndex]:
    """The indexes of which these keys are the ``report_key``."""
    parts = (key.partition("/") for key in keys)
    return [LogIndex(int(index)) for index, _, rules in parts if index.isdecimal() and rules == str(RULES)]


class Digests:
    """Holds this server's newest digests and the work towards the next, so that other members can ask for them."""

    def __init__(self) -> None:
        self.by_index: dict[LogIndex, Digest | None] = {}
        """The newest ones, oldest first; None while one is being computed."""
        self.captured: deque[tuple[LogIndex, object]] = deque(maxlen=1)
        """What the machine has returned or raised at the newest mark, until it is hashed."""
        self.copying_at = LogIndex(0)
        """The mark at which the state is being copied in steps, or 0."""
        self.failure = ""
        """Why the last digest has failed; empty if it has not."""
        self.seconds = 0.0
        """CPU time of hashing the last state."""
        self.capture_seconds = 0.0
        """CPU time of capturing it."""
        self.lot = trio.lowlevel.ParkingLot()
        """Where the task that hashes waits."""
        self.diverged: dict[ServerId, tuple[int, bool]] = {}
        """Who differed when this server last compared it, at which index, and whether that was a tie."""

    @property
    def is_busy(self) -> bool:
        """Is one being computed, or about to be?"""
        return bool(self.copying_at or self.captured) or None in self.by_index.values()

    def newest(self) -> tuple[LogIndex, Digest | None]:
        return next(reversed(self.by_index.items()), (LogIndex(0), None))

    def note(self, index: LogIndex, digest: Digest | None) -> None:
        """Keep a digest, and forget the oldest."""
        self.by_index[index] = digest
        if len(self.by_index) > KEPT:
            del self.by_index[next(iter(self.by_index))]
