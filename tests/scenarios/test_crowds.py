"""A crowd of clients arrives, and moves, without swamping the members."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import chain, product, repeat

import pytest
import trio

from tests.scenarios.test_clients import running_stores
from tests.support.extent import extent
from tests.support.scenario import limits_with
from trio_raft import open_client
from trio_raft._client import crowd, link, members
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.messages import CLIENT
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings
from trio_raft.testing._cluster import CLUSTER_ID
from trio_raft.testing._world.environment import test_environment

CLIENTS = 12


@pytest.fixture
def dials(monkeypatch):
    """When a client dialled, and whom.  The clients count as a thousand, so their spread is a second."""
    for module in crowd, link, members:
        monkeypatch.setattr(module, "FEW", 0)
    monkeypatch.setattr(crowd, "PLAIN_SHARE", 1 / CLIENTS)
    made, dial = [], members.dial

    async def noted(*arguments, receiver, **options):
        made.append((trio.current_time(), receiver))
        return await dial(*arguments, receiver=receiver, **options)

    monkeypatch.setattr(members, "dial", noted)
    return made


@asynccontextmanager
async def crowd_of(cluster, *known):
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(cluster.open_client(members=known)) for _ in range(CLIENTS)]


async def all_served(clients):
    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(client.query, "")


def most_at_once(dials):
    return max(sum(0 <= other - time < 0.05 for other, _ in dials) for time, _ in dials)


async def test_handshakes_of_clients_do_not_end_each_other(autojump_clock, dials):
    """Clients that have a place need none of the strangers' (A2)."""
    async with running_stores(1, max_clients=CLIENTS, limits=limits_with(max_strangers=1)) as cluster:
        await cluster.elected()
        for number in range(CLIENTS):
            cluster.network.set_delay(f"client{number + 1}", "n1", 0.1)
        async with crowd_of(cluster) as clients:
            await all_served(clients)
        assert len(dials) == CLIENTS


@pytest.mark.soak
@pytest.mark.parametrize("is_killed", extent([True], [True, False]))
async def test_crowd_follows_the_leadership_in_turns(autojump_clock, dials, is_killed):
    """All are soon served again, and by the new leader once they are busy.  Few of them dial at the same time."""
    async with running_stores(max_clients=CLIENTS) as cluster:
        leader = await cluster.elected()
        async with crowd_of(cluster, leader.node_id) as clients:
            await trio.sleep(1)
            dials.clear()
            lost_at = trio.current_time()
            await (cluster.kill(leader.node_id) if is_killed else leader.transfer_leadership())
            with trio.fail_after(1.2 + crowd.ELECTION if is_killed else 0.2):
                await all_served(clients)
            await trio.sleep(extent(8, 20))
            assert (await cluster.elected()).statistics().clients < CLIENTS
            with trio.move_on_after(8):
                while True:
                    await all_served(clients)
                    await trio.sleep(0.05)
            assert (await cluster.elected()).statistics().clients == CLIENTS
            assert most_at_once(dials) <= CLIENTS // 3
            assert dials[0][0] >= lost_at + crowd.ELECTION


@pytest.mark.soak
async def test_idle_clients_do_not_join_a_crowd_at_the_leader(autojump_clock, monkeypatch):
    """They come one by one, so a follower never has a crowd unless its first clients stay."""
    for module in crowd, link, members:
        monkeypatch.setattr(module, "FEW", 3)
    async with running_stores(max_clients=CLIENTS) as cluster, AsyncExitStack() as stack:
        leader = await cluster.elected()
        follower = cluster.others(leader)[0]
        for _ in range(CLIENTS):
            await stack.enter_async_context(cluster.open_client(members=[follower]))
            await trio.sleep(1)
        await trio.sleep(200)
        assert (leader.statistics().clients, cluster.nodes[follower].statistics().clients) == (4, CLIENTS - 4)


async def test_crowd_asks_seldom_for_a_leader(autojump_clock, dials, monkeypatch):
    """The members need their CPU time for the election.  A lone client asks each of them 20 times a second."""
    answers, why_no_leader = [], members.why_no_leader
    monkeypatch.setattr(members, "why_no_leader", lambda reply: answers.append(reply) or why_no_leader(reply))
    async with running_stores(max_clients=CLIENTS) as cluster:
        leader = await cluster.elected()
        async with crowd_of(cluster, leader.node_id) as clients:
            await trio.sleep(1)
            dials.clear()
            for name in cluster.ids:
                cluster.partition([name], [other for other in cluster.ids if other != name])
            await trio.sleep(4)
            assert Counter(name for _, name in dials) == dict.fromkeys(cluster.others(leader), CLIENTS)
            assert 0 < len(answers) <= 2 * 4 * CLIENTS
            cluster.heal()
            await all_served(clients)


