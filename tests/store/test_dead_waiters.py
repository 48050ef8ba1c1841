"""Only a living waiter is served, and the dead ones delay it by seconds, whatever their ttl."""

import contextlib
import secrets
from itertools import product

import pytest
import trio

from tests.store.driving import SETTINGS, Driver, client_store, commit_v2, take_v2, two_stores
from tests.support.extent import extent
from trio_raft import NoLeader
from trio_raft.store import LeaseLost, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2

SLACK = 0.3
"""Seconds for messages, and for the leader to notice an expiry."""


@contextlib.asynccontextmanager
async def store_with_deaths(raft_cluster, size=1):
    """The cluster, a store, and a function that adds waiters which die just after their request."""

    async def die_waiting(kind, count=1, ttl=3600.0):
        for lease in [secrets.token_hex(4) for _ in range(count)]:
            lock = v2.StoreLockV2(lease, ttl, "lock", 1, b"\xc0", wait=True)
            assert await client.propose(lock if kind == "lock" else take_v2(lease, "q", ttl)) is None

    async with (
        raft_cluster(StoreMachine, SETTINGS, size=size) as cluster,
        cluster.open_client() as client,
        use_store(client) as store,
    ):
        yield cluster, store, die_waiting


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("ttl", [pytest.param(30.0, marks=pytest.mark.soak), 1e9])
@pytest.mark.parametrize(("count", "seconds"), [(1, 3), (2, 6), (40, 6)])
async def test_dead_workers_delay_a_job_by_seconds_and_use_no_attempt(raft_cluster, count, seconds, ttl):
    async with store_with_deaths(raft_cluster) as (_, store, die_waiting):
        await die_waiting("take", count, ttl)
        job_id = await store.push("q", "job")
        with trio.fail_after(seconds + SLACK):
            async with store.take("q", attempts=1) as job:
                assert (job.id, job.attempt, job.error) == (job_id, 1, "")
        assert (await store.usage()).leases == 0


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("ttl", [30.0, pytest.param(1e9, marks=pytest.mark.soak)])
@pytest.mark.parametrize(("count", "seconds"), [(1, 5), (2, 8), (40, 8)])
async def test_dead_waiters_delay_a_lock_by_seconds(raft_cluster, count, seconds, ttl):
    async with store_with_deaths(raft_cluster) as (_, store, die_waiting):
        async with store.lock("lock"):
            await die_waiting("lock", count, ttl)
        with trio.fail_after(seconds + SLACK):
            async with store.lock("lock"):
                assert (await store.usage()).leases == 1


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["lock", "take"])
@pytest.mark.parametrize("ttl", [pytest.param(5, marks=pytest.mark.soak), 3600])
async def test_the_living_keep_their_order_among_the_dead(raft_cluster, kind, ttl):
    async def wait(number):
        async with store.lock("lock", ttl=ttl) if kind == "lock" else store.take("q", ttl=ttl):
            order.append(number)
            if kind == "take":
                await store.push("q", "next")

    order = []
    async with store_with_deaths(raft_cluster) as (_, store, die_waiting), trio.open_nursery() as nursery:
        async with store.lock("lock"):
            for number in range(5):
                await die_waiting(kind, 3)
                nursery.start_soon(wait, number)
                await trio.sleep(0.1)
        await store.push("q", "first")
        await trio.sleep(8 + SLACK)
        assert order == list(range(5))


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["lock", pytest.param("take", marks=pytest.mark.soak)])
async def test_a_waiter_with_a_long_ttl_keeps_what_it_has_accepted(raft_cluster, kind):
    """Its answer gives it the whole ttl, so it outlasts an outage that is longer than the time to answer."""

    async def wait():
        async with store.lock("lock", ttl=300) if kind == "lock" else store.take("q", ttl=300) as held:
            cluster.partition(["app"])
            await trio.sleep(60)
            cluster.heal()
            await store.put("k", 1, holding=held)

    async with two_stores(raft_cluster) as (cluster, store, other):
        async with trio.open_nursery() as nursery, other.lock("lock"):
            nursery.start_soon(wait)
            await trio.sleep(1)
            await other.push("q", 1)
        assert (await other.get("k")).value == 1


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("ttl", "waited"), extent([(5, 2.5), (10, 0.1), (60, 1.9)], [*product([5, 10, 60], [0.1, 1.9, 2.5])])
)
async def test_a_holder_that_is_cut_off_at_its_grant_stops_before_the_next_begins(raft_cluster, ttl, waited):
    async def hold():
        with pytest.raises(LeaseLost):
            async with store.lock("lock", ttl=ttl) as lock:
                held.append(lock)
                cluster.partition(["app"])
                await trio.sleep_forever()

    held = []
    async with two_stores(raft_cluster) as (cluster, store, other), trio.open_nursery() as nursery:
        async with other.lock("lock"):
            nursery.start_soon(hold)
            await trio.sleep(waited)
        async with other.lock("lock"):
            assert held[0].lost.is_set()
            with pytest.raises(LeaseLost):
                held[0].check()
        cluster.heal()


