"""Inspect snapshots on disk, and copy the newest one.

A finished snapshot never changes, so it can be read while a node has the directory open.  If the node removes the file
meanwhile, an open descriptor can still read it.

House rule: only ``save_newest`` writes, and only the file that it was given.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import attrs

from trio_raft._errors import (
    ConfigurationError,
    IncompatibleVersion,
    RaftError,
    RecoveryRefused,
    SnapshotCorrupt,
    StorageError,
)
from trio_raft._recovery.as_json import error_line
from trio_raft._recovery.atomic import refuse_if_there
from trio_raft._recovery.directories import is_in_use, names_of_node
from trio_raft._recovery.guarded import is_fenced
from trio_raft._recovery.snapshot_copies import copy_snapshot
from trio_raft._storage.files import Files, OfflineFiles, ReportProgress, no_progress, storage_errors
from trio_raft._storage.snapshot_files import (
    SnapshotFile,
    is_gone,
    is_partial,
    newest_first,
    require_position,
    snapshot_errors,
    snapshot_path,
    verify_snapshot,
)
from trio_raft._storage.snapshot_format import HEADER, SnapshotParser
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.lineage import Lineage
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import LogPosition, SnapshotMeta, StoredSnapshot


@attrs.frozen(kw_only=True)
class SnapshotReport:
    """The header of a snapshot, and its digest if the whole file was read."""

    path: Path
    size: int
    """Bytes of the file."""
    cluster_id: str
    index: LogIndex
    """Index of the last entry that it covers."""
    term: Term
    state_version: int
    """``StateMachine.state_version`` of the class that made it."""
    configuration_index: LogIndex
    """Index of the configuration in the log; 0 for the first configuration of the cluster."""
    voters: tuple[ServerId, ...]
    learners: tuple[ServerId, ...]
    incarnations: Mapping[ServerId, Incarnation]
    digest: str | None
    """SHA-256 of the file, hexadecimal.  None: only the header was read, and the rest may be damaged."""


@attrs.frozen(kw_only=True)
class SnapshotsReport:
    """The snapshots in a data directory."""

    directory: Path
    in_use: bool
    """A node has the directory open, so the report may be out of date."""
    snapshots: tuple[SnapshotReport, ...]
    """Newest first by (term, index)."""
    damaged: tuple[RaftError, ...]
    """One error for each unusable file: SnapshotCorrupt or IncompatibleVersion."""
    unfinished: tuple[str, ...]
    """Names of unfinished snapshots.  A node removes them when it starts."""


@attrs.frozen(kw_only=True)
class SavedSnapshot:
    """The result of copying a snapshot."""

    saved: SnapshotReport
    """The copy."""
    source: Path
    damaged: tuple[RaftError, ...]
    """The problems of newer snapshots, which cannot be used."""


# ------------------------------------------------------------------------------------ looking


def inspect_snapshot(
    path: Path, *, verify: bool = False, files: Files, progress: ReportProgress = no_progress
) -> SnapshotReport:
    """Read the header of a snapshot, or with ``verify`` the whole file.

    Raises SnapshotCorrupt, IncompatibleVersion, StorageError; ConfigurationError if the file does not exist.
    """
    if verify:
        return report_of(whole_snapshot(path, files=files, progress=progress))
    with _missing_file(path), SnapshotFile(files, path) as file:
        meta, size = _read_header(file), file.size()
    return report_of(StoredSnapshot(meta, size, "", str(path)))


def whole_snapshot(path: Path, *, files: Files, progress: ReportProgress = no_progress) -> StoredSnapshot:
    """Read and check the whole file.

    Raises SnapshotCorrupt, IncompatibleVersion, StorageError; ConfigurationError if the file does not exist.
    """
    with _missing_file(path):
        return verify_snapshot(path, progress=progress, files=files)


def inspect_snapshots(
    directory: Path, *, verify: bool = False, files: OfflineFiles, progress: ReportProgress = no_progress
) -> SnapshotsReport:
    """Read the headers of all snapshots in a data directory, or with ``verify`` the whole files.

    A node may have the directory open.  Damage is in the report.  Raises StorageError; ConfigurationError if the
    directory does not exist or is not a node's.
    """
    names = names_of_node(files, directory)
    reports: list[SnapshotReport] = []
    damaged: list[RaftError] = []
    for position in newest_first(names):
        path = snapshot_path(directory, position)
        try:
            report = inspect_snapshot(path, verify=verify, files=files, progress=progress)
            require_position(path, LogPosition(report.index, report.term), position)
            reports.append(report)
        except (SnapshotCorrupt, IncompatibleVersion) as error:
            damaged.append(error)
        except ConfigurationError:
            continue  # A running node has removed it meanwhile.
    return SnapshotsReport(
        directory=directory,
        in_use=is_in_use(files, directory),
        snapshots=tuple(reports),
        damaged=tuple(damaged),
        unfinished=tuple(sorted(name for name in names if is_partial(name))),
    )


def newest_whole(
    files: Files, directory: Path, *, cluster_id: str | None = None, progress: ReportProgress = no_progress
) -> tuple[StoredSnapshot | None, tuple[RaftError, ...]]:
    """Find the newest undamaged snapshot.  Returns it with the problems of the newer ones.

    ``cluster_id`` is the expected cluster, if there is one.  Raises DirectoryMismatch (another cluster's snapshot),
    StorageError; ConfigurationError if the directory does not exist or is not a node's.
    """
    damaged: list[RaftError] = []
    for position in newest_first(names_of_node(files, directory)):
        try:
            found = whole_snapshot_at(files, directory, position, cluster_id=cluster_id, progress=progress)
            return found, tuple(damaged)
        except (SnapshotCorrupt, IncompatibleVersion) as error:
            damaged.append(error)
        except StorageError as error:
            if not is_gone(error):
                raise
    return None, tuple(damaged)


def damaged_among(
    files: Files, directory: Path, positions: Iterable[LogPosition], *, progress: ReportProgress = no_progress
) -> tuple[RaftError, ...]:
    """Read these snapshots completely, and return their problems.  Raises StorageError."""
    damaged: list[RaftError] = []
    for position in positions:
        try:
            whole_snapshot_at(files, directory, position, progress=progress)
        except (SnapshotCorrupt, IncompatibleVersion) as error:
            damaged.append(error)
    return tuple(damaged)


def whole_snapshot_at(
    files: Files, directory: Path, position: LogPosition, *, cluster_id: str | None = None, progress: ReportProgress
) -> StoredSnapshot:
    """Read and check the snapshot of this position.  Raises SnapshotCorrupt, and the errors of ``newest_whole``."""
    path = snapshot_path(directory, position)
    found = verify_snapshot(path, cluster_id=cluster_id, progress=progress, files=files)
    require_position(path, found.position, position)
    return found


def report_of(snapshot: StoredSnapshot) -> SnapshotReport:
    """The report for operators."""
    meta = snapshot.meta
    return SnapshotReport(
        path=Path(snapshot.name),
        size=snapshot.size,
        cluster_id=meta.cluster_id,
        index=meta.position.index,
        term=meta.position.term,
        state_version=meta.state_version,
        configuration_index=meta.configuration.index,
        voters=meta.configuration.voters,
        learners=meta.configuration.learners,
        incarnations=meta.configuration.incarnations,
        digest=snapshot.digest or None,
    )


def lineage_in(meta: SnapshotMeta) -> Lineage | None:
    """Of the cluster that took this snapshot.  Earlier releases tell it only until the members have changed."""
    if not meta.configuration.index:
        return Lineage.of(meta.configuration.incarnations)
    return Lineage.parse(meta.lineage)


def _read_header(file: SnapshotFile) -> SnapshotMeta:
    parser = SnapshotParser()
    with snapshot_errors(file.path):
        fields = file.read(size=HEADER.size, offset=0)
        parser.feed(fields)
        if len(fields) == HEADER.size:
            _, _, length, _ = HEADER.unpack(fields)
            parser.feed(file.read(size=length, offset=HEADER.size))
        if parser.meta is None:
            parser.check_end()
            raise AssertionError(f"{file.path} ends without a header")
    return parser.meta


@contextlib.contextmanager
def _missing_file(path: Path) -> Iterator[None]:
    try:
        yield
    except StorageError as error:
        if is_gone(error):
            raise ConfigurationError("", f"{path} does not exist") from error
        raise


# ------------------------------------------------------------------------------------ saving


def save_newest(
    directory: Path, to: Path, *, replace: bool = False, files: Files, progress: ReportProgress = no_progress
) -> SavedSnapshot:
    """Copy the newest undamaged snapshot of a data directory.  A node may have the directory open.

    The copy is checked, and gets its name when it is durable.  Raises RecoveryRefused (there is no undamaged snapshot,
    the member is fenced, or ``to`` exists and may not be replaced), StorageFull, StorageError; ConfigurationError if
    the directory does not exist or is not a node's.  After an error nothing is left behind, and ``to`` is unchanged.
    """
    refuse_if_there(files, to, replace=replace)
    if is_fenced(files, directory):
        advice = "Use another member. If this one is right, run trio-raft unfence on it first"
        raise RecoveryRefused(f"the member in {directory} is fenced, because its state differs. {advice}")
    newest, damaged = newest_whole(files, directory, progress=progress)
    if newest is None:
        found = (
            "no undamaged snapshot" if damaged else "no snapshot yet; trio-raft backup makes a running node take one"
        )
        raise RecoveryRefused("; ".join([f"{directory} has {found}", *map(error_line, damaged)]))
    source = Path(newest.name)
    # Copying never replaces a file, renaming does: so the copy gets another name first.
    copied = to.with_name(f"{to.name}.new")
    refuse_if_there(files, copied)
    copy = copy_snapshot(source, copied, progress=progress, files=files)
    try:
        with storage_errors(to, "renaming"):
            files.rename(copied, to)
            files.sync_directory(to.parent)
    except BaseException:
        with contextlib.suppress(OSError):
            files.remove(copied)
        raise
    return SavedSnapshot(saved=attrs.evolve(report_of(copy), path=to), source=source, damaged=damaged)
