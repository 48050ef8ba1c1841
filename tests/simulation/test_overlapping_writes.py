"""Writes that overlap do not wait for each other's round trips, and what is in flight stays bounded."""

import attrs
import pytest
import trio

import trio_raft
from trio_raft.testing import SIMULATION_LIMITS, ClusterSettings, Latency, run, running_cluster

ROUND_TRIP = 0.04

LIMITS = attrs.evolve(SIMULATION_LIMITS, pipeline_requests=trio_raft.Limits().pipeline_requests)

DISTANT = ClusterSettings(link=Latency(ROUND_TRIP / 2), limits=LIMITS, max_clients=1, heals=False)


class Sink(trio_raft.StateMachine[bytes, None]):
    def apply(self, entry):
        pass


async def durations(propose, *, writes, gap, command=b"x"):
    """Of writes that begin one after the other, whether or not earlier ones have ended."""
    found = []

    async def write():
        began = trio.current_time()
        await propose(command)
        found.append(trio.current_time() - began)

    async with trio.open_nursery() as nursery:
        for _ in range(writes):
            nursery.start_soon(write)
            await trio.sleep(gap)
    return found


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(("way", "round_trips"), [("leader", 1), ("follower", 2), ("client", 2)])
def test_write_beside_others_takes_as_long_as_a_lone_one(way, round_trips):
    """With the default limits, none of 500 writes per second waits for the reply to an earlier one (R10)."""

    async def main():
        async with running_cluster(Sink, DISTANT) as cluster:
            leader = await cluster.wait_leader()
            follower = next(node for node in cluster.nodes.values() if node is not leader)
            async with cluster.open_client(members=[leader.node_id]) as client:
                caller = {"leader": leader, "follower": follower, "client": client}[way]
                await caller.propose(b"first")
                return await durations(caller.propose, writes=25, gap=0.002)

    assert max(run(main, seed=1)) < (round_trips + 0.1) * ROUND_TRIP


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("size", "requests"), [(1, 64), (2000, 8)])
def test_slow_disk_fills_the_window_and_breaks_no_connection(size, requests):
    """Small requests end at ``pipeline_requests``, and large ones at ``pipeline_bytes``.  None is sent twice (R10)."""
    settings = attrs.evolve(DISTANT, limits=attrs.evolve(LIMITS, pipeline_bytes=16_000))

    async def main():
        async with running_cluster(Sink, settings) as cluster:
            leader = await cluster.wait_leader()
            slow = next(name for name in cluster.nodes if name != leader.node_id)
            await leader.propose(b"first")
            await trio.sleep(1)
            before = leader.statistics().peers[slow]
            cluster.workers[slow].latency = Latency(0.4)
            await durations(leader.propose, writes=requests + 6, gap=0.002, command=bytes(size))
            assert leader.statistics().peers[slow].in_flight == requests
            last = leader.statistics().last_index
            await cluster.until(lambda: leader.statistics().peers[slow].match_index == last, "it has caught up")
            after = leader.statistics().peers[slow]
            assert after.entries_sent - before.entries_sent == requests + 6
            assert after.failures == before.failures

    run(main, seed=1)
