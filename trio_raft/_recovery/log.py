"""Inspect a log on disk: what each file contains, and what all files together mean.

The store's own ``scan`` and ``reconcile_log`` read and judge the files, as in a node that starts.  Verifying reads the
batches a second time and checks every record against its own checksum; a scan only checks the batch's.  It also reads
the older snapshots, which a node uses if the newest one is damaged.

House rule: nothing here writes, and nothing here judges what ``scan`` has judged.
"""

import contextlib
from collections.abc import Iterable, Iterator
from pathlib import Path

import attrs

from trio_raft._errors import ConfigurationError, LogCorrupt, RaftError, SnapshotCorrupt
from trio_raft._recovery.directories import NO_OWNER, locked_for_reading, names_in, quarantine_of, segments_in
from trio_raft._recovery.guarded import read_marks
from trio_raft._recovery.snapshots import damaged_among, newest_whole
from trio_raft._storage.files import Files, OfflineFiles, ReportProgress, no_progress, read_file
from trio_raft._storage.log_format import (
    BATCH_HEADER_BYTES,
    decode_batch_header,
    decode_first_batch_header,
    sectors_up,
)
from trio_raft._storage.log_index import MAX_SEGMENT_BYTES
from trio_raft._storage.log_reader import plan_entries, read_entries
from trio_raft._storage.log_recovery import ScannedSegment, after_last_gap, reconcile_log, scan
from trio_raft._storage.log_segments import segment_path
from trio_raft._storage.snapshot_files import newest_first, position_in_name, snapshot_path
from trio_raft._types.configuration import Configuration, decode_configuration
from trio_raft._types.entry import ENTRY_KINDS, BadRecord, Entry, LogIndex, Term, decode_entries, has_command
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import LogPosition, StoredSnapshot, StoreIdentity

READ_BYTES = 4 << 20
"""Bytes of entries that are read at a time."""


@attrs.frozen(kw_only=True)
class SegmentReport:
    """A report on one segment file of the log."""

    number: int
    file: str
    """The name of the segment file."""
    size: int
    """The size of the segment file, in bytes."""
    used: int
    """The bytes of the file that are in use, up to the end of the last undamaged batch."""
    batches: int
    """Number of writes to this file, each with one sync.  Its header is not counted."""
    first_index: LogIndex | None
    """The index of the file's first entry that is still part of the log.

    None if the file has no entries, or if later files or a snapshot have replaced all of them.
    """
    last_index: LogIndex | None


@attrs.frozen(kw_only=True)
class SnapshotMarker:
    """A record that says that a snapshot replaced the log up to its index."""

    file: str
    offset: int
    index: LogIndex
    term: Term
    keep: bool
    """True if the entries after the index stayed, False if the entire log was discarded."""


@attrs.frozen(kw_only=True)
class TornTail:
    """The remains of a write that a crash interrupted.  The next start removes them."""

    file: str
    offset: int
    size: int
    """The length of the interrupted write in bytes, up to the last byte that is not zero."""


@attrs.frozen(kw_only=True)
class LogReport:
    """The state of a log, and of its files."""

    directory: Path
    cluster_id: str
    """The id of the log's cluster; empty in a directory in which nothing was written yet."""
    node_id: ServerId
    incarnation: Incarnation
    term: Term
    voted_for: ServerId | None
    base: LogPosition
    """The position just below the first entry; (0, 0) if the log was never compacted."""
    last: LogPosition
    """The position of the last entry, or the base if there is none."""
    terms: tuple[tuple[LogIndex, Term], ...]
    """(index of the first entry, term) for each term."""
    members: dict[ServerId, Incarnation]
    """The members with the incarnations of their data directories, as far as this node knows them."""
    configuration_index: LogIndex
    """The index of the log entry that defines ``members``; 0 if they are the cluster's first members."""
    members_confirmed: bool
    """True once all first members have agreed on their incarnations and made them durable."""
    snapshot: LogPosition | None
    """The position of the newest undamaged snapshot."""
    damaged_snapshots: tuple[RaftError, ...]
    """The errors of the damaged snapshots that are newer than ``snapshot``, and of older ones if they were read.

    The log needs none of these snapshots.
    """
    unread_snapshots: tuple[str, ...]
    """The files of older snapshots that were not read.  They may be damaged; verifying reads them."""
    superseded: bool
    """True if the snapshot replaces the entire log: it ends after the log, or conflicts with it (N1)."""
    segments: tuple[SegmentReport, ...]
    unused: tuple[str, ...]
    """The names of segment files that were prepared in advance, and are still empty."""
    markers: tuple[SnapshotMarker, ...]
    torn_tail: TornTail | None
    records_checked: int | None
    """Number of records whose own checksums were checked; None if they were not."""
    quarantined_for: str = ""
    """Why this node is quarantined; empty if it is not."""
    rejected: tuple[LogPosition, ...] = ()
    """The entries that ``reject_entry`` has marked."""


