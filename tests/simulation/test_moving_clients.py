"""A client that leaves a slow follower for a new leader keeps renewing, and still gets there (X15)."""

from contextlib import asynccontextmanager

import pytest
import trio

from trio_raft import Snapshots, StateMachine, Timeouts
from trio_raft.testing import ClusterSettings, Latency, run, running_cluster

BEFORE_MOVE, AT_END_OF_MOVE, AFTER_MOVE = -3, -2, -1
URGENT = range(80)
"""Commands, ten in a second.  At a slow follower, some are always under way."""


class Numbers(StateMachine[int, None]):
    def __init__(self):
        self.applied = []

    def apply(self, entry):
        self.applied.append(entry.command)


@asynccontextmanager
async def before_move(*, disk_seconds, has_urgent_session=True, **timeouts):
    """Yields the cluster, a slow follower, and its client, which learns of the new leader with the next beat."""
    settings = ClusterSettings(max_clients=9, snapshots=Snapshots(), timeouts=Timeouts(**timeouts), heals=False)
    async with running_cluster(Numbers, settings) as cluster:
        leader = await cluster.wait_leader()
        follower, successor = sorted(set(cluster.ids) - {leader.node_id})
        cluster.network.refuse(leader.node_id, source="app")
        async with cluster.open_client("app", members=[follower]) as client:
            await client.propose(-5)
            await client.propose(-4, urgent=has_urgent_session)
            disk = cluster.workers[follower]
            healthy, disk.latency = disk.latency, Latency(disk_seconds)
            await leader.transfer_leadership(successor)
            yield cluster, follower, client
            disk.latency = healthy


def seconds_of_commands(**scene):
    seconds = {}

    async def propose(client, *numbers):
        for number in numbers:
            began = trio.current_time()
            await client.propose(number, urgent=number in URGENT)
            seconds[number] = trio.current_time() - began

    async def main():
        async with before_move(**scene) as (cluster, _, client):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(propose, client, BEFORE_MOVE, AT_END_OF_MOVE)
                for number in URGENT:
                    await trio.sleep(0.1)
                    nursery.start_soon(propose, client, number)
                await propose(client, AFTER_MOVE)
            leader = await cluster.wait_leader()
            assert sorted(leader.machine.applied) == list(range(-5, URGENT.stop))

    run(main, seed=0)
    return seconds


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("disk_seconds", [1.0, 1.9, 15], ids=["slow", "slower", "hung"])
def test_urgent_commands_do_not_wait_for_the_move(disk_seconds):
    seconds = seconds_of_commands(disk_seconds=disk_seconds)
    assert seconds[BEFORE_MOVE] > 1
    assert max(seconds[number] for number in URGENT) < 0.5
    assert seconds[AT_END_OF_MOVE] < 0.5
    assert seconds[AFTER_MOVE] < 0.1


def test_urgent_replies_do_not_keep_a_client_at_a_member_that_answers_nothing_else():
    """The timeout counts from the last reply to a call before the move, which begins with the member's next beat."""
    seconds = seconds_of_commands(disk_seconds=4.5, disk_stall_timeout=5)
    assert 0 < seconds[BEFORE_MOVE] - Timeouts().request_timeout < Timeouts().heartbeat_timeout
    assert seconds[AFTER_MOVE] < 0.1


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("trouble", "most_seconds"), [("opens its session", 0.1), ("is lost", 0.7)])
def test_a_move_does_not_wait_long_for_an_urgent_command(trouble, most_seconds):
    async def propose_urgent(cluster, follower, client):
        await trio.sleep(1.9)
        if trouble == "is lost":
            cluster.network.cut("app", follower)
        await client.propose(0, urgent=True)

    async def main():
        async with before_move(disk_seconds=0.7, has_urgent_session=trouble == "is lost") as (
            cluster,
            follower,
            client,
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(propose_urgent, cluster, follower, client)
                await client.propose(BEFORE_MOVE)
                answered_at = trio.current_time()
            assert 0 < trio.current_time() - answered_at < most_seconds

    run(main, seed=0)
