"""Clients leave a follower whose disk is slow, but only for a member that is better (S9)."""

import random
from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import pytest
import trio

from tests.scenarios.test_crowds import CLIENTS, crowd_of, dials, most_at_once  # noqa: F401  # a fixture
from tests.support.extent import extent
from trio_raft import Limits, Message, Replicated, Snapshots, command, open_client, query
from trio_raft._client import members
from trio_raft._errors import WRITES_PAUSED
from trio_raft._server.requests import client_heartbeats
from trio_raft._transport.channel import ChannelBroken
from trio_raft._transport.names import host_name
from trio_raft._types.messages import CLIENT, ClientReply
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, Latency, running_cluster
from trio_raft.testing._cluster import CLUSTER_ID
from trio_raft.testing._world.environment import test_environment as environment_of

pytestmark = pytest.mark.usefixtures("dials")

SETTINGS = ClusterSettings(snapshots=Snapshots(), limits=Limits(), max_clients=4 * CLIENTS, heals=False)


@asynccontextmanager
async def written_cluster(settings=SETTINGS):
    """A store whose leader writes twice a second.  Yields it, the leader's store, and the ids with the leader first."""

    async def write():
        while True:
            await store.put("noise", 1)
            await trio.sleep(0.5)

    async with running_cluster(StoreMachine, settings) as cluster:
        leader = await cluster.wait_leader()
        async with use_store(leader) as store, trio.open_nursery() as nursery:
            nursery.start_soon(write)
            yield cluster, store, sorted(cluster.ids, key=lambda name: name != leader.node_id)
            nursery.cancel_scope.cancel()


def slow_down(cluster, *names, seconds=0.5):
    for name in names:
        cluster.workers[name].latency = Latency(seconds, jitter=0.2)


def clients_of(cluster, *names):
    return [cluster.nodes[name].statistics().clients for name in names]


@pytest.mark.soak
async def test_crowd_leaves_in_turns_and_stays_spread_out(autojump_clock, dials):  # noqa: F811
    async with written_cluster() as (cluster, _, (leader, sick, other)), crowd_of(cluster, sick):
        await trio.sleep(1)
        dials.clear()
        slow_down(cluster, sick)
        await trio.sleep(15)
        assert clients_of(cluster, sick) == [0]
        assert clients_of(cluster, leader, other) == [pytest.approx(CLIENTS / 2, abs=1)] * 2
        for member in (leader, other):
            own = [each for each in dials if each[1] == member]
            assert len(own) == CLIENTS
            assert most_at_once(own) <= CLIENTS / 4
        assert len(dials) == 2 * CLIENTS


@pytest.mark.soak
async def test_move_loses_no_call_lock_or_change(autojump_clock):
    """Each write is applied once, and watches and mirrors have every change, in the end without delay."""
    seen, added = [[] for _ in range(4)], []

    async def work(client, changes, task_status):
        async with use_store(client) as store, store.lock(f"lock/{id(changes)}", ttl=5), store.mirror("a/") as mirror:
            task_status.started(mirror)
            async for batch in store.watch("a/"):
                changes += [change.value for change in batch.changes]

    async def add(client):
        async with use_store(client) as store:
            for _ in range(16):
                added.append(await store.add("count", 1))
                await trio.sleep(0.5)

    async with written_cluster() as (cluster, store, (_, sick, _)), crowd_of(cluster, sick) as clients:
        async with trio.open_nursery() as readers:
            mirrors = [await readers.start(work, *each) for each in zip(clients, seen, strict=False)]
            await trio.sleep(1)
            slow_down(cluster, sick)
            async with trio.open_nursery() as writers:
                for client in clients[4:8]:
                    writers.start_soon(add, client)
                for number in range(30):
                    await trio.sleep(0.5)
                    await store.put("a/key", number)
            await store.put("a/key", 30)
            await trio.sleep(0.15)
            assert seen == [[*range(31)]] * 4
            assert [[*mirror.values()] for mirror in mirrors] == [[30]] * 4
            readers.cancel_scope.cancel()
        assert sorted(added) == [*range(1, 65)]
        assert clients_of(cluster, sick) == [0]


