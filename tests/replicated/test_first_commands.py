"""A new member, for which the leader takes a snapshot, still gets the results of its first commands (V2)."""

from contextlib import asynccontextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.replicated.deploys import OLD, make_past
from tests.support.extent import extent
from trio_raft._runtime.environment import Worker
from trio_raft.testing import ClusterSettings

FEW_SNAPSHOTS = ClusterSettings(snapshots=trio_raft.Snapshots())


@asynccontextmanager
async def busy_leader(cluster, seconds):
    """It can take the next snapshot only after so many seconds, because it still writes an earlier one."""
    leader = await cluster.wait_leader()
    await leader.barrier()
    cluster.workers[leader.node_id].stall(seconds, Worker.SNAPSHOT)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leader.snapshot)
        await trio.sleep(0.1)
        await make_past(leader)
        yield leader


async def add_empty_member(cluster, leader):
    new = await cluster.start_new()
    await leader.add_member(new, f"{new}:1", voter=False)
    return cluster.nodes[new]


async def test_a_new_member_writes_at_once(raft_cluster):
    async with raft_cluster(OLD, FEW_SNAPSHOTS, size=1) as cluster, busy_leader(cluster, 2) as leader:
        node = await add_empty_member(cluster, leader)
        await node.read_index()
        assert node.last_applied == 0
        tickets = [await node.submit(OLD.book("Dan", day, day + 1)) for day in (20, 30, 40)]
        assert [await ticket.wait() for ticket in tickets] == [3, 4, 5]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seconds", [12, pytest.param(extent(11 * 60, 15 * 60), marks=pytest.mark.slow)])
async def test_its_first_write_gets_its_result_however_long_the_snapshot_takes(raft_cluster, seconds):
    calm = trio_raft.Timeouts(heartbeat_timeout=10, election_timeout=10)
    settings = attrs.evolve(FEW_SNAPSHOTS, time_limit=3600, timeouts=calm if seconds > 60 else trio_raft.Timeouts())
    async with raft_cluster(OLD, settings, size=1) as cluster, busy_leader(cluster, seconds) as leader:
        node = await add_empty_member(cluster, leader)
        assert await node.propose(OLD.book("Dan", 20, 21)) == 3


async def test_its_sessions_do_not_wait(raft_cluster):
    async with raft_cluster(OLD, FEW_SNAPSHOTS, size=1) as cluster, busy_leader(cluster, 3) as leader:
        node = await add_empty_member(cluster, leader)
        before = leader.last_applied
        async with node.session() as session, trio.open_nursery() as nursery:
            nursery.start_soon(session.propose, OLD.pay(1))
            await leader.wait_applied(before + 1)
            assert node.last_applied == 0
        assert await node.query(OLD.show()) == (["Ann", "Cat"], 11)
