"""The previous snapshot and a backup's copy are not hashed again, and their checksums find the damage."""

import hashlib
import itertools

import pytest

from tests.storage.snapshot_support import encoded, meta, open_snapshots, take
from trio_raft import SnapshotCorrupt, StorageError
from trio_raft._cli.cluster import backup
from trio_raft._storage import snapshot_format
from trio_raft._storage.files import ExportFiles, no_progress
from trio_raft._storage.snapshot_files import snapshot_path

CHUNK_BYTES = 48
STATE = bytes(range(3 * CHUNK_BYTES))


class UnsyncedFiles(ExportFiles):
    def sync(self, descriptor):
        pass

    def sync_directory(self, path):
        pass


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store with the snapshots 5, 6 and 7, of three small chunks each."""
    monkeypatch.setattr(snapshot_format, "PIECE_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(backup, "FILES", UnsyncedFiles())
    store = open_snapshots(UnsyncedFiles(), directory=tmp_path)
    for index in (5, 6, 7):
        take(store, meta(index), STATE)
    yield store
    store.close()


def parts_of(index):
    """The header, the chunks and the footer of one of the store's snapshots."""
    encoder = snapshot_format.SnapshotEncoder(meta(index))
    return [encoder.header(), *encoder.add(STATE), *encoder.end()]


def flipped(parts):
    data = b"".join(parts)
    for offset, byte in enumerate(data):
        yield [data[:offset], bytes([byte ^ (1 << offset % 8)]), data[offset + 1 :]]


def truncated(parts):
    data = b"".join(parts)
    for size in range(len(data)):
        yield [data[:size]]


def swapped(parts):
    for first, second in itertools.combinations(range(len(parts)), 2):
        changed = list(parts)
        changed[first], changed[second] = parts[second], parts[first]
        yield changed


def repeated(parts):
    for source, target in itertools.permutations(range(len(parts)), 2):
        yield [*parts[:target], parts[source], *parts[target:]]
        yield [*parts[:target], parts[source], *parts[target + 1 :]]


def zeroed_or_missing(parts):
    for number, part in enumerate(parts):
        for remains in (bytes(len(part)), part[: len(part) // 2].ljust(len(part), b"\0"), b""):
            yield [*parts[:number], remains, *parts[number + 1 :]]


def extended(parts):
    for tail in (b"\0", bytes(4096), parts[-1], b"".join(parts)):
        yield [*parts, tail]


def replaced(_parts):
    for other in (meta(5), meta(6, term=2), meta(6, cluster_id="else"), meta(7, cluster_id="else")):
        yield [encoded(other, [STATE])]


DAMAGE = [
    pytest.param(flipped, marks=pytest.mark.slow),
    pytest.param(truncated, marks=pytest.mark.slow),
    swapped,
    repeated,
    zeroed_or_missing,
    extended,
    replaced,
]


def back_up(directory):
    return backup.write_backup(directory, 7, directory / "backup", replace=False, progress=no_progress)


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_snapshot_displaces_no_good_one(store, tmp_path, damage):
    oldest = snapshot_path(tmp_path, meta(5).position)
    previous = snapshot_path(tmp_path, meta(6).position)
    for parts in damage(parts_of(6)):
        previous.write_bytes(b"".join(parts))
        store.retain(2)
        assert oldest.exists()
    previous.write_bytes(b"".join(parts_of(6)))
    store.retain(2)
    assert not oldest.exists()


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_copy_is_no_backup(store, tmp_path, monkeypatch, damage):
    def back_up_as(parts):
        monkeypatch.setattr(backup.FILES, "rename", lambda old, new: old.rename(new).write_bytes(b"".join(parts)))
        return back_up(tmp_path)

    before = set(tmp_path.iterdir())
    for parts in damage(parts_of(7)):
        with pytest.raises((SnapshotCorrupt, StorageError)):
            back_up_as(parts)
        assert set(tmp_path.iterdir()) == before
    report = back_up_as(parts_of(7))
    assert report.digest == hashlib.sha256(report.path.read_bytes()).hexdigest()


def test_only_the_source_of_a_backup_is_hashed(store, tmp_path, monkeypatch):
    hashes = []

    def counted():
        hashes.append(hashlib.new("sha256"))
        return hashes[-1]

    monkeypatch.setattr(hashlib, "sha256", counted)
    store.retain(2)
    assert not hashes
    back_up(tmp_path)
    assert len(hashes) == 1
