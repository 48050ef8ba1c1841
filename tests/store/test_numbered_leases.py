"""A holder that never stops itself keeps its lock through an outage, and a dead one loses it in time."""

import contextlib
import random

import attrs
import pytest
import trio

from tests.store.driving import SETTINGS, Driver, client_store, one_store
from tests.support.extent import extent, seeds
from trio_raft import RaftError
from trio_raft.store import Conflict, InvalidArgument, LeaseLost, StoreFull, StoreMachine
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._machine import numbered_leases
from trio_raft.store.raw import Compare, LeaseInfo, RawStore, Read, Transaction, Write

TTL = 10
LATE = 1.5
"""Seconds: a tick, which notices the end of an outage, and the leader's heartbeat interval."""


async def try_lock(raw, name):
    """As tooz does.  Returns the lease, or None."""
    lease = await raw.grant(TTL)
    outcome = await raw.run(Transaction([Compare("lock", "created", "==", 0)], [Write("lock", name, lease)]))
    return lease if outcome.succeeded else None


async def renew_blindly(raw, lease):
    while True:
        await trio.sleep(TTL / 2)
        with contextlib.suppress(RaftError), trio.move_on_after(2):
            await raw.renew(lease)


async def compete(raw, won):
    while not won:
        with contextlib.suppress(RaftError), trio.move_on_after(2):
            if await try_lock(raw, b"rival"):
                won.append(trio.current_time())
        await trio.sleep(0.5)


async def kill_majority(cluster, seconds, draw):
    await cluster.kill(*draw.sample(cluster.ids, 2))
    await trio.sleep(seconds)
    await cluster.start()


async def cut_power(cluster, seconds, _):
    await cluster.crash(*cluster.ids)
    await trio.sleep(seconds)
    await cluster.start()


async def split(cluster, seconds, _):
    cluster.partition(*([each] for each in cluster.ids))
    await trio.sleep(seconds)
    cluster.heal()


async def pause_all(cluster, seconds, _):
    cluster.pause(*cluster.ids)
    await trio.sleep(seconds)
    cluster.resume()


async def flap(cluster, seconds, draw):
    """The leaders in between are gone before the holder renews."""
    for _ in range(3):
        await split(cluster, seconds, draw)
        await cluster.wait_leader()


OUTAGES = [kill_majority, cut_power, split, pause_all, flap]


@contextlib.asynccontextmanager
async def held_lock(raft_cluster, seed, size=3):
    """The cluster, a scope that kills the holder, and a list that gets the time at which a rival has the lock."""
    async with (
        raft_cluster(StoreMachine, attrs.evolve(SETTINGS, seed=seed), size=size) as cluster,
        client_store(cluster, "holder") as one,
        client_store(cluster, "rival") as other,
        trio.open_nursery() as nursery,
    ):
        holder, life, won = RawStore(one), trio.CancelScope(), []
        lease = await try_lock(holder, b"holder")

        async def hold():
            with life:
                await renew_blindly(holder, lease)

        nursery.start_soon(hold)
        nursery.start_soon(compete, RawStore(other), won)
        yield cluster, life, won
        nursery.cancel_scope.cancel()


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2))
@pytest.mark.parametrize(
    ("outage", "size"),
    [*((each, 3) for each in extent([kill_majority], OUTAGES)), *extent([], [(pause_all, 1)]), (cut_power, 1)],
)
async def test_a_holder_keeps_its_lock_through_an_outage_and_loses_it_when_dead(raft_cluster, outage, size, seed):
    """The holder ignores every error, as tooz does (C6)."""
    draw = random.Random(f"{seed}/{outage.__name__}")
    async with held_lock(raft_cluster, seed, size) as (cluster, life, won):
        await trio.sleep(draw.uniform(0, TTL))
        seconds = draw.choice([1.5 * TTL, 8 * TTL])
        await outage(cluster, extent(8 * TTL if size == 1 else 1.5 * TTL, seconds), draw)
        await cluster.wait_leader()
        await trio.sleep(2.5 * TTL)
        assert not won
        life.cancel()
        await cluster.until(lambda: won, "the rival gets the lock", within=TTL + LATE)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("outage", OUTAGES)
