"""The files of the log: their names, how one is prepared before the writer needs it, and how one is removed.

A segment is prepared in the background: it is created, its name is made durable, and it is filled with zeros in slices,
each synced before the next.  Writes to blocks that were written before have cheap syncs: only data changes, not the
length or layout of the file.  And a full disk is noticed here, where it is not a failure yet (S2).  Slices are small,
so that the writer's sync never waits behind a large one.

Where batches are large, half of all that the disk writes would be zeros.  Then the space is only *allocated*, in one
slice.  It reads as zeros too, and the extra work in each sync is little beside a large batch.  Measured: with batches
of 1 MiB this doubles the throughput; with 256 KiB and less, syncs become slower.

Old segments are removed from the oldest on, each durably before the next, so that no crash leaves a gap.

House rule: one segment is prepared completely before the next is created.  So only the newest file may be shorter than
the others, and recovery can detect a shortened one.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import attrs

from trio_raft._settings.config import MAX_SEGMENT_HEADER_BYTES
from trio_raft._storage.files import SECTOR_BYTES, Files, aligned_copy, storage_errors
from trio_raft._storage.log_format import upgraded_sector
from trio_raft._storage.open_files import OpenFiles
from trio_raft._storage.snapshot_files import sync_data_directory

SLICE_BYTES = 1 << 20
"""Bytes of zeros that are written and synced at a time while a new segment is prepared."""

FEW_BATCHES = 32
"""If fewer average batches than this fit into a new segment, its space is allocated instead of filled with zeros."""

SEGMENTS_READY = 2
"""Number of prepared segments that are kept ahead of the writer."""

_ZEROS = bytes(SLICE_BYTES)
_NAME = re.compile(r"log-([0-9]{16})\.segment")


def segment_path(directory: Path, number: int) -> Path:
    """The file of a segment.  The order of names is the order of numbers."""
    return directory / f"log-{number:016d}.segment"


def segment_numbers(files: Files, directory: Path) -> list[int]:
    """The numbers of the segments in a directory, ascending."""
    matches = map(_NAME.fullmatch, files.list_directory(directory))
    return sorted(int(match[1]) for match in matches if match)


@attrs.frozen
class Segment:
    """An open segment: prepared, or in use."""

    number: int
    path: Path
    descriptor: int
    length: int
    """The size of the file in bytes."""


@attrs.define
class Preparation:
    """One step ("slice") in preparing a new segment: creating its file, or filling a part of the file."""

    path: Path
    number: int
    length: int
    descriptor: int | None
    """The segment's file descriptor; None until the first step has created the file."""
    offset: int = 0
    size: int = 0
    """Bytes to fill at ``offset``."""
    allocate: bool = False
    """Whether to only allocate the ``size`` bytes at ``offset``, instead of writing zeros there."""


@attrs.define
class Removal:
    """The background job of removing one old segment file."""

    path: Path
    number: int
    removed: bool = False
    """True if the file is removed and only the sync of the directory is left, after a StorageFull."""


Upkeep = Preparation | Removal
"""One step of the log's background work: preparing a new segment, or removing an old one."""


def run_slice(upkeep: Upkeep, files: Files, open_files: OpenFiles) -> None:
    """Do one step of preparing or removing a segment.  Raises StorageError, or StorageFull, which permits a retry."""
    match upkeep:
        case Preparation():
            with storage_errors(upkeep.path, "preparing", needed=upkeep.length - upkeep.offset):
                if upkeep.descriptor is None:
                    upkeep.descriptor = _create(upkeep.path, files, open_files)
                else:
                    _fill(upkeep.descriptor, upkeep, files)
                    if upkeep.offset + upkeep.size == upkeep.length:
                        files.bypass_cache(upkeep.descriptor)
        case Removal():
            # Some file systems need free space even to remove a file.
            with storage_errors(upkeep.path, "removing", needed=0):
                if not upkeep.removed:
                    with suppress(FileNotFoundError):  # No start needs the file, so anybody may have deleted it.
                        files.remove(upkeep.path)
                    upkeep.removed = True
                sync_data_directory(files, upkeep.path.parent)


def _fill(descriptor: int, upkeep: Preparation, files: Files) -> None:
    if upkeep.allocate and files.allocate(descriptor, size=upkeep.size, offset=upkeep.offset):
        # ``bypass_cache`` tries the disk with the first block, which must have been written for that.
        files.write(descriptor, bytes(SECTOR_BYTES), offset=upkeep.offset)
        files.sync(descriptor)
        return
    # This loop runs at most once, unless allocating the rest of the file was not possible.
    for offset in range(upkeep.offset, upkeep.offset + upkeep.size, SLICE_BYTES):
        write_zeros(files, descriptor, start=offset, end=min(offset + SLICE_BYTES, upkeep.offset + upkeep.size))
        files.sync(descriptor)


def next_slice(done: Preparation, *, batch_bytes: float = 0) -> Preparation | None:
    """The next step in preparing a segment; None if it is ready.  ``batch_bytes`` is the average size of a batch."""
    offset = done.offset + done.size
    rest = done.length - offset
    if not rest:
        return None
    allocate = batch_bytes * FEW_BATCHES > done.length
    return attrs.evolve(done, offset=offset, size=rest if allocate else min(SLICE_BYTES, rest), allocate=allocate)


def as_segment(done: Preparation) -> Segment:
    """The ``Segment`` that a finished preparation has produced."""
    if done.descriptor is None or done.offset + done.size != done.length:
        raise AssertionError(f"{done.path} is not prepared completely")
    return Segment(done.number, done.path, done.descriptor, done.length)


def _create(path: Path, files: Files, open_files: OpenFiles) -> int:
    descriptor = open_files.add(files.create(path))
    try:
        sync_data_directory(files, path.parent)
    except OSError:
        open_files.close_one(descriptor)
        with suppress(OSError):
            files.remove(path)
        raise
    return descriptor


def write_zeros(files: Files, descriptor: int, *, start: int, end: int) -> None:
    """Overwrite a range with zeros.  The caller syncs."""
    for offset in range(start, end, SLICE_BYTES):
        files.write(descriptor, _ZEROS[: end - offset], offset=offset)


def upgrade_segment(files: Files, directory: Path, number: int, version: int) -> None:
    """Raise the format version of a segment, atomically and durably.  Raises StorageError."""
    path = segment_path(directory, number)
    with storage_errors(path, "writing"):
        descriptor = files.open(path, write=True)
        try:
            start = files.read(descriptor, size=MAX_SEGMENT_HEADER_BYTES, offset=0)
            # Damage must not get a valid checksum.  The next start reports it.
            if sector := upgraded_sector(start, version, segment_number=number):
                files.bypass_cache(descriptor)
                files.write_durably(descriptor, aligned_copy(sector), offset=0)
        finally:
            files.close(descriptor)


def discard_segments(files: Files, directory: Path, numbers: Iterable[int]) -> None:
    """Remove segments in this order, each durably before the next.

    To leave no gap after a crash, unused segments must be removed from the newest on, and segments that a snapshot
    covers from the oldest on.
    """
    for number in numbers:
        files.remove(segment_path(directory, number))
        sync_data_directory(files, directory)
