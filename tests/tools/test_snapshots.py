"""``snapshot inspect``, ``verify`` and ``save``: their reports, copies and errors."""

import errno
import os
from pathlib import Path

import pytest

from tests.tools.faults import FailingFiles, Killed
from tests.tools.support import MEMBERS, add_snapshot, change, contents, flip, simple_directory, with_node
from trio_raft import recovery
from trio_raft._errors import (
    ConfigurationError,
    IncompatibleVersion,
    RecoveryRefused,
    SnapshotCorrupt,
    StorageError,
    StorageFull,
)
from trio_raft._recovery.saving import save_newest
from trio_raft._storage import snapshot_format
from trio_raft._storage.files import OsFiles
from trio_raft._storage.snapshot_format import HEADER, PIECE
from trio_raft.store import open_store


def directory_with_two(parent: Path) -> Path:
    """A data directory with snapshots up to 4 and up to 6."""
    directory = simple_directory(parent / "n1")
    add_snapshot(directory, 4, 1, b"older")
    add_snapshot(directory, 6, 1, b"newer", b"!")
    return directory


def path_of(directory: Path, index: int) -> Path:
    return directory / f"snapshot-{1:016d}-{index:016d}.snapshot"


# ------------------------------------------------------------------------------------ looking


@pytest.mark.parametrize("names", [(), ("notes.txt",), ("lock",), ("snapshot-4.snapshot",)])
def test_directory_of_no_node_is_refused(tmp_path: Path, names: tuple[str, ...]) -> None:
    """A directory with neither a log nor a snapshot is refused by ``inspect``, ``verify`` and ``save``."""
    for name in names:
        (tmp_path / name).write_bytes(b"something")
    before = contents(tmp_path)
    with pytest.raises(ConfigurationError, match="data directory of a node: it has neither a log nor a snapshot"):
        recovery.inspect_snapshots(tmp_path)
    with pytest.raises(ConfigurationError, match="is not the data directory of a node"):
        recovery.save_snapshot(tmp_path, tmp_path / "saved")
    with pytest.raises(ConfigurationError, match="has no log"):
        recovery.inspect_log(tmp_path)
    assert contents(tmp_path) == before


def test_directory_of_snapshots_alone_is_looked_into(tmp_path: Path) -> None:
    """Snapshots that were copied to another directory can be inspected there without a log."""
    source = path_of(directory_with_two(tmp_path), 6)
    (tmp_path / "kept").mkdir()
    (tmp_path / "kept" / source.name).write_bytes(source.read_bytes())
    assert [each.index for each in recovery.inspect_snapshots(tmp_path / "kept").snapshots] == [6]


def test_inspect_one_says_what_its_header_says(tmp_path: Path) -> None:
    """Cluster, position, configuration, version and size are read from the header alone."""
    path = path_of(directory_with_two(tmp_path), 6)
    report = recovery.inspect_snapshot(path)
    assert (report.cluster_id, report.index, report.term, report.state_version) == ("old", 6, 1, 3)
    assert (report.voters, report.learners, report.incarnations) == (tuple(MEMBERS), (), MEMBERS)
    assert (report.configuration_index, report.size, report.digest) == (0, path.stat().st_size, None)


def test_verify_one_reads_all_of_it(tmp_path: Path) -> None:
    """Damage in the state is found by ``verify`` only, with its offset (N5)."""
    path = path_of(directory_with_two(tmp_path), 6)
    assert len(recovery.inspect_snapshot(path, verify=True).digest or "") == 64
    piece = HEADER.size + int.from_bytes(path.read_bytes()[8:12], "little")
    flip(path, piece + PIECE.size)
    assert recovery.inspect_snapshot(path).index == 6
    before = path.read_bytes()
    with pytest.raises(SnapshotCorrupt, match="checksum") as caught:
        recovery.inspect_snapshot(path, verify=True)
    assert (caught.value.path, caught.value.offset) == (path, piece)
    assert path.read_bytes() == before


@pytest.mark.parametrize("verify", [False, True])
@pytest.mark.parametrize("length", [0, 10, HEADER.size + 5])
def test_truncated_header_is_refused(tmp_path: Path, length: int, verify: bool) -> None:
    """A file that ends within its header is refused with the offset of its end."""
    path = path_of(directory_with_two(tmp_path), 6)
    path.write_bytes(path.read_bytes()[:length])
    with pytest.raises(SnapshotCorrupt, match="ends in the middle") as caught:
        recovery.inspect_snapshot(path, verify=verify)
    assert (caught.value.path, caught.value.offset) == (path, length)


