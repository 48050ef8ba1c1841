"""A member without free file descriptors waits, and goes on when it has some again."""

import errno
from contextlib import suppress
from itertools import product

import pytest
import trio

from tests.scenarios.test_stored_machines import STORED, feed, restarted, running
from tests.support.extent import extent
from tests.support.scenario import SavedJournal, limits_with, running_scenario
from trio_raft import DiskFull, LeadershipLost, NoLeader, Snapshots, SnapshotUnavailable, StorageFull
from trio_raft._server.applying import machine_notes
from trio_raft.events import DiskHasRoom, SnapshotFailed

OPENING = ("create", "open", "sync_directory")

SMALL_MEMORY = limits_with(log_memory_bytes=1)

SNAPSHOTS = Snapshots(threshold_entries=5, trailing_entries=0, pinned_entries=1, keep=1)


def take_descriptors(cluster, name, operations=OPENING, *, number=errno.EMFILE, prefix=""):
    for operation in operations:
        cluster.disks[name].fail(operation, number, times=None, prefix=prefix)


async def give_back_after_report(cluster, name):
    """The member says why it waits, once, and also when that is over."""
    await cluster.until(lambda: cluster.seen(name, DiskFull), "it reports the lack")
    await trio.sleep(3)
    assert cluster.nodes[name].role != "leader"
    cluster.disks[name].mend()
    await cluster.until(lambda: cluster.seen(name, DiskHasRoom), "it has descriptors again")
    [full] = cluster.seen(name, DiskFull)
    assert "too many open files" in full.problem
    assert "space" not in full.problem


async def write(cluster, node, count, size=1):
    for _ in range(count):
        await cluster.write(node, b"%d %s" % (len(cluster.written), b"x" * size))


@pytest.mark.parametrize(
    ("size", "operation", "number"),
    [
        (1, "create", errno.EMFILE),
        pytest.param(3, "sync_directory", errno.ENFILE, marks=pytest.mark.soak),
        *extent([], [(3, "create", errno.EMFILE), (1, "sync_directory", errno.ENFILE)]),
    ],
)
async def test_rotation_waits(autojump_clock, size, operation, number):
    """The attempts are paced, the status names the cause, and a power cut afterwards loses nothing (S2)."""
    async with running_scenario(size) as cluster:
        leader = await cluster.elected()
        name = leader.node_id
        await trio.sleep(1)
        take_descriptors(cluster, name, [operation], number=number)
        await write(cluster, leader, 20, size=15_000)
        await trio.sleep(5)
        [problem] = [each for each in (await leader.status()).problems if each.code == "disk_full"]
        assert "file descriptors" in problem.text
        await give_back_after_report(cluster, name)
        assert cluster.disks[name].injected[f"{operation} error"] < 40
        await write(cluster, await cluster.elected(), 40, size=15_000)
        await cluster.crash(name)
        await cluster.start(name)
        await cluster.converged()


async def test_refusals_name_the_cause(autojump_clock):
    async with running_scenario(1) as cluster:
        node = await cluster.elected()
        await trio.sleep(1)
        take_descriptors(cluster, "n1")
        await write(cluster, node, 20, size=15_000)
        await cluster.until(lambda: cluster.seen("n1", DiskFull))
        with pytest.raises((NoLeader, StorageFull), match="too many open files") as refusal:
            await node.propose(b"refused")
        assert "space" not in str(refusal.value)
        cluster.disks["n1"].mend()


