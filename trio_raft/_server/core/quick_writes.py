"""Which writes of the log the event loop waits for, in place of being woken after them.

On a quick disk, waking a thread and being woken by it takes as long as the write.  A batch shares that cost, and the
loop has other work meanwhile.  So only a *lone* entry takes the short way, and only while the disk has been quick:

* By default the thread still writes, and the loop blocks for a bounded moment (``Environment.run_briefly``).
* With ``Config.inline_writes`` the loop itself writes, for however long that takes (``Environment.run_inline``).
"""

from collections.abc import Sequence

from trio_raft._runtime.environment import BRIEF_SECONDS, Environment
from trio_raft.abc import Append, JournalItem

SHORT_BYTES = 4096
"""A longer entry is left to the thread."""

INLINE_SECONDS = 0.002
"""The mean of a quick disk for ``inline_writes``.  It has room for the GIL, which a busy thread returns late."""

SMOOTHING = 1 / 16
"""Weight of the newest write in the mean."""


class QuickWrites:
    """Of one journal."""

    def __init__(self, environment: Environment, *, inline: bool) -> None:
        self.is_inline = inline
        self.run = environment.run_inline if inline else environment.run_briefly or environment.run_blocking
        """The short way."""
        self._limit = INLINE_SECONDS if inline else BRIEF_SECONDS / 2
        self._mean_seconds = self._limit
        """Of the writes of lone entries.  The disk must first prove to be quick."""
        self._was_lone = False
        """Did the last write of entries have only one?  Otherwise more callers are about."""

    def suits(self, batch: Sequence[JournalItem]) -> bool:
        """Shall this batch take the short way?"""
        return self._was_lone and self._mean_seconds < self._limit and _is_lone(batch)

    def note_write(self, batch: Sequence[JournalItem], seconds: float) -> None:
        """The disk took so long for this batch of entries, on either way."""
        self._was_lone = _is_lone(batch)
        if self._was_lone:
            self._mean_seconds += SMOOTHING * (seconds - self._mean_seconds)


def _is_lone(batch: Sequence[JournalItem]) -> bool:
    first = batch[0]
    return len(batch) == 1 and isinstance(first, Append) and len(first.entries) == 1 and first.size <= SHORT_BYTES
