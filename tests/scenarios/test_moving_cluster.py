"""Clients follow a cluster whose voters are all replaced, and a change costs each client one heartbeat at most."""

from contextlib import suppress

import attrs
import pytest
import trio

from trio_raft import Limits, OutcomeUnknown, Removed, Replicated, Snapshots, command
from trio_raft._types.messages import ClientReply
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, running_cluster

SETTINGS = ClusterSettings(snapshots=Snapshots(), limits=Limits(), max_clients=4, heals=False)


class Tally(Replicated):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


def watch_beats(cluster):
    """Return a list that collects the sender and the listed voters of each heartbeat to a client."""
    beats = []

    def note(sender, _receiver, message):
        if isinstance(message, ClientReply) and message.is_beat:
            beats.append((sender, set(message.members)))

    cluster.checker.watchers.append(note)
    return beats


async def next_beat(beats):
    beats.clear()
    while not beats:  # noqa: ASYNC110
        await trio.sleep(0.01)


async def replace_all_voters(cluster):
    """Move the cluster just after a heartbeat to its client, and stop the old members before the next one is due."""
    leader = await cluster.wait_leader()
    old = cluster.ids
    new = [await cluster.start_new() for _ in old]
    for name in new:
        await leader.add_member(name, f"{name}:1", voter=False)
    for name in old:
        cluster.expect_failure(name, Removed)
    await trio.sleep(1)
    await next_beat(watch_beats(cluster))
    with suppress(OutcomeUnknown, trio.ClosedResourceError):  # The leader stops as soon as it is removed.
        await leader.change_members({name: f"{name}:1" for name in new})
    await cluster.until(lambda: all(each.node_id in new for each in cluster.servers()), "the end of the old members")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("size", [1, 3])
async def test_client_follows(autojump_clock, size):
    async with running_cluster(Tally, attrs.evolve(SETTINGS, size=size)) as cluster, cluster.open_client() as client:
        assert await client.propose(Tally.add()) == 1
        await replace_all_voters(cluster)
        assert await client.propose(Tally.add()) == 2


@pytest.mark.soak
@pytest.mark.parametrize("size", [1, 3])
async def test_store_follows_and_keeps_its_lock(autojump_clock, size):
    async with (
        running_cluster(StoreMachine, attrs.evolve(SETTINGS, size=size)) as cluster,
        cluster.open_client() as client,
        use_store(client) as store,
        store.lock("job"),
    ):
        assert await store.add("count", 1) == 1
        await replace_all_voters(cluster)
        assert await store.add("count", 1) == 2


@pytest.mark.soak
async def test_follower_names_a_new_voter_at_once(autojump_clock):
    async with running_cluster(Tally, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        follower = next(name for name in cluster.ids if name != leader.node_id)
        new = await cluster.start_new()
        await leader.add_member(new, f"{new}:1", voter=False)
        async with cluster.open_client("app", members=[follower]):
            cluster.network.set_delay("app", leader.node_id, 60)  # So the client stays with the follower.
            beats = watch_beats(cluster)
            await trio.sleep(1)
            await next_beat(beats)
            await leader.add_member(new, f"{new}:1")
            assert (follower, set(cluster.ids)) in beats


@pytest.mark.soak
async def test_changes_of_the_members_do_not_flood_clients(autojump_clock):
    async def count_beats(seconds):
        await next_beat(beats)
        beats.clear()
        await trio.sleep(seconds)
        return len(beats)

    async with running_cluster(Tally, SETTINGS) as cluster, cluster.open_client():
        leader = await cluster.wait_leader()
        learners = [await cluster.start_new() for _ in range(3)]
        await trio.sleep(1)
        beats = watch_beats(cluster)
        usual = await count_beats(3)
        beats.clear()
        with trio.move_on_after(3):
            for name in learners:
                await leader.add_member(name, f"{name}:1", voter=False)
            await trio.sleep_forever()
        assert len(beats) <= usual + 1 + len(learners)
        assert await count_beats(3) == usual
