"""The index of the log on disk, kept in memory: where each entry is stored, and its term.

It takes four bytes an entry: the offset of its record.  Segments and terms change far more rarely than entries arrive,
so they are stored as runs.  The indexes of configuration entries are kept too, because truncating one restores the
configuration before it (M3).

The index covers the entries above its *base*, the position just below the first entry.  The base is (0, 0) in a new
log; the snapshot's last entry after a snapshot replaced the log; and the last removed entry after old segments were
removed.  Later entries are stored at later locations, so the oldest segments hold the first entries of the index.

House rule: this is the log as it is *on disk*.  The index changes when a write is known to be durable, not before.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate

import attrs

from trio_raft._storage.log_format import NO_VOTE, SegmentHeader
from trio_raft._types.entry import LOG_START, Entry, EntryKind, LogIndex, LogPosition, Term
from trio_raft._types.term_runs import TermRun, TermRuns, term_runs_of
from trio_raft.abc import SaveBootstrap, SaveSnapshot, SaveVote

MAX_SEGMENT_BYTES = 1 << 32
"""Upper bound for the size of a segment file, because offsets must fit into four bytes."""


@attrs.define
class WrittenEntries:
    """Contiguous entries that were written to one segment.

    They replace all earlier entries from ``first_index`` on.
    """

    first_index: LogIndex
    segment: int
    """The segment's number."""
    offsets: "array[int]"
    term_runs: Sequence[TermRun]
    """The entries' terms, as (first index, term) for each run of equal terms; never empty."""
    configurations: Sequence[LogIndex]
    """Indexes of the configuration entries among the written entries."""


def locate_entries(
    entries: Sequence[Entry], records: Sequence[bytes], *, segment: int, offset: int
) -> tuple[WrittenEntries, int]:
    """Where these records are stored if the first begins at ``offset``; also returns the offset after the last."""
    # The end offset stays out of the array: in the largest segment it may not fit into four bytes.
    offsets = array("I", accumulate(map(len, records[:-1]), initial=offset))
    end = offsets[-1] + len(records[-1])
    kind = EntryKind.CONFIGURATION
    configurations = [entry.index for entry in entries if entry.kind is kind]
    return WrittenEntries(entries[0].index, segment, offsets, term_runs_of(entries), configurations), end


