"""Simulated clusters with snapshots, and with a state machine that does not support them."""

import errno
import random
from collections.abc import Iterator

import attrs
import pytest

import trio_raft
from tests.simulation.simulated import Counter, simulated, total
from tests.support.extent import extent, seeds
from trio_raft._runtime.environment import Worker
from trio_raft.testing import SIMULATION_LIMITS, Cluster, ClusterSettings, InvariantViolation, running_cluster
from trio_raft.testing._world.member import DIRECTORY

SMALL = ClusterSettings(
    snapshots=trio_raft.Snapshots(threshold_entries=5, trailing_entries=2, keep=1, chunk_bytes=64),
)

AWAY = 4.0
"""Seconds after which the log is no longer kept for a member that is not heard."""

SHORT_SEGMENTS = attrs.evolve(
    SIMULATION_LIMITS,
    max_command_bytes=1024,
    max_batch_bytes=1024,
    max_frame_body=8192,
    journal_batch_bytes=1024,
    segment_bytes=80 << 10,
)


class Remembered(Counter):
    """A counter with snapshots, which counts how often its state was restored."""

    restored = 0

    def snapshot(self) -> Iterator[bytes]:
        return iter([str(self.total).encode(), b" " * 200])

    def restore(self, state: trio_raft.SavedState) -> None:
        self.total = int(b"".join(state))
        self.restored += 1

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Remembered) and self.total == other.total

    __hash__ = None  # type: ignore[assignment]  # it changes


async def write(cluster: Cluster[Counter], times: int) -> None:
    client = cluster.client()
    for _ in range(times):
        await client.propose(1)


def files_of(cluster: Cluster[Counter], node_id: str) -> list[str]:
    return cluster.disks[node_id].list_directory(DIRECTORY)


def damage_newest_snapshot(cluster: Cluster[Counter], node_id: str) -> None:
    [name] = [name for name in files_of(cluster, node_id) if name.endswith(".snapshot")]
    cluster.disks[node_id].flip_bit(DIRECTORY / name, position=100)


def installed(cluster: Cluster[Counter], node_id: str) -> int:
    life = cluster.members[node_id].life
    assert life is not None
    assert life.server is not None
    return life.server.snapshots.installed


async def follower_of(cluster: Cluster[Counter]) -> str:
    leader = await cluster.wait_leader()
    return next(node_id for node_id in cluster.ids if node_id != leader.node_id)


@pytest.mark.soak
@simulated
async def test_member_that_was_left_behind_installs_a_snapshot() -> None:
    """A member whose missing entries were compacted gets a snapshot, and the rest from the log (N7, N8)."""
    async with running_cluster(Remembered, SMALL) as cluster:
        await write(cluster, 3)
        follower = await follower_of(cluster)
        await cluster.crash(follower)
        await write(cluster, 30)
        await cluster.clock.sleep(AWAY)
        await cluster.start(follower)
        machine = cluster.machines[follower]
        assert isinstance(machine, Remembered)
        await cluster.until(lambda: machine.total == 33, "the member has caught up")
        assert installed(cluster, follower) == 1
        await write(cluster, 10)
        await cluster.until(lambda: machine.total == 43, "the member goes on")
        assert machine.restored == 1
        assert installed(cluster, follower) == 1


@pytest.mark.soak
@pytest.mark.parametrize(("missed", "installs"), extent([(2, 0), (8, 1)], [(2, 0), (8, 1), (9, 1), (30, 1)]))
@simulated
async def test_how_much_a_member_has_to_miss(missed: int, installs: int) -> None:
    """A member that missed the threshold plus the trailing entries needs a snapshot; one that missed less does not."""
    async with running_cluster(Remembered, SMALL) as cluster:
        await write(cluster, 4)
        follower = await follower_of(cluster)
        await cluster.clock.sleep(1.0)
        await cluster.crash(follower)
        await write(cluster, missed)
        await cluster.clock.sleep(AWAY)
        await cluster.start(follower)
        machine = cluster.machines[follower]
        assert isinstance(machine, Remembered)
        await cluster.until(lambda: machine.total == 4 + missed, "the member has caught up")
        assert installed(cluster, follower) == installs


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 5))
@simulated
async def test_dozen_commands_behind_a_cut(seed: int) -> None:
    """After the number of commands that docs/limits.md names, a member that was cut off needs a snapshot."""
    async with running_cluster(Remembered, SMALL, seed=seed) as cluster:
        await write(cluster, 1)
        follower = await follower_of(cluster)
        cluster.partition([follower])
        await write(cluster, 12)
        await cluster.clock.sleep(AWAY)
        cluster.heal()
        machine = cluster.machines[follower]
        assert isinstance(machine, Remembered)
        await cluster.until(lambda: machine.total == 13, "the member has caught up")
        assert installed(cluster, follower) == 1


class Drawn(Remembered):
    """A state machine whose state depends on more than its commands."""

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        self.total += random.randrange(1 << 30)
        return 0


