"""On a link that cannot carry one request for each call, calls share requests, and heartbeats still get through."""

import pytest
import trio

from tests.simulation.test_overlapping_writes import LIMITS, Sink, durations
from trio_raft.testing import ClusterSettings, Latency, run, running_cluster

SETTINGS = ClusterSettings(link=Latency(0.001), limits=LIMITS, heals=False)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("way", "bytes_per_second", "gap"), [("write", 3000, 0.02), ("read", 2000, 0.01), ("follower's read", 1500, 0.02)]
)
def test_headers_of_small_requests_do_not_depose_the_leader(way, bytes_per_second, gap):
    async def main():
        async with running_cluster(Sink, SETTINGS) as cluster:
            leader = await cluster.wait_leader()
            followers = [node for node in cluster.nodes.values() if node is not leader]
            await followers[0].propose(b"first")
            await trio.sleep(0.3)
            term = leader.term
            for follower in followers:
                cluster.network.set_bandwidth(leader.node_id, follower.node_id, bytes_per_second)
            call = {
                "write": leader.propose,
                "read": lambda _: leader.read_index(),
                "follower's read": lambda _: followers[0].read_index(),
            }[way]
            longest = max(await durations(call, writes=round(2 / gap), gap=gap))
            assert leader.term == term
            assert longest < 0.6

    run(main, seed=1)
