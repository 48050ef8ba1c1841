"""What the calls of a store do in an election and in an outage, and how long they take."""

import contextlib
import logging

import attrs
import pytest
import trio

from tests.store.driving import LARGE, MEDIUM, SETTINGS, in_turn
from tests.support.extent import extent
from trio_raft import NoLeader, OutcomeUnknown, Timeouts, open_client
from trio_raft._calls import session
from trio_raft._server.requests import forwarding
from trio_raft._transport.channel import ChannelBroken
from trio_raft.store import Conflict, StoreMachine, use_store
from trio_raft.testing._cluster import CLUSTER_ID
from trio_raft.testing._world.environment import test_environment as make_environment

NO_LEADER_SECONDS = 14
"""As docs/clients.md promises for the default timeouts."""


def both_roles(test):
    return pytest.mark.parametrize("role", in_turn(test, ["client", "member"]))(test)


@contextlib.asynccontextmanager
async def store_of_three(raft_cluster, role, settings=SETTINGS, **timeouts):
    """The cluster, a store, and two members without which there is no quorum.  A member store is on the third."""
    timeouts = Timeouts(**timeouts)
    async with raft_cluster(StoreMachine, attrs.evolve(settings, timeouts=timeouts)) as cluster:
        leader = (await cluster.wait_leader()).node_id
        follower, survivor = (each for each in cluster.ids if each != leader)
        async with (
            cluster.open_client("app") as client,
            use_store(client if role == "client" else cluster.nodes[survivor], timeouts=timeouts) as store,
        ):
            await store.put("ready", True)
            yield cluster, store, (leader, follower)


async def fails_within(seconds, error, call, *arguments):
    with trio.fail_after(seconds), pytest.raises(error):
        await call(*arguments)


async def enter(block):
    async with block:
        pass


@pytest.mark.soak
@both_roles
async def test_overlapping_calls_without_a_quorum_raise_no_leader(raft_cluster, role):
    """None is applied later, although the member that the client was connected to restarts meanwhile (X3)."""
    async with store_of_three(raft_cluster, role) as (cluster, store, majority):
        await cluster.kill(*majority)
        await trio.sleep(3)
        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, store.put, f"order/{number}", 1)
                nursery.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, store.get, "ready")
                nursery.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, enter, store.lock("lock", ttl=300))
                await trio.sleep(0.3)
            if role == "client":
                await cluster.kill(*(set(cluster.ids) - set(majority)))
        for member in cluster.ids if role == "client" else majority:
            await cluster.restart(member)
        assert (await store.list("order/")).items == []
        assert await store.holders("lock") == ()


@pytest.mark.soak
@both_roles
@pytest.mark.parametrize("ttl", [5, 10, 30, 300])
async def test_a_waiting_lock_ends_in_an_outage(raft_cluster, role, ttl):
    async with store_of_three(raft_cluster, role) as (cluster, store, majority), store.lock("lock", ttl=300):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fails_within, 20 + 16, NoLeader, enter, store.lock("lock", ttl=ttl))
            await trio.sleep(20)
            await cluster.kill(*majority)
        for member in majority:
            await cluster.restart(member)
        await store.get("ready")
        await trio.sleep(2)
        assert (await store.usage()).leases == 1


async def test_calls_end_on_a_member_that_hears_its_leader_but_cannot_reach_it(raft_cluster, monkeypatch):
    async def refuse(server, peer, purpose):
        raise ChannelBroken(peer, "a firewall refuses the connection")

    monkeypatch.setattr(forwarding, "dial_peer", refuse)
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        leader = (await cluster.wait_leader()).node_id
        follower = next(each for each in cluster.ids if each != leader)
        async with use_store(cluster.nodes[follower]) as store, trio.open_nursery() as nursery:
            nursery.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, store.put, "k", 1)
            nursery.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, store.get, "k")
            for block in (store.lock("lock"), store.take("jobs"), store.lease(5)):
                nursery.start_soon(fails_within, 17, NoLeader, enter, block)


@pytest.mark.soak
@both_roles
@pytest.mark.parametrize("seconds", [0.5, pytest.param(20, marks=pytest.mark.soak)])
async def test_a_write_that_was_sent_ends_at_the_outcome_timeout(raft_cluster, role, seconds):
    """(X1)"""
    async with store_of_three(raft_cluster, role, outcome_timeout=seconds) as (cluster, store, _):
        await trio.sleep(2)
        for member in cluster.ids:
            cluster.partition([member])
        began = trio.current_time()
        with pytest.raises(OutcomeUnknown, match="outcome_timeout"):
            await store.put("k", 1)
        assert trio.current_time() - began == pytest.approx(seconds, rel=0.05)
        await trio.sleep(3)
        await fails_within(min(seconds * 1.05, NO_LEADER_SECONDS), NoLeader, store.put, "k", 2)
        cluster.heal()