class Unsorted(Remembered):
    """A state machine whose state depends on the order of a set, which is the same in the whole process."""

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        self.total += int("".join({str(number) for number in range(9)}))
        return self.total


@simulated
async def test_replicas_that_drift_apart_are_found_by_their_snapshots() -> None:
    """Random numbers in a state are found when snapshots are compared, with the default settings, too."""
    for settings in (SMALL, ClusterSettings()):
        with pytest.raises(InvariantViolation, match="The same commands lead to the same state"):
            async with running_cluster(Drawn, settings) as cluster:
                await write(cluster, 12)
    async with running_cluster(Unsorted, SMALL) as cluster:
        await write(cluster, 12)


@simulated
async def test_restart_begins_with_the_newest_snapshot() -> None:
    """After a power failure of all members, the newest snapshot and the log are found (S7, S8)."""
    async with running_cluster(Remembered, SMALL) as cluster:
        await write(cluster, 20)
        await cluster.restart(*cluster.ids)
        assert await cluster.client().read(total) == 20
        assert [machine.restored for machine in cluster.machines.values()] == [1, 1, 1]


@simulated
async def test_machine_without_snapshots_keeps_its_log() -> None:
    """Without ``snapshot`` in the state machine the log is never compacted."""
    async with running_cluster(Counter, SMALL) as cluster:
        await write(cluster, 20)
        await cluster.restart(*cluster.ids)
        assert await cluster.client().read(total) == 20
        assert [server.state.log.base_index for server in cluster.servers()] == [0, 0, 0]


@simulated
async def test_snapshot_that_cannot_be_written_stops_nobody() -> None:
    """A disk that cannot store snapshots affects nothing else (S7)."""
    async with running_cluster(Remembered, SMALL) as cluster:
        leader = await cluster.wait_leader()
        cluster.disks[leader.node_id].fail("write", errno.EIO, times=None, prefix="snapshot")
        await write(cluster, 20)
        assert await cluster.client().read(total) == 20
        names = cluster.disks[leader.node_id].list_directory(DIRECTORY)
        assert [name for name in names if name.startswith("snapshot")] == []


@simulated
async def test_damaged_snapshot_is_passed_over_where_the_log_reaches() -> None:
    """A member ignores its damaged newest snapshot if the log still covers it (S7, N4)."""
    async with running_cluster(Remembered, SMALL) as cluster:
        await write(cluster, 30)
        follower = await follower_of(cluster)
        # Until it has applied all, and the removal of the older snapshot is durable.
        await cluster.clock.sleep(0.5)
        await cluster.crash(follower)
        damage_newest_snapshot(cluster, follower)
        await cluster.start(follower)
        machine = cluster.machines[follower]
        assert isinstance(machine, Remembered)
        await cluster.until(lambda: machine.total == 30, "it has read its whole log")
        assert machine.restored == 0


@simulated
async def test_damaged_snapshot_is_refused_where_the_log_was_cut() -> None:
    """A member with a damaged snapshot refuses to start if the log does not cover it any more (N4)."""
    async with running_cluster(Remembered, attrs.evolve(SMALL, limits=SHORT_SEGMENTS, heals=False)) as cluster:
        client, follower = cluster.client(), await follower_of(cluster)
        # At least one sector for each write, until a segment is full.
        while "log-0000000000000001.segment" in files_of(cluster, follower):
            await client.propose(1)
        # Until the removal of the segment is durable.
        await cluster.clock.sleep(0.1)
        await cluster.crash(follower)
        damage_newest_snapshot(cluster, follower)
        await cluster.start(follower)
        assert isinstance(cluster.failures[follower], trio_raft.SnapshotCorrupt)


@pytest.mark.soak
@simulated
async def test_slow_restore_delays_no_heartbeat() -> None:
    """A slow restore does not delay heartbeats, and causes no election (K1)."""
    async with running_cluster(Remembered, SMALL) as cluster:
        await write(cluster, 3)
        follower = await follower_of(cluster)
        await cluster.crash(follower)
        await write(cluster, 30)
        await cluster.clock.sleep(AWAY)
        leader = await cluster.wait_leader()
        await cluster.start(follower)
        cluster.workers[follower].stall(20.0, Worker.RESTORE)
        await cluster.until(lambda: installed(cluster, follower) == 1, "the snapshot is installed")
        await cluster.clock.sleep(15.0)
        assert cluster.machines[follower].total == 0
        assert (await cluster.wait_leader()).term == leader.term


@simulated
async def test_leader_whose_disk_fails_during_a_snapshot() -> None:
    """A leader whose disk fails stops leading at once, although it still has to remove an unfinished snapshot (S2)."""
    async with running_cluster(Remembered) as cluster:
        leader = await cluster.wait_leader()
        client = cluster.client()
        cluster.workers[leader.node_id].stall(5.0, Worker.SNAPSHOT)
        for number in range(1, 9):
            await client.propose(number)
        cluster.disks[leader.node_id].fail("write", errno.EIO)
        leader.submit_nowait(9)
        await cluster.until(lambda: leader.role != "leader", "the leader has stopped leading", within=0.1)
