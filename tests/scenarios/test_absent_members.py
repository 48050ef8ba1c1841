"""A member that is away is not called stalled, and a newcomer that is away keeps no place among the voters."""

from itertools import product

import attrs
import pytest
import trio

from tests.scenarios.test_membership import join, voters, wait_until
from tests.support.extent import extent
from tests.support.scenario import running_scenario
from trio_raft.events import ReplicationStalled

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("how", "new_leader"),
    extent(
        [("paused", True)],
        [*product(["down", "paused", "cut off"], [False, True])],
    ),
)
async def test_absence_is_no_stall(autojump_clock, how, new_leader):
    """Only the time counts in which a follower answers heartbeats (R15)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        away, other = (name for name in cluster.ids if name != leader.node_id)
        for seconds in extent([13.1], [13.1, 40.5]):
            if how == "down":
                await cluster.kill(away)
            elif how == "paused":
                cluster.pause(away)
            else:
                cluster.partition([away], [leader.node_id, other])
            await cluster.write(leader, b"missed")
            if new_leader:
                await leader.transfer_leadership(other)
                leader, other = cluster.nodes[other], leader.node_id
            await trio.sleep(seconds)
            cluster.repair()
            if how == "down":
                await cluster.start(away)
            cluster.workers[away].stall(2.0)
            await trio.sleep(12)
        assert [event for name in cluster.ids for event in cluster.seen(name, ReplicationStalled)] == []


@pytest.mark.soak
async def test_stall_between_absences_is_reported(autojump_clock):
    """The times add up in which a follower answers but stores nothing (R15)."""
    async with running_scenario(3) as cluster:
        leader = await cluster.elected()
        stalled = next(name for name in cluster.ids if name != leader.node_id)
        cluster.workers[stalled].stall(40.0)
        await cluster.write(leader, b"missed")
        for _ in range(3):
            await trio.sleep(5)
            cluster.pause(stalled)
            await trio.sleep(3)
            cluster.resume(stalled)
        assert [event.peer for event in cluster.seen(leader.node_id, ReplicationStalled)] == [stalled]
        await trio.sleep(20)


@pytest.mark.soak
@pytest.mark.parametrize("case", extent(["new leader", "named"], ["plain", "new leader", "named"]))
async def test_spare_takes_the_place_of_a_dead_newcomer(autojump_clock, case):
    """Unless an operator has named the newcomer as a voter (M4)."""
    async with running_scenario(4, start=False) as cluster:
        cluster.adjust_config = lambda config: attrs.evolve(config, admission="automatic")
        await cluster.start("n1", "n2", members=["n1", "n2"])
        leader = await cluster.elected()
        await cluster.write(leader, b"first")
        await join(cluster, "n3")
        await cluster.until(lambda: "n3" in leader.members, step=0.0001)
        await cluster.kill("n3")
        await trio.sleep(3)
        assert leader.members["n3"].role == "joining"
        if case == "new leader":
            await leader.transfer_leadership()
        if case == "named":
            with trio.move_on_after(1):
                await leader.add_member("n3", "n3:1")
        await join(cluster, "n4")
        await trio.sleep(extent(5, 10))
        assert voters(leader) == (["n1", "n2"] if case == "named" else ["n1", "n2", "n4"])
        await cluster.start("n3")
        await trio.sleep(extent(5, 10))
        third, spare = ("n3", "n4") if case == "named" else ("n4", "n3")
        assert voters(leader) == ["n1", "n2", third]
        await cluster.kill(third)
        await leader.remove_member(third)
        await wait_until(cluster, lambda: voters(leader) == ["n1", "n2", spare])


@pytest.mark.soak
async def test_removed_server_does_not_ask_to_join(autojump_clock):
    async with running_scenario(4, start=False) as cluster:
        await cluster.start("n1", "n2", "n3", members=["n1", "n2", "n3"])
        leader = await cluster.elected()
        await join(cluster, "n4")
        await trio.sleep(2)
        assert [each.code for each in (await leader.status()).problems] == ["joiner_waits"]
        await leader.add_member("n4", "n4:1")
        await leader.remove_member("n4")
        await cluster.stopped("n4")
        assert (await leader.status()).problems == ()
