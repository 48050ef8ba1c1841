"""Real nodes on a disk that is full even for an overwrite, that reports no size, or that is unreadable for a moment."""

import errno
import itertools
import os
from contextlib import contextmanager

import pytest

import trio_raft
from tests.storage.support import open_descriptors
from tests.support.extent import extent
from trio_raft import Config, ConfigurationError, Limits, StorageError, StorageFull, open_node
from trio_raft._server.divergence import recording
from trio_raft._sqlite.connections import full_disks
from trio_raft._sqlite.writer import reporting_faults
from trio_raft._storage.note_files import NoteFiles
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.real_clock

NO_ROOM = pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT], ids=errno.errorcode.get)
NEED_ROOM = "pwrite", "pwritev", "fsync", "fdatasync", "posix_fallocate", "rename", "mkdir", "unlink", "open"
LIMITS = Limits(
    max_command_bytes=128 << 10,
    max_batch_bytes=128 << 10,
    max_frame_body=256 << 10,
    journal_batch_bytes=128 << 10,
    segment_bytes=512 << 10,
)


class Counter(trio_raft.Replicated):
    value: int = 0

    @trio_raft.command
    def add(self) -> int:
        self.value += 1
        return self.value


class Rows(trio_raft.ReplicatedSQLite):
    migrations = ["create table rows (id integer primary key)"]

    @trio_raft.command
    def add(self) -> int:
        return self.db.execute("insert into rows values (null)").lastrowid


def opened(directory, kind):
    config = Config(
        node_id="n1", cluster_id="c", members={"n1": "n1:1"}, data_directory=directory / "data", limits=LIMITS
    )
    machine = Rows(directory / "rows.db") if kind is Rows else Counter()
    return open_node(config, machine, transport=MemoryNetwork().transport("n1"))


async def add_one(directory, kind):
    async with opened(directory, kind) as node:
        await node.wait_leader()
        return await node.propose(kind.add())


@contextmanager
def full_disk(number, *, after=0):
    """After that many calls that need room, refuse all others.  Yields a list of the refused calls."""
    calls = itertools.count()
    refused = []

    def limited(name, real):
        def call(*given, **named):
            needs_room = name != "open" or (given[1] & os.O_CREAT and not os.path.exists(given[0]))
            if needs_room and next(calls) >= after:
                refused.append(name)
                raise OSError(number, os.strerror(number))
            return real(*given, **named)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in NEED_ROOM:
            if hasattr(os, name):
                patch.setattr(os, name, limited(name, getattr(os, name)))
        yield refused


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize(("kind", "number"), [(Counter, errno.ENOSPC), (Rows, errno.EDQUOT)])
@pytest.mark.parametrize("earlier", [0, 1], ids=["first start", "restart"])
async def test_start_on_a_full_disk(kind, number, earlier, tmp_path):
    """Whichever call of a start finds the disk full, the error asks for space, and the next start succeeds (S12)."""
    failures = 0
    uncreated = []
    for after in extent(itertools.count(1, 4), itertools.count()):
        directory = tmp_path / str(after)
        directory.mkdir()
        if earlier:
            await add_one(directory, kind)
        error = None
        has_started = False
        with full_disk(number, after=after) as refused:
            try:
                async with opened(directory, kind):
                    has_started = not refused
            except (StorageError, StorageFull) as raised:
                error = raised
            except ConfigurationError as raised:
                uncreated.append(str(raised))
        if error is not None:
            failures += 1
            assert "Free some space" in str(error)
            assert "Check the disk" not in str(error)
            assert number != errno.EDQUOT or "quota" in str(error)
        if has_started:
            break
        assert await add_one(directory, kind) == earlier + 1
        assert open_descriptors(directory) == []
    assert failures > 0
    assert all(f"rows.db cannot be created: [Errno {number}] {os.strerror(number)}. Free" in text for text in uncreated)


@NO_ROOM
async def test_overwrite_on_a_full_disk(number, tmp_path):
    """A node stops if a write into its prepared log needs room.  It asks for space, and has lost nothing (S2)."""

    async def fill_the_disk():
        async with opened(tmp_path, Counter) as node:
            await node.wait_leader()
            await node.propose(Counter.add())
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("trio_raft._storage.files.OsFiles.write_durably", refuse(number))
                await node.propose(Counter.add())

    with pytest.raises(StorageError, match="Free some space or inodes there, or raise the quota, then start"):
        await fill_the_disk()
    assert await add_one(tmp_path, Counter) == 2


def refuse(number):
    def call(*_, **__):
        raise OSError(number, os.strerror(number))

    return call


@NO_ROOM
def test_database_without_room(number, tmp_path):
    """A database whose files find no room asks for space, and is not called damaged."""
    with pytest.raises(StorageError, match="Free some space"), reporting_faults(tmp_path / "rows.db"):
        refuse(number)()


async def test_file_system_without_a_size(tmp_path, monkeypatch):
    """A database starts and takes a snapshot where the file system reports neither its size nor its free space."""
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((512, 512, 0, 0, 0, 0, 0, 0, 0, 255)))
    async with opened(tmp_path, Rows) as node:
        await node.wait_leader()
        await node.propose(Rows.add())
        await node.snapshot()
    assert full_disks.has_room(tmp_path / "rows.db")
    assert list((tmp_path / "data").glob("*.snapshot"))


async def test_notes_unreadable_while_the_node_runs(tmp_path, monkeypatch):
    """A node that cannot read its notes for a moment goes on."""
    monkeypatch.setattr(recording, "RECORD_SECONDS", 0.01)
    read = NoteFiles.read
    refused = []

    def unreadable(notes, path):
        if path.name != "replay.notes":
            return read(notes, path)
        refused.append(path)
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(recording, "SPARE_BYTES", -(1 << 20))  # So each note compacts the file, which reads it.
    async with opened(tmp_path, Counter) as node:
        await node.wait_leader()
        with monkeypatch.context() as patch:
            patch.setattr(NoteFiles, "read", unreadable)
            while len(refused) < 2:
                value = await node.propose(Counter.add())
    assert await add_one(tmp_path, Counter) == value + 1


@pytest.mark.parametrize("name", ["rejected", "replay"])
async def test_notes_unreadable_at_a_start(name, tmp_path, monkeypatch):
    """A start that may not read some notes is refused with a ConfigurationError, and keeps no lock."""
    await add_one(tmp_path, Counter)
    read = NoteFiles.read

    def unreadable(notes, path):
        return refuse(errno.EACCES)() if path.stem == name else read(notes, path)

    with monkeypatch.context() as patch:
        patch.setattr(NoteFiles, "read", unreadable)
        with pytest.raises(ConfigurationError, match=rf"{name}\.notes failed: Permission denied\. Give the user"):
            await add_one(tmp_path, Counter)
    assert await add_one(tmp_path, Counter) == 2