class OpenLog:
    """A log that was scanned.  Its directory stays locked for reading."""

    def __init__(
        self, files: Files, directory: Path, *, snapshot: LogPosition | None, progress: ReportProgress = no_progress
    ) -> None:
        """Scan the log, as a node does that starts with this snapshot.

        Raises LogCorrupt, IncompatibleVersion, DirectoryMismatch, StorageError; ConfigurationError if there is no log.
        """
        self.directory = directory
        self.snapshot = snapshot
        self.damaged_snapshots: tuple[RaftError, ...] = ()
        """The errors of damaged snapshots newer than ``snapshot``, and of older ones once they were checked."""
        self.snapshot_configuration: Configuration | None = None
        """The configuration in the newest undamaged snapshot."""
        self._unread = _older_than(snapshot, newest_first(names_in(files, directory)))
        self._files = files
        numbers = segments_in(files, directory)
        if snapshot:
            # A snapshot may cover a gap and the segments before it.  If it does not, ``reconcile_log`` refuses the log.
            numbers = numbers[after_last_gap(numbers) :]
        self.scanned = scan(files, directory, numbers, None, memory_bytes=0, progress=progress)
        start = reconcile_log(self.scanned, snapshot, directory)
        self.superseded = start.superseded
        if start.superseded:
            self.scanned.state.entries.clear(start.base)

    @property
    def identity(self) -> StoreIdentity:
        """The identity of the node that has written the log."""
        active = self.scanned.active
        return StoreIdentity(active.cluster_id, active.node_id, active.incarnation) if active else NO_OWNER

    @property
    def base(self) -> LogPosition:
        """The position just below the first entry."""
        return self.scanned.state.entries.base

    @property
    def last(self) -> LogPosition:
        """The position of the last entry, or the base if there is none."""
        entries = self.scanned.state.entries
        return LogPosition(entries.last_index, entries.last_term)

    @property
    def segment_bytes(self) -> int:
        """The size of the log's largest segment file, in bytes; 0 if there is none."""
        return max((each.header.segment_bytes for each in self.scanned.segments), default=0)

    def entries(self, first: int, last: int) -> Iterator[Entry]:
        """Yield the entries from ``first`` to ``last`` that exist, each checked.  Raises LogCorrupt, StorageError."""
        first, last = max(first, self.base.index + 1), min(last, self.last.index)
        while first <= last:
            plan = plan_entries(self.scanned.state.entries, LogIndex(first), LogIndex(last), max_bytes=READ_BYTES)
            found = read_entries(plan, self._files, self.directory)
            yield from found
            first = found[-1].index + 1

    def check_records(self, *, progress: ReportProgress = no_progress) -> int:
        """Check every record against its own checksum, and count them.  Raises LogCorrupt, StorageError."""
        segments = self.scanned.segments
        count = 0
        for done, segment in enumerate(segments, start=1):
            count += _check_records(segment, read_file(self._files, segment.path, max_bytes=MAX_SEGMENT_BYTES))
            progress("checking records", done, len(segments))
        return count

    def check_older_snapshots(self, *, progress: ReportProgress = no_progress) -> None:
        """Read the snapshots that are older than the newest undamaged one, and note problems.  Raises StorageError."""
        self.damaged_snapshots += damaged_among(self._files, self.directory, self._unread, progress=progress)
        self._unread = ()

    @property
    def configuration(self) -> Configuration:
        """The newest membership in the log, or else in the snapshot, or else the first members as far as known.

        Raises LogCorrupt, StorageError.
        """
        for index in reversed(self.scanned.state.entries.configurations):
            [entry] = self.entries(index, index)
            return decode_configuration(entry)
        bootstrap = self.scanned.state.bootstrap
        first = Configuration(tuple(bootstrap.incarnations), incarnations=bootstrap.incarnations) if bootstrap else None
        return self.snapshot_configuration or first or Configuration()

    def report(self, *, records_checked: int | None = None) -> LogReport:
        """Build the report on this log and its files, for operators."""
        scanned, state, torn = self.scanned, self.scanned.state, self.scanned.torn
        configuration = self.configuration
        torn_file = segment_path(self.directory, torn.number).name if torn else ""
        return LogReport(
            directory=self.directory,
            cluster_id=self.identity.cluster_id,
            node_id=self.identity.node_id,
            incarnation=self.identity.new_incarnation,
            term=state.vote.term,
            voted_for=state.vote.voted_for,
            base=self.base,
            last=self.last,
            terms=state.entries.term_runs,
            members=dict(configuration.incarnations),
            configuration_index=configuration.index,
            members_confirmed=state.bootstrap is not None and state.bootstrap.done,
            snapshot=self.snapshot,
            damaged_snapshots=self.damaged_snapshots,
            unread_snapshots=tuple(snapshot_path(self.directory, position).name for position in self._unread),
            superseded=self.superseded,
            segments=tuple(map(self._segment, scanned.segments)),
            unused=tuple(segment_path(self.directory, number).name for number in scanned.unused),
            markers=tuple(
                SnapshotMarker(
                    file=each.path.name,
                    offset=each.offset,
                    index=each.marker.position.index,
                    term=each.marker.position.term,
                    keep=each.marker.keep,
                )
                for each in scanned.markers
            ),
            torn_tail=TornTail(file=torn_file, offset=torn.offset, size=torn.size) if torn else None,
            records_checked=records_checked,
            quarantined_for=quarantine_of(self._files, self.directory, self.identity.new_incarnation),
            rejected=tuple(read_marks(self._files, self.directory, self.identity.new_incarnation)),
        )

    def _segment(self, segment: ScannedSegment) -> SegmentReport:
        number = segment.header.segment_number
        first, last = self.scanned.state.entries.entries_in(number) or (None, None)
        return SegmentReport(
            number=number,
            file=segment.path.name,
            size=segment.header.segment_bytes,
            used=segment.end,
            batches=segment.last_batch - segment.first_batch,
            first_index=first,
            last_index=last,
        )


