"""Log compaction and InstallSnapshot between whole nodes (paper section 7, dissertation chapter 5)."""

import errno
import math
from itertools import pairwise

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import SavedJournal, Scenario, running_scenario
from trio_raft import LogShortened, Node, SnapshotInstalled, SnapshotReceiving, Snapshots, SnapshotTaken
from trio_raft._runtime.environment import Worker
from trio_raft._types.messages import Heartbeat, InstallSnapshot, Message

SMALL = Snapshots(threshold_entries=20, threshold_bytes=0, trailing_entries=5, chunk_bytes=200, bytes_per_second=0)
"""A snapshot every 20 entries, sent in chunks of a few entries."""

TIMEOUTS = trio_raft.Timeouts()

AWAY = 4.0
"""Seconds after which the log is no longer kept for a server that is not heard."""


async def write(cluster: Scenario, leader: Node, first: int, last: int) -> None:
    """Write these numbers as commands, one after the other."""
    for number in range(first, last + 1):
        await cluster.write(leader, b"%d" % number)


def restored(cluster: Scenario, name: str) -> list[int]:
    """The snapshot indexes from which this server was restored since its last start."""
    machine = cluster.lives[name][-1]
    assert isinstance(machine, SavedJournal)
    return machine.restored


async def test_each_server_compacts_its_log(autojump_clock: object) -> None:
    """Each server takes snapshots independently and compacts its log after them (paper 7) (S7)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        await write(cluster, leader, 1, 100)
        await cluster.converged()
        for name in cluster.ids:
            taken = cluster.seen(name, SnapshotTaken)
            assert len(taken) >= 4
            statistics = cluster.nodes[name].statistics()
            assert statistics.first_index == statistics.snapshots.index - SMALL.trailing_entries + 1 > 50
            assert cluster.seen(name, LogShortened)[-1].first_index == statistics.first_index
            assert [earlier.index < later.index for earlier, later in pairwise(taken)].count(False) == 0


@pytest.mark.soak
async def test_lagging_follower_gets_one_snapshot(autojump_clock: object) -> None:
    """A follower whose next entry was compacted gets one snapshot, and after that entries from the log (N7)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        await write(cluster, leader, 1, 10)
        lagging = cluster.others(leader)[0]
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 90)
        await cluster.start(lagging)
        await write(cluster, leader, 91, 100)
        await cluster.converged()
        assert len(cluster.seen(lagging, SnapshotInstalled)) == 1
        assert cluster.commands(lagging) == [b"%d" % number for number in range(1, 101)]
        await write(cluster, leader, 101, 190)
        await cluster.converged()
        assert len(cluster.seen(lagging, SnapshotInstalled)) == 1


async def test_slightly_lagging_follower_gets_no_snapshot(autojump_clock: object) -> None:
    """A follower that is behind by less than the trailing entries needs no snapshot (N7)."""
    async with running_scenario(snapshots=attrs.evolve(SMALL, trailing_entries=40)) as cluster:
        leader = await cluster.elected()
        lagging = cluster.others(leader)[0]
        await write(cluster, leader, 1, 10)
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 40)
        await cluster.start(lagging)
        await cluster.converged()
        assert cluster.seen(lagging, SnapshotInstalled) == []


