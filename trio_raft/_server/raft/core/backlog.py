"""This module decides how many entries a leader's log may hold that its machine has not applied yet.

A read waits for all that is committed, and an urgent command for all that is in the log.  So the log takes only what
the machine can apply in ``BACKLOG_SECONDS``, and while an entry is replicated.  Further commands are *held* outside it.

A command's cost is known only afterwards, and cheap ones say little about a burst that follows.  So a burst begins with
a small window, which grows with each round of entries that passes the log, as in TCP's slow start.

The leader's machine may stall by itself, as in a slow read or sync.  Followers can still serve their callers, so the
window then begins after what a waiting follower has applied.

``Pace`` bounds bytes, for the sake of links and disks.  It cannot serve here: it sees only what has passed, and so
cannot tell a busy machine from one that waits for distant members.
"""

import math
from collections.abc import Callable

from trio_raft._types.entry import LogIndex

BACKLOG_SECONDS = 0.1
"""Two batches of a machine in a thread, so that the next one is ready when one ends."""

AVERAGED_SECONDS = 0.2
"""The average cost of an entry covers about so much of the machine's latest work."""

ASSUMED_COST = 0.001
"""Seconds for each entry at the start of a burst, unless entries are known to cost more."""

GROWTH = 8
"""Of the window, in one round."""

FEWEST_ENTRIES = 4
"""So many fit, whatever they cost."""

APPLIED_PER_ADMITTED = 4
"""So many applied entries make room for one, even in a full log.  Or commands that are never held could starve all."""

STALL_SECONDS = 0.5
"""The machine has stalled if no batch ends for so long, beyond the cost of ``FEWEST_ENTRIES``."""


class Backlog:
    """Sizes the window of one leadership by the speed of its own machine."""

    def __init__(self, stopwatch: Callable[[], float]) -> None:
        self._stopwatch = stopwatch
        self.most_entries = BACKLOG_SECONDS / ASSUMED_COST
        """The window: with so many unapplied entries, the log is full."""
        self._cost = ASSUMED_COST
        """Seconds for one entry.  0 in a simulation, where running code takes no time."""
        self._averaged_entries = 0.0
        self._averaged_seconds = 0.0
        self._horizon = BACKLOG_SECONDS
        """The seconds of work that the window holds."""
        self._timed: LogIndex | None = None
        """The entry whose replication is being timed."""
        self._timed_since = 0.0
        self._last_delay = 0.0
        self._round_ends = LogIndex(0)
        """A round consists of the entries that were in the log when the last one ended."""
        self._in_round = 0
        self._largest_round = 0
        self._largest_at = -math.inf
        self._last_batch_at = -math.inf

    def time_replication(self, index: LogIndex, *, is_idle: bool) -> None:
        """This entry was just appended.  ``is_idle``: all before it are applied, so it may begin another burst."""
        if self._timed is not None:
            return
        self._timed = index
        self._timed_since = now = self._stopwatch()
        if is_idle and now > self._last_batch_at + self._horizon:
            self._largest_round = 0
            self.most_entries = self._window()

    def note_applicable(self, index: LogIndex) -> None:
        """The entries up to this one are committed, and on the leader's disk."""
        if self._timed is None or index < self._timed:
            return
        self._timed = None
        delay = self._stopwatch() - self._timed_since
        # One long delay may be a pause.  Twice, because other entries first wait for a write that is under way.
        self._horizon = BACKLOG_SECONDS + 2 * min(delay, self._last_delay)
        self._last_delay = delay

    def note_batch(self, count: int, seconds: float, *, applied: LogIndex, last_index: LogIndex) -> None:
        """The machine has taken so long for ``count`` entries, up to ``applied``."""
        self._note_cost(count, seconds)
        self._in_round += count
        self._last_batch_at = now = self._stopwatch()
        if self._in_round >= self._largest_round or now > self._largest_at + 2 * self._horizon:
            self._largest_round = self._in_round
            self._largest_at = now
        if applied >= self._round_ends:
            self._round_ends = last_index
            self._in_round = 0
        share = applied // APPLIED_PER_ADMITTED - (applied - count) // APPLIED_PER_ADMITTED
        self.most_entries = max(self._window(), last_index - applied + share)

    def note_idle_follower(self, lead: int) -> None:
        """A follower waits for work, and has applied so many entries more than the leader."""
        if lead > 0 and self._stopwatch() > self._last_batch_at + STALL_SECONDS + FEWEST_ENTRIES * self._cost:
            self.most_entries = max(self.most_entries, lead + self._window())

    def _note_cost(self, count: int, seconds: float) -> None:
        """The cost rises at once, but falls only with the average, because cheap and costly commands may alternate."""
        self._averaged_entries += count
        self._averaged_seconds += seconds
        if self._averaged_seconds > AVERAGED_SECONDS:
            self._averaged_entries *= AVERAGED_SECONDS / self._averaged_seconds
            self._averaged_seconds = AVERAGED_SECONDS
        self._cost = max(seconds / count, self._averaged_seconds / self._averaged_entries)

    def _window(self) -> float:
        if not self._cost:
            return math.inf
        grown = max(self._horizon / ASSUMED_COST, GROWTH * self._largest_round)
        return max(FEWEST_ENTRIES, min(grown, self._horizon / self._cost))
