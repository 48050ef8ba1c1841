"""What a server's next start would find after a power failure now.

A check of durability must not trust what a node believes to be durable.  So this module reads the synced bytes from the
simulated disk:

* ``DurableLog`` follows the log.  Each call of ``news`` looks whether the next batch has become durable, and decodes
  each batch once.  If older segments were removed because a snapshot covers them, it starts at the first one that is
  left.
* ``DurableSnapshots`` follows the snapshot files.  It reads a file once, when the file gets its final name.
* ``DurableState`` combines both, as a start does (N1).  If the log contains the last entry of the newest intact
  snapshot, the rest of the log stays.  Otherwise the snapshot replaces the log.  Entries that were removed from the log
  because a snapshot covers them still count as held: they are committed, so ``ground_truth`` knows them.

House rules: only synced bytes and complete batches count; nothing comes from the node, its store or its journal.  Each
durable write costs constant time, except a snapshot that replaces the log.
"""

import zlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Protocol

import attrs

from trio_raft._settings.config import MAX_SEGMENT_HEADER_BYTES
from trio_raft._storage.log_format import (
    BATCH_HEADER_BYTES,
    BatchHeader,
    SegmentHeader,
    decode_batch_header,
    decode_first_batch_header,
    decode_item,
    decode_segment_header,
    is_whole,
    sectors_up,
)
from trio_raft._storage.log_segments import segment_path
from trio_raft._storage.snapshot_files import position_in_name
from trio_raft._storage.snapshot_format import BadSnapshot, NewerSnapshot, SnapshotParser
from trio_raft._types.entry import Entry, decode_entries
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import LogPosition, SaveBootstrap, SaveSnapshot, SaveVote
from trio_raft.testing._checks.ground_truth import ROOT, GroundTruth, Slot
from trio_raft.testing._checks.violations import ViolationRecorder
from trio_raft.testing._world.disk import File, SimDisk


@attrs.frozen
class LogStartsAfter:
    """Older segments were removed: all entries up to ``base`` are gone from the log."""

    base: int


DurableItem = Entry | SaveVote | SaveBootstrap | SaveSnapshot | LogStartsAfter
"""One record read from the durable log.

An entry replaces all entries at and above its index.  A snapshot marker without ``keep`` replaces the whole log.
"""


class DurableSource(Protocol):
    """The durable log and snapshots of one server.  Tests supply their own."""

    @property
    def incarnation(self) -> Incarnation | None:
        """The random id of the data directory; None until it is durable."""
        ...

    @property
    def first_write(self) -> int:
        """The number of the first write in ``history``; earlier writes were removed."""
        ...

    @property
    def history(self) -> list[int]:
        """A checksum of each durable write."""
        ...

    @property
    def snapshot(self) -> LogPosition | None:
        """The newest snapshot that is intact and durable."""
        ...

    @property
    def damaged_snapshots(self) -> list[str]:
        """The snapshot files that are damaged or incomplete although they no longer have a temporary name."""
        ...

    def news(self) -> list[DurableItem]:
        """Everything that became durable since the last call, in order."""
        ...

    def base(self) -> int:
        """The last index that compaction has removed from the log, as a start after a power failure would find it."""
        ...


@attrs.define
class DurableSnapshots:
    """The durable snapshots in one directory of a disk."""

    _disk: SimDisk
    _directory: Path
    newest: LogPosition | None = None
    """The newest intact snapshot, by (term, index)."""
    damaged: list[str] = attrs.field(factory=list[str])
    """The snapshot files that are damaged or incomplete although they no longer have a temporary name."""
    _name_changes: int = -1
    _known: dict[str, tuple[File, LogPosition | None]] = attrs.field(factory=dict[str, tuple[File, LogPosition | None]])
    """For each snapshot file's name: the file, and the log position of its snapshot if that is intact."""

    def refresh(self) -> None:
        """Read the new durable snapshot files, if any directory entry on the disk has changed since the last call."""
        if self._name_changes == self._disk.name_changes:
            return
        self._name_changes = self._disk.name_changes
        known, self._known = self._known, {}
        for name in self._disk.durable_names(self._directory):
            file = self._disk.durable_file(self._directory / name)
            if file is None or position_in_name(name) is None:
                continue
            before = known.get(name)
            is_known = before is not None and before[0] is file
            self._known[name] = before if before is not None and is_known else (file, _read(name, file))
        whole = [point for _, point in self._known.values() if point is not None]
        self.newest = max(whole, key=lambda point: (point.term, point.index), default=None)
        self.damaged = sorted(name for name, (_, point) in self._known.items() if point is None)