@pytest.mark.soak
async def test_empty_follower_gets_a_snapshot(autojump_clock: object) -> None:
    """A server with an empty log is brought up to date by a snapshot (paper 7)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        late = cluster.others(leader)[0]
        cluster.partition([late], cluster.others(cluster.nodes[late]))
        await write(cluster, leader, 1, 90)
        await trio.sleep(AWAY)
        await cluster.converged()
        assert len(cluster.seen(late, SnapshotInstalled)) == 1
        assert cluster.commands(late) == [b"%d" % number for number in range(1, 91)]


@pytest.mark.soak
async def test_conflicting_log_is_discarded(autojump_clock: object) -> None:
    """A follower whose log conflicts with a snapshot discards its entire log (paper 7) (N1)."""
    async with running_scenario(5, snapshots=SMALL) as cluster:
        old = await cluster.elected()
        await write(cluster, old, 1, 10)
        companion = cluster.others(old)[0]
        rest = [name for name in cluster.ids if name not in (old.node_id, companion)]
        cluster.partition([old.node_id, companion], rest)
        for number in range(100):
            old.submit_nowait(b"lost %d" % number)
        await trio.sleep(0.2)
        leader = await cluster.elected(*rest)
        await write(cluster, leader, 11, 60)
        await trio.sleep(AWAY)
        await cluster.converged()
        for name in (str(old.node_id), companion):
            installed = cluster.seen(name, SnapshotInstalled)
            assert [event.kept_log for event in installed] == [False]
            assert cluster.commands(name) == [b"%d" % number for number in range(1, 61)]


@pytest.mark.soak
async def test_slow_transfer_delays_nothing(autojump_clock: object) -> None:
    """A slow snapshot transfer delays neither heartbeats nor replication to other followers (W4, K1)."""
    slow = attrs.evolve(SMALL, bytes_per_second=200)
    async with running_scenario(snapshots=slow) as cluster:
        leader = await cluster.elected()
        lagging, other = cluster.others(leader)
        await write(cluster, leader, 1, 10)
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 200)
        beats: dict[str, list[float]] = {lagging: [], other: []}

        def note(sender: str, receiver: str, message: Message) -> None:
            if isinstance(message, Heartbeat):
                beats[receiver].append(trio.current_time())

        await cluster.start(lagging)
        await cluster.until(lambda: cluster.seen(lagging, SnapshotReceiving))
        cluster.checker.watchers.append(note)
        began, term = trio.current_time(), leader.term
        await write(cluster, leader, 201, 230)
        assert trio.current_time() - began < 1.0
        await cluster.until(lambda: cluster.seen(lagging, SnapshotInstalled), within=120)
        assert trio.current_time() - began > 5
        for times in beats.values():
            assert max(later - earlier for earlier, later in pairwise(times)) <= 2 * TIMEOUTS.heartbeat_interval + 0.05
        assert (leader.role, leader.term) == ("leader", term)


@pytest.mark.soak
@pytest.mark.parametrize("stall_timeout", [0.6, 1.0, 10.0])
async def test_slow_transfer_that_the_quorum_needs(autojump_clock: object, stall_timeout: float) -> None:
    """The pace of a transfer is no stall (R14).  Otherwise each new leader would begin again, and none would finish."""
    timeouts = trio_raft.Timeouts(
        heartbeat_timeout=0.3, disk_stall_timeout=0.3, request_timeout=0.6, replication_stall_timeout=stall_timeout
    )
    async with running_scenario(snapshots=attrs.evolve(SMALL, bytes_per_second=60), timeouts=timeouts) as cluster:
        leader = await cluster.elected()
        lagging, other = cluster.others(leader)
        await cluster.kill(lagging)
        await trio.sleep(AWAY)
        last = 200
        await write(cluster, leader, 1, last)
        await cluster.start(lagging)
        await cluster.until(lambda: cluster.seen(lagging, SnapshotReceiving))
        await cluster.kill(other)
        began, term = trio.current_time(), leader.term
        await write(cluster, leader, last + 1, last + 1)
        assert trio.current_time() - began > 10
        assert (leader.role, leader.term) == ("leader", term)


@pytest.mark.soak
async def test_slow_restore_delays_nothing(autojump_clock: object) -> None:
    """A follower whose state machine takes long to restore still acknowledges entries (K1, R14)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        lagging, other = cluster.others(leader)
        await write(cluster, leader, 1, 10)
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 90)
        await cluster.start(lagging)
        cluster.workers[lagging].stall(math.inf, Worker.RESTORE)
        await cluster.until(lambda: cluster.seen(lagging, SnapshotInstalled))
        # Now the restoring follower is needed for a majority.
        await cluster.kill(other)
        for number in range(91, 96):
            await (await leader.submit(b"%d" % number)).wait()
            await trio.sleep(extent(3, 12))
        assert cluster.nodes[lagging].statistics().snapshots.restoring
        assert leader.role == "leader"
        cluster.workers[lagging].mend()
        await cluster.start(other)
        await cluster.converged()
        assert cluster.commands(lagging) == [b"%d" % number for number in range(1, 96)]


