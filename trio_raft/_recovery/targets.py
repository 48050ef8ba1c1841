"""The *target* of a restore, a recovery or an import: the data directory that the command is to fill.

A node takes an empty directory for a first start.  So if a failed command left its target empty, the nodes would found
an empty cluster in place of the restored one (O7).  The command therefore *reserves* its target before all else, by
creating the subdirectory ``recovery.partial``.  No node starts while that is there.
A command that fails before it can do so, as for a misspelt option, leaves no such protection.

The new files are written in that subdirectory, and moved up at the end, because the target may be a mount point, which
cannot be replaced.  The subdirectory goes last.  Root's files go to the target's owner.

House rule: a repeated command deletes only what an earlier one has written, and nothing if the target has other files.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from trio_raft._errors import DirectoryInUse, RaftError, RecoveryRefused
from trio_raft._recovery.atomic import is_empty, require_name, write_file
from trio_raft._recovery.directories import is_directory, is_there, names_in
from trio_raft._recovery.owners import giving_to_owner
from trio_raft._storage.files import STAGING_NAME, LockHeld, OfflineFiles, read_file, storage_errors
from trio_raft._storage.log_segments import segment_numbers
from trio_raft._storage.note_files import NOTES_NAME

MOVED_NAME = ".recovery.moved"
"""A file in the target that lists the names which are being moved up, so that a repeated command knows its own."""

MAX_MOVED_BYTES = 1 << 24


@contextlib.contextmanager
def reserving(files: OfflineFiles, target: Path, sources: Iterable[Path] = ()) -> Iterator[None]:
    """Keep nodes from starting on ``target`` until ``filling`` has filled it.  A refusal in the block says so.

    A node's data is left as it is.  Raises RecoveryRefused (``target`` is not empty, or is inside one of the
    directories ``sources``), DirectoryInUse, StorageError, ConfigurationError (its parent does not exist).
    """
    for source in sources:
        if Path(os.path.realpath(target)).is_relative_to(os.path.realpath(source)):
            raise RecoveryRefused(f"{target} is inside {source}, which must not be changed")
    try:
        with _reserved(files, target):
            pass
        yield
    except RecoveryRefused as error:
        if os.path.isdir(target / STAGING_NAME):
            error.args = (f"{error.reason}. No node starts on {target} until this command succeeds.",)
        raise


@contextlib.contextmanager
def filling(files: OfflineFiles, target: Path) -> Iterator[Path]:
    """Yield the directory to fill.  When the block ends, its files are in ``target``, durably.

    After an error, ``target`` is only reserved.  Raises StorageFull, and what ``reserving`` raises.
    """
    staging = target / STAGING_NAME
    with _reserved(files, target):
        try:
            with giving_to_owner(files, target, inside=STAGING_NAME):
                yield staging
            _move_up(files, target)
        except BaseException:
            with contextlib.suppress(OSError, RaftError):
                if not is_there(files, staging):  # Only the last sync has failed.
                    files.make_directory(staging)
                _discard(files, target)
            raise
        with contextlib.suppress(OSError):  # Without the subdirectory, the list means nothing.
            _remove_list(files, target)


@contextlib.contextmanager
def _reserved(files: OfflineFiles, target: Path) -> Iterator[None]:
    """Reserve and lock ``target``, and discard what an earlier command has left there."""
    if not (is_there(files, target) and is_directory(files, target)):
        require_name(files, target)
        with storage_errors(target, "creating"):
            files.make_directory(target)
    _refuse_data_of_node(files, target)
    with contextlib.ExitStack() as stack:
        with storage_errors(target, "creating"):
            try:
                stack.callback(files.close, files.lock_directory(target))
            except LockHeld as error:
                raise DirectoryInUse(target, error.holder) from None
            _refuse_data_of_node(files, target)  # Again, now that no node can start.
            if STAGING_NAME not in files.list_directory(target):
                _remove_list(files, target)
                with giving_to_owner(files, target):
                    files.make_directory(target / STAGING_NAME)
            # Only now, because other files would not keep a node from starting empty.
            if not is_empty([*{*files.list_directory(target)} - {STAGING_NAME, *_moved(files, target)}]):
                undo = f"If you did not mean this directory, remove its subdirectory {STAGING_NAME}"
                raise RecoveryRefused(f"{_not_empty(target)}. {undo}")
            _discard(files, target)
        yield


def _refuse_data_of_node(files: OfflineFiles, target: Path) -> None:
    """Raise RecoveryRefused if a node has run on ``target``.  Its notes prevent an empty start even without a log."""
    names = names_in(files, target)
    if STAGING_NAME not in names and (segment_numbers(files, target) or any(map(NOTES_NAME.fullmatch, names))):
        raise RecoveryRefused(_not_empty(target))


def _not_empty(target: Path) -> str:
    return f"{target} exists already, and is not empty; choose a new name or an empty directory"


def _move_up(files: OfflineFiles, target: Path) -> None:
    staging = target / STAGING_NAME
    with storage_errors(target, "creating"):
        names = files.list_directory(staging)
        write_file(files, target / MOVED_NAME, os.fsencode("/".join(names)), for_owner_of_directory=True)
        for name in names:
            files.rename(staging / name, target / name)
        files.sync_directory(target)
        files.remove_directory(staging)
        files.sync_directory(target)


def _discard(files: OfflineFiles, target: Path) -> None:
    """Remove the files of an unfinished command, and keep the reservation.  Raises OSError and StorageError."""
    if moved := _moved(files, target):
        for name in moved:
            files.remove(target / name)
        files.sync_directory(target)
    _remove_list(files, target)
    files.empty_directory(target / STAGING_NAME)


def _moved(files: OfflineFiles, target: Path) -> set[str]:
    """The names that an unfinished command has already moved up into ``target``."""
    present = files.list_directory(target)
    if MOVED_NAME not in present:
        return set()
    listed = os.fsdecode(read_file(files, target / MOVED_NAME, max_bytes=MAX_MOVED_BYTES)).split("/")
    return {*listed} & {*present}


def _remove_list(files: OfflineFiles, target: Path) -> None:
    if MOVED_NAME in files.list_directory(target):
        files.remove(target / MOVED_NAME)
        files.sync_directory(target)
