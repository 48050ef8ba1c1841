"""The leader compares each follower's checksums of outcomes with its own (V3, ``outcomes.py``).

A mismatch asks for a comparison of digests at once.  If it goes on, the pauses double: results may differ for a whole
deploy while the states are equal.

The first mismatch of each member is also sent to all, so that a repair can recommend a state (``_rules/repair.py``).

House rule: a mismatch fences nobody.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping

import attrs
import trio

from trio_raft._runtime.environment import Clock
from trio_raft._server.divergence.outcomes import OutcomeChecksums, Span
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId
from trio_raft.events import OutcomesDiffer

REMEMBERED_SECONDS = 60.0
"""How long a mismatch of a follower's checksums is remembered after its last occurrence."""

UNDECIDED_SECONDS = 1800.0
"""How long a mismatch of a follower's checksums is remembered while no comparison of states has finished.

Such a comparison takes minutes for a large database.
"""

MAX_WAITING_CHECKSUMS = 256
"""The most checksums that are queued for one follower which has applied more entries than the leader."""


@attrs.define
class Mismatch:
    """A mismatch records that one follower's outcomes differ from the leader's, and when to compare digests again."""

    event: OutcomesDiffer
    """The event that was published when this mismatch first occurred."""
    seen_at: float
    asks_again_at: float
    pause: float = 1.0
    has_equal_state: bool | None = None
    """Did the follower's state equal the leader's at the last comparison?  None before the first."""

    @property
    def ends_at(self) -> float:
        return self.seen_at + (UNDECIDED_SECONDS if self.has_equal_state is None else REMEMBERED_SECONDS)


class Mismatches:
    """Finds the followers whose outcomes differ from this leader's, and asks for a comparison of digests."""

    def __init__(self, outcomes: OutcomeChecksums, clock: Clock, publish: Callable[[OutcomesDiffer], None]) -> None:
        self._outcomes = outcomes
        self._clock = clock
        self._publish = publish
        self._waiting: dict[ServerId, deque[Span]] = {}
        self._found: dict[ServerId, Mismatch] = {}
        self.differed: dict[ServerId, LogIndex] = {}
        """From which entry on each member has differed from the leader of the time, since all states were equal."""
        self.equal_at = 0
        """The last entry at which this server has seen that all members had its state."""
        self._is_comparison_due = False
        self._lot = trio.lowlevel.ParkingLot()

    def compare(self, member: ServerId, span: Span | None, applied: LogIndex, *, led_from: int = 0) -> None:
        """Compare the checksum ``span`` from a follower's heartbeat reply with this leader's own.

        If it covers entries beyond ``applied``, this leader's last applied index, it is kept for a later call.
        ``led_from`` is this leader's first entry.  Clients got the results of earlier ones from another member.
        """
        if span is not None:
            self._waiting.setdefault(member, deque(maxlen=MAX_WAITING_CHECKSUMS)).append(span)
        waiting = self._waiting.get(member)
        while waiting and waiting[0][1] <= applied:
            first, last, checksum = waiting.popleft()
            if self._outcomes.checksum(first, last) not in (None, checksum):
                if first >= led_from:
                    self.learn({member: LogIndex(first)})
                self._note(OutcomesDiffer(member, LogIndex(first), LogIndex(last)))
        if not waiting:
            self._waiting.pop(member, None)

    def learn(self, differed: Mapping[ServerId, LogIndex]) -> None:
        """Merge into ``differed``.  Every member keeps it, so that it outlasts a restart of each in turn."""
        for member, index in differed.items():
            if self.equal_at < index < self.differed.get(member, math.inf):
                self.differed = {**self.differed, member: index}  # A message may still hold the old dictionary.

    def note_all_equal(self, index: LogIndex) -> None:
        """Forget who differed up to ``index``, because all members had the same state there."""
        self.equal_at = max(self.equal_at, index)
        self.differed = {member: first for member, first in self.differed.items() if first > index}

    def _note(self, event: OutcomesDiffer) -> None:
        now = self._clock.now()
        mismatch = self.current().get(event.member)
        if mismatch is None:
            mismatch = self._found[event.member] = Mismatch(event, seen_at=now, asks_again_at=now)
            self._publish(event)
        mismatch.seen_at = now
        if now >= mismatch.asks_again_at:
            mismatch.asks_again_at = now + mismatch.pause
            mismatch.pause *= 2
            self.ask_for_comparison()

    def forget(self, member: ServerId) -> None:
        """Drop what is known of a member's outcomes, because it has taken this leader's state."""
        self._found.pop(member, None)

    def ask_for_comparison(self) -> None:
        self._is_comparison_due = True
        self._lot.unpark_all()

    def current(self) -> dict[ServerId, Mismatch]:
        now = self._clock.now()
        self._found = {member: each for member, each in self._found.items() if each.ends_at > now}
        return self._found

    def note_compared(self, are_equal: Mapping[ServerId, bool], index: LogIndex) -> None:
        """Record, for each member in ``are_equal``, whether its state at ``index`` equalled this server's."""
        for member, mismatch in list(self._found.items()):
            if member not in are_equal or mismatch.event.last > index:
                continue
            if are_equal[member] and mismatch.has_equal_state is False:
                del self._found[member]  # One side was repaired.
            mismatch.has_equal_state = are_equal[member]

    async def wait_until_due(self) -> None:
        """Wait until the members' state digests should be compared.  Only one task may call this."""
        while not self._is_comparison_due:
            await self._lot.park()
        self._is_comparison_due = False