def commands_after(
    files: Files, directory: Path, snapshot: LogPosition, *, progress: ReportProgress = no_progress
) -> int | None:
    """How many commands the log has after a snapshot; None if it cannot be read.

    Takes no lock.  A node that writes meanwhile may make the log look damaged.
    """
    try:
        log = OpenLog(files, directory, snapshot=snapshot, progress=progress)
        return sum(has_command(entry.record) for entry in log.entries(snapshot.index + 1, log.last.index))
    except ConfigurationError:  # There is no log, but the snapshot of a close may hold later commands.
        return None if any(name.startswith("closing-") for name in names_in(files, directory)) else 0
    except RaftError:
        return None


def _older_than(snapshot: LogPosition | None, positions: Iterable[LogPosition]) -> tuple[LogPosition, ...]:
    if snapshot is None:
        # No snapshot is undamaged, so all of them were read.
        return ()
    return tuple(each for each in positions if (each.term, each.index) < (snapshot.term, snapshot.index))


@contextlib.contextmanager
def open_log(
    files: OfflineFiles, directory: Path, *, shared: bool = True, progress: ReportProgress = no_progress
) -> Iterator[OpenLog]:
    """Lock a data directory for reading, and scan its log together with its newest undamaged snapshot.

    Raises DirectoryInUse, LogCorrupt, SnapshotCorrupt, IncompatibleVersion, DirectoryMismatch, StorageError;
    ConfigurationError if there is no log.
    """
    with locked_for_reading(files, directory, shared=shared) as check:
        segments_in(files, directory)
        snapshot, damaged = newest_whole(files, directory, progress=progress)
        log = open_beside(files, directory, snapshot, damaged, progress=progress)
        check()
        yield log


def open_beside(
    files: Files,
    directory: Path,
    snapshot: StoredSnapshot | None,
    damaged: tuple[RaftError, ...],
    *,
    progress: ReportProgress = no_progress,
) -> OpenLog:
    """Scan the log together with ``snapshot``, the newest undamaged one.  ``damaged``: the errors of newer snapshots.

    Raises the errors of ``OpenLog``.  But if the log is sound together with a damaged snapshot, it raises that
    SnapshotCorrupt, since the snapshot is what has to be repaired.
    """
    try:
        log = OpenLog(files, directory, snapshot=snapshot.position if snapshot else None, progress=progress)
    except LogCorrupt as error:
        for damage in damaged:
            position = position_in_name(damage.path.name) if isinstance(damage, SnapshotCorrupt) else None
            if position is not None and _is_sound_with(files, directory, position):
                raise damage from error
        raise
    log.damaged_snapshots = damaged
    log.snapshot_configuration = snapshot.meta.configuration if snapshot else None
    return log


def _is_sound_with(files: Files, directory: Path, position: LogPosition) -> bool:
    try:
        OpenLog(files, directory, snapshot=position)
    except LogCorrupt:
        return False
    return True


def _check_records(segment: ScannedSegment, data: bytes) -> int:
    """Check every record of a scanned segment, and count them.  Raises LogCorrupt."""
    description = segment.header
    header = decode_first_batch_header(data, segment_number=description.segment_number)
    offset = sectors_up(header.length) if header else 0
    index, count = description.first_index, 0
    while offset < segment.end:
        header = decode_batch_header(data, offset, salt=description.nonce)
        if header is None:
            problem = "the file was changed while it was read"
            raise LogCorrupt(segment.path, offset=offset, index=index, problem=problem)
        start = offset + BATCH_HEADER_BYTES
        records = data[start : offset + header.length]
        try:
            decoded = decode_entries(records)
        except BadRecord as error:
            index = _index_after(decode_entries(records[: error.offset]), index)
            problem = f"{error.reason}, although the checksum of its batch is correct"
            raise LogCorrupt(segment.path, offset=start + error.offset, index=index, problem=problem) from error
        index = _index_after(decoded, index)
        count += len(decoded)
        offset += sectors_up(header.length)
    return count


def _index_after(entries: list[Entry], index: LogIndex) -> LogIndex:
    """The index after the last of these entries."""
    last = next((entry for entry in reversed(entries) if entry.kind in ENTRY_KINDS), None)
    return LogIndex(last.index + 1) if last else index
