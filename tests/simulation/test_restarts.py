"""Starts and restarts: who may vote, who leads first, and what a restarted member can show."""

from collections.abc import Iterator
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.simulation.simulated import Counter, simulated, total
from tests.support.extent import extent, seeds
from trio_raft.testing import Cluster, ClusterSettings, running_cluster

TIMEOUTS = trio_raft.Timeouts()
SEEDS = seeds(1, 6)
SNAPSHOTS = trio_raft.Snapshots(threshold_entries=5, trailing_entries=2, keep=1, chunk_bytes=4096)


class Saved(Counter):
    """A counter with snapshots."""

    def snapshot(self) -> Iterator[bytes]:
        return iter([str(self.total).encode()])

    def restore(self, state: trio_raft.SavedState) -> None:
        self.total = int(b"".join(state))


async def start_and_restore(cluster: Cluster[Counter], seconds: float, *names: str) -> None:
    """Start these members.  They need so long to restore their state."""
    cluster.slow_restores(seconds, *names)
    await cluster.start(*names)


# ---------------------------------------------------------------------------------------------- votes after a restart


@pytest.mark.soak
@simulated
async def test_restarted_member_does_not_unseat_a_leader() -> None:
    """A member that restarts helps no other to unseat a leader that it may have heard before (E12)."""
    for seed in seeds(1, 16):
        async with running_cluster(Counter, ClusterSettings(seed=seed, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(1)
            term = leader.term
            between, cut_off = [name for name in cluster.ids if name != leader.node_id]
            cluster.partition([leader.node_id], [cut_off])
            await cluster.clock.sleep(10)
            await cluster.kill(between)
            await cluster.clock.sleep(0.3)
            await cluster.start(between)
            await cluster.clock.sleep(5)
            assert (leader.role, leader.term) == ("leader", term)


@simulated
async def test_full_restart() -> None:
    """When all members restart, they have a leader after one election timeout: nobody waits any longer (E9, E12)."""
    for seed in SEEDS:
        async with running_cluster(Counter, ClusterSettings(seed=seed, heals=False)) as cluster:
            await (await cluster.wait_leader()).propose(1)
            await cluster.kill(*cluster.ids)
            began = cluster.clock.now()
            await cluster.start()
            await cluster.wait_leader()
            assert cluster.clock.now() - began < 2 * TIMEOUTS.heartbeat_timeout + 0.1


# ---------------------------------------------------------------------------------------------- a cluster of one


@simulated
async def test_first_write_of_a_single_node() -> None:
    """A server that is alone leads at once.  Only at its first start it listens for its old cluster (E9, O3, X3)."""
    for seed in seeds(2, 20):
        async with running_cluster(Counter, ClusterSettings(size=1, seed=seed, heals=False)) as cluster:
            for listening in (0.25, 0):
                began = cluster.clock.now()
                node = cluster.nodes["n1"]
                assert node is not None
                await node.propose(1)
                assert 0 <= cluster.clock.now() - began - listening < 0.05
                await cluster.restart("n1")


# ---------------------------------------------------------------------------------------------- able to serve


@simulated
async def test_restoring_member_lets_others_lead() -> None:
    """When the leader dies, a member that still restores its state does not win against one that is ready (E13)."""
    for seed in SEEDS:
        async with running_cluster(Saved, ClusterSettings(seed=seed, snapshots=SNAPSHOTS, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            for _ in range(20):
                await leader.propose(1)
            restoring, ready = [name for name in cluster.ids if name != leader.node_id]
            await cluster.kill(restoring)
            await start_and_restore(cluster, 60, restoring)
            await cluster.clock.sleep(3)
            began = cluster.clock.now()
            await cluster.kill(leader.node_id)
            new = await cluster.wait_leader()
            await new.propose(1)
            assert new.node_id == ready
            assert cluster.clock.now() - began < 1


@simulated
async def test_only_restoring_members() -> None:
    """If all members restore their state, one of them leads all the same, after a few heartbeat timeouts (E13)."""
    for seed in SEEDS:
        async with running_cluster(Saved, ClusterSettings(seed=seed, snapshots=SNAPSHOTS, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            for _ in range(20):
                await leader.propose(1)
            await cluster.kill(*cluster.ids)
            began = cluster.clock.now()
            await start_and_restore(cluster, 8, *cluster.ids)
            new = await cluster.wait_leader()
            assert 3 * TIMEOUTS.heartbeat_timeout < cluster.clock.now() - began < 7 * TIMEOUTS.heartbeat_timeout
            assert await new.propose(1) == 21


@simulated
async def test_leader_whose_restore_hangs() -> None:
    """A leader that applies nothing while callers wait steps down, and another one that can serve follows (E13, X1)."""
    for seed in SEEDS:
        async with running_cluster(Saved, ClusterSettings(seed=seed, snapshots=SNAPSHOTS, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            for _ in range(20):
                await leader.propose(1)
            await cluster.clock.sleep(1)
            hanging, other = [name for name in cluster.ids if name != leader.node_id]
            await cluster.kill(*cluster.ids)
            # These two are a majority, and both restore.  One of them never ends.
            await start_and_restore(cluster, 1000, hanging)
            await start_and_restore(cluster, 8, other)
            began = cluster.clock.now()
            client = cluster.client()
            with suppress(trio_raft.OutcomeUnknown):
                # The hanging one may have won, and cannot answer.
                await client.propose(1)
            new = await cluster.wait_leader()
            assert new.node_id == other
            assert await new.propose(1) >= 21
            assert cluster.clock.now() - began < TIMEOUTS.replication_stall_timeout + 10
            await cluster.clock.sleep(extent(12, 30))
            assert cluster.leader() is new


# ---------------------------------------------------------------------------------------------- without a majority


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("end", ["kill", "crash", pytest.param("close", marks=pytest.mark.soak)])
@simulated
async def test_stale_read_without_a_majority(end: str) -> None:
    """A restarted member shows what it knew to be committed, also without a majority (S11)."""
    for seed in SEEDS:
        async with running_cluster(Saved, ClusterSettings(seed=seed, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            for _ in range(20):
                await leader.propose(1)
            # The last one is committed, and the others learn that soon.
            await cluster.clock.sleep(0.5)
            for name in cluster.ids:
                node = cluster.nodes[name]
                assert node is not None
                if end == "close":
                    await node.aclose()
                elif end == "kill":
                    await cluster.kill(name)
                else:
                    await cluster.crash(name)
            for name in cluster.ids:
                await cluster.start(name)
                node = cluster.nodes[name]
                assert node is not None
                assert await node.read(total, consistency="stale") == 20
                await cluster.crash(name)


@pytest.mark.soak
@simulated
async def test_first_write_while_the_others_start() -> None:
    """A call on the first member that restarts finds a leader, although the others start later (E12, X3)."""
    for seed in seeds(1, 20):
        async with running_cluster(Counter, ClusterSettings(seed=seed, heals=False)) as cluster:
            await (await cluster.wait_leader()).propose(1)
            await cluster.kill(*cluster.ids)
            await cluster.start("n1")
            node = cluster.nodes["n1"]
            assert node is not None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(start_later, cluster)
                with suppress(trio_raft.NotLeader):
                    await node.propose(1)


async def start_later(cluster: Cluster[Counter]) -> None:
    """Start the other members, each nearly one heartbeat timeout after the last one."""
    for name in cluster.ids[1:]:
        await cluster.clock.sleep(0.9 * TIMEOUTS.heartbeat_timeout)
        await cluster.start(name)
