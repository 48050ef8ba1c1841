"""Large notes are written and read in parts.  Whatever fails, a start finds the old ones or the new ones."""

import itertools
from random import Random

import pytest

from tests.storage.support import DIRECTORY, open_store
from trio_raft import LogCorrupt
from trio_raft._server import notes
from trio_raft._server.notes import NotesFile, encode_notes
from trio_raft._storage.memory import MemoryLogStore
from trio_raft.testing._world.disk import PowerCut, SimDisk

OLD = [b"old"]
NEW = [bytes([number + 1]) * size for number, size in enumerate([700, 0, 1, 2000, 90, 600])]
PATH = DIRECTORY / "closing-1.notes"


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(notes, "PART_BYTES", 100)


def notes_in(store):
    return NotesFile(store, "closing-1", "aa")


def disk_with_old_notes():
    disk = SimDisk()
    file = notes_in(open_store(disk))
    file.replace(OLD)
    return disk, file


def write_new(file):
    draft = file.draft()
    for number, note in enumerate(NEW):
        draft.add([note])
        draft.flush(sync=number == 2)
    draft.commit()


class Proxy:
    """Forwards all that it does not know, and keeps its notes in reverse."""

    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)

    def read_notes(self, name):
        return self.inner.read_notes(name)[::-1]

    def write_notes(self, name, data, *, append, sync):
        self.inner.write_notes(name, data[::-1], append=append, sync=sync)


@pytest.mark.parametrize("make", [open_store, lambda _: MemoryLogStore(), lambda disk: Proxy(open_store(disk))])
def test_each_store_gets_the_bytes_of_a_single_write(make):
    store = make(SimDisk())
    file = notes_in(store)
    assert list(file.reader()()) == []
    file.replace(OLD)
    assert list(file.reader()()) == OLD
    write_new(file)
    assert store.read_notes("closing-1") == encode_notes(NEW, "aa")
    read = file.reader()
    assert list(read()) == list(read()) == NEW
    assert list(NotesFile(store, "closing-1", "another").reader()()) == []


@pytest.mark.parametrize("seed", range(10))
def test_a_power_cut_leaves_the_old_notes_or_the_new(seed):
    for number in itertools.count():
        disk, file = disk_with_old_notes()
        paths = disk.paths()
        disk.power_cut_before(len(disk.operations) + number)
        try:
            write_new(file)
            allowed = [NEW]
        except PowerCut:
            allowed = [OLD, NEW]
        disk = disk.crash(Random(seed * 100 + number))
        assert list(notes_in(open_store(disk)).reader()()) in allowed
        assert disk.paths() == paths
        if allowed == [NEW]:
            break


@pytest.mark.slow
def test_a_reader_notices_each_flipped_byte():
    disk, file = disk_with_old_notes()
    write_new(file)
    for position in range(len(disk.contents(PATH))):
        disk.flip_bit(PATH, position=position)
        with pytest.raises(LogCorrupt):
            list(file.reader()())
        disk.flip_bit(PATH, position=position)


def test_a_file_that_is_deleted_after_its_check_is_still_read_whole():
    disk, file = disk_with_old_notes()
    write_new(file)
    read = file.reader()
    assert list(read()) == NEW
    disk.remove(PATH)
    assert list(read()) == NEW
