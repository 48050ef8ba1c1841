"""What urgent commands pass, what that costs the others, and what stays as it was (X15)."""

from itertools import product

import attrs
import pytest
import trio

from tests.support.extent import extent
from trio_raft import Limits, Rejected, Snapshots, StateMachine
from trio_raft._server.requests import leader_service
from trio_raft.testing import ClusterSettings, Latency, run, running_cluster

SLOW = 1.5
"""Seconds for a write to the follower's disk."""


@attrs.frozen
class Echo:
    size: int = 0
    """Of the result.  A negative one is rejected."""
    load: bytes = b""


class Echoes(StateMachine[Echo, bytes]):
    def __init__(self):
        self.count = 0

    def apply(self, entry):
        self.count += 1
        if entry.command.size < 0:
            raise Rejected("negative")
        return bytes(number % 251 for number in range(entry.command.size))


def in_cluster(scene, **limits):
    async def main():
        settings = ClusterSettings(max_clients=9, limits=Limits(**limits), snapshots=Snapshots(), heals=False)
        async with running_cluster(Echoes, settings) as cluster:
            leader = (await cluster.wait_leader()).node_id
            follower = next(each for each in cluster.ids if each != leader)
            healthy = cluster.workers[follower].latency
            await scene(cluster, leader, follower)
            cluster.workers[follower].latency = healthy

    run(main, seed=0)


def at_slow_follower(scene):
    async def outer(cluster, leader, follower):
        cluster.network.refuse(leader, source="app")
        async with cluster.open_client("app", members=[follower]) as client:
            await client.propose(Echo(), urgent=True)
            cluster.workers[follower].latency = Latency(SLOW)
            await scene(client, trio.current_time())

    in_cluster(outer)


@pytest.mark.parametrize("size", extent([200_000], [0, 10, leader_service.MAX_ERROR_BYTES - 6, 200_000]))
def test_a_result_of_any_size_passes_a_slow_follower(size):
    async def scene(client, began):
        assert await client.propose(Echo(size), urgent=True) == bytes(number % 251 for number in range(size))
        assert trio.current_time() - began < 0.5

    at_slow_follower(scene)


@pytest.mark.soak
def test_a_rejection_passes_a_slow_follower():
    async def scene(client, began):
        with pytest.raises(Rejected, match="negative"):
            await client.propose(Echo(-1), urgent=True)
        assert trio.current_time() - began < 0.5

    at_slow_follower(scene)


def test_many_late_commands_each_get_their_own_result():
    async def scene(client, began):
        async def echo(size):
            assert len(await client.propose(Echo(size), urgent=True)) == size

        async with trio.open_nursery() as nursery:
            for size in range(100):
                nursery.start_soon(echo, size)
        assert trio.current_time() - began < 0.5

    at_slow_follower(scene)


def test_a_leader_of_an_earlier_version_leaves_the_result_to_the_follower(monkeypatch):
    def decode_call(data):
        raise ValueError("there is no class OutcomeOf")

    async def scene(client, began):
        monkeypatch.setattr(leader_service, "decode_call", decode_call)
        assert await client.propose(Echo(2), urgent=True) == b"\0\1"
        assert trio.current_time() - began >= SLOW

    at_slow_follower(scene)


def test_an_urgent_session_of_a_member_returns_when_its_own_machine_has_the_command():
    async def scene(cluster, leader, follower):
        async with cluster.nodes[follower].session(urgent=True) as session:
            await session.open()
            cluster.workers[follower].latency = Latency(SLOW)
            await session.propose(Echo())
            assert cluster.machines[follower].count == 1

    in_cluster(scene)


@pytest.mark.soak
@pytest.mark.parametrize(("through_follower", "delay"), [*product([False, True], [0.001, 0.05])])
def test_bulk_writes_fill_a_slow_link_and_an_urgent_one_waits_a_second_at_most(delay, through_follower):
    size, rate = 4096, 40_000

    async def scene(cluster, leader, follower):
        async def write():
            while True:
                await usual.propose(Echo(load=bytes(size)))

        for other in set(cluster.ids) - {leader}:
            for link in (leader, other), (other, leader):
                cluster.network.set_bandwidth(*link, rate)
                cluster.network.set_delay(*link, delay)
        node = cluster.nodes[follower if through_follower else leader]
        async with node.session() as usual, node.session(urgent=True) as urgent, trio.open_nursery() as nursery:
            await urgent.open()
            for _ in range(100):
                nursery.start_soon(write)
            waits = []
            for _ in range(5):
                await trio.sleep(0.7)
                began = trio.current_time()
                await urgent.propose(Echo())
                waits.append(trio.current_time() - began)
            before = cluster.machines[leader].count
            await trio.sleep(5)
            assert (cluster.machines[leader].count - before) * size > 0.85 * 5 * rate
            assert max(waits) < (1.5 if through_follower else 1)  # There, it crosses two slow links.
            nursery.cancel_scope.cancel()

    in_cluster(scene, max_batch_bytes=size, pipeline_bytes=8 * size)