@pytest.mark.soak
@both_roles
async def test_a_write_in_doubt_does_not_hold_up_later_ones(raft_cluster, role, monkeypatch):
    """Also when the session may number no more commands (X3)."""
    monkeypatch.setattr(session, "MAX_IN_FLIGHT", 3)
    async with store_of_three(raft_cluster, role) as (cluster, store, _), trio.open_nursery() as nursery:
        await trio.sleep(2)
        for member in cluster.ids:
            cluster.partition([member])
        nursery.start_soon(store.add, "in doubt")
        await trio.sleep(5)
        async with trio.open_nursery() as later:
            for _ in range(10):
                later.start_soon(fails_within, NO_LEADER_SECONDS, NoLeader, store.add, "later")
        cluster.heal()


@pytest.mark.soak
@both_roles
async def test_a_release_goes_on_through_an_outage(raft_cluster, role):
    async with store_of_three(raft_cluster, role) as (cluster, store, majority):
        async with store.lock("lock", ttl=300):
            await cluster.kill(*majority)
        await trio.sleep(40)
        for member in majority:
            await cluster.restart(member)
        await cluster.wait_leader()
        with trio.fail_after(3):
            await enter(store.lock("lock"))


@pytest.mark.soak
@pytest.mark.slow
async def test_many_leases_are_released_at_once(raft_cluster):
    async def hold(store):
        async with store.lease(300):
            await trio.sleep_forever()

    count = extent(1200, 10_000)  # More than a client may have under way.
    async with raft_cluster(StoreMachine, extent(MEDIUM, LARGE), size=1) as cluster, cluster.open_client() as client:
        with trio.CancelScope() as scope:
            async with use_store(client) as store, trio.open_nursery() as nursery:
                for _ in range(count):
                    nursery.start_soon(hold, store)
                await trio.sleep(5)
                assert (await store.usage()).leases == count
                scope.cancel()
        async with use_store(client) as store:
            assert (await store.usage()).leases == 0


async def test_closing_in_an_outage_ends_and_says_what_stays(raft_cluster, caplog):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client("app") as client:
        with trio.fail_after(10), caplog.at_level(logging.WARNING, "trio_raft.store"):
            async with use_store(client) as store, store.lock("lock", ttl=300):
                cluster.partition(["app"])
        assert "1 leases that remain until they expire" in caplog.text
        cluster.heal()


@pytest.mark.soak
@pytest.mark.parametrize("is_client_cut_off", [pytest.param(False, marks=pytest.mark.soak), True])
async def test_short_leases_outlast_a_leader_that_is_cut_off(raft_cluster, is_client_cut_off):
    async def hold():
        async with store.lease(ttl=5):
            await trio.sleep(10)

    async with store_of_three(raft_cluster, "client") as (cluster, store, (leader, _)):
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(hold)
                await trio.sleep(5 / 3 / 10)
            await cluster.crash(leader) if is_client_cut_off else cluster.partition([leader])
        cluster.heal()


@pytest.mark.slow
@both_roles
async def test_a_lease_overtakes_the_writes_of_its_holder(raft_cluster, role):
    written = []

    async def write(number):
        await store.put("k", bytes(50_000))
        written.append(number)

    limits = attrs.evolve(MEDIUM.limits, max_command_bytes=64 << 10, pending_bytes=128 << 10)
    async with store_of_three(raft_cluster, role, attrs.evolve(MEDIUM, limits=limits)) as (_, store, _):
        await enter(store.lease())
        async with trio.open_nursery() as nursery:
            for number in range(extent(150, 400) if role == "client" else 40):
                nursery.start_soon(write, number)
            await trio.sleep(0.0001)
            async with store.lease():
                assert len(written) <= number // 2


@pytest.mark.soak
async def test_a_client_without_a_leader_has_one_connection_to_each_member(raft_cluster):
    """Also if it knows each address twice: without an id from its program, and with one from a member."""
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        addresses = [member.address for member in (await cluster.wait_leader()).members.values()]
        options = {
            "transport": cluster.network.transport("client"),
            "environment": make_environment(1),
            "insecure": True,
        }
        async with open_client(addresses, CLUSTER_ID, StoreMachine, **options) as client:
            await client.new_key()
            cluster.partition(*([member] for member in cluster.ids))
            await trio.sleep(4)
            assert [node.statistics().clients for node in cluster.nodes.values()] == [1, 1, 1]
            cluster.heal()


async def test_take_without_waiting(raft_cluster):
    """Of two workers that see the last job, one gets it, and the other leaves the line."""
    outcomes = []

    async def try_once():
        try:
            async with store.take("q", wait=False) as job:
                outcomes.append(job.value)
        except Conflict:
            outcomes.append("none")

    async with store_of_three(raft_cluster, "client") as (_, store, _):
        await store.push("q", "job")
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(try_once)
        await try_once()
        assert (sorted(outcomes), (await store.usage()).leases) == (["job", "none", "none"], 0)


async def test_a_client_with_stale_addresses_leaves_a_member_without_a_leader(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        leader = (await cluster.wait_leader()).node_id
        members = {member: f"{member}:1" if member == leader else f"old-{member}:1" for member in cluster.ids}
        options = {"transport": cluster.network.transport("client"), "environment": make_environment(1)}
        async with open_client(members, CLUSTER_ID, StoreMachine, insecure=True, **options) as client:
            await client.new_key()
            cluster.partition([leader])
            with trio.fail_after(5):
                await client.new_key()
        cluster.heal()
