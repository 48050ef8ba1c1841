"""No read shares a request or a round that left before it began, whichever way it takes (Q4)."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from tests.support.scenario import Journal, running_scenario
from tests.support.shortcuts import shorten_final_check

DELAY = 0.04


class LastWrite(Journal):
    def query(self, question: str) -> int:
        return self.applied[-1][0]


@pytest.fixture(autouse=True)
def short_final_check(monkeypatch):
    shorten_final_check(monkeypatch)


@asynccontextmanager
async def ways_to_read(cluster, node):
    """Each returns the index of the last write that it sees."""

    async def after_barrier():
        await node.barrier()
        return node.last_applied

    for other in cluster.others(node):
        cluster.network.refuse(other, source="client")  # Otherwise the client would move to the leader.
    async with cluster.open_client("client", members=[node.node_id]) as client:
        ways = {
            "client": partial(client.query, ""),
            "query": partial(node.query, ""),
            "read_index": node.read_index,
            "barrier": after_barrier,
        }
        if node.role != "leader":
            ways["lease"] = partial(node.query, "", consistency="lease")
        await client.query("")
        yield ways


async def overlap(ways, leader, *, writes):
    """Begin reads while earlier ones are under way.  Each must see the writes before it, and wait for a slow link."""

    async def check(way):
        began = trio.current_time()
        written = leader.machine.query("")
        assert await ways[way]() >= written, way
        assert trio.current_time() - began >= DELAY, way

    for way in ways:
        async with trio.open_nursery() as nursery:
            for pause in (0.005, 0.0005, 0):
                nursery.start_soon(check, way)
                await trio.sleep(pause)
                if writes and pause > 0.001:
                    await leader.propose(b"next")


@pytest.mark.parametrize("size", [3, 5])
async def test_a_read_on_a_follower_sees_the_write_since_the_last_request(autojump_clock, size):
    async with running_scenario(size, machine=LastWrite) as cluster:
        leader = await cluster.elected()
        await leader.propose(b"first")
        follower = cluster.others(leader)[-1]
        async with ways_to_read(cluster, cluster.nodes[follower]) as ways:
            cluster.network.set_delay(leader.node_id, follower, DELAY)
            await overlap(ways, leader, writes=True)


@pytest.mark.parametrize(("size", "role"), [(3, "leader"), (5, "leader"), (5, "follower")])
async def test_a_read_waits_for_a_majority_that_was_asked_after_it_began(autojump_clock, size, role):
    """Of five members, the leader and its one quick follower are no majority."""
    async with running_scenario(size, machine=LastWrite) as cluster:
        leader = await cluster.elected()
        await leader.propose(b"first")
        others = cluster.others(leader)
        async with ways_to_read(cluster, leader if role == "leader" else cluster.nodes[others[-1]]) as ways:
            for slow in others[:3]:
                cluster.network.set_delay(slow, leader.node_id, DELAY)
            await overlap(ways, leader, writes=False)