def _read(name: str, file: File) -> LogPosition | None:
    parser = SnapshotParser()
    try:
        parser.feed(bytes(file.durable))
        parser.check_end()
    except (BadSnapshot, NewerSnapshot):
        return None
    return parser.meta.position if parser.meta is not None and parser.meta.position == position_in_name(name) else None


@attrs.define
class _Segment:
    """A summary of one log segment file, kept to work out where the log starts once older segments are removed."""

    path: Path
    lowest: int
    """The lowest index that the segment contains."""
    reset: bool = False
    """Whether a snapshot replaced the log in this segment."""

    def note(self, items: Iterable[DurableItem]) -> None:
        for item in items:
            match item:
                case Entry():
                    self.lowest = min(self.lowest, item.index)
                case SaveSnapshot(keep=False):
                    self.lowest, self.reset = item.position.index + 1, True
                case _:
                    pass


@attrs.define
class DurableLog:
    """Reads a server's log from a simulated disk as it becomes durable.  Each start of the server gets a new reader."""

    _disk: SimDisk
    _directory: Path = attrs.field(converter=Path)
    history: list[int] = attrs.field(init=False, factory=list[int])
    first_write: int = attrs.field(init=False, default=1)
    _snapshots: DurableSnapshots = attrs.field(init=False)
    _segment_header: SegmentHeader | None = attrs.field(init=False, default=None)
    """The header of the current segment."""
    _file: File = attrs.field(init=False, factory=File)
    """The current segment."""
    _end: int = attrs.field(init=False, default=0)
    """The offset of the next batch in the current segment."""
    _next_number: int = attrs.field(init=False, default=1)
    """The number of the next segment."""
    _next_path: Path = attrs.field(init=False)
    """The path of the next segment.

    Cached, because creating a Path is slower than checking whether the file exists.
    """
    _segments: list[_Segment] = attrs.field(init=False, factory=list[_Segment])
    """All segments since this object was created."""
    _name_changes: int = attrs.field(init=False, default=-1)
    _base: int = attrs.field(init=False, default=0)

    def __attrs_post_init__(self) -> None:
        self._snapshots = DurableSnapshots(self._disk, self._directory)
        self._next_number = _first_after_last_gap(filter(self._is_used, self._disk.durable_names(self._directory)))
        self._next_path = segment_path(self._directory, self._next_number)

    @property
    def incarnation(self) -> Incarnation | None:
        """The random id of the data directory; None until it is durable."""
        return None if self._segment_header is None else self._segment_header.incarnation

    @property
    def snapshot(self) -> LogPosition | None:
        """The newest snapshot that is intact and durable."""
        return self._snapshots.newest

    @property
    def damaged_snapshots(self) -> list[str]:
        """The snapshot files that are damaged or incomplete although they no longer have a temporary name."""
        self._snapshots.refresh()
        return self._snapshots.damaged

    def news(self) -> list[DurableItem]:
        """Everything that became durable since the last call, in order."""
        news: list[DurableItem] = []
        is_first = self._segment_header is None
        while True:
            batch = self._next_batch()
            if batch is not None:
                items: list[DurableItem] = [decode_item(entry) for entry in decode_entries(batch)]
                self._segments[-1].note(items)
                news += items
            elif not self._next_segment(news):
                break
        self._snapshots.refresh()
        if is_first and self._segments and _number_of(self._segments[0].path.name) != 1:
            return _without_overwritten(news, base=_base_of(self._segments))
        return news

    def base(self) -> int:
        """The last index that compaction has removed from the log, as a start after a power failure would find it."""
        if self._name_changes != self._disk.name_changes:
            self._name_changes = self._disk.name_changes
            gone = [place for place, contents in enumerate(self._segments) if not self._disk.exists(contents.path)]
            del self._segments[: gone[-1] + 1 if gone else 0]
            self._base = _base_of(self._segments)
        return self._base

    def _is_used(self, name: str) -> bool:
        """Whether the segment was written to.  A segment that was only prepared may reappear after its removal."""
        file = self._disk.durable_file(self._directory / name)
        return file is not None and bool(file.durable) and file.durable[0] != 0

    def _next_batch(self) -> bytes | None:
        """The records of the next batch, if it is durable."""
        durable, end = self._file.durable, self._end
        # Nearly all calls end here: prepared space contains zeros until it is written.
        if self._segment_header is None or end >= len(durable) or not durable[end]:
            return None
        header = decode_batch_header(bytes(durable[end : end + BATCH_HEADER_BYTES]), 0, salt=self._segment_header.nonce)
        if header is None or header.number != self._next_write:
            return None
        batch = bytes(durable[end : end + sectors_up(header.length)])
        if not is_whole(header, batch, 0):
            return None
        self._end += len(batch)
        self._remember(header)
        return batch[BATCH_HEADER_BYTES : header.length]

    def _next_segment(self, news: list[DurableItem]) -> bool:
        """Continue with the next segment, if its header is durable."""
        file = self._disk.durable_file(self._next_path)
        if file is None or not file.durable or not file.durable[0]:
            return False
        start = bytes(file.durable[:MAX_SEGMENT_HEADER_BYTES])
        header = decode_first_batch_header(start, segment_number=self._next_number)
        if header is None or (self._segment_header is not None and header.number != self._next_write):
            return False
        start = start[: sectors_up(header.length)]
        if not is_whole(header, start, 0):
            return False
        segment_header = decode_segment_header(start, header)
        if self._segment_header is None:
            self.first_write = header.number
            # Later segment headers only repeat what earlier batches contained.
            news += [segment_header.vote, *([segment_header.bootstrap] if segment_header.bootstrap else [])]
        self._segment_header, self._file, self._end = segment_header, file, len(start)
        self._segments.append(_Segment(self._next_path, segment_header.first_index))
        self._next_number += 1
        self._next_path = segment_path(self._directory, self._next_number)
        # The first four bytes are the format version, which an upgrade raises in place.
        self._remember(attrs.evolve(header, checksum=zlib.crc32(start[BATCH_HEADER_BYTES + 4 :])))
        return True

    @property
    def _next_write(self) -> int:
        return self.first_write + len(self.history)

    def _remember(self, header: BatchHeader) -> None:
        self.history.append(zlib.crc32(f"{header.number} {header.length} {header.checksum}".encode()))


