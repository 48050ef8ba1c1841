"""This module chooses the writes of the log that the event loop waits for, in place of being woken after them.

On a quick disk, waking a thread and being woken by it takes as long as the write.  That pays only if the loop has other
work meanwhile.  So the loop waits for an *unbatched* write (``lone`` in names) while the disk has been quick.  Such a
write has only a few entries, and no other entry and no linearizable read is in flight.

* By default the thread still writes, and the loop blocks for a bounded moment (``Environment.start_briefly``).
* With ``Config.inline_writes`` the loop itself writes, for however long that takes (``Environment.start_inline``).
"""

from collections.abc import Callable, Sequence

from trio_raft._runtime.environment import BRIEF_SECONDS, Environment, Rest
from trio_raft.abc import Append, JournalItem, SaveVote

INLINE_WRITE = "a write of the log (inline_writes)"
"""How reports of a blocked event loop name a log write that the loop made itself."""

SHORT_BYTES = 16 << 10
"""The largest log write that the event loop may block for; a larger one runs in the background."""

INLINE_SECONDS = 0.002
"""The mean write time up to which ``inline_writes`` is used.  It allows for a busy thread releasing the GIL late."""

SMOOTHING = 1 / 16
"""The weight of the newest write in the moving average of write times."""


class QuickWrites:
    """Times one journal's unbatched writes, and lets the event loop wait for them while the disk is quick."""

    def __init__(self, environment: Environment, *, inline: bool) -> None:
        self._environment = environment
        self.is_inline = inline
        self._limit = INLINE_SECONDS if inline else BRIEF_SECONDS / 2
        self._mean_seconds = self._limit
        """The moving average of unbatched write times.  It starts at the limit, so the disk must first prove quick."""
        self.is_open = False
        """Will the event loop block for the next unbatched write?  Only if the previous write was unbatched too."""
        self.expects_one = False
        """Will the event loop block for the next unbatched write, and did the last write have exactly one entry?

        Then a leader need not wait for further callers.
        """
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
        """Record a write's duration, and decide whether the event loop will block for the next one.

        ``was_lone``: this write was unbatched.  ``was_slow``: any recent write was slow.
        """
        self.is_open = False
        if was_lone and (self.is_inline or self._environment.start_briefly is not None):
            self._mean_seconds += SMOOTHING * (seconds - self._mean_seconds)
            self.is_open = self._mean_seconds < self._limit and not was_slow
        self.expects_one = self.is_open and entries == 1


def is_short(batch: Sequence[JournalItem]) -> bool:
    """Is ``batch`` a single small append?  It may follow a repeated vote, which carries the commit index."""
    if len(batch) > 2 or (len(batch) == 2 and not isinstance(batch[0], SaveVote)):
        return False
    last = batch[-1]
    return isinstance(last, Append) and last.size <= SHORT_BYTES
