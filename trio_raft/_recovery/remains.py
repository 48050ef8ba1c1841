"""Read what remains of a damaged segment: every record whose own checksum is right.

A scan (``_storage/log_recovery.py``) ends at the first damage.  This reader goes on at the next batch.  The damage may
be a block that belongs elsewhere, so the records of a damaged batch come without a batch number, as doubtful.

House rule: nothing here writes, and nothing here decides which entries are kept; ``salvage`` does.
"""

import errno
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from trio_raft._errors import StorageError
from trio_raft._storage.files import SECTOR_BYTES, Files, read_file, storage_errors
from trio_raft._storage.log_format import (
    BATCH_HEADER_BYTES,
    decode_batch_header,
    is_whole,
    sectors_up,
    used_bytes,
)
from trio_raft._storage.log_index import MAX_SEGMENT_BYTES
from trio_raft._types.entry import BadRecord, Entry, decode_entries, record_size_at

BLOCK_BYTES = 4096
"""The unit in which a file with bad blocks is read, because the system reads a whole page or nothing of it."""


@attrs.frozen
class Remains:
    """The records that can still be read from one batch of a log segment."""

    number: int | None
    """The batch's sequence number; None if the batch is damaged."""
    records: Sequence[tuple[int, Entry]]
    """The batch's readable records, as pairs of the offset in the segment and the record."""


def is_bad_block(error: BaseException) -> bool:
    """Did the disk fail to read?  Other errors, such as a missing permission, are no reason to give up data."""
    cause = error.__cause__
    return isinstance(error, StorageError) and isinstance(cause, OSError) and cause.errno == errno.EIO


def read_around_bad_blocks(files: Files, path: Path) -> bytes:
    """The file, with zeros in place of the blocks that the disk cannot read.  Raises StorageError."""
    try:
        return read_file(files, path, max_bytes=MAX_SEGMENT_BYTES)
    except StorageError as error:
        if not is_bad_block(error):
            raise
    with storage_errors(path, "reading"):
        descriptor = files.open(path, write=False)
        try:
            size = min(files.size(descriptor), MAX_SEGMENT_BYTES)
            return b"".join(_read_block(files, descriptor, offset) for offset in range(0, size, BLOCK_BYTES))
        finally:
            files.close(descriptor)


def _read_block(files: Files, descriptor: int, offset: int) -> bytes:
    try:
        return files.read(descriptor, size=BLOCK_BYTES, offset=offset)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return bytes(BLOCK_BYTES)


def batches_in(data: bytes, offset: int, *, salt: bytes | None) -> Iterator[Remains]:
    """The batches of a segment from ``offset`` on.  ``salt`` is None if it was lost with the segment's header."""
    used = used_bytes(data)
    while offset < used:
        start = offset + BATCH_HEADER_BYTES
        header = decode_batch_header(data, offset, salt=salt)
        if header and is_whole(header, data, offset):
            yield _whole_batch(header.number, data, start, offset + header.length)
            offset += sectors_up(header.length)
        else:
            later = range(offset + SECTOR_BYTES, used, SECTOR_BYTES)
            offset = next((at for at in later if decode_batch_header(data, at, salt=salt)), len(data))
            yield _damaged_batch(data, start, offset)


def _whole_batch(number: int, data: bytes, start: int, end: int) -> Remains:
    try:
        decoded = decode_entries(data[start:end])
    except BadRecord:
        return _damaged_batch(data, start, end)
    records: list[tuple[int, Entry]] = []
    for record in decoded:
        records.append((start, record))
        start += len(record.record)
    return Remains(number, records)


def _damaged_batch(data: bytes, offset: int, end: int) -> Remains:
    """Collect the readable records of a damaged batch.

    Steps over one bad record, but does not search for the next: a command may contain what looks like a record.
    """
    records: list[tuple[int, Entry]] = []
    follows_bad_record = False
    while offset < end:
        record = record_at(data, offset)
        if record is not None:
            records.append((offset, record))
        elif follows_bad_record:
            break
        follows_bad_record = record is None
        offset += record_size_at(data, offset)
    return Remains(None, records)


def record_at(data: bytes, offset: int) -> Entry | None:
    """Decode the log record at ``offset``; None if it is damaged."""
    try:
        found = decode_entries(data[offset : offset + record_size_at(data, offset)], most=1)
    except BadRecord:
        return None
    return found[0] if found else None
