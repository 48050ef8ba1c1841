"""Open a data directory for writing: lock it, begin a new log, or repair the log after a crash.

``log_recovery`` has read and judged all files before anything is changed here.  After each step, recovery of the
directory gives the same result as before it, so a crash during a repair does no harm.

House rule: everything that recovery found is durable when this module is done.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path

from trio_raft._errors import ConfigurationError, DirectoryInUse, StorageFull
from trio_raft._storage.files import (
    LOCK_NAME,
    STAGING_NAME,
    Files,
    LockHeld,
    aligned_copy,
    directory_errors,
    storage_errors,
)
from trio_raft._storage.log_format import SegmentHeader, encode_segment_header
from trio_raft._storage.log_recovery import ScannedLog
from trio_raft._storage.log_segments import (
    Preparation,
    Segment,
    as_segment,
    discard_segments,
    next_slice,
    run_slice,
    segment_path,
    write_zeros,
)
from trio_raft._storage.open_files import OpenFiles, has_unfinished_work
from trio_raft._storage.snapshot_files import sync_data_directory


def lock_directory(files: Files, open_files: OpenFiles, directory: Path, *, needed: int) -> None:
    """Create the directory if it does not exist, and lock it.  ``needed`` is the size of a new log in bytes.

    Two locks: that of the directory stays if somebody removes the lock file (S12).  The file keeps away older versions,
    and nodes on other machines where the directory is on a network file system.

    Raises DirectoryInUse, ConfigurationError, StorageError, StorageFull.
    """
    open_files.wait_for_predecessor()
    try:
        with directory_errors(directory, needed=needed):
            files.make_directory(directory)
            open_files.add_directory(files.lock_directory(directory))
            if STAGING_NAME in files.list_directory(directory):
                raise ConfigurationError(
                    "data_directory",
                    f"a snapshot restore, recover or import into {directory} has failed or was interrupted, so the "
                    f"data is missing. Repeat that command until it succeeds. Only if other members serve the data "
                    f"that you want, move this directory away instead",
                )
            open_files.add(files.lock(directory / LOCK_NAME))
    except LockHeld as error:
        unfinished = "a write of the previous node in this process has not returned"
        raise DirectoryInUse(directory, unfinished if has_unfinished_work(directory) else error.holder) from None
    except StorageFull as error:
        raise StorageFull(directory, needed, starting=True) from error.__cause__


def repair(
    files: Files, open_files: OpenFiles, directory: Path, scanned: ScannedLog, *, before_gap: Sequence[int] = ()
) -> Segment | None:
    """Remove unused segments, cut off a torn write, and open the active segment; None if there is none.

    ``before_gap`` are the ascending numbers of segments before a gap, which a snapshot covers.  Raises StorageError.
    """
    with storage_errors(directory, "discarding unused segments"):
        if before_gap:
            # The snapshot that covers them must be durable first, and its name may not be yet (S7).
            sync_data_directory(files, directory)
        discard_segments(files, directory, [*sorted(scanned.unused, reverse=True), *before_gap])
    if scanned.active is None:
        return None
    number, length = scanned.active.segment_number, scanned.active.segment_bytes
    path = segment_path(directory, number)
    with storage_errors(path, "repairing"):
        descriptor = open_files.add(files.open(path, write=True))
        if scanned.torn and scanned.torn.number == number:
            write_zeros(files, descriptor, start=scanned.end, end=length)
        # The last batch was read, but it may not be on disk: the process may have crashed before its sync, or the sync
        # may have failed, after which the system treats the pages as clean.  Only a sync after a new write is reliable.
        files.write(descriptor, scanned.last_batch, offset=scanned.end - len(scanned.last_batch))
        files.sync(descriptor)
        files.bypass_cache(descriptor)
    return Segment(number, path, descriptor, length)


def begin(
    files: Files, open_files: OpenFiles, directory: Path, header: SegmentHeader, *, needed: int
) -> tuple[Segment, int]:
    """Create the first segment of a new log.  Returns it with the offset of its first batch.

    ``needed`` is the size of this segment and of those that are prepared next.  With less free space the node would
    start, and then never be able to lead.  Raises StorageFull, after which nothing is left behind, and StorageError.
    """
    if lacks_room(files, directory, needed=needed):
        raise StorageFull(directory, needed, starting=True)
    number, length = header.segment_number, header.segment_bytes
    path = segment_path(directory, number)
    step: Preparation | None
    step = done = Preparation(path, number, length, descriptor=None)
    try:
        while step is not None:
            run_slice(step, files, open_files)
            done, step = step, next_slice(step)
    except StorageFull as error:
        with contextlib.suppress(OSError):
            files.remove(path)
        raise StorageFull(directory, needed, starting=True) from error.__cause__
    segment = as_segment(done)
    batch = encode_segment_header(header, number=1)
    with storage_errors(path, "beginning"):
        files.write_durably(segment.descriptor, aligned_copy(batch), offset=0)
    return segment, len(batch)


def lacks_room(files: Files, directory: Path, *, needed: int) -> bool:
    """Has the disk fewer than ``needed`` bytes free?  False if that is unknown; then a write will find out."""
    with contextlib.suppress(OSError):
        free = files.free_bytes(directory)
        return free is not None and free < needed
    return False