def _number_of(name: str) -> int | None:
    """The number of the segment with this name, or None."""
    digits = name.removeprefix("log-").removesuffix(".segment")
    return int(digits) if digits.isdigit() else None


def _first_after_last_gap(names: Iterable[str]) -> int:
    """The first segment number after the last gap.  Segments before a gap do not count."""
    numbers = sorted(number for number in map(_number_of, names) if number is not None)
    first = 1
    for before, number in zip([0, *numbers], numbers, strict=False):
        if number != before + 1:
            first = number
    return first


def _base_of(segments: Iterable[_Segment]) -> int:
    """The index before the first entry that these segments contain."""
    lowest = 1
    for place, contents in enumerate(segments):
        lowest = contents.lowest if place == 0 or contents.reset else min(lowest, contents.lowest)
    return lowest - 1


def _without_overwritten(news: list[DurableItem], *, base: int) -> list[DurableItem]:
    """Remove the entries that later entries overwrote.

    Older segments are gone.  An entry that overwrote entries there would look like a gap in the log.
    """
    kept: list[DurableItem] = []
    lowest: int | None = None
    begins_anew = False
    for item in reversed(news):
        match item:
            case Entry(index=index) if begins_anew or (lowest is not None and index >= lowest):
                continue
            case Entry(index=index):
                lowest = index
            case SaveSnapshot() if begins_anew:
                continue
            case SaveSnapshot(keep=keep):
                begins_anew = not keep
            case _:
                pass
        kept.append(item)
    kept.reverse()
    return kept if begins_anew else [LogStartsAfter(base), *kept]