@pytest.mark.soak
@pytest.mark.parametrize(("delay", "few", "relieves"), [(0.15, 0, True), (0.15, CLIENTS, False), (0.05, 0, False)])
async def test_only_a_crowd_asks_slow_members_less_often(autojump_clock, dials, monkeypatch, delay, few, relieves):
    """Without TLS every dial succeeds, and the probes would take the CPU time that a new leader needs."""
    answers, why_no_leader = [], members.why_no_leader
    monkeypatch.setattr(members, "why_no_leader", lambda reply: answers.append(reply) or why_no_leader(reply))
    monkeypatch.setattr(crowd, "FEW", few)
    async with running_stores(max_clients=CLIENTS) as cluster:
        leader = await cluster.elected()
        async with crowd_of(cluster, leader.node_id) as clients:
            await trio.sleep(1)
            for name, client in product(cluster.others(leader), cluster.client_names):
                cluster.network.set_delay(client, name, delay)
                cluster.network.set_delay(name, client, delay)
            for name in cluster.ids:
                cluster.partition([name], [other for other in cluster.ids if other != name])
            await trio.sleep(9)
            assert answers
            assert (len(answers) <= 2 * 3 * CLIENTS) == relieves
            cluster.heal()
            await all_served(clients)


async def test_clients_that_time_out_together_come_back_apart(autojump_clock, dials):
    """No member has told them yet that they are a crowd."""
    async with running_stores(1, max_clients=CLIENTS) as cluster:
        await cluster.elected()
        cluster.network.pause("n1")
        async with crowd_of(cluster) as clients:
            await trio.sleep(0.9)
            assert most_at_once(dials) == CLIENTS
            dials.clear()
            await trio.sleep(1.1)
            assert len(dials) == CLIENTS
            assert most_at_once(dials) <= CLIENTS // 3
            cluster.network.resume("n1")
            await all_served(clients)


async def test_crowd_at_a_member_that_is_cut_off_takes_only_one_turn(autojump_clock, dials, monkeypatch):
    """The member refuses their calls while they wait.  A second turn from then on would cost leases of 10 s."""
    monkeypatch.setattr(crowd.Crowd, "spread", crowd.MAX_SPREAD_TIMEOUTS)
    monkeypatch.setattr(crowd.Crowd, "draw_pause", lambda *_: 0.9 * crowd.MAX_SPREAD_TIMEOUTS)
    async with running_stores(max_clients=CLIENTS) as cluster:
        leader = await cluster.elected()
        async with crowd_of(cluster, leader.node_id) as clients:
            await trio.sleep(1)
            cluster.partition([leader.node_id], cluster.others(leader))
            with trio.fail_after(5.1):
                await all_served(clients)
            cluster.heal()


async def freeze(cluster):
    for name in cluster.ids:
        cluster.network.pause(name)


async def restart_and_hang(cluster):
    """So quickly that no dial is refused."""
    await cluster.kill("n1")
    await cluster.start("n1")
    await freeze(cluster)


async def reboot_and_hang(cluster):
    """The clients have given up their connections before the process ends."""
    await freeze(cluster)
    await trio.sleep(3)
    await cluster.kill("n1")
    await trio.sleep(3)
    await cluster.start("n1")
    await freeze(cluster)


async def restart_and_freeze_later(cluster):
    await cluster.kill("n1")
    await trio.sleep(2)
    await cluster.start("n1")
    await trio.sleep(4)
    await freeze(cluster)


async def cut_off(cluster):
    cluster.partition(cluster.ids, cluster.client_names)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    ("size", "fault", "few", "backs_off"),
    [
        (1, restart_and_hang, CLIENTS - 1, True),
        (1, restart_and_hang, CLIENTS, False),
        (1, reboot_and_hang, 0, True),
        (1, restart_and_freeze_later, 0, False),
        (2, freeze, 0, True),
        (2, cut_off, 0, False),
    ],
)
async def test_when_clients_back_off(autojump_clock, dials, monkeypatch, size, fault, few, backs_off):
    """A few clients cannot keep a member slow, a lost dial costs it nothing, and a silent lone node may thaw."""
    monkeypatch.setattr(crowd, "FEW", few)
    monkeypatch.setattr("trio_raft.testing._world.network.BACKLOG", 1000)
    async with running_stores(size, max_clients=40 * CLIENTS) as cluster:
        await cluster.elected()
        async with crowd_of(cluster) as clients:
            await trio.sleep(2)
            await fault(cluster)
            dials.clear()
            await trio.sleep(16)
            assert (len(dials) <= 4 * size * CLIENTS) == backs_off
            for name in cluster.ids:
                cluster.network.resume(name)
            cluster.heal()
            await trio.sleep(30 if backs_off else 1.2)
            assert sum(node.statistics().clients for node in cluster.nodes.values()) == CLIENTS
            await all_served(clients)


