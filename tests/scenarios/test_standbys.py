"""An election uses connections that were open before the crowd came, and does not depend on them."""

from contextlib import AsyncExitStack

import pytest
import trio

from tests.scenarios.test_clients import running_stores
from tests.support.extent import extent
from tests.support.scenario import limits_with
from trio_raft._server.raft.core import peers
from trio_raft._types.messages import Purpose
from trio_raft.testing import Latency
from trio_raft.testing._world.network import MemoryListener


@pytest.fixture
def control_dials(monkeypatch):
    """Who has dialled whom for votes or heartbeats."""
    made = []
    dial = peers.dial

    async def noted(transport, address, handshake, *, receiver, purpose, **options):
        if purpose is Purpose.CONTROL:
            made.append((handshake.config.node_id, receiver))
        return await dial(transport, address, handshake, receiver=receiver, purpose=purpose, **options)

    monkeypatch.setattr(peers, "dial", noted)
    return made


async def next_leader(cluster, names, *, within):
    await cluster.until(lambda: any(cluster.nodes[name].role == "leader" for name in names), within=within)
    return next(cluster.nodes[name] for name in names if cluster.nodes[name].role == "leader")


@pytest.mark.soak
@pytest.mark.parametrize("late_by", extent([1], [1, 25]))
async def test_crowd_does_not_delay_a_late_election(autojump_clock, monkeypatch, late_by):
    """The members accept five connections a second, so each dial times out behind those of the clients (E15).

    The one that is paused has the shorter log, so the other must win, with a connection that has outlasted its rounds.
    """
    accept = MemoryListener.accept

    async def accept_slowly(listener):
        await trio.sleep(0.2)
        return await accept(listener)

    async with running_stores(max_clients=30) as cluster, AsyncExitStack() as crowd:
        leader = await cluster.elected()
        late, other = cluster.others(leader)
        for _ in range(30):
            await crowd.enter_async_context(cluster.open_client(members=[leader.node_id]))
        await trio.sleep(2)
        cluster.network.cut(leader.node_id, late)
        await cluster.write(leader, b"only two have this")
        with monkeypatch.context() as short_of_cpu:
            short_of_cpu.setattr(MemoryListener, "accept", accept_slowly)
            cluster.pause(late)
            await cluster.crash(leader.node_id)
            await trio.sleep(2 + late_by)
            cluster.resume(late)
            winner = await next_leader(cluster, [other], within=1.5)
            term = winner.term
            await trio.sleep(3)
            assert (winner.role, winner.term) == ("leader", term)
        cluster.heal()


@pytest.mark.soak
async def test_failover_dials_no_living_voter(autojump_clock, control_dials):
    """One connection carries the pre-vote, the vote and the heartbeats.  The next failover is as fast as the first."""
    async with running_stores(5) as cluster:
        living = list(cluster.ids)
        leader = await cluster.elected()
        for _ in range(2):
            await trio.sleep(7)
            control_dials.clear()
            living.remove(leader.node_id)
            await cluster.kill(leader.node_id)
            leader = await next_leader(cluster, living, within=0.3)
            await trio.sleep(0.001)
            # A voter whose answer was not needed any more, and had not arrived yet, is dialled for heartbeats.
            assert len([voter for _, voter in control_dials if voter in living]) <= len(living) - 3


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("trouble", extent(["forgotten", "moved"], ["forgotten", "half open", "restarted", "moved"]))
async def test_useless_standby_costs_at_most_a_heartbeat_interval(autojump_clock, trouble):
    """A candidate dials as well, and does not wait until its round is over (E15)."""
    async with running_stores() as cluster:
        leader = await cluster.elected()
        first, second = followers = cluster.others(leader)
        await trio.sleep(2)
        if trouble == "forgotten":
            cluster.network.forget_idle(first, second, 0.5)
        elif trouble == "half open":
            cluster.network.half_open(first, second)
        else:
            await cluster.crash(second)
            if trouble == "moved":
                cluster.members[second].address = "elsewhere:1"
            await cluster.start(second)
        await trio.sleep(2)
        await cluster.kill(leader.node_id)
        await cluster.elected(*followers, within=0.4)
        cluster.heal()


@pytest.mark.soak
async def test_slow_standby_still_elects(autojump_clock):
    """Each answer takes longer than a heartbeat interval, and no new connection succeeds."""
    async with running_stores(link=Latency(0.08)) as cluster:
        leader = await cluster.elected()
        followers = cluster.others(leader)
        await trio.sleep(7)
        for name in followers:
            cluster.network.refuse(name)
        await cluster.crash(leader.node_id)
        await next_leader(cluster, followers, within=8)
        cluster.heal()


@pytest.mark.soak
async def test_standbys_are_few_and_follow_the_membership(autojump_clock, control_dials):
    """Each follower has one to each other voter, however often it renews them."""
    async with running_stores(4) as cluster:
        leader = await cluster.elected()
        await trio.sleep(8)
        assert cluster.network.open_connections == 3 * 2 + 3 * 3
        removed = cluster.others(leader)[0]
        await cluster.kill(removed)
        await leader.remove_member(removed)
        await trio.sleep(60)
        control_dials.clear()
        await trio.sleep(10)
        assert cluster.network.open_connections == 2 * 2 + 2 * 2
        assert len(control_dials) == 2 * 2 * 2


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("settings", [{"max_clients": 0}, {"limits": limits_with(max_connections=8)}])
async def test_no_standbys_without_clients_or_room(autojump_clock, settings):
    async with running_stores(**settings) as cluster:
        await cluster.elected()
        await trio.sleep(extent(8, 25))
        assert cluster.network.open_connections == 2 * 2


@pytest.mark.soak
async def test_candidates_keep_no_standbys_without_room(autojump_clock):
    """Those that lose would take the places that the winner needs for its followers' calls."""
    async with running_stores(5, limits=limits_with(max_connections=4)) as cluster:
        leader = await cluster.elected()
        others = cluster.others(leader)
        cluster.partition(others[:2], [leader.node_id, *others[2:]])
        await trio.sleep(4)
        cluster.heal()
        await trio.sleep(8)
        assert cluster.network.open_connections == 4 * 2
