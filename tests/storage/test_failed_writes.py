"""A write that fails, is cancelled or is killed leaves nothing on the disk."""

import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.scenarios.test_compaction_over_restarts import Note, Notes
from tests.support.ports import held_ports
from trio_raft import StorageError, StorageFull
from trio_raft._recovery.atomic import write_file
from trio_raft._sqlite import snapshots
from trio_raft._storage.files import OsFiles
from trio_raft._storage.log_store import FileLogStore
from trio_raft._storage.snapshot_files import GrowingFile
from trio_raft._storage.stall_note import write_stall_note
from trio_raft.abc import StoreIdentity
from trio_raft.testing import ClusterSettings, running_cluster
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.member import DIRECTORY


def no_room(*_arguments, **_keywords):
    raise OSError(errno.ENOSPC, "No space left on device")


def write_half(_files, descriptor, data, *, offset):
    os.pwrite(descriptor, data[: len(data) // 2], offset)
    no_room()


def open_log(directory, files):
    store = FileLogStore(directory, segment_bytes=4096, files=files)
    store.open(StoreIdentity("c", "n1", "aa"), memory_bytes=0)
    return store


@pytest.mark.parametrize(
    ("append", "operation"), [(False, "write"), (False, "sync"), (False, "rename"), (True, "write"), (True, "sync")]
)
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
def test_a_failed_note_gives_its_space_back(append, operation, number):
    disk = SimDisk()
    store = open_log(Path("/data"), disk)
    store.write_notes("some", b"old", append=False, sync=True)
    before = disk.paths(), disk.used
    disk.fail(operation, number, part=0.5)
    with pytest.raises((StorageFull, StorageError)):
        store.write_notes("some", b"x" * 5000, append=append, sync=True)
    assert (disk.paths(), disk.used) == before
    assert store.read_notes("some") == b"old"
    assert disk.after_power_cut(lambda _unit: True).contents(Path("/data/some.notes")) == b"old"


def test_half_of_a_real_file_is_removed(tmp_path, monkeypatch):
    store = open_log(tmp_path, OsFiles())
    store.write_notes("some", b"old", append=False, sync=True)
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    monkeypatch.setattr(OsFiles, "write", write_half)
    with pytest.raises(StorageFull):
        store.write_notes("some", b"more", append=True, sync=True)
    with pytest.raises(StorageFull):
        write_file(OsFiles(), tmp_path / "some.notes", b"other")
    write_stall_note(tmp_path, "a call hangs")
    store.close()
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


async def test_a_closing_snapshot_that_does_not_fit_leaves_the_free_space(autojump_clock):
    settings = ClusterSettings(size=1, heals=False, snapshots=trio_raft.Snapshots(chunk_bytes=4096))
    async with running_cluster(Large, settings) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Large.grow(100_000))
        await trio.sleep(2)
        disk = cluster.disks["n1"]
        disk.capacity = disk.used + 50_000
        await leader.aclose()
        assert disk.capacity - disk.used > 45_000


class Large(trio_raft.Replicated):
    parts: list[str] = []

    @trio_raft.command
    def grow(self, size: int) -> None:
        self.parts = [f"{number:0100d}" for number in range(size // 100)]


async def test_a_start_removes_what_a_kill_has_left_and_nothing_else(autojump_clock):
    remains = ["closing-1.notes.new", "fenced-state.notes.new", "rejected.notes.partial", "snapshot-aa-1.partial"]
    others = ["fenced-state.notes", "copy.new", "closing-1.notes.old"]
    async with running_cluster(Note, ClusterSettings(size=1, heals=False)) as cluster:
        await cluster.wait_leader()
        await cluster.kill("n1")
        disk = cluster.disks["n1"]
        for name in remains + others:
            disk.write(disk.create(DIRECTORY / name), b"half", offset=0)
        await cluster.start("n1")
        await cluster.wait_leader()
        assert [name for name in remains + others if disk.exists(DIRECTORY / name)] == others


@pytest.fixture
def config(tmp_path):
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        yield trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=tmp_path / "data")


def open_files():
    names = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            names.append(str(link.readlink()))
    return names


@pytest.mark.real_clock
@pytest.mark.skipif(not Path("/proc/self/fd").is_dir(), reason="only /proc names the open files")
async def test_a_failed_snapshot_of_a_database_keeps_no_copy_open(config, tmp_path, monkeypatch):
    """The copy has no name any more, but it holds its space for as long as it is open."""
    put = GrowingFile.put

    def put_only_header(file, block, **keywords):
        if len(block) > 1000:
            raise StorageFull(file.path, len(block))
        put(file, block, **keywords)

    class Blobs(Notes):
        @trio_raft.command
        def grow(self) -> None:
            self.db.execute("insert into notes values (zeroblob(3000000))")

    async with trio_raft.open_node(config, Blobs(tmp_path / "app.db")) as node, node.session() as session:
        await session.propose(Blobs.grow())
        monkeypatch.setattr(GrowingFile, "put", put_only_header)
        with pytest.raises(trio_raft.SnapshotUnavailable) as kept_by_the_program:
            await node.snapshot()
    assert "no free space" in str(kept_by_the_program.value)
    assert [name for name in open_files() if name.startswith(str(tmp_path))] == []


@pytest.mark.real_clock
async def test_remains_are_removed_although_the_database_cannot_write(config, tmp_path, monkeypatch):
    """They may have filled the disk, and then no start would get as far as removing them."""
    async with trio_raft.open_node(config, Notes(tmp_path / "app.db")) as node:
        await node.propose(Notes.put(b""))
    remains = [tmp_path / f"app.db-{purpose}" for purpose in ("snapshot", snapshots.COMPACTED, "restore")]
    remains.append(config.data_directory / "snapshot-aa-1.partial")
    for path in remains:
        path.write_bytes(b"half")
    monkeypatch.setattr("trio_raft._sqlite.writer.Writer.store", no_room)
    with pytest.raises(trio_raft.RaftError):
        async with trio_raft.open_node(config, Notes(tmp_path / "app.db")):
            pytest.fail("the block has begun")
    assert [path for path in remains if path.exists()] == []
