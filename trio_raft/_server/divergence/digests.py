"""This module keeps digests of this server's state, so that members can compare them (``tasks/verifying.py``).

The leader appends a *mark*: a no-op entry with the data ``MARK``.  Every server calls ``StateMachine.state_digest``
when it reaches that entry, so all look at the same state.  To earlier releases it is an ordinary no-op entry.

A member that restarts with a higher ``state_version`` asks for two early marks (``tasks/early_comparison.py``), if its
state has at most about 10,000 small records.  A follower can do so only with the setting ``forwarding``.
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
"""How many recent state digests a server keeps, so that several comparisons may overlap."""

FRESH_SECONDS = 60.0
"""The age after which a log entry's request for a digest is ignored, as in a replay: nobody waits for it any more."""


MAX_PARTS = 400
"""The most partial hashes of data that one digest may have in a status report.

As many again are allowed for declared types.  Its traits (facts about how data is held) get the space that is left.
"""


class Digest(NamedTuple):
    """A digest is a hash of the whole state after one entry, with the hashes of its parts."""

    scheme: str
    """Identifies the version and the rules by which the state was hashed.  Only digests of one scheme are compared."""
    hash: str
    parts: Parts = {}
    names: str = ""
    """A hash of the names of the attributes, classes and fields on which the hashes in ``parts`` depend."""

    @property
    def text(self) -> str:
        """The digest as text for a status report.

        If its parts are too many to send, the text includes ``names``, as only digests with equal names are comparable.
        """
        names = f"/{self.names}" if self._is_large else ""
        return f"{self.scheme}{names}:{self.hash}"

    @property
    def reported_parts(self) -> bytes:
        parts = self.parts
        if len(parts) > 2 * MAX_PARTS:
            parts = without_topic(parts, Topic.COUNT)  # These go first, because the others excuse sound members.
        if len(parts) > 2 * MAX_PARTS:
            parts = without_traits(parts)
        return b"" if self._is_large else packed(parts)

    @property
    def _is_large(self) -> bool:
        counts = Counter(part.is_of_type for part in self.parts.values() if not part.is_trait)
        return any(count > MAX_PARTS for count in counts.values())


def report_key(index: int) -> str:
    """The key of the digest at ``index`` in a status report.  It names the hashing rules, so only equal rules match."""
    return f"{index}/{RULES}"


def indexes_in(keys: Iterable[str]) -> list[LogIndex]:
    """The log indexes in those ``keys`` that ``report_key`` could have made; other keys are ignored."""
    parts = (key.partition("/") for key in keys)
    return [LogIndex(int(index)) for index, _, rules in parts if index.isdecimal() and rules == str(RULES)]


class Digests:
    """Holds this server's newest digests and the work towards the next, so that other members can ask for them."""

    def __init__(self) -> None:
        self.by_index: dict[LogIndex, Digest | None] = {}
        """The newest state digests by log index, oldest first; None for one that is being computed."""
        self.captured: deque[tuple[LogIndex, object]] = deque(maxlen=1)
        """The newest captured state (or the capture's exception) with its log index, waiting to be hashed."""
        self.copying_at = LogIndex(0)
        """The log index at which the state is being copied incrementally for a digest, or 0."""
        self.failure = ""
        """Why the last digest has failed; empty if it has not."""
        self.seconds = 0.0
        """CPU time of hashing the last state."""
        self.capture_seconds = 0.0
        """The CPU time that it took to capture the last state for hashing."""
        self.lot = trio.lowlevel.ParkingLot()
        """Where the task that hashes waits."""
        self.diverged: dict[ServerId, tuple[int, bool]] = {}
        """Each member whose state differed at its last comparison: the log index, and whether no majority agreed."""

    @property
    def is_busy(self) -> bool:
        """Is a digest being computed, or about to be?"""
        return bool(self.copying_at or self.captured) or None in self.by_index.values()

    def newest(self) -> tuple[LogIndex, Digest | None]:
        return next(reversed(self.by_index.items()), (LogIndex(0), None))

    def note(self, index: LogIndex, digest: Digest | None) -> None:
        """Keep a digest, and forget the oldest."""
        self.by_index[index] = digest
        if len(self.by_index) > KEPT:
            del self.by_index[next(iter(self.by_index))]
