"""Find the intact part of a damaged data directory: its newest undamaged snapshot, and the entries that continue it.

The intact part ends before the first entry that cannot be read, since each command may depend on all earlier ones.  So
damage costs nothing if the snapshot covers it, or if it has hit only headers, votes and other records without an entry.

But what cannot be read may have replaced entries.  So the next entry continues the intact part only in these cases:

* nothing unreadable lies between the two;
* both have the same term, so one leader has written both (Log Matching);
* this server is the only voter, so no other leader has replaced its entries;
* it is the first entry after the snapshot, and the log is not known to contradict the snapshot.

If the snapshot of the node's close reaches further than all that, it is the intact part instead, unless the
member is fenced.

House rule: nothing here writes.
"""

from array import array
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import attrs

from trio_raft._errors import DirectoryMismatch, LogCorrupt, RecoveryRefused, SnapshotCorrupt, StorageError
from trio_raft._recovery.directories import header_in, names_in
from trio_raft._recovery.guarded import read_notes
from trio_raft._recovery.remains import Remains, batches_in, is_bad_block, read_around_bad_blocks, record_at
from trio_raft._recovery.snapshots import whole_snapshot, whole_snapshot_at
from trio_raft._server.notes import CLOSING_NOTES, ClosingHeader
from trio_raft._storage.files import Files, ReportProgress
from trio_raft._storage.log_format import NO_VOTE, SegmentHeader, decode_first_batch_header, decode_item, sectors_up
from trio_raft._storage.log_index import Locations
from trio_raft._storage.log_segments import segment_numbers, segment_path
from trio_raft._storage.snapshot_files import newest_first
from trio_raft._types.configuration import Configuration, decode_configuration
from trio_raft._types.entry import LOG_START, BadRecord, Entry, EntryKind, LogIndex, Term
from trio_raft._types.messages import ServerId
from trio_raft.abc import LogPosition, SaveBootstrap, SaveSnapshot, SaveVote, StoredSnapshot


class IntactPart:
    """The snapshot and the entries that can be saved from a damaged data directory, which is locked for reading."""

    def __init__(self, files: Files, directory: Path, progress: ReportProgress) -> None:
        """Read the directory.  Raises IncompatibleVersion, DirectoryMismatch, StorageError."""
        self._files = files
        self._directory = directory
        positions = newest_first(names_in(files, directory))
        self.snapshot = self._newest_whole(positions, progress)
        self.headers: list[SegmentHeader] = []
        self.bootstrap: SaveBootstrap | None = None
        if self.snapshot and not (members := self.snapshot.meta.configuration).index:
            # Without the log, only a snapshot shows the first members, and only until they have changed.
            self.bootstrap = SaveBootstrap(members.incarnations, done=True)
        self.vote = NO_VOTE
        self.highest_term = max((each.term for each in positions), default=Term(0))
        self.highest_index = max((each.index for each in positions), default=LogIndex(0))
        """The highest log index of which there is any trace, even beyond the intact part; like ``highest_term``."""
        self.segment_bytes = 0
        """The size of the log's largest segment file, in bytes."""
        self._chain = _Chain(self.snapshot)
        self._next_batch = 1
        numbers = segment_numbers(files, directory)
        for done, number in enumerate(numbers):
            progress("reading the damaged log", done, len(numbers))
            self._read_segment(number)
        for name in CLOSING_NOTES:
            with suppress(LogCorrupt, RecoveryRefused, StorageError):
                notes = read_notes(files, directory, name, self.headers[0].incarnation if self.headers else None)
                if notes and (header := ClosingHeader(*notes[0])).last_index > self.last.index:
                    self._note_position(header.last_index, header.last_term)
                    closing = whole_snapshot(directory / f"{name}.notes", files=files, progress=progress)
                    meta = attrs.evolve(closing.meta, cluster_id=self.snapshot.meta.cluster_id if self.snapshot else "")
                    self.snapshot = attrs.evolve(closing, meta=meta)
                    self._chain = _Chain(closing)

    @property
    def last(self) -> LogPosition:
        """The last intact entry, in the log or in the snapshot; (0, 0) if there is none."""
        return self._chain.last

    def entries(self, first: int, last: int) -> Iterator[Entry]:
        """The entries ``first`` to ``last``, which follow the snapshot.  Raises LogCorrupt, StorageError."""
        locations, base = self._chain.locations, self._chain.base.index
        offsets, _ = locations.between(0, len(locations))
        path, data = self._directory, b""
        number = None
        for index in range(first, last + 1):
            slot = index - base - 1
            if locations.segment_at(slot) != number:
                number = locations.segment_at(slot)
                path = segment_path(self._directory, number)
                data = read_around_bad_blocks(self._files, path)
            entry = record_at(data, offsets[slot])
            if entry is None or entry.index != index:
                problem = "the damage has grown while the file was read"
                raise LogCorrupt(path, offset=offsets[slot], index=index, problem=problem)
            yield entry

    def _newest_whole(self, positions: list[LogPosition], progress: ReportProgress) -> StoredSnapshot | None:
        for position in positions:
            try:
                return whole_snapshot_at(self._files, self._directory, position, progress=progress)
            except SnapshotCorrupt:
                continue
            except StorageError as error:
                if not is_bad_block(error):
                    raise
        return None

    def _read_segment(self, number: int) -> None:
        path = segment_path(self._directory, number)
        data = read_around_bad_blocks(self._files, path)
        first_batch = decode_first_batch_header(data, segment_number=number)
        header = header_in(data, path, number)
        if first_batch and header:
            self._note_header(header)
            self._note_batch(number, Remains(first_batch.number, ()))
            batches = batches_in(data, sectors_up(first_batch.length), salt=header.nonce)
        else:
            batches = batches_in(data, 0, salt=None)
        self.segment_bytes = max(self.segment_bytes, header.segment_bytes if header else sectors_up(len(data)))
        for batch in batches:
            self._note_batch(number, batch)

    def _note_header(self, header: SegmentHeader) -> None:
        self.headers.append(header)
        found, expected = header.incarnation, self.headers[0].incarnation
        if found != expected:
            raise DirectoryMismatch(self._directory, "incarnation", found=found, expected=expected)
        if self.snapshot and self.snapshot.meta.cluster_id != header.cluster_id:
            other = self.snapshot.meta.cluster_id
            raise DirectoryMismatch(Path(self.snapshot.name), "cluster_id", found=other, expected=header.cluster_id)
        self._chain.node_id = header.node_id
        self._note_position(LogIndex(header.first_index - 1), header.vote.term)
        self._note_vote(header.vote)
        if header.bootstrap:
            self._note_bootstrap(header.bootstrap)

    def _note_batch(self, segment: int, batch: Remains) -> None:
        if batch.number != self._next_batch:
            self._chain.note_gap()
        for offset, record in batch.records:
            self._note_position(record.index, record.term)
            try:
                self._note_record(record, _Place(segment, offset), is_doubtful=batch.number is None)
            except BadRecord:
                self._chain.note_gap()
        if batch.number is not None:
            self._next_batch = batch.number + 1

    def _note_record(self, record: Entry, place: "_Place", *, is_doubtful: bool) -> None:
        match decode_item(record):
            case Entry() if is_doubtful:
                self._chain.add_doubtful(record, place)
            case Entry():
                self._chain.add(record, place)
            case SaveVote() as vote:
                self._note_vote(vote)
            case SaveBootstrap() as bootstrap:
                self._note_bootstrap(bootstrap)
            case SaveSnapshot(position, keep):
                if not (keep or is_doubtful):
                    self._chain.note_replaced(position)

    def _note_position(self, index: LogIndex, term: Term) -> None:
        self.highest_index = max(self.highest_index, index)
        self.highest_term = max(self.highest_term, term)

    def _note_vote(self, vote: SaveVote) -> None:
        if vote.term >= self.vote.term:
            self.vote = vote

    def _note_bootstrap(self, bootstrap: SaveBootstrap) -> None:
        self.bootstrap = bootstrap
        if bootstrap.done and self._chain.last == LOG_START:
            self._chain.voters = set(bootstrap.incarnations)