@pytest.mark.soak
async def test_short_lack_costs_no_election(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        term = leader.term
        await trio.sleep(1)
        take_descriptors(cluster, leader.node_id)
        await write(cluster, leader, 20, size=15_000)
        await trio.sleep(0.5)
        cluster.disks[leader.node_id].mend()
        await write(cluster, leader, 40, size=15_000)
        assert (term, []) == (leader.term, cluster.seen(leader.node_id, DiskFull))


async def test_upgrade_of_the_log_waits(autojump_clock):
    """A new log gets its mark with the first entry that needs it."""
    async with running_scenario(1, start=False) as cluster:
        take_descriptors(cluster, "n1", ["open"], prefix="log-")
        await cluster.start()
        await give_back_after_report(cluster, "n1")
        await write(cluster, await cluster.elected(), 1)


async def test_changes_wait(autojump_clock):
    async with running_scenario(1, limits=SMALL_MEMORY) as cluster:
        node = await cluster.elected()
        await write(cluster, node, 5)
        take_descriptors(cluster, "n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(give_back_after_report, cluster, "n1")
            assert cluster.written[0] == (await anext(node.changes(after=0))).command


async def test_replay_waits(autojump_clock):
    async with running_scenario(limits=SMALL_MEMORY) as cluster:
        leader = await cluster.elected()
        name = cluster.others(leader)[0]
        await write(cluster, leader, 5)
        cluster.partition([name], [each for each in cluster.ids if each != name])
        await cluster.crash(name)
        await cluster.start(name)
        take_descriptors(cluster, name, ["open"])
        cluster.heal()
        await give_back_after_report(cluster, name)
        await cluster.converged()


@pytest.mark.soak
@pytest.mark.parametrize(
    ("settings", "prefix"), [({"limits": SMALL_MEMORY}, "log-"), ({"snapshots": SNAPSHOTS}, "snapshot-")]
)
async def test_leader_that_cannot_read_for_a_follower(autojump_clock, settings, prefix):
    async with running_scenario(**settings) as cluster:
        leader = await cluster.elected()
        name = cluster.others(leader)[0]
        await cluster.crash(name)
        await write(cluster, leader, 30)
        await trio.sleep(1)
        take_descriptors(cluster, leader.node_id, ["open"], prefix=prefix)
        await cluster.start(name)
        await cluster.until(lambda: cluster.commands(name) == cluster.written, "another leader sends it all")
        assert "too many open files" in cluster.seen(leader.node_id, DiskFull)[0].problem
        cluster.disks[leader.node_id].mend()
        await cluster.converged()
        assert len(cluster.running()) == 3


@pytest.mark.soak
@pytest.mark.parametrize("operation", OPENING)
async def test_install_waits(autojump_clock, operation):
    """Receiving, publishing and restoring a snapshot each open something."""
    async with running_scenario(snapshots=SNAPSHOTS) as cluster:
        leader = await cluster.elected()
        name = cluster.others(leader)[0]
        await trio.sleep(1)
        await cluster.crash(name)
        await write(cluster, leader, 30)
        await cluster.start(name)
        take_descriptors(cluster, name, [operation])
        await trio.sleep(5)
        reports = cluster.seen(name, SnapshotFailed | DiskFull)
        assert reports
        assert [each for each in reports if "too many open files" not in str(each).lower()] == []
        cluster.disks[name].mend()
        await cluster.converged()
        assert cluster.machines[name].restored


@pytest.mark.soak
async def test_restore_that_opens_a_file_is_repeated(autojump_clock):
    failures = [OSError(errno.EMFILE, "Too many open files")]

    class Opening(SavedJournal):
        def restore(self, state):
            if failures:
                raise failures.pop()
            super().restore(state)

    async with running_scenario(machine=Opening, snapshots=SNAPSHOTS) as cluster:
        leader = await cluster.elected()
        name = cluster.others(leader)[0]
        await cluster.crash(name)
        await write(cluster, leader, 30)
        await cluster.start(name)
        await cluster.converged()
        assert (failures, len(cluster.running())) == ([], 3)


@pytest.mark.parametrize("kind", STORED)
async def test_notes_need_no_descriptor_within_an_entry(autojump_clock, kind):
    """Expiries and outcomes are noted all the same (S8)."""
    async with running(kind) as (cluster, disk):
        node = await restarted(cluster)
        async with node.session() as session:
            key = await session.new_key()
            take_descriptors(cluster, "n1")
            await node.propose(("past", -1.0))
            first = await session.propose(("alice", 1.0), key=key)
        await trio.sleep(3)
        with pytest.raises(SnapshotUnavailable, match="too many open files"):
            await node.snapshot()
        expected, changes = list(disk), await feed(node, after=0, expiries=True)
        cluster.disks["n1"].mend()
        node = await restarted(cluster)
        assert (expected, changes) == (disk, await feed(node, after=0, expiries=True))
        async with node.session() as session:
            assert first == await session.propose(("alice", 1.0), key=key)


@pytest.mark.parametrize(
    ("operation", "kind"),
    extent(
        [*zip(["create", "sync_directory", "create"], STORED, strict=True)],
        [*product(["create", "sync_directory"], STORED)],
    ),
)
async def test_entries_wait_for_the_compaction_of_notes(autojump_clock, monkeypatch, kind, operation):
    monkeypatch.setattr(machine_notes, "SPARE_BYTES", 100)
    async with running(kind) as (cluster, disk):
        node = await restarted(cluster)
        take_descriptors(cluster, "n1", [operation])
        count = 0
        with suppress(LeadershipLost):
            for count in range(1, 50):  # noqa: B007
                await node.propose(("past", -1.0))
        await give_back_after_report(cluster, "n1")
        await (await cluster.elected()).barrier()
        assert ["past"] * count == disk[-1]["owners"]
