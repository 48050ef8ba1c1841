"""A new cluster of one node from an SQLite file, and an SQLite file from a snapshot.

The new directory has an empty log, after a snapshot at the first index.  So a member that joins is sent that snapshot.

House rule: the source is never changed.  The result gets its name when it is complete and durable.
"""

import contextlib
from collections.abc import Generator, Iterable
from itertools import chain
from pathlib import Path

import attrs

from trio_raft._calls.session_table import take_sessions
from trio_raft._calls.versions import FIRST_VERSION, LATEST_FORMAT
from trio_raft._errors import RecoveryRefused
from trio_raft._recovery.atomic import new_directory, partial_path, refuse_if_there
from trio_raft._recovery.audit import write_audit
from trio_raft._recovery.rebuild import NewCluster, Target, begin_log_after, check_target
from trio_raft._recovery.snapshots import SnapshotReport, inspect_snapshot, report_of
from trio_raft._runtime.environment import random_id, seeded_by_the_system
from trio_raft._sqlite import snapshots
from trio_raft._sqlite.exporting import write_plain_file
from trio_raft._sqlite.importing import state_of
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft._sqlite.offline import refusing
from trio_raft._storage.files import Files, OfflineFiles, ReportProgress, no_progress
from trio_raft._storage.snapshot_files import PARTIAL, GrowingFile, SnapshotFile, snapshot_errors, snapshot_path
from trio_raft._storage.snapshot_format import SnapshotEncoder, SnapshotParser
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import (
    Configuration,
    LogPosition,
    SnapshotMeta,
    StoredSnapshot,
    StoreIdentity,
)

_IMPORTED = LogPosition(LogIndex(1), Term(1))


@attrs.frozen(kw_only=True)
class Export:
    """The result of an export."""

    path: Path
    migrations: int
    """How many the file has."""
    snapshot: SnapshotReport


def import_to(
    source: Path,
    target: Target,
    *,
    kind: type[ReplicatedSQLite],
    migrations: int,
    files: OfflineFiles,
    progress: ReportProgress = no_progress,
) -> NewCluster:
    """``migrations``: how many of the class's the source has.

    Raises RecoveryRefused, DirectoryInUse, StorageFull, StorageError, ConfigurationError.  After an error nothing is
    left behind.
    """
    check_target(target, files, [])
    node_id = ServerId(target.node_id)
    incarnation = Incarnation(random_id(seeded_by_the_system()))
    members = {node_id: incarnation}
    meta = SnapshotMeta(
        cluster_id=target.cluster_id,
        position=_IMPORTED,
        configuration=Configuration((node_id,), (), LogIndex(0), members),
        state_version=FIRST_VERSION + migrations,
        version_in_force=FIRST_VERSION + migrations,
        upgraded=True,
        has_second_format=True,
        machine_format=LATEST_FORMAT,
    )
    with new_directory(files, target.directory) as directory:
        path = snapshot_path(directory, _IMPORTED)
        with contextlib.closing(state_of(source, kind, migrations, directory, progress)) as state:
            snapshot = _write_snapshot(files, path, meta, state)
        begin_log_after(files, directory, StoreIdentity(target.cluster_id, node_id, incarnation), _IMPORTED)
        created = NewCluster(
            directory=target.directory,
            cluster_id=target.cluster_id,
            node_id=node_id,
            incarnation=incarnation,
            address=target.address,
            term=_IMPORTED.term,
            last=_IMPORTED,
            snapshot=attrs.evolve(report_of(snapshot), path=target.directory / path.name),
        )
        write_audit(files, directory, "import", {"source": source, "migrations": migrations, "created": created})
    return created


def _write_snapshot(files: Files, path: Path, meta: SnapshotMeta, state: Iterable[bytes]) -> StoredSnapshot:
    encoder = SnapshotEncoder(meta)
    writing = GrowingFile(files, path.with_name(path.name + PARTIAL))
    try:
        writing.put(encoder.header())
        for chunk in state:
            for piece in encoder.add(chunk):
                writing.put(piece)
        for block in encoder.end():
            writing.put(block)
        writing.publish(path)
    finally:
        writing.discard()
    return StoredSnapshot(meta, encoder.size, encoder.digest, str(path))


def export_to(backup: Path, to: Path, *, files: Files, progress: ReportProgress = no_progress) -> Export:
    """Raises RecoveryRefused, SnapshotCorrupt, IncompatibleVersion, StorageError, ConfigurationError.

    After an error nothing is left behind.
    """
    report = inspect_snapshot(backup, files=files)
    # SQLite would apply the log or the journal of an earlier file to the new one.
    for suffix in ("", "-wal", "-journal"):
        refuse_if_there(files, to.with_name(to.name + suffix))
    partial = partial_path(to)
    try:
        with refusing(f"export to {to}"), contextlib.closing(_state_in(files, backup, progress)) as state:
            try:
                contents = snapshots.contents_of(state)
            except ValueError:
                problem = f"{backup} is no backup of a ReplicatedSQLite, or a later version has written it"
                raise RecoveryRefused(problem) from None
            write_plain_file(contents.file, partial, progress)
            _publish(files, partial, to)
    except BaseException:
        with contextlib.suppress(OSError):
            files.remove(partial)
        raise
    return Export(path=to, migrations=len(contents.migrations), snapshot=report)


def _state_in(files: Files, path: Path, progress: ReportProgress) -> Generator[bytes, None, None]:
    """The machine's part.  It ends only once the whole file is checked."""
    parser = SnapshotParser(keep_state=True)
    with SnapshotFile(files, path) as file, snapshot_errors(path):
        total = file.size()
        pieces = (piece for block in file.blocks() for piece in parser.feed(block))
        first = next(pieces, b"")
        state = chain([first], pieces)
        has_sessions = parser.meta is not None and parser.meta.has_sessions
        for piece in take_sessions(state)[1] if has_sessions else state:
            yield piece
            progress("reading the backup", parser.size, total)
        parser.check_end()


def _publish(files: Files, partial: Path, to: Path) -> None:
    with SnapshotFile(files, partial) as file:
        file.sync()
    files.rename(partial, to)
    files.sync_directory(to.parent)
