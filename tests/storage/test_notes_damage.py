"""Notes after a crash, and after damage that no crash explains."""

from itertools import accumulate, product
from pathlib import Path

import pytest

from tests.scenarios.test_stored_machines import NOTES, IndexedLock, restarted, running
from tests.simulation.test_snapshots_cluster import SMALL, Remembered, write
from tests.support.extent import extent
from trio_raft import LogCorrupt
from trio_raft._server.notes import NotesFile, notes_in
from trio_raft._storage.memory import MemoryLogStore
from trio_raft.testing import run, running_cluster
from trio_raft.testing._world.member import DIRECTORY


def written(values):
    """The bytes of these notes, and the size of the file after each write."""
    store = MemoryLogStore()
    notes = NotesFile(store, "machine", "aa")
    sizes = [notes.replace([]), *(notes.append(value, sync=False) for value in values)]
    return store.read_notes("machine"), list(accumulate(sizes))


def read(data, *, appended=True):
    return notes_in(bytes(data), "aa", Path("machine.notes"), appended=appended)


@pytest.mark.parametrize("appended", [False, True])
def test_every_flipped_bit_is_found(appended):
    """The error has the offset of the damaged note, even if that is the last one or its size is hit (S3)."""
    data, ends = written([b"x" * 480, (1, (2, False), 3.0), (2, 0, 0)])
    for position, bit in product(range(len(data)), range(8)):
        damaged = bytearray(data)
        damaged[position] ^= 1 << bit
        with pytest.raises(LogCorrupt) as caught:
            read(damaged, appended=appended)
        assert caught.value.offset == max(end for end in (0, *ends) if end <= position)


@pytest.mark.parametrize("padding", extent([476, 481, 485, 489], range(476, 490)))
def test_torn_appends_are_dropped(padding):
    """A crash may cut the file anywhere, or lose any unsynced sector, even one with a part of a header (S3)."""
    values = [b"x" * padding, b"y" * 600, (1, 2), b"z" * 500]
    data, ends = written(values)
    for cut in range(ends[0], len(data)):
        whole = values[: sum(end <= cut for end in ends[1:])]
        assert read(data[:cut]) == whole
        if cut in ends or cut % 512 == 0:
            lost = 512 - cut % 512
            assert read(data[:cut] + bytes(lost) + data[cut + lost :]) == whole
    with pytest.raises(LogCorrupt):
        read(data[:-1], appended=False)


@pytest.mark.parametrize(
    ("name", "starts"), [("features", True), ("limits", True), ("changes", False), ("quarantine", False)]
)
def test_only_hints_may_be_damaged(name, starts):
    """A server starts without its hints.  Other damaged notes stop it, and the flip explains that (S3)."""

    async def main():
        async with running_cluster(Remembered, SMALL) as cluster:
            await write(cluster, 10)
            await cluster.crash("n1")
            path = DIRECTORY / f"{name}.notes"
            cluster.disks["n1"].overwrite(path, written([])[0])
            cluster.disks["n1"].flip_bit(path, position=9)
            await cluster.start("n1")
            await write(cluster, 2)
            assert any(server.node_id == "n1" for server in cluster.servers()) == starts

    run(main, seed=0)


async def test_damaged_machine_notes_prevent_the_start(autojump_clock):
    """Without the note of an expiry, a rejected command could be applied again to a later state (S3, S8)."""
    async with running(IndexedLock) as (cluster, _):
        await (await restarted(cluster)).propose(("alice", -1.0))
        await cluster.kill("n1")
        disk = cluster.disks["n1"]
        last = len(disk.contents(NOTES)) - 1
        disk.flip_bit(NOTES, position=last)
        await cluster.start("n1")
        assert isinstance(cluster.failures["n1"], LogCorrupt)
        assert cluster.failures["n1"].path.name == NOTES.name
        disk.flip_bit(NOTES, position=last)
        await restarted(cluster)
