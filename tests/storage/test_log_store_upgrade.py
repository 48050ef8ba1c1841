"""The marks of formats 2 and 3 on a log."""

import contextlib
import itertools

import pytest

from tests.simulation.simulated import Counter
from tests.storage.support import DIRECTORY, append, commands, keep_up, open_store, position, power_cuts, recover, save
from trio_raft import LogCorrupt
from trio_raft._recovery.directories import segment_headers
from trio_raft._storage.log_segments import segment_numbers, segment_path
from trio_raft._types.entry import EntryKind, make_evaluated
from trio_raft.abc import Compact
from trio_raft.testing._world.disk import PowerCut, SimDisk


def log_of(entries):
    """Seven entries fill a segment."""
    disk = SimDisk()
    store = open_store(disk)
    for index in range(1, entries + 1):
        save(store, commands(index, index, term=1))
    keep_up(store)
    return disk, store


def marks(disk):
    return [header.version for header in segment_headers(disk, DIRECTORY, segment_numbers(disk, DIRECTORY))]


@pytest.mark.parametrize("entries", [0, 7, 15])
def test_power_cut_at_every_step(entries):
    """No entry is lost, and the next one is never there without the mark."""
    for step in itertools.count():
        disk, store = log_of(entries)
        disk.power_cut_before(len(disk.operations) + step)
        store.mark_upgraded()
        is_saved = False
        with contextlib.suppress(PowerCut):
            save(store, commands(entries + 1, entries + 1, term=1))
            is_saved = True
        for after in power_cuts(disk):
            found = recover(after)
            assert found.last_index >= entries + is_saved
            assert found.upgraded or found.last_index == entries
            assert marks(after)[0] == 2 or not found.upgraded
        if is_saved:
            break


@pytest.mark.parametrize("entries", [0, 7, 15])
def test_an_evaluated_entry_is_never_there_without_its_mark(entries):
    """Release 0.20.0 would take it for damage, and advise moving the data away."""
    evaluated = make_evaluated(entries + 1, 1, EntryKind.COMMAND, 0, b"", b"sell", b"effects")
    for step in itertools.count():
        disk, store = log_of(entries)
        disk.power_cut_before(len(disk.operations) + step)
        is_saved = False
        with contextlib.suppress(PowerCut):
            save(store, append(evaluated))
            is_saved = True
        for after in power_cuts(disk):
            found = recover(after)
            assert found.last_index >= entries + is_saved
            assert found.last_index == entries or marks(after)[0] == marks(after)[-1] == 3
        if is_saved:
            break


def test_mark_outlasts_compaction():
    """It goes to the oldest segment that stays, and to each new one."""
    disk, store = log_of(15)
    save(store, Compact(8))
    store.mark_upgraded()
    for index in range(16, 24):
        save(store, commands(index, index, term=1))
    keep_up(store)
    store.close()
    assert marks(disk) == [2] * 3
    assert recover(disk, snapshot=position(8, 1)).last_index == 23


def test_mark_hides_no_damage():
    """A damaged header does not get a valid checksum."""
    disk, store = log_of(8)
    path = segment_path(DIRECTORY, 1)
    disk.overwrite(path, disk.contents(path).replace(b"demo", b"memo"))
    store.mark_upgraded()
    save(store, commands(9, 9, term=1))
    store.close()
    with pytest.raises(LogCorrupt):
        recover(disk)


async def test_each_member_marks_its_log(raft_cluster):
    """Otherwise a release that cannot read the entries would start on it."""
    async with raft_cluster(Counter) as cluster:
        await cluster.client().propose(1)
        for name, node in cluster.nodes.items():
            await node.barrier()
            disk = cluster.members[name].disk
            [first] = [path for path in disk.paths() if path == segment_path(path.parent, 1)]
            assert [header.version for header in segment_headers(disk, first.parent, [1])] == [2]
