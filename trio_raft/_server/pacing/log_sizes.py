"""This module counts the bytes of the applied entries, so that what stays in the log can be bounded in bytes (N7).

The sizes are counted as entries are applied, so this works with every log store.  Only *marks* are kept: an index, with
the bytes that were applied up to it.  Entries from before the start were not counted, and are taken to be as large as
those that were.
"""

from bisect import bisect_left
from operator import itemgetter

from trio_raft._types.entry import LogIndex

MARK_BYTES = 256 << 10
"""The fewest bytes between two samples of the log's size.  Results are exact to this much plus one batch of entries."""

_INDEX, _TOTAL = itemgetter(0), itemgetter(1)


class LogSizes:
    """Tracks the sizes of consecutive applied entries, to find how many of the newest fit into a number of bytes."""

    def __init__(self) -> None:
        self._marks = [(0, 0)]
        """Samples of the log's size, ascending: an index, and the total bytes applied up to it.

        The last sample moves with the last applied entry, until it is ``MARK_BYTES`` beyond the one before.
        """

    def add(self, after: LogIndex, entries: int, size: int) -> None:
        """Record that ``entries`` entries after index ``after`` were applied, with ``size`` bytes in all."""
        marks = self._marks
        if marks[-1][0] != after:
            marks[:] = [(after, 0)]  # The state was restored.
        total = marks[-1][1]
        if len(marks) > 1 and total - marks[-2][1] < MARK_BYTES:
            marks.pop()
        marks.append((after + entries, total + size))

    def reach(self, last: LogIndex, size: int) -> LogIndex:
        """The lowest index after which the entries up to ``last`` take at most ``size`` bytes; 0 if it is not known."""
        marks = self._marks
        first_index, first_total = marks[0]
        last_index, last_total = marks[min(bisect_left(marks, last, key=_INDEX), len(marks) - 1)]
        counted = last_total - first_total
        if not counted or last > last_index:
            return LogIndex(0)
        if counted >= size:
            return LogIndex(min(marks[bisect_left(marks, last_total - size, key=_TOTAL)][0], last))
        return LogIndex(max(last - (last_index - first_index) * size // counted, 0))

    def forget(self, up_to: LogIndex) -> None:
        """Drop the sizes of the entries up to index ``up_to``, which were compacted out of the log."""
        del self._marks[: max(bisect_left(self._marks, up_to, key=_INDEX) - 1, 0)]