@pytest.mark.soak
async def test_crowd_is_back_within_30_seconds_of_a_long_hang(autojump_clock, dials, monkeypatch):
    monkeypatch.setattr("trio_raft.testing._world.network.BACKLOG", 1000)
    async with running_stores(1, max_clients=40 * CLIENTS) as cluster:
        await cluster.elected()
        async with crowd_of(cluster):
            await trio.sleep(2)
            await restart_and_hang(cluster)
            await trio.sleep(80)
            cluster.network.resume("n1")
            await trio.sleep(30)
            assert cluster.nodes["n1"].statistics().clients == CLIENTS


async def test_short_freeze_of_a_lone_node_costs_no_lock(raft_cluster, dials, monkeypatch):
    monkeypatch.setattr(crowd, "PLAIN_SHARE", 0.003)  # The spread of sixty clients.
    settings = ClusterSettings(size=1, max_clients=40 * CLIENTS)
    async with raft_cluster(StoreMachine, settings) as cluster, AsyncExitStack() as stack:
        await cluster.wait_leader()
        for number, client in enumerate(await stack.enter_async_context(crowd_of(cluster))):
            store = await stack.enter_async_context(use_store(client))
            await stack.enter_async_context(store.lock(f"shard-{number}"))
        await trio.sleep(3)  # The renewals are almost due.
        cluster.pause("n1")
        await trio.sleep(4)
        cluster.resume("n1")
        await trio.sleep(5)  # A lost lock raises LeaseLost.


@pytest.mark.soak
async def test_frozen_member_does_not_keep_a_crowd_from_the_others(autojump_clock, dials):
    """The crowd has backed off from it while the others were out of reach."""
    async with running_stores(max_clients=CLIENTS) as cluster:
        leader = await cluster.elected()
        async with crowd_of(cluster) as clients:
            await trio.sleep(2)
            cluster.network.pause(leader.node_id)
            cluster.partition(cluster.others(leader), cluster.client_names)
            await trio.sleep(15)
            for name, client in product(cluster.others(leader), cluster.client_names):
                cluster.network.mend(name, client)
                cluster.network.mend(client, name)
            with trio.fail_after(3.1):
                await all_served(clients)
            cluster.network.resume(leader.node_id)
            cluster.heal()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("has_others", [True, False])
async def test_crowd_behind_a_load_balancer(autojump_clock, dials, monkeypatch, has_others):
    """One frozen member is no reason to avoid the only address that leads to the others."""
    dial, routes = members.dial, {}
    monkeypatch.setattr("trio_raft.testing._world.network.BACKLOG", 1000)  # A balancer accepts every dial.

    async def balanced(transport, address, *arguments, **options):
        if address != "balancer:1":
            raise ChannelBroken(address, "no route")
        return await dial(transport, f"{next(routes[id(transport)])}:1", *arguments, **options)

    monkeypatch.setattr(members, "dial", balanced)
    async with running_stores(max_clients=40 * CLIENTS) as cluster, AsyncExitStack() as stack:
        leader = await cluster.elected()
        frozen = cluster.others(leader)[0]
        machine = type(cluster.make_machine())
        for number in range(CLIENTS):
            cluster.network.certificates[f"app{number}"] = CLIENT
            transport = cluster.network.transport(f"app{number}")
            routes[id(transport)] = chain([frozen] * 3, repeat(leader.node_id if has_others else frozen))
            world = {"transport": transport, "environment": test_environment(number)}
            await stack.enter_async_context(open_client(["balancer:1"], CLUSTER_ID, machine, **world))
        await trio.sleep(2)
        cluster.network.pause(frozen)
        dials.clear()
        if has_others:
            await trio.sleep(10)
            assert leader.statistics().clients == CLIENTS
        else:
            await trio.sleep(25)
            assert len(dials) <= 8 * CLIENTS
        cluster.network.resume(frozen)
