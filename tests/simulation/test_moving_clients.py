"""A client that leaves a slow follower for a new leader keeps renewing, and still gets there (X15)."""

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


def seconds_of_commands(*, disk_seconds, **timeouts):
    seconds = {}

    async def propose(client, *numbers):
        for number in numbers:
            began = trio.current_time()
            await client.propose(number, urgent=number in URGENT)
            seconds[number] = trio.current_time() - began

    async def main():
        settings = ClusterSettings(max_clients=9, snapshots=Snapshots(), timeouts=Timeouts(**timeouts), heals=False)
        async with running_cluster(Numbers, settings) as cluster:
            leader = await cluster.wait_leader()
            follower, successor = sorted(set(cluster.ids) - {leader.node_id})
            cluster.network.refuse(leader.node_id, source="app")
            async with cluster.open_client("app", members=[follower]) as client:
                await client.propose(-5)  # These two open the sessions.
                await client.propose(-4, urgent=True)
                disk = cluster.workers[follower]
                healthy, disk.latency = disk.latency, Latency(disk_seconds)
                await leader.transfer_leadership(successor)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(propose, client, BEFORE_MOVE, AT_END_OF_MOVE)
                    for number in URGENT:
                        await trio.sleep(0.1)
                        nursery.start_soon(propose, client, number)
                    await propose(client, AFTER_MOVE)
                disk.latency = healthy
            assert sorted(cluster.machines[successor].applied) == list(range(-5, URGENT.stop))

    run(main, seed=0)
    return seconds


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