@attrs.frozen
class _Place:
    segment: int
    offset: int


class _Chain:
    """The entries that continue a snapshot, as far as the log was read."""

    def __init__(self, snapshot: StoredSnapshot | None) -> None:
        self.base = snapshot.position if snapshot else LOG_START
        self.locations = Locations()
        self.node_id: ServerId | None = None
        self.voters: set[ServerId] = set()
        """The voters in the newest configuration of the chain; empty if they are not known."""
        if snapshot:
            self._note_voters(snapshot.meta.configuration)
        self._terms = array("Q", [self.base.term])
        """The term of ``base``, followed by the term of each entry in the chain."""
        self._has_gap = False
        """Whether records were unreadable or skipped since the chain's last entry, and so may have changed the log."""
        self._contradicts_base = False

    @property
    def last(self) -> LogPosition:
        return LogPosition(LogIndex(self.base.index + len(self.locations)), Term(self._terms[-1]))

    def note_gap(self) -> None:
        """Record that a part of the log cannot be read at this point."""
        self._has_gap = True

    def note_replaced(self, position: LogPosition) -> None:
        """Record that a leader's snapshot replaced the whole log, because the log lacked the entry at ``position``."""
        self._remove_from(position.index)
        self._has_gap = True
        if position.index <= self.base.index:
            self._contradicts_base = False

    def add(self, entry: Entry, place: _Place) -> None:
        """Drop the chain's entries from ``entry.index`` on, and append ``entry`` if it continues the chain."""
        self._remove_from(entry.index)
        if entry.index <= self.base.index:
            self._contradicts_base = entry.index == self.base.index and entry.term != self.base.term
        if not self._continues(entry):
            self._has_gap = True
            return
        if entry.kind is EntryKind.CONFIGURATION:
            self._note_voters(decode_configuration(entry))
        self.locations.offsets_in(place.segment).append(place.offset)
        self._terms.append(entry.term)
        self._has_gap = False

    def add_doubtful(self, entry: Entry, place: _Place) -> None:
        """Append a damaged batch's entry if it continues the chain.  It may be misplaced, so it replaces nothing."""
        if self._continues(entry):
            self.add(entry, place)
        self._has_gap = True

    def _continues(self, entry: Entry) -> bool:
        last = self.last
        if entry.index != last.index + 1 or entry.term < last.term:
            return False
        if last == self.base:
            return not self._contradicts_base
        return not self._has_gap or entry.term == last.term or self.voters == {self.node_id}

    def _remove_from(self, index: LogIndex) -> None:
        kept = max(index - self.base.index - 1, 0)
        if kept < len(self.locations):
            self.locations.truncate_from(kept)
            del self._terms[kept + 1 :]

    def _note_voters(self, configuration: Configuration) -> None:
        self.voters = {*configuration.voters, *configuration.old_voters}
