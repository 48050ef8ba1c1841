"""This module keeps the newest entries of a log in memory, so that sending and applying them needs no disk.

They are a list.  An entry that is removed from memory leaves an empty slot, and once half of the slots are empty they
are cut off: so removing old entries costs each append a constant.

Only the newest entries are ``Entry`` objects.  Older ones, which are rarely needed, are *packed*: the slot holds the
record alone.  Python's garbage collector visits every object that could be part of a cycle, again and again, and
``bytes`` cannot.  With half a million ``Entry`` objects it stopped the event loop for 50 to 150 ms at a time::

    slots    empty ....... | packed: bytes ....... | Entry ....... |
             first_slot    | memory_first          |

Freeing a large part of the tail takes long.  When a snapshot replaces the log, that must not block the event loop (K1):
the old list is *discarded* in one step, and the caller then frees it in slices.

House rule: the tail knows indexes, not terms.  ``log.py`` decides what may leave memory.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import cast

from trio_raft._types.entry import Entry, LogIndex, entries_of

FREED_AT_ONCE = 10_000
"""The most log entries whose memory is freed without yielding to the event loop."""

NEWEST_UNPACKED = 1024
"""How many of the newest entries stay ``Entry`` objects, not bytes.  Sending and applying rarely need older ones."""

PACKED_AT_ONCE = 64
"""How many ``Entry`` objects are reduced to their encoded bytes in one call, to share the cost of the call."""

_EMPTY = b""


class Tail:
    """A tail holds contiguous entries in memory, up to the last entry of the log."""

    __slots__ = ("_discarded", "_empty", "_newest_unpacked", "_packed", "_slots", "first_slot", "size")

    def __init__(self, next_index: LogIndex, *, newest_unpacked: int = NEWEST_UNPACKED) -> None:
        """Make an empty tail, whose first entry will be ``next_index``."""
        self.first_slot = next_index
        """The log index that corresponds to ``_slots[0]``."""
        self.size = 0
        """Bytes of the records in memory."""
        self._newest_unpacked = newest_unpacked
        self._slots: list[Entry | bytes] = []
        self._empty = 0
        """The number of leading slots whose entries were removed from memory."""
        self._packed = 0
        """Number of slots before the first ``Entry`` object, empty ones included."""
        self._discarded: list[list[Entry | bytes]] = []
        """Slots that are no longer part of the log, and still to be freed."""

    @property
    def memory_first(self) -> LogIndex:
        """The first index whose entry is in memory; the next index if none is."""
        return LogIndex(self.first_slot + self._empty)

    def get(self, first: LogIndex, end: int) -> list[Entry] | None:
        """The entries ``first`` to ``end - 1``; None if the first is not in memory."""
        start, stop = first - self.first_slot, end - self.first_slot
        if start < self._empty:
            return None
        if start >= self._packed:
            return cast("list[Entry]", self._slots[start:stop])
        packed_stop = min(self._packed, stop)
        packed = cast("list[bytes]", self._slots[start:packed_stop])
        return entries_of(packed) + cast("list[Entry]", self._slots[packed_stop:stop])

    def records(self, first: LogIndex, end: int) -> list[bytes] | None:
        """The encoded records of the entries ``first`` to ``end - 1``; None if the first is not in memory."""
        start, stop = first - self.first_slot, end - self.first_slot
        if start < self._empty:
            return None
        if start >= self._packed:
            return [entry.record for entry in cast("list[Entry]", self._slots[start:stop])]
        packed_stop = min(self._packed, stop)
        entries = cast("list[Entry]", self._slots[packed_stop:stop])
        return cast("list[bytes]", self._slots[start:packed_stop]) + [entry.record for entry in entries]

    # ------------------------------------------------------------------------------------------ the newest entries

    def append(self, entry: Entry) -> None:
        """Add one entry.  A leader does this for each command, so it has to be fast."""
        self._slots.append(entry)
        self.size += len(entry.record)

    def extend(self, entries: Sequence[Entry]) -> None:
        """Add several entries."""
        self._slots.extend(entries)
        self.size += sum([len(entry.record) for entry in entries])

    def truncate_from(self, index: LogIndex) -> None:
        """Remove the entry at ``index`` and all after it."""
        slot = index - self.first_slot
        if slot <= self._empty:
            self._restart(index)
            return
        self.size -= self._size(slot, len(self._slots))
        del self._slots[slot:]
        self._packed = min(self._packed, slot)

    # ------------------------------------------------------------------------------------------ the oldest entries

    def pack(self) -> None:
        """Replace all but the newest ``Entry`` objects by their records."""
        self._pack_before(len(self._slots) - self._newest_unpacked)

    def release(self, up_to: LogIndex, *, memory_bytes: int) -> None:
        """Remove entries ≤ ``up_to`` from memory, oldest first, until the rest is within ``memory_bytes``."""
        slots, slot = self._slots, self._empty
        end = min(up_to + 1 - self.first_slot, len(slots))
        while slot < end and self.size > memory_bytes:
            if slot >= self._packed:
                self._pack_before(min(slot + PACKED_AT_ONCE, end))
            several = cast("list[bytes]", slots[slot : min(slot + PACKED_AT_ONCE, end, self._packed)])
            sizes = list(accumulate(map(len, several)))
            # Remove just enough of these entries to get within the bound, or else all of them.
            gone = min(bisect_left(sizes, self.size - memory_bytes) + 1, len(sizes))
            slots[slot : slot + gone] = [_EMPTY] * gone
            self.size -= sizes[gone - 1]
            slot += gone
        if slot * 2 > len(slots):
            del slots[:slot]
            self.first_slot = LogIndex(self.first_slot + slot)
            self._packed -= slot
            slot = 0
        self._empty = slot

    def drop_before(self, index: LogIndex) -> None:
        """Remove all entries before ``index``."""
        gone = index - self.first_slot
        if gone <= self._empty:
            return
        if gone - self._empty <= FREED_AT_ONCE:
            self.size -= self._size(self._empty, gone)
            del self._slots[:gone]
        else:
            if len(self._slots) < 2 * gone:
                self.size = self._size(gone, len(self._slots))
            else:
                self.size -= self._size(self._empty, gone)
            # The discarded list refers to the remaining entries too; they stay alive.
            left = self._slots[gone:]
            self._discarded.append(self._slots)
            self._slots = left
        self.first_slot, self._empty = index, 0
        self._packed = max(0, self._packed - gone)

    def discard_all(self, next_index: LogIndex) -> None:
        """Remove all entries; the next one will be ``next_index``."""
        if self._slots:
            self._discarded.append(self._slots)
            self._slots = []
        self._restart(next_index)

    def free_discarded(self) -> bool:
        """Free up to ``FREED_AT_ONCE`` discarded entries.  Returns True if there are more."""
        if self._discarded:
            entries = self._discarded[-1]
            # From the end, so that the rest need not be moved.
            del entries[-FREED_AT_ONCE:]
            if not entries:
                self._discarded.pop()
        return bool(self._discarded)

    # ------------------------------------------------------------------------------------------ slots

    def _size(self, first: int, end: int) -> int:
        """The total bytes of the records in ``_slots[first:end]``."""
        packed_end = max(first, min(self._packed, end))
        packed = cast("list[bytes]", self._slots[first:packed_end])
        entries = cast("list[Entry]", self._slots[packed_end:end])
        return sum(map(len, packed)) + sum([len(entry.record) for entry in entries])

    def _pack_before(self, end: int) -> None:
        first = self._packed
        if first < end:
            entries = cast("list[Entry]", self._slots[first:end])
            self._slots[first:end] = [entry.record for entry in entries]
            self._packed = end

    def _restart(self, next_index: LogIndex) -> None:
        self._slots.clear()
        self.first_slot, self._empty, self._packed, self.size = next_index, 0, 0, 0
