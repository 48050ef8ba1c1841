"""Copy the newest snapshot of a data directory to a file or a stream, unless the copy would lack data.

House rule: only the file that was given is written, and only after every refusal.
"""

import contextlib
from pathlib import Path

import attrs

from trio_raft._errors import RaftError, RecoveryRefused
from trio_raft._recovery import streams
from trio_raft._recovery.as_json import error_line
from trio_raft._recovery.atomic import refuse_if_there
from trio_raft._recovery.guarded import is_fenced
from trio_raft._recovery.log import commands_after
from trio_raft._recovery.snapshot_copies import copy_snapshot, send_snapshot
from trio_raft._recovery.snapshots import SnapshotReport, newest_whole, report_of, why_not_to_replace
from trio_raft._storage.files import Files, ReportProgress, no_progress, storage_errors


@attrs.frozen(kw_only=True)
class SavedSnapshot:
    """The result of copying a snapshot."""

    saved: SnapshotReport
    """The report on the copy that was written."""
    source: Path
    damaged: tuple[RaftError, ...]
    """The errors of unusable snapshots that are newer than the copied one."""
    lacks_entries: int | None = 0
    """How many commands the log has after the copied snapshot; None if the log cannot be read."""


def save_newest(
    directory: Path,
    to: Path,
    *,
    replace: bool = False,
    accept_data_loss: bool = False,
    files: Files,
    progress: ReportProgress = no_progress,
) -> SavedSnapshot:
    """Copy the newest undamaged snapshot of a data directory to a file or a stream.  A node may be running.

    The copy is checked, and gets its name when it is durable.  Raises RecoveryRefused (there is no undamaged snapshot,
    the log has later commands, the member is fenced, or ``to`` exists and may not be replaced), StorageFull,
    StorageError; ConfigurationError if the directory does not exist or is not a node's.  After an error nothing is left
    behind, and ``to`` is unchanged.
    """
    if streams.is_stream(to):
        with streams.writing(to) as descriptor:
            found = _newest_to_save(files, directory, progress, accept_data_loss=accept_data_loss)
            copy = send_snapshot(found.source, to, descriptor, files=files, progress=progress)
        return attrs.evolve(found, saved=report_of(copy))
    refuse_if_there(files, to, replace=replace)
    found = _newest_to_save(files, directory, progress, accept_data_loss=accept_data_loss)
    if replace and (problem := why_not_to_replace(files, to, found.saved)):
        raise RecoveryRefused(problem)
    # Copying never replaces a file, renaming does: so the copy gets another name first.
    copied = to.with_name(f"{to.name}.new")
    refuse_if_there(files, copied)
    copy = copy_snapshot(found.source, copied, progress=progress, files=files)
    try:
        with storage_errors(to, "renaming"):
            files.rename(copied, to)
            files.sync_directory(to.parent)
    except BaseException:
        with contextlib.suppress(OSError):
            files.remove(copied)
        raise
    return attrs.evolve(found, saved=attrs.evolve(report_of(copy), path=to))


def _newest_to_save(
    files: Files, directory: Path, progress: ReportProgress, *, accept_data_loss: bool
) -> SavedSnapshot:
    """The newest undamaged snapshot, described as if it were its own copy.  Raises RecoveryRefused."""
    if is_fenced(files, directory):
        advice = "Use another member. If this one is right, run trio-raft unfence on it first"
        raise RecoveryRefused(f"the member in {directory} is fenced, because its state differs. {advice}")
    newest, damaged = newest_whole(files, directory, progress=progress)
    if newest is None:
        found = (
            "no undamaged snapshot" if damaged else "no snapshot yet; trio-raft backup makes a running node take one"
        )
        raise RecoveryRefused("; ".join([f"{directory} has {found}", *map(error_line, damaged)]))
    lacks = commands_after(files, directory, newest.position, progress=progress)
    if lacks != 0 and not accept_data_loss:
        what = "any entries" if lacks is None else f"{lacks} {'entry' if lacks == 1 else 'entries'}"
        raise RecoveryRefused(
            f"the copy would lack {what} of the log after index {newest.position.index}. For a file with every "
            f"acknowledged write, run trio-raft backup while the node runs. To copy the older state, add "
            f"--accept-data-loss (in Python, accept_data_loss=True)"
        )
    return SavedSnapshot(saved=report_of(newest), source=Path(newest.name), damaged=damaged, lacks_entries=lacks)
