"""A new member, for which the leader takes a snapshot, still gets the results of its first commands (V2)."""

from contextlib import asynccontextmanager

import trio

import trio_raft
from tests.replicated.deploys import OLD, make_past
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


async def test_its_commands_leave_although_no_snapshot_comes(raft_cluster):
    async with raft_cluster(OLD, FEW_SNAPSHOTS, size=1) as cluster, busy_leader(cluster, 20) as leader:
        node = await add_empty_member(cluster, leader)
        with trio.fail_after(8):
            await node.submit(OLD.book("Dan", 20, 21))
        await trio.sleep(1)
        assert node.last_applied == 0
        assert await leader.query(OLD.show()) == (["Ann", "Cat", "Dan"], 10)


async def test_its_sessions_do_not_wait(raft_cluster):
    async with raft_cluster(OLD, FEW_SNAPSHOTS, size=1) as cluster, busy_leader(cluster, 3) as leader:
        node = await add_empty_member(cluster, leader)
        before = leader.last_applied
        async with node.session() as session, trio.open_nursery() as nursery:
            nursery.start_soon(session.propose, OLD.pay(1))
            await leader.wait_applied(before + 1)
            assert node.last_applied == 0
        assert await node.query(OLD.show()) == (["Ann", "Cat"], 11)