def test_newer_format_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A snapshot of a later version is refused with its file."""
    monkeypatch.setattr(snapshot_format, "FIRST_VERSION", 99)
    directory = simple_directory(tmp_path / "n1")
    path = Path(add_snapshot(directory, 6, 1).name)
    monkeypatch.undo()
    with pytest.raises(IncompatibleVersion, match="format version 99") as caught:
        recovery.inspect_snapshot(path)
    assert caught.value.what == str(path)


def test_inspect_all_of_a_directory(tmp_path: Path) -> None:
    """Snapshots are listed newest first, with damaged, misnamed and unfinished ones."""
    directory = directory_with_two(tmp_path)
    change(path_of(directory, 6), 0, b"????")
    path_of(directory, 8).write_bytes(path_of(directory, 4).read_bytes())
    (directory / "snapshot-ff-1.partial").write_bytes(b"half")
    (directory / "snapshot-in-doubt.partial").touch()  # This mark is no snapshot, and nobody should delete it.
    before = contents(directory)
    report = recovery.inspect_snapshots(directory)
    assert [each.index for each in report.snapshots] == [4]
    assert [
        (type(each), each.path.name, each.offset) for each in report.damaged if isinstance(each, SnapshotCorrupt)
    ] == [
        (SnapshotCorrupt, path_of(directory, 8).name, 0),
        (SnapshotCorrupt, path_of(directory, 6).name, 0),
    ]
    assert (report.unfinished, report.in_use) == (("snapshot-ff-1.partial",), False)
    assert contents(directory) == before


def test_inspect_while_a_node_is_at_work(tmp_path: Path) -> None:
    """A directory in use is reported as such, and its snapshots can be read."""
    store = with_node(tmp_path / "n1")
    add_snapshot(tmp_path / "n1", 4, 1)
    report = recovery.inspect_snapshots(tmp_path / "n1", verify=True)
    assert ([each.index for each in report.snapshots], report.in_use) == ([4], True)
    store.close()


def test_missing_file(tmp_path: Path) -> None:
    """A file that does not exist is named."""
    for verify in (False, True):
        with pytest.raises(ConfigurationError, match="does not exist"):
            recovery.inspect_snapshot(tmp_path / "missing", verify=verify)


# ------------------------------------------------------------------------------------ saving


def test_save_copies_the_newest(tmp_path: Path) -> None:
    """The copy has the bytes of the newest snapshot, and the directory is unchanged."""
    directory = directory_with_two(tmp_path)
    before = contents(directory)
    saved = recovery.save_snapshot(directory, tmp_path / "saved", accept_data_loss=True)
    assert (saved.saved.path, saved.saved.index, saved.damaged) == (tmp_path / "saved", 6, ())
    assert saved.source == path_of(directory, 6)
    assert (tmp_path / "saved").read_bytes() == path_of(directory, 6).read_bytes()
    assert contents(directory) == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["n1", "saved"]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_save_refuses_a_copy_that_lacks_commands(tmp_path: Path, is_damaged: bool) -> None:
    """The log goes on after the snapshot, or cannot tell.  Nothing is written."""
    directory = directory_with_two(tmp_path)
    if is_damaged:
        flip(min(directory.glob("log-*")), 100)
    with pytest.raises(RecoveryRefused, match=f"would lack {'any' if is_damaged else 3} entries.*accept_data_loss"):
        recovery.save_snapshot(directory, tmp_path / "saved")
    assert [path.name for path in tmp_path.iterdir()] == ["n1"]


@pytest.mark.real_clock
async def test_save_needs_no_consent_if_nothing_is_lacking(tmp_path: Path) -> None:
    """The entries of a restart are no data, and a directory without a log holds only its snapshot."""
    async with open_store(tmp_path / "n1") as store:
        await store.put("key", 1)
        await store.node.snapshot()
    async with open_store(tmp_path / "n1") as store:
        await store.node.barrier()
    saved = recovery.save_snapshot(tmp_path / "n1", tmp_path / "saved")
    assert saved.saved.index < recovery.inspect_log(tmp_path / "n1").last.index
    for path in tmp_path.glob("n1/log-*"):
        path.unlink()
    assert recovery.save_snapshot(tmp_path / "n1", tmp_path / "again").lacks_entries == 0


def test_save_passes_over_what_is_damaged(tmp_path: Path) -> None:
    """If the newest snapshot is damaged, an older one is saved, and the damage is reported."""
    directory = directory_with_two(tmp_path)
    flip(path_of(directory, 6), 100)
    saved = recovery.save_snapshot(directory, tmp_path / "saved", accept_data_loss=True)
    assert saved.saved.index == 4
    [error] = saved.damaged
    assert isinstance(error, SnapshotCorrupt)
    assert error.path == path_of(directory, 6)


def test_save_without_any_that_is_whole(tmp_path: Path) -> None:
    """If all snapshots are damaged, nothing is saved, and the damage is reported."""
    directory = simple_directory(tmp_path / "n1")
    add_snapshot(directory, 4, 1)
    change(path_of(directory, 4), 0, b"????")
    with pytest.raises(RecoveryRefused, match=r"has no undamaged snapshot.*damaged at byte 0"):
        recovery.save_snapshot(directory, tmp_path / "saved")
    assert [path.name for path in tmp_path.iterdir()] == ["n1"]


def test_save_without_any(tmp_path: Path) -> None:
    """A directory without snapshots has none yet; the error does not suggest damage."""
    directory = simple_directory(tmp_path / "n1")
    with pytest.raises(RecoveryRefused, match=r"n1 has no snapshot yet; trio-raft backup .*\. Nothing was changed"):
        recovery.save_snapshot(directory, tmp_path / "saved")


def test_save_replaces_only_if_told_to(tmp_path: Path) -> None:
    """An existing file is unchanged, unless it may be replaced."""
    directory = directory_with_two(tmp_path)
    (tmp_path / "saved").write_bytes(b"precious")
    with pytest.raises(RecoveryRefused, match="exists already"):
        recovery.save_snapshot(directory, tmp_path / "saved")
    assert (tmp_path / "saved").read_bytes() == b"precious"
    recovery.save_snapshot(directory, tmp_path / "saved", replace=True, accept_data_loss=True)
    assert (tmp_path / "saved").read_bytes() == path_of(directory, 6).read_bytes()


@pytest.mark.parametrize("replace", [False, True])
def test_save_killed_at_any_point(tmp_path: Path, replace: bool) -> None:
    """If the process is killed at any point, the file is the old one or the complete copy (S7)."""
    directory = directory_with_two(tmp_path)
    whole = path_of(directory, 6).read_bytes()
    seen: set[bytes | None] = set()
    for number in range(50):
        place = tmp_path / f"place{number}"
        place.mkdir()
        if replace:
            (place / "saved").write_bytes(b"precious")
        files = FailingFiles()
        files.killed_before(number)
        try:
            save_newest(directory, place / "saved", replace=replace, accept_data_loss=True, files=files)
        except Killed:
            found = (place / "saved").read_bytes() if (place / "saved").exists() else None
            assert found in (b"precious" if replace else None, whole)
            seen.add(found)
        else:
            break
    assert seen == {b"precious" if replace else None, whole}


def test_save_on_a_full_disk(tmp_path: Path) -> None:
    """On a full disk, at any write, the error names a file, and nothing is left behind."""
    directory = directory_with_two(tmp_path)
    before = contents(directory)
    named: list[Path] = []
    for number in range(50):
        files = FailingFiles()
        files.full_before(number)
        try:
            save_newest(directory, tmp_path / "saved", accept_data_loss=True, files=files)
        except StorageFull as error:
            named.append(error.path.parent)
            assert [path.name for path in tmp_path.iterdir()] == ["n1"]
        else:
            break
    assert named == [tmp_path, tmp_path]
    assert contents(directory) == before


class UnwillingFiles(OsFiles):
    """A disk on which no file can be renamed to "saved"."""

    def rename(self, path: Path, target: Path) -> None:
        if target.name == "saved":
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        super().rename(path, target)


def test_save_that_cannot_rename_leaves_nothing(tmp_path: Path) -> None:
    """If the last step fails, the old file is unchanged, and the copy is removed."""
    directory = directory_with_two(tmp_path)
    (tmp_path / "saved").write_bytes(b"precious")
    with pytest.raises(StorageError, match="renaming"):
        save_newest(directory, tmp_path / "saved", replace=True, accept_data_loss=True, files=UnwillingFiles())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["n1", "saved"]
    assert (tmp_path / "saved").read_bytes() == b"precious"


def test_save_names_its_last_steps(tmp_path: Path) -> None:
    """The copy is synced before it is renamed, and its directory afterwards (S7)."""
    files = FailingFiles()
    save_newest(directory_with_two(tmp_path), tmp_path / "saved", accept_data_loss=True, files=files)
    names = [operation for operation in files.operations if not operation.startswith("write")]
    assert names[-2:] == ["rename saved", f"sync_directory {tmp_path.name}"]
    assert names[1].startswith("sync saved")
