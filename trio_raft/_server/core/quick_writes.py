"""Which writes of the log the event loop waits for, in place of being woken after them.

On a quick disk, waking a thread and being woken by it takes as long as the write.  A batch shares that cost, and the
loop has other work meanwhile.  So only a *lone* entry takes the short way, and only while the disk has been quick
and no other entry or linearizable read is under way:

* By default the thread still writes, and the loop blocks for a bounded moment (``Environment.start_briefly``).
* With ``Config.inline_writes`` the loop itself writes, for however long that takes (``Environment.start_inline``).
"""

from collections.abc import Callable, Sequence

from trio_raft._runtime.environment import BRIEF_SECONDS, Environment, Rest
from trio_raft.abc import Append, JournalItem, SaveVote

INLINE_WRITE = "a write of the log (inline_writes)"
"""What has blocked the event loop."""

SHORT_BYTES = 4096
"""A longer entry is left to the thread."""

INLINE_SECONDS = 0.002
"""The mean of a quick disk for ``inline_writes``.  It has room for the GIL, which a busy thread returns late."""

SMOOTHING = 1 / 16
"""Weight of the newest write in the mean."""


class QuickWrites:
    """Of one journal."""

    def __init__(self, environment: Environment, *, inline: bool) -> None:
        self._environment = environment
        self.is_inline = inline
        self._limit = INLINE_SECONDS if inline else BRIEF_SECONDS / 2
        self._mean_seconds = self._limit
        """Of the writes of lone entries.  The disk must first prove to be quick."""
        self.is_open = False
        """Does the next lone entry take the short way?  Only after another one: callers that overlap share writes."""
        self.inline_since: float | None = None
        """The stopwatch at the start of the write that the event loop itself is making.  Any thread may read it."""

    def start(self, write: Callable[[], None]) -> Rest | None:
        """Take the short way.  See ``StartWrite``."""
        environment = self._environment
        if not self.is_inline and environment.start_briefly is not None:
            return environment.start_briefly(write)
        self.inline_since = environment.clock.stopwatch()
        try:
            return environment.start_inline(write)
        finally:
            self.inline_since = None

    def note_write(self, seconds: float, *, was_lone: bool, was_slow: bool) -> None:
        """The disk took so long for a write of entries, on either way.  ``was_slow``: for any write of late."""
        self.is_open = False
        if was_lone and (self.is_inline or self._environment.start_briefly is not None):
            self._mean_seconds += SMOOTHING * (seconds - self._mean_seconds)
            self.is_open = self._mean_seconds < self._limit and not was_slow


def is_lone(batch: Sequence[JournalItem]) -> bool:
    """Is it one short entry?  The commit index may come with it, in a repeated vote."""
    if len(batch) > 2 or (len(batch) == 2 and not isinstance(batch[0], SaveVote)):
        return False
    last = batch[-1]
    return isinstance(last, Append) and len(last.entries) == 1 and last.size <= SHORT_BYTES