async def test_conditions_during_a_restore(autojump_clock: object) -> None:
    """While a thread restores the state machine, no condition of ``wait_for`` looks at it; other waits go on (N3)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        lagging = cluster.others(leader)[0]
        await cluster.kill(lagging)
        await write(cluster, leader, 1, 90)
        await cluster.start(lagging)
        node = cluster.nodes[lagging]
        cluster.workers[lagging].stall(math.inf, Worker.RESTORE)
        looks: list[bool] = []

        def holds(node: Node) -> bool:
            looks.append(node.statistics().snapshots.restoring)
            return len(node.machine.commands) >= 90

        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.wait_for, holds)
            await cluster.until(lambda: cluster.seen(lagging, SnapshotInstalled))
            looks.clear()
            assert await node.wait_leader() == leader.node_id
            await write(cluster, leader, 91, 95)
            await trio.sleep(1)
            assert looks == []
            cluster.workers[lagging].mend()
        assert looks
        assert not any(looks)
        await cluster.converged()


@pytest.mark.soak
async def test_transfer_continues_under_another_leader(autojump_clock: object) -> None:
    """When a leader fails during a transfer, the next one continues at the bytes that had arrived (N3)."""
    slow = attrs.evolve(SMALL, bytes_per_second=200, threshold_entries=0)
    async with running_scenario(5, snapshots=slow) as cluster:
        leader = await cluster.elected()
        lagging = cluster.others(leader)[0]
        await write(cluster, leader, 1, 10)
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 200)
        await cluster.until(lambda: len({node.last_applied for node in cluster.running()}) == 1)
        for node in cluster.running():
            await node.snapshot()
        await cluster.start(lagging)
        await cluster.until(lambda: any(e.received > 500 for e in cluster.seen(lagging, SnapshotReceiving)))
        received = cluster.nodes[lagging].statistics().snapshots.receiving
        assert received is not None
        asked: list[int] = []

        def note(sender: str, receiver: str, message: Message) -> None:
            if isinstance(message, InstallSnapshot) and receiver == lagging and message.data:
                asked.append(message.offset)

        cluster.checker.watchers.append(note)
        await cluster.kill(str(leader.node_id))
        await cluster.until(lambda: cluster.seen(lagging, SnapshotInstalled), within=120)
        assert asked[0] >= received.done
        await cluster.start(str(leader.node_id))
        await cluster.converged()


async def test_restart_from_snapshot_and_log(autojump_clock: object) -> None:
    """A restarted server restores its snapshot and applies the entries after it, each once (S8)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        await write(cluster, leader, 1, 50)
        for life in range(extent(1, 3)):
            await cluster.restart(*cluster.ids)
            leader = await cluster.elected()
            await cluster.write(leader, b"again %d" % life)
            await cluster.converged()
            for name in cluster.ids:
                assert len(restored(cluster, name)) == 1
                assert cluster.commands(name)[:50] == [b"%d" % number for number in range(1, 51)]


@pytest.mark.slow
async def test_crash_during_an_install(autojump_clock: object) -> None:
    """A follower that crashes at any moment of an install is brought up to date after its restart (N8)."""
    for moment in extent([7, 35], range(0, 60, 7)):
        async with running_scenario(seed=moment, snapshots=SMALL) as cluster:
            leader = await cluster.elected()
            lagging = cluster.others(leader)[0]
            await write(cluster, leader, 1, 10)
            await cluster.kill(lagging)
            await write(cluster, leader, 11, 60)
            await cluster.start(lagging)
            await cluster.until(lambda: cluster.seen(lagging, SnapshotReceiving), step=0.0005)  # noqa: B023
            await trio.sleep(moment / 10_000)
            await cluster.restart(lagging)
            await cluster.converged()
            assert cluster.commands(lagging) == [b"%d" % number for number in range(1, 61)]


@pytest.mark.soak
async def test_unfinished_transfers_do_not_prevent_a_step_down(autojump_clock: object) -> None:
    """Snapshot transfers that never finish do not prevent the step-down after the stall timeout (R14, X1)."""
    async with running_scenario(snapshots=SMALL) as cluster:
        leader = await cluster.elected()
        lagging, other = cluster.others(leader)
        await write(cluster, leader, 1, 10)
        await cluster.kill(lagging)
        await write(cluster, leader, 11, 60)
        await cluster.start(lagging)
        # It accepts all data, and then has no room to give the snapshot its final name.
        cluster.disks[lagging].fail("rename", errno.ENOSPC, times=None)
        await cluster.until(lambda: cluster.seen(lagging, trio_raft.SnapshotFailed))
        await cluster.kill(other)
        ticket = await leader.submit(b"never")
        began = trio.current_time()
        try:
            await ticket.wait()
        except trio_raft.LeadershipLost:
            pass
        else:
            raise AssertionError("a majority cannot have it")
        stall_timeout = TIMEOUTS.replication_stall_timeout
        assert stall_timeout <= trio.current_time() - began < 2.5 * stall_timeout
        cluster.disks[lagging].mend()
        await cluster.start(other)
        await cluster.converged()
