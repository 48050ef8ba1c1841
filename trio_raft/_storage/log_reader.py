"""Read old entries back from their segments.

A plan is made on the event loop and holds the locations of the entries.  A thread then reads them, with descriptors of
its own.  The bytes at a location never change, because segments are only appended to, and a segment is not removed
while a plan that reads from it exists.  So an entry that was replaced after the plan was made is read as it was; the
caller compares its term again.

House rule: every record that is returned was checked: its checksum, index and term.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from pathlib import Path

import attrs

from trio_raft._errors import LogCorrupt
from trio_raft._storage.files import Files, storage_errors
from trio_raft._storage.log_index import EntryMap
from trio_raft._storage.log_segments import segment_path
from trio_raft._types.entry import (
    RECORD_HEADER_BYTES,
    BadRecord,
    Entry,
    LogIndex,
    Term,
    decode_records_at,
    decode_uniform,
    entries_in_term,
    index_and_term,
    record_size_at,
)
from trio_raft._types.term_runs import TermRun

CHUNK_BYTES = 64 << 10
"""The most bytes read from a segment at a time, except that a read is extended to the end of its last record."""

MIN_READ_BYTES = 4 << 10
"""The fewest bytes to read for the last record of a chunk, whose length is not known yet."""

_ONE_BY_ONE = 64
"""The most records decoded one by one before the reader tries bulk decoding (``decode_uniform``) again."""


@attrs.frozen(eq=False)
class ReadPlan:
    """Contiguous entries to read."""

    first: LogIndex
    offsets: "array[int]"
    segments: Sequence[tuple[int, int]]
    """The segments to read, each as (position of its first entry in ``offsets``, segment number); never empty."""
    term_runs: Sequence[TermRun]
    """The terms that the entries must have."""
    max_bytes: int
    """Upper bound for the total size of the records read, not counting the first."""

    @property
    def first_segment(self) -> int:
        """The oldest segment that the plan reads from."""
        return self.segments[0][1]


def plan_entries(entries: EntryMap, first: LogIndex, last: LogIndex, *, max_bytes: int) -> ReadPlan:
    """Plan to read these entries.  Raises AssertionError if one of them is not on disk."""
    base, on_disk = entries.base.index, entries.last_index
    if not base < first <= last <= on_disk:
        raise AssertionError(f"entries {first} to {last} were asked for, {base + 1} to {on_disk} are on disk")
    # More entries cannot fit into max_bytes.
    last = LogIndex(min(last, first + max_bytes // RECORD_HEADER_BYTES))
    offsets, segments = entries.locations.between(first - base - 1, last - base)
    return ReadPlan(first, offsets, segments, entries.term_runs_between(first, last), max_bytes)


def read_entries(plan: ReadPlan, files: Files, directory: Path) -> list[Entry]:
    """Read the planned entries that fit into ``plan.max_bytes``, at least the first.

    Raises LogCorrupt, StorageError.
    """
    records = read_records(plan, files, directory)
    entries: list[Entry] = []
    ends = [first for first, _ in plan.term_runs[1:]] + [LogIndex(plan.first + len(records))]
    for (_, term), end in zip(plan.term_runs, ends, strict=True):
        first = LogIndex(plan.first + len(entries))
        entries += entries_in_term(records[len(entries) : end - plan.first], first, term)
    return entries


def read_records(plan: ReadPlan, files: Files, directory: Path) -> list[bytes]:
    """Like ``read_entries``, but return the entries' encoded records.  Raises LogCorrupt, StorageError."""
    records: list[bytes] = []
    room = plan.max_bytes
    reader = _Reader(plan, files, directory)
    try:
        while len(records) < len(plan.offsets):
            found = reader.records(len(records))
            # The first entry of the plan does not count against ``max_bytes``.
            room += 0 if records else len(found[0])
            room -= sum(map(len, found))
            if room < 0:
                while room < 0:
                    room += len(found.pop())
                return records + found
            records += found
    finally:
        reader.close()
    return records