async def test_a_worker_that_is_cut_off_while_it_waits_costs_no_attempt(raft_cluster):
    async def wait():
        with pytest.raises(NoLeader):
            await store.take("q", ttl=300).__aenter__()

    async with two_stores(raft_cluster) as (cluster, store, other):
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(wait)
            await trio.sleep(1)
            cluster.partition(["app"])
            await other.push("q", "job")
            with trio.fail_after(6 + SLACK):
                async with other.take("q") as job:
                    assert job.attempt == 1
        cluster.heal()


@pytest.mark.soak
@pytest.mark.parametrize("kind", [pytest.param("lock", marks=pytest.mark.soak), "take"])
async def test_a_waiter_keeps_its_offer_through_an_outage(raft_cluster, kind):
    """It could not answer without a leader, so the next leader asks it again."""

    async def wait(waiter, name):
        async with waiter.lock("lock", ttl=60) if kind == "lock" else waiter.take("q", ttl=60):
            served.append(name)

    served = []
    async with (
        store_with_deaths(raft_cluster, size=3) as (cluster, store, _),
        client_store(cluster, "first") as first,
        trio.open_nursery() as nursery,
    ):
        async with store.lock("lock"):
            for waiter, name in [(first, "first"), (store, "second")]:
                nursery.start_soon(wait, waiter, name)
                await trio.sleep(3)
            cluster.partition(["first"])
        await store.push("q", 1)
        await cluster.kill(*cluster.ids)
        cluster.heal()
        await trio.sleep(4)
        await cluster.restart(*cluster.ids)
        await trio.sleep(5)
        await store.push("q", 2)
        assert served[0] == "first"
    assert served == ["first", "second"]


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["lock", "take"])
async def test_an_election_during_an_offer_gives_the_dead_only_seconds_more(raft_cluster, kind):
    async with store_with_deaths(raft_cluster, size=3) as (cluster, store, die_waiting):
        async with store.lock("lock"):
            await die_waiting(kind, 10)
        await store.push("q", 1)
        await cluster.crash((await cluster.wait_leader()).node_id)
        await cluster.wait_leader()
        with trio.fail_after(8 + 3 + SLACK):
            async with store.lock("lock"), store.take("q") as job:
                assert job.attempt == 1


def test_elections_extend_an_offer_only_up_to_the_ttl():
    driver = Driver()
    driver.apply(take_v2("dead", ttl=10.0))
    driver.apply(commit_v2(v1.PushV1("q", b"\1")))
    taken = []
    for _ in range(4):
        driver.term += 1
        driver.advance(3)
        taken.append(driver.machine.query(v1.StoreLengthV1("q")) == [0])
    assert taken == [True, True, True, False]
    assert driver.apply(take_v2("living"))[2] == 1


def test_a_waiter_of_format_1_is_not_asked():
    """An older client would not answer, and relies on its whole ttl."""
    driver = Driver()
    driver.apply(take_v2("dead"))
    driver.apply(v1.StoreTakeV1("old", 60.0, "q"))
    _, job_id = driver.apply(commit_v2(v1.PushV1("q", b"\1")))
    for seconds in (3, 56):
        driver.advance(seconds)
        assert driver.machine.query(v1.StoreGrantV1("old")) == [job_id, b"\1", 1]