class DurableState:
    """The log, the votes and the founding members that a server would find on its disk if it started now."""

    def __init__(
        self, node_id: str, source: DurableSource, truth: GroundTruth, violations: ViolationRecorder, *, first: bool
    ) -> None:
        """``first`` is True at the server's first start in this run, when its disk may hold entries from before."""
        self.node_id = node_id
        self._source = source
        self._truth = truth
        self._violations = violations
        self._log: list[Slot] = [ROOT]
        """The durable log entries by index.  The compacted prefix is filled in with the committed entries."""
        self.slots: list[Slot] = self._log
        """The entries that a starting node would find, by index: from the log, or the snapshot that replaces it."""
        self.snapshot: Slot = ROOT
        """The last entry of the newest snapshot."""
        self._point: LogPosition | None = None
        self.dropped: dict[tuple[int, int], None] = {}
        """(index, term) of entries that were durable and then removed."""
        self.term = 0
        self.voted_for: str | None = None
        self.votes: dict[int, str] = {}
        """Term → the durable vote in this term."""
        self.bootstrap: SaveBootstrap | None = None
        self.maps: list[tuple[Mapping[ServerId, Incarnation], bool]] = []
        """Every map of founding members to data directory ids that was ever durable, and whether it was complete."""
        self._may_be_new = first
        self.replaced = False
        """Whether a fault replaced the disk, so that no server can learn its content any more."""

    @property
    def incarnation(self) -> Incarnation | None:
        """The random id of the data directory; None until it is durable."""
        return self._source.incarnation

    @property
    def history(self) -> list[int]:
        """A checksum of each durable write."""
        return self._source.history

    @property
    def first_write(self) -> int:
        """The number of the first write in ``history``."""
        return self._source.first_write

    @property
    def damaged_snapshots(self) -> list[str]:
        """The snapshot files that are damaged or incomplete although they no longer have a temporary name."""
        return self._source.damaged_snapshots

    @property
    def last_index(self) -> int:
        """The index of the last durable entry."""
        return len(self.slots) - 1

    def refresh(self) -> None:
        """Read what has become durable since the last call."""
        news = self._source.news()
        for item in news:
            match item:
                case Entry():
                    self._add(item)
                case SaveVote():
                    self.term, self.voted_for = item.term, item.voted_for
                    if item.voted_for is not None:
                        self.votes[item.term] = item.voted_for
                case SaveBootstrap():
                    self.bootstrap = item
                    self.maps.append((item.incarnations, item.done))
                    if item.done:
                        self._check_first_configuration(item)
                case SaveSnapshot():
                    self._apply_snapshot_marker(item)
                case LogStartsAfter():
                    self._start_log_after(item.base)
        self._may_be_new = False
        if self._point is not self._source.snapshot:
            self._point = self._source.snapshot
            self._note_snapshot(self._point)
            self._choose_log_or_snapshot()
        elif news:
            self._choose_log_or_snapshot()
        self._check_base()

    def _add(self, entry: Entry) -> None:
        log = self._log
        if entry.index > len(log):
            self._violations.fail(
                "The log on disk has no gap (S6)",
                self.node_id,
                expected=f"entry {len(log)} after entry {len(log) - 1}",
                seen=f"{entry}",
            )
            return
        self._drop(log[entry.index :])
        del log[entry.index :]
        added = self._truth.add(self.node_id, entry, log[-1], may_be_new=self._may_be_new)
        if added is not None:
            log.append(added)

    def _drop(self, slots: list[Slot]) -> None:
        for slot in slots:
            self.dropped[slot.index, slot.term] = None

    # ------------------------------------------------------------------------------------ snapshots

    def _apply_snapshot_marker(self, marker: SaveSnapshot) -> None:
        """Process a log record which says that a snapshot replaced the whole log, or the part that it covers."""
        point = marker.position
        slot = self._truth.check_snapshot_position(self.node_id, point.index, point.term)
        if slot is None:
            return
        if marker.keep != self.log_holds(slot):
            self._violations.fail(
                "A snapshot keeps the log only if the log holds its last entry (N1)",
                self.node_id,
                expected=f"a marker for {slot} that fits the log on disk, which has {self._entry_at(slot.index)} there",
                seen=f"a marker that {'keeps' if marker.keep else 'discards'} the log",
            )
        elif not marker.keep:
            self._drop(self._log[slot.index + 1 :])
            self._log[:] = self._truth.committed[: slot.index + 1]

    def _start_log_after(self, base: int) -> None:
        """Record that the entries up to ``base`` were compacted away, and check that they were committed."""
        committed = self._truth.committed
        if base < len(committed):
            self._log[:] = committed[: base + 1]
        else:
            self._violations.fail(
                "Only committed entries are compacted (S7)",
                self.node_id,
                expected=f"a log on disk that starts at index {len(committed)}, the first uncommitted one, or below",
                seen=f"it starts at {base + 1}",
            )

    def _note_snapshot(self, point: LogPosition | None) -> None:
        newest = ROOT if point is None else self._truth.check_snapshot_position(self.node_id, point.index, point.term)
        if newest is None:
            return
        if newest.index < self.snapshot.index:
            self._violations.fail(
                "A server's newest snapshot never gets older (N3, N4)",
                self.node_id,
                expected=f"the snapshot up to {self.snapshot}, or a newer one",
                seen=f"the newest intact snapshot on its disk covers entries up to {newest}",
            )
        self.snapshot = newest

    def _choose_log_or_snapshot(self) -> None:
        """Decide as a starting node does: keep the log if it has the snapshot's last entry, else use the snapshot."""
        if self.log_holds(self.snapshot):
            self.slots = self._log
        elif self.slots is self._log or self.slots[-1] is not self.snapshot:
            self._drop([slot for slot in self.slots if not self._is_covered(slot)])
            self.slots = self._truth.committed[: self.snapshot.index + 1]

    def _is_covered(self, slot: Slot) -> bool:
        return slot.index <= self.snapshot.index and self._truth.committed[slot.index] is slot

    def _check_base(self) -> None:
        """Check that a snapshot covers everything that was removed from the log on disk."""
        base = self._source.base()
        if base > self.snapshot.index:
            self._violations.fail(
                "A snapshot is durable before the log is compacted (S6, S7)",
                self.node_id,
                expected=f"an intact snapshot up to {base} or later on its disk, because the log starts after that",
                seen=f"the newest one covers entries up to {self.snapshot}",
            )

    def _entry_at(self, index: int) -> Slot | str:
        return self._log[index] if index < len(self._log) else "nothing"

    # ---------------------------------------------------------------------------------- first configuration and queries

    def _check_first_configuration(self, item: SaveBootstrap) -> None:
        """Check that all disks which still exist agree on the complete map of the founding members.

        If the disk that completed the first map was replaced before any other member learned it, the members start
        over and may agree on another map.
        """
        self._truth.settled = [each for each in self._truth.settled if not each[0].replaced]
        for _, settled in self._truth.settled[:1]:
            if dict(settled.incarnations) != dict(item.incarnations):
                self._violations.fail(
                    "There is only one first configuration (O1)",
                    self.node_id,
                    expected=f"the map of members that was completed first: {dict(settled.incarnations)}",
                    seen=f"{dict(item.incarnations)}",
                )
        self._truth.settled.append((self, item))

    def holds(self, slot: Slot) -> bool:
        """Whether the entry is durable here, as of the last ``refresh``."""
        return slot.index < len(self.slots) and self.slots[slot.index] is slot

    def describe(self) -> str:
        """Describe where the durable log and the snapshot end, for error messages."""
        return f"a log that ends at {self._log[-1]}, a snapshot up to {self.snapshot}"

    def log_holds(self, slot: Slot) -> bool:
        """Whether the log itself contains the entry, without the snapshot."""
        return slot.index < len(self._log) and self._log[slot.index] is slot

    def held(self, slot: Slot) -> bool:
        """Whether the entry is or was durable here."""
        return self.holds(slot) or (slot.index, slot.term) in self.dropped