@pytest.mark.soak
async def test_crowd_behind_a_load_balancer_leaves(autojump_clock, monkeypatch):
    """The only address that works leads to any member, also to the slow one."""
    dial, draws = members.dial, random.Random(1)

    async def balanced(transport, address, *arguments, **options):
        if address != "balancer:1":
            raise ChannelBroken(address, "no route")
        return await dial(transport, f"{draws.choice(routes)}:1", *arguments, **options)

    monkeypatch.setattr(members, "dial", balanced)
    async with written_cluster() as (cluster, _, (leader, sick, other)), AsyncExitStack() as stack:
        routes = [sick]
        for number in range(CLIENTS):
            cluster.network.certificates[f"app{number}"] = CLIENT
            world = {"transport": cluster.network.transport(f"app{number}"), "environment": environment_of(number)}
            await stack.enter_async_context(open_client(["balancer:1"], CLUSTER_ID, StoreMachine, **world))
        await trio.sleep(1)
        routes += [leader, other]
        slow_down(cluster, sick)
        await trio.sleep(20)
        assert clients_of(cluster, sick) == [0]
        assert min(clients_of(cluster, leader, other)) > 0


@pytest.mark.soak
@pytest.mark.parametrize("crowded", [0, 2], ids=["leader", "follower"])
async def test_crowd_goes_to_the_member_with_fewer_clients(autojump_clock, crowded):
    """Even though the program has given only the address of the crowded one."""
    async with written_cluster() as (cluster, _, ids), crowd_of(cluster, ids[crowded]):
        sick, empty = ids[1], ids[2 - crowded]
        await trio.sleep(1)
        cluster.network.refuse(ids[crowded])  # Only new connections.
        async with crowd_of(cluster, sick, ids[crowded]):
            await trio.sleep(1)
            cluster.heal()
            assert clients_of(cluster, ids[crowded], sick, empty) == [CLIENTS, CLIENTS, 0]
            slow_down(cluster, sick)
            await trio.sleep(15)
            assert clients_of(cluster, ids[crowded], sick, empty) == [CLIENTS, 0, CLIENTS]


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_leader_reachable", [True, False])
async def test_crowd_goes_to_a_distant_member_only_if_no_near_one_is_better(autojump_clock, is_leader_reachable):
    async with written_cluster() as (cluster, _, (leader, sick, distant)):
        for name in (f"client{number + 1}" for number in range(CLIENTS)):
            cluster.network.set_delay(name, distant, 0.008)
            if not is_leader_reachable:
                cluster.network.refuse(leader, source=name)
        async with crowd_of(cluster, sick):
            await trio.sleep(1)
            slow_down(cluster, sick)
            await trio.sleep(15)
            assert clients_of(cluster, leader if is_leader_reachable else distant) == [CLIENTS]


@pytest.mark.soak
async def test_crowd_behind_one_host_name_spreads_out(autojump_clock, monkeypatch):
    """The name has the addresses of all members, and itself leads to the first of them, which is the leader's."""
    dial = members.dial

    async def resolving(transport, address, *arguments, **options):
        if address == "store:1":
            address = f"{name.found[0]}:1"
        return await dial(transport, routes.get(address, address), *arguments, **options)

    monkeypatch.setattr(members, "dial", resolving)
    async with written_cluster() as (cluster, _, (leader, sick, other)), AsyncExitStack() as stack:
        routes = {"10.0.0.1:1": f"{leader}:1", "10.0.0.2:1": f"{sick}:1", "10.0.0.3:1": f"{other}:1"}
        name = host_name("store:1")
        name.found = ("10.0.0.2",)
        for number in range(2 * CLIENTS):
            cluster.network.certificates[f"app{number}"] = CLIENT
            world = {"transport": cluster.network.transport(f"app{number}"), "environment": environment_of(number)}
            await stack.enter_async_context(open_client("store:1", CLUSTER_ID, StoreMachine, **world))
        await trio.sleep(1)
        assert clients_of(cluster, sick) == [2 * CLIENTS]
        name.found = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
        slow_down(cluster, sick)
        await trio.sleep(20)
        assert clients_of(cluster, sick) == [0]
        assert min(clients_of(cluster, leader, other)) > 0