class EntryMap:
    """The location and term of each log entry on disk, from ``base.index + 1`` to ``last_index``."""

    def __init__(self) -> None:
        self.base = LOG_START
        """The position just below the first entry.  Its term is 0 while it is not known."""
        self.locations = Locations()
        """The segment and offset of each entry; slot 0 is the first entry.  This object is never replaced."""
        self._term_runs = TermRuns(LOG_START)
        self._configurations: list[LogIndex] = []
        self.configuration_below = LogIndex(0)
        """Index of the last configuration entry at or below ``base``; 0 if there is none, or if it is not known."""

    @property
    def last_index(self) -> LogIndex:
        """The index of the last entry; ``base.index`` if there is no entry."""
        return LogIndex(self.base.index + len(self.locations))

    @property
    def last_term(self) -> Term:
        """The term of the last entry; ``base.term`` if there is no entry."""
        return self._term_runs.last_term

    @property
    def configuration_index(self) -> LogIndex:
        """Index of the last configuration entry, even below the base; 0 if there is none, or it is not known."""
        return self._configurations[-1] if self._configurations else self.configuration_below

    @property
    def configurations(self) -> tuple[LogIndex, ...]:
        """The indexes of all configuration entries above the base."""
        return tuple(self._configurations)

    @property
    def term_runs(self) -> tuple[TermRun, ...]:
        """The terms of all entries, as (first index, term) for each run of equal terms."""
        return tuple(self.term_runs_between(LogIndex(self.base.index + 1), self.last_index)) if self.locations else ()

    def term_runs_between(self, first: LogIndex, last: LogIndex) -> list[TermRun]:
        """The terms of the entries ``first`` to ``last``, as (first index, term) runs, starting at ``first``."""
        return self._term_runs.between(first, last)

    def term_at(self, index: LogIndex) -> Term | None:
        """The term of the entry at ``index``; None unless the index is between ``base.index`` and ``last_index``."""
        return self._term_runs.term_at(index) if self.base.index <= index <= self.last_index else None

    def add(self, written: WrittenEntries) -> None:
        """Add the entries, after removing what is at and above the index of the first.

        Raises ValueError, and changes nothing, if they leave a gap, reach below the base, or if terms fall.
        """
        first, last = written.first_index, self.last_index
        if not self.base.index < first <= last + 1:
            raise ValueError(f"entry {first} does not continue a log that {self._extent}")
        term_before = self._term_runs.term_at(first - 1)
        for _, term in written.term_runs:
            if term < term_before:
                raise ValueError(f"entry {first} or one after it has a lower term than the entry before it")
            term_before = term
        # ``offsets_in`` refuses an older segment, so it is called before anything changes.
        offsets = self.locations.offsets_in(written.segment)
        if first <= last:
            self._truncate_from(first)
        offsets.extend(written.offsets)
        for index, term in written.term_runs:
            self._term_runs.begin(index, term)
        self._configurations.extend(written.configurations)

    def _truncate_from(self, index: LogIndex) -> None:
        self.locations.truncate_from(index - self.base.index - 1)
        self._term_runs.truncate_from(index)
        del self._configurations[bisect_left(self._configurations, index) :]

    def clear(self, base: LogPosition, *, configuration: LogIndex = LOG_START.index) -> None:
        """Remove all entries and begin again above ``base``.

        ``configuration`` is the index of the last configuration entry at or below it; 0 if that is not known.
        """
        self.base = base
        # In place: a scan holds on to the array of offsets.
        self.locations.truncate_from(0)
        self._term_runs = TermRuns(base)
        self._configurations = []
        self.configuration_below = configuration

    def compact(self, up_to: LogIndex) -> None:
        """Remove the entries through ``up_to``, which becomes the base.  Does nothing if that entry is not held."""
        term = self.term_at(up_to)
        if up_to <= self.base.index or term is None:
            return
        self.locations.drop_before(up_to - self.base.index)
        gone = bisect_right(self._configurations, up_to)
        if gone:
            self.configuration_below = self._configurations[gone - 1]
            del self._configurations[:gone]
        self._set_base(LogPosition(up_to, term))

    def begin_above(self, base: LogPosition) -> None:
        """Remove the entries up to and including ``base``, so that the log begins just after it.

        ``base`` is the position of an entry, or the current base, whose term may have been unknown until now.
        """
        self.compact(base.index)
        self._set_base(base)

    def _set_base(self, base: LogPosition) -> None:
        self.base = base
        self._term_runs.compact(base)

    def apply_marker(self, marker: SaveSnapshot) -> None:
        """Remove the entries that a snapshot replaced: those up to its index if ``marker.keep``, or else all.

        Raises ValueError, and changes nothing, if the log is to be kept and does not hold the snapshot's last entry.
        """
        if not marker.keep:
            self.clear(marker.position)
        elif self.term_at(marker.position.index) != marker.position.term:
            index, term = marker.position.index, marker.position.term
            raise ValueError(f"a log that {self._extent} has no entry {index} of term {term} to keep what follows it")
        else:
            self.compact(marker.position.index)

    def first_segment_above(self, index: LogIndex, *, active: int) -> int:
        """Number of the first segment with an entry above ``index``; ``active`` if there is no such entry."""
        slot = max(index - self.base.index, 0)
        return self.locations.segment_at(slot) if slot < len(self.locations) else active

    def drop_segments_before(self, number: int) -> None:
        """Remove the entries that are stored in segments older than segment ``number``."""
        self.compact(LogIndex(self.base.index + self.locations.first_slot_in(number)))

    def entries_in(self, number: int) -> tuple[LogIndex, LogIndex] | None:
        """The first and the last index that this segment holds; None if it holds no entry of the log."""
        first, end = self.locations.first_slot_in(number), self.locations.first_slot_in(number + 1)
        index = self.base.index
        return (LogIndex(index + first + 1), LogIndex(index + end)) if first < end else None

    @property
    def _extent(self) -> str:
        above = f"begins above {self.base.index} and " if self.base.index else ""
        return f"{above}ends at {self.last_index}"