class _Reader:
    """Reads one segment after the other, in chunks."""

    def __init__(self, plan: ReadPlan, files: Files, directory: Path) -> None:
        self._plan = plan
        self._files = files
        self._directory = directory
        self._number = 0
        self._path = directory
        self._descriptor: int | None = None
        self._segments = list(reversed(plan.segments))
        """The segments still to be read, in reverse order: the current one is last."""
        self._runs = list(reversed(plan.term_runs))

    def records(self, place: int) -> list[bytes]:
        """Read a chunk of one or more records, from position ``place`` of the plan.

        Raises LogCorrupt, StorageError.
        """
        offsets, start = self._plan.offsets, self._plan.offsets[place]
        number, end = self._segment_at(place)
        if number != self._number:
            self._open_segment(number)
        # Within one segment the offsets of a plan ascend.
        stop = bisect_left(offsets, start + min(CHUNK_BYTES, self._plan.max_bytes), place + 1, end)
        last = offsets[stop - 1] - start
        # The last record ends before the next one begins.
        known = offsets[stop] if stop < end else start + last
        records: list[bytes] = []
        try:
            chunk = self._chunk(start, last, max(known - start, last + MIN_READ_BYTES))
            while place < stop:
                found = self._decode(chunk, start, place, stop)
                records += found
                place += len(found)
        except BadRecord as error:
            where = start + error.offset
            index = LogIndex(self._plan.first + bisect_left(offsets, where, place, end))
            raise LogCorrupt(self._path, offset=where, index=index, problem=error.reason) from error
        return records

    def close(self) -> None:
        if self._descriptor is not None:
            self._files.close(self._descriptor)
            self._descriptor = None

    def _open_segment(self, number: int) -> None:
        self.close()
        self._path, self._number = segment_path(self._directory, number), number
        with storage_errors(self._path, "reading"):
            self._descriptor = self._files.open(self._path, write=False)

    def _chunk(self, offset: int, last: int, size: int) -> bytes:
        """About ``size`` bytes from ``offset`` on, with all of the last record, which begins at ``offset + last``.

        Raises BadRecord if the file ends before it.
        """
        chunk = self._read(offset, size)
        if len(chunk) < last + RECORD_HEADER_BYTES:
            raise BadRecord("the file ends before this record", offset=last)
        missing = last + record_size_at(chunk, last) - len(chunk)
        return chunk + self._read(offset + len(chunk), missing) if missing > 0 else chunk

    def _read(self, offset: int, size: int) -> bytes:
        if self._descriptor is None:
            raise AssertionError("no segment is open")
        with storage_errors(self._path, "reading"):
            return self._files.read(self._descriptor, size=size, offset=offset)

    def _decode(self, chunk: bytes, start: int, place: int, stop: int) -> list[bytes]:
        """Decode one or more of the plan's records, from position ``place`` and before ``stop``.  Raises BadRecord.

        ``chunk`` begins at the file offset ``start``.  Records of equal size are decoded together, because a restart
        reads the whole log.  If that fails, they are decoded one by one, which also finds what is wrong.
        """
        offsets, index = self._plan.offsets, LogIndex(self._plan.first + place)
        term, next_run = self._term_at(index)
        run_end = _end_of_run(offsets, place, min(stop, place + next_run - index))
        if run_end - place > 1:
            at, stride = offsets[place] - start, offsets[place + 1] - offsets[place]
            records = decode_uniform(chunk[at : at + (run_end - place) * stride])
            if records and len(records) == run_end - place and index_and_term(records[0]) == (index, term):
                return records
        within = [offset - start for offset in offsets[place : min(run_end, place + _ONE_BY_ONE)]]
        return decode_records_at(chunk, within, index, term)

    def _segment_at(self, place: int) -> tuple[int, int]:
        """Find the segment that holds the entry at position ``place`` of the plan.

        Returns the segment's number, and the position in the plan just after the segment's last entry.
        """
        segments = self._segments
        while len(segments) > 1 and segments[-2][0] <= place:
            segments.pop()
        return segments[-1][1], segments[-2][0] if len(segments) > 1 else len(self._plan.offsets)

    def _term_at(self, index: LogIndex) -> tuple[Term, LogIndex]:
        """The term that this entry must have, and the index at which the next term begins."""
        runs = self._runs
        while len(runs) > 1 and runs[-2][0] <= index:
            runs.pop()
        return runs[-1][1], runs[-2][0] if len(runs) > 1 else LogIndex(self._plan.first + len(self._plan.offsets))


def _end_of_run(offsets: "array[int]", place: int, stop: int) -> int:
    """The position in ``offsets`` just after the run of evenly spaced records that begins at ``place``.

    All the records are in one segment.  Bisection works because every record after the end of a batch lies further on
    than even spacing predicts.  Where sizes differ the result may be wrong; then ``decode_uniform`` fails.
    """
    if place + 1 >= stop:
        return stop
    stride = offsets[place + 1] - offsets[place]
    due = offsets[place] - place * stride
    if offsets[stop - 1] - (stop - 1) * stride == due:
        return stop
    return bisect_right(range(stop), due, lo=place + 1, key=lambda at: offsets[at] - at * stride)