class Ticker(Replicated):
    value: int = 0

    @command
    def tick(self) -> None:
        self.value += 1
        self.publish("ticks", self.value)

    @query
    def read(self) -> int:
        return self.value


async def test_subscriber_moves_without_a_gap(autojump_clock):
    async with running_cluster(Ticker, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        sick = next(name for name in cluster.ids if name != leader.node_id)
        async with cluster.open_client(members=[sick]) as client, client.subscribe(Ticker.read(), "ticks") as ticks:
            slow_down(cluster, sick)
            await anext(ticks)
            for number in range(1, 25):
                await trio.sleep(0.5)
                await leader.propose(Ticker.tick())
                began = trio.current_time()
                assert await anext(ticks) == Message("ticks", number)
            assert trio.current_time() - began < 0.15


@pytest.mark.soak
@pytest.mark.parametrize("seconds", extent([1.5], [0.3, 1.5]))
async def test_crowd_stays_if_all_disks_are_slow(autojump_clock, dials, seconds):  # noqa: F811
    """It also asks the others less and less often."""
    async with written_cluster() as (cluster, _, (_, sick, _)), crowd_of(cluster, sick):
        await trio.sleep(1)
        dials.clear()
        slow_down(cluster, *cluster.ids, seconds=seconds)
        await trio.sleep(30)
        assert clients_of(cluster, sick) == [CLIENTS]
        assert len(dials) <= 3 * 2 * CLIENTS


@pytest.mark.soak
async def test_nobody_moves_to_a_member_that_is_far_behind(autojump_clock):
    """That member has a fast disk and hears the leader, but the entries reach it too slowly."""
    async with written_cluster(attrs.evolve(SETTINGS, size=5)) as (cluster, store, (leader, sick, behind, *_)):
        cluster.network.set_bandwidth(leader, behind, 20_000)
        for number in range(100):
            await store.put("large", random.Random(number).randbytes(10_000))
        async with crowd_of(cluster, sick):
            slow_down(cluster, sick)
            await trio.sleep(15)
            lagging = cluster.nodes[behind].statistics()
            assert lagging.leader == leader
            assert lagging.last_applied < cluster.nodes[leader].statistics().last_applied - 30
            assert clients_of(cluster, sick, behind) == [0, 0]


REPLIES = {
    "fenced": {"leader": "", "is_fenced": True, "data": b"its state is in doubt"},
    "without a leader": {"leader": ""},
    "paused": {"data": WRITES_PAUSED.encode()},
    "of 0.16": {"applied": 0},
}
"""How the heartbeat of a member that is no better differs from a healthy one's."""


@pytest.mark.soak
@pytest.mark.parametrize("kind", extent(["paused", "of 0.16"], [*REPLIES]))
async def test_nobody_moves_to_a_member_that_is_no_better(autojump_clock, monkeypatch, kind):
    frame = client_heartbeats.ClientHeartbeats._frame

    def edited(self, *arguments, **options):
        with monkeypatch.context() as patch:
            if self._server.node_id == other:
                patch.setattr(client_heartbeats, "ClientReply", lambda **fields: ClientReply(**fields | REPLIES[kind]))
            return frame(self, *arguments, **options)

    async with written_cluster() as (cluster, _, (leader, sick, other)), crowd_of(cluster, sick):
        monkeypatch.setattr(client_heartbeats.ClientHeartbeats, "_frame", edited)
        slow_down(cluster, sick)
        await trio.sleep(15)
        assert clients_of(cluster, leader, sick, other) == [CLIENTS, 0, 0]


@pytest.mark.soak
async def test_crowd_waits_until_a_full_member_has_room(autojump_clock):
    async with written_cluster(attrs.evolve(SETTINGS, max_clients=CLIENTS)) as (cluster, _, (leader, sick, other)):
        async with crowd_of(cluster, leader), crowd_of(cluster, sick):
            async with crowd_of(cluster, other):
                slow_down(cluster, sick)
                await trio.sleep(13)
                assert clients_of(cluster, leader, sick, other) == [CLIENTS] * 3
            await trio.sleep(13)
            assert clients_of(cluster, sick, other) == [0, CLIENTS]