async def test_a_holder_that_died_in_an_outage_has_one_more_ttl(raft_cluster, outage):
    async with held_lock(raft_cluster, 0) as (cluster, life, won):
        life.cancel()
        await outage(cluster, 1.5 * TTL, random.Random(0))
        await cluster.wait_leader()
        resumed = trio.current_time()
        await cluster.until(lambda: won, "the rival gets the lock", within=TTL + 2 * LATE)
        assert won[0] > resumed + TTL - LATE


@pytest.mark.soak
@pytest.mark.slow
async def test_elections_do_not_keep_the_lock_of_a_dead_holder(raft_cluster):
    """Each one comes before the ttl has passed since the last (C6)."""
    async with held_lock(raft_cluster, 0) as (cluster, life, won):
        life.cancel()
        with trio.fail_after(TTL + 60 + LATE):
            while not won:
                await (await cluster.wait_leader()).transfer_leadership()
                with trio.move_on_after(TTL / 2):
                    await cluster.until(lambda: won, "the rival gets the lock")


def test_a_long_lease_counts_no_outage_and_gains_a_minute_at_most():
    def wait(seconds):
        for _ in range(seconds):
            driver.advance(1)

    driver = Driver()
    driver.apply(v2.StoreNumberedLeaseV2(1, 600))
    wait(500)
    driver.advance(86_400)
    driver.restore(driver.saved())
    wait(156)
    assert driver.machine.query(v2.StoreTimeToLiveV2(1, keys=False)) == [600, 0]
    wait(1)
    with pytest.raises(LeaseLost):
        driver.machine.query(v2.StoreTimeToLiveV2(1, keys=False))
    assert driver.machine.next_expiry() == float("inf")


async def test_a_lease_ends_with_its_keys_and_on_time(raft_cluster):
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        assert await raw.grant(5, -7) == -7
        written = await raw.run(Transaction([], [Write(key, b"", -7) for key in ("b", "a", "c")]))
        await store.put("c", "no longer leased")
        await trio.sleep(3)
        assert await raw.lease_info(-7, keys=True) in [LeaseInfo(5, left, ["a", "b"]) for left in (1, 2)]
        assert await raw.renew(-7) == 5
        renewed = trio.current_time()
        changes = await raw.changes("a", "z", since=written.revision + 2)
        assert 4.9 < trio.current_time() - renewed < 5.3
        assert [(new.key, new.version) for new, _ in changes.items] == [("a", 0), ("b", 0)]
        for call in (raw.renew, raw.revoke, raw.lease_info, lambda lease: raw.run(Write("a", b"", lease))):
            with pytest.raises(LeaseLost):
                await call(-7)
        assert (await raw.run(Read("a", "z"))).count == 1


async def test_leaked_leases_leave_room_for_the_locks_of_the_store(raft_cluster, monkeypatch):
    monkeypatch.setattr(numbered_leases, "MAX_NUMBERED_LEASES", 3)
    async with one_store(raft_cluster) as store:
        raw = RawStore(store)
        first, *_ = [await raw.grant(60) for _ in range(3)]
        with pytest.raises(StoreFull, match="Revoke"):
            await raw.grant(60)
        with pytest.raises(Conflict):
            await raw.grant(60, first)
        async with store.lock("native"):
            assert (await store.usage()).leases == 1
        await raw.revoke(first)
        assert await raw.grant(60, first) == first


@pytest.mark.parametrize(("ttl", "lease"), [(1, 1), (10**9 + 1, 1), (10**400, 1), (5, 1 << 63)], ids=range(4))
async def test_a_grant_beyond_the_limits_is_refused(raft_cluster, ttl, lease):
    async with one_store(raft_cluster) as store:
        with pytest.raises(InvalidArgument):
            await RawStore(store).grant(ttl, lease)
