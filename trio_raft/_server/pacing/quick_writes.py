"""This module chooses the writes of the log that the event loop waits for, in place of being woken after them.

On a quick disk, waking a thread and being woken by it takes as long as the write.  That pays only if the loop has other
work meanwhile.  So the loop waits for an *unbatched* write (``lone`` in names) while the disk has been quick.  Such a
write has only a few entries, and no other entry and no linearizable read is under way.

* By default the thread still writes, and the loop blocks for a bounded moment (``Environment.start_briefly``).
* With ``Config.inline_writes`` the loop itself writes, for however long that takes (``Environment.start_inline``).
"""

from collections.abc import Callable, Sequence

from trio_raft._runtime.environment import BRIEF_SECONDS, Environment, Rest
from trio_raft.abc import Append, JournalItem, SaveVote

INLINE_WRITE = "a write of the log (inline_writes)"
"""What has blocked the event loop."""

SHORT_BYTES = 16 << 10
"""A longer write is left to the thread."""

INLINE_SECONDS = 0.002
"""The mean of a quick disk for ``inline_writes``.  It has room for the GIL, which a busy thread returns late."""

SMOOTHING = 1 / 16
"""Weight of the newest write in the mean."""


class QuickWrites:
    """Times one journal's unbatched writes, and lets the event loop wait for them while the disk is quick."""

    def __init__(self, environment: Environment, *, inline: bool) -> None:
        self._environment = environment
        self.is_inline = inline
        self._limit = INLINE_SECONDS if inline else BRIEF_SECONDS / 2
        self._mean_seconds = self._limit
        """The mean of the unbatched writes.  The disk must first prove to be quick."""
        self.is_open = False
        """Does the event loop wait for the next unbatched write?  Only after another one."""
        self.expects_one = False
        """It does, and the last one had one entry.  So a leader need not wait for further callers."""
        self.inline_since: float | None = None
        """The stopwatch at the start of the write that the event loop itself is making.  Any thread may read it."""

    def start(self, write: Callable[[], None]) -> Rest | None:
        """Start a write that the event loop waits for.  See ``StartWrite``."""
        environment = self._environment
        if not self.is_inline and environment.start_briefly is not None:
            return environment.start_briefly(write)
        self.inline_since = environment.clock.stopwatch()
        try:
            return environment.start_inline(write)
        finally:
            self.inline_since = None

    def note_write(self, seconds: float, *, entries: int, was_lone: bool, was_slow: bool) -> None:
        """The disk took so long for so many entries, whoever waited.  ``was_slow``: for any write of late."""
        self.is_open = False
        if was_lone and (self.is_inline or self._environment.start_briefly is not None):
            self._mean_seconds += SMOOTHING * (seconds - self._mean_seconds)
            self.is_open = self._mean_seconds < self._limit and not was_slow
        self.expects_one = self.is_open and entries == 1


def is_short(batch: Sequence[JournalItem]) -> bool:
    """Has it only a few entries?  The commit index may come with them, in a repeated vote."""
    if len(batch) > 2 or (len(batch) == 2 and not isinstance(batch[0], SaveVote)):
        return False
    last = batch[-1]
    return isinstance(last, Append) and last.size <= SHORT_BYTES
