"""``trio-raft status`` waits a moment for a lone server's election, and for no other."""

import math

import pytest
import trio

from tests.scenarios.test_paused_writes import First
from trio_raft._control.requests import Request
from trio_raft._runtime.environment import Worker


async def health_and_seconds(node):
    began = trio.current_time()
    status = await Request(node, *[None] * 6).status()
    return status["health"], trio.current_time() - began


async def test_a_lone_server_is_healthy_at_once(raft_cluster):
    async with raft_cluster(First, size=1) as cluster:
        node = cluster.nodes["n1"]
        assert (await node.status()).health == "unavailable"
        health, _ = await health_and_seconds(node)
        assert health == "healthy"


@pytest.mark.parametrize(("size", "longest"), [(1, 1.5), (3, 0.1)])
async def test_a_server_that_cannot_lead_still_answers_in_time(raft_cluster, size, longest):
    async with raft_cluster(First, size=size) as cluster:
        cluster.workers["n1"].stall(math.inf, Worker.JOURNAL)
        health, seconds = await health_and_seconds(cluster.nodes["n1"])
        assert health == "unavailable"
        assert seconds <= longest
