"""A network that loses nothing, but is slow, or even too slow for the timeouts."""

import itertools

import pytest
import trio

from tests.support.scenario import running_scenario
from tests.support.status import problem, problems, until_status
from trio_raft import NetworkSlow, NoLeader, Timeouts
from trio_raft._client.listing import list_clients

ADVICE = "raise timeouts.heartbeat_timeout, timeouts.election_timeout, timeouts.dial_timeout to"


def set_round_trip(cluster, seconds, only=None):
    for source, target in itertools.permutations(cluster.ids, 2):
        if only in (None, source, target):
            cluster.network.set_delay(source, target, seconds / 2)


@pytest.mark.soak
@pytest.mark.parametrize(("seconds", "advised"), [pytest.param(0.55, 3, marks=pytest.mark.soak), (1.5, 8)])
async def test_errors_log_and_status_name_the_time_and_the_settings(autojump_clock, seconds, advised):
    """With 1.5 s, no dial gets as far as the handshake."""
    async with running_scenario() as cluster:
        node = await cluster.elected()
        set_round_trip(cluster, seconds)
        await cluster.restart(*cluster.others(node))  # Or their standby connections would allow a few more elections.
        await trio.sleep(20)
        with pytest.raises(NoLeader, match=f"a round trip to n. takes {seconds:.2f} s.*{ADVICE} {advised} s"):
            await node.propose(b"a")
        others = {*cluster.ids} - {node.node_id}
        assert sorted(others) == sorted(each.peer for each in cluster.seen(node.node_id, NetworkSlow))
        status = await node.status()
        assert {("network_slow", name) for name in others} <= problems(status)
        assert "recover --help" not in problem(status, "no_quorum").remedy
        set_round_trip(cluster, 0.001)
        await until_status(node, "healthy")


@pytest.mark.soak
async def test_the_advised_settings_work(autojump_clock):
    timeouts = Timeouts(heartbeat_timeout=3, election_timeout=3, dial_timeout=3)
    async with running_scenario(timeouts=timeouts) as cluster:
        await cluster.elected()
        set_round_trip(cluster, 0.55)
        await cluster.restart(*cluster.ids)
        await trio.sleep(20)
        leader = await cluster.elected()
        for count in range(1, 20):
            assert count == await leader.propose(b"a")
        assert not any(cluster.seen(name, NetworkSlow) for name in cluster.ids)


@pytest.mark.soak
async def test_one_distant_member_is_named(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        distant = min({*cluster.ids} - {leader.node_id})
        set_round_trip(cluster, 0.55, only=distant)
        await trio.sleep(10)
        await leader.propose(b"a")
        found = problem(await leader.status(), "network_slow")
        assert (found.member, "takes 0.55 s" in found.text, ADVICE in found.remedy) == (distant, True, True)
        set_round_trip(cluster, 0.001)


@pytest.mark.soak
async def test_a_leader_that_hears_distant_followers_reports_no_outage(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        set_round_trip(cluster, 0.35)
        await trio.sleep(10)
        for _ in range(10):
            await leader.propose(b"a")
            assert {code for code, _ in problems(await leader.status())} == {"cut_off"}
        set_round_trip(cluster, 0.001)


@pytest.mark.soak
async def test_a_pause_or_a_partition_is_no_slow_network(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        one, other = {*cluster.ids} - {leader.node_id}
        cluster.pause(one)
        await trio.sleep(4)
        cluster.resume(one)
        await trio.sleep(5)
        cluster.partition([other])
        await trio.sleep(4)
        cluster.heal()
        await trio.sleep(10)
        assert not any(cluster.seen(name, NetworkSlow) for name in cluster.ids)


@pytest.mark.soak
async def test_the_clients_of_distant_members_are_listed(autojump_clock):
    timeouts = Timeouts(heartbeat_timeout=6, election_timeout=6, dial_timeout=6)
    async with running_scenario(timeouts=timeouts, max_clients=10) as cluster:
        set_round_trip(cluster, 1.2)
        await cluster.restart(*cluster.ids)
        await trio.sleep(60)
        async with cluster.open_client() as client:
            assert (await list_clients(client)).missing == {}


async def seconds_to_close(node):
    began = trio.current_time()
    await node.aclose()
    return trio.current_time() - began


async def test_a_distant_leader_hands_over_before_it_closes(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        set_round_trip(cluster, 0.28)
        await trio.sleep(8)
        assert await seconds_to_close(leader) < 1.1
        await cluster.until(lambda: any(each.leadership for each in cluster.servers()), "a successor", within=0.4)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("close_timeout", [0.4, 2])
async def test_a_distant_successor_gets_half_of_close_timeout(autojump_clock, close_timeout):
    async with running_scenario(timeouts=Timeouts(close_timeout=close_timeout)) as cluster:
        leader = await cluster.elected()
        set_round_trip(cluster, 0.28)
        await trio.sleep(8)
        set_round_trip(cluster, 0.45)
        assert close_timeout / 2 <= await seconds_to_close(leader) < 0.7 * close_timeout
        set_round_trip(cluster, 0.001)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("other", ["busy", "dead", "distant"])
async def test_a_busy_successor_does_not_count_as_distant(autojump_clock, other):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        first, second = sorted({*cluster.ids} - {leader.node_id})
        if other == "dead":
            await cluster.kill(second)
        elif other == "distant":
            set_round_trip(cluster, 0.28, only=second)
            await trio.sleep(8)
        await leader.propose(b"a")
        busy = [first, second] if other == "busy" else [first]
        for _ in range(8):
            cluster.pause(*busy)
            await trio.sleep(0.4)
            cluster.resume(*busy)
            await trio.sleep(0.01)
        cluster.partition([leader.node_id])
        assert await seconds_to_close(leader) < 0.6