class Locations:
    """The locations of contiguous records, each a segment's number and an offset.  Slots are numbered from 0."""

    __slots__ = ("_numbers", "_offsets", "_starts")

    def __init__(self) -> None:
        self._offsets = array("I")
        self._numbers: list[int] = []
        """The segments' numbers, ascending.  The last segment may hold no record."""
        self._starts: list[int] = []
        """For each segment in ``_numbers``, the position of its first record in ``_offsets``."""

    def __len__(self) -> int:
        return len(self._offsets)

    def offsets_in(self, number: int) -> "array[int]":
        """The array to append the offsets of new records in segment ``number`` to; an older segment is refused.

        It is always the same array, and valid until this is called for another segment, whatever is removed meanwhile.
        """
        if not self._numbers or self._numbers[-1] != number:
            if self._numbers and self._numbers[-1] > number:
                raise AssertionError(f"a record is added to segment {number} after {self._numbers[-1]}")
            if self._starts and self._starts[-1] == len(self._offsets):
                # Nothing is left of the last segment.
                del self._starts[-1], self._numbers[-1]
            self._starts.append(len(self._offsets))
            self._numbers.append(number)
        return self._offsets

    def between(self, first: int, end: int) -> "tuple[array[int], list[tuple[int, int]]]":
        """The offsets in the slots ``first`` to ``end - 1``, all of which exist, and their segments.

        A segment is (where it begins among these offsets, its number).
        """
        run, last_run = bisect_right(self._starts, first) - 1, bisect_left(self._starts, end)
        starts = [max(start - first, 0) for start in self._starts[run:last_run]]
        return self._offsets[first:end], list(zip(starts, self._numbers[run:last_run], strict=True))

    def segment_at(self, slot: int) -> int:
        """The number of the segment that holds the record at position ``slot``."""
        return self._numbers[bisect_right(self._starts, slot) - 1]

    def first_slot_in(self, number: int) -> int:
        """The position of the first record in segment ``number`` or a later one; ``len(self)`` if there is none."""
        run = bisect_left(self._numbers, number)
        return self._starts[run] if run < len(self._starts) else len(self._offsets)

    def drop_before(self, slot: int) -> None:
        """Remove the locations before position ``slot``, which becomes position 0."""
        del self._offsets[:slot]
        gone = max(bisect_right(self._starts, slot) - 1, 0)
        del self._starts[:gone], self._numbers[:gone]
        self._starts = [max(start - slot, 0) for start in self._starts]

    def truncate_from(self, slot: int) -> None:
        """Remove the location at position ``slot`` and all after it."""
        del self._offsets[slot:]
        if self._starts and self._starts[-1] > slot:
            number = self._numbers[-1]
            kept = bisect_left(self._starts, slot)
            del self._starts[kept:], self._numbers[kept:]
            self._starts.append(slot)
            self._numbers.append(number)


@attrs.define
class DurableState:
    """Everything that the log on disk holds."""

    entries: EntryMap = attrs.Factory(EntryMap)
    vote: SaveVote = NO_VOTE
    bootstrap: SaveBootstrap | None = None
    batch_number: int = 0
    """The sequence number of the last batch written to the log."""

    def describe(self, like: SegmentHeader) -> SegmentHeader:
        """The header for a segment that begins now: a copy of ``like``, updated with the log's current state."""
        return attrs.evolve(
            like,
            first_index=LogIndex(self.entries.last_index + 1),
            vote=self.vote,
            configuration_index=self.entries.configuration_index,
            bootstrap=self.bootstrap,
        )
