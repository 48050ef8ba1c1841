"""A block begins with its whole lease (X10), and its end overtakes none of the store's earlier writes (X9)."""

from contextlib import suppress

import attrs
import pytest
import trio
import trio.testing

from tests.store.driving import MEDIUM, client_store, two_stores
from tests.store.test_outages import both_roles, store_of_three
from tests.support.extent import extent
from trio_raft import OutcomeUnknown
from trio_raft.store import LeaseLost
from trio_raft.testing import Latency


def block_of(store, kind, ttl):
    if kind == "lease":
        return store.lease(ttl)
    return store.lock("lock", ttl=ttl) if kind == "lock" else store.take("q", ttl=ttl)


async def seconds_until_lost(cluster, block):
    """Cut the holder off in the step in which its block begins."""
    with pytest.raises(LeaseLost):
        async with block:
            began = trio.current_time()
            cluster.partition(["app"])
            try:
                await trio.sleep_forever()
            finally:
                lasted = trio.current_time() - began
    cluster.heal()
    return lasted


HANDOVERS = [(5, 1.5), (10, 0.1), (10, 1.5), (10, 3.2), (30, 1.5)]


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("kind", ["lock", "take"])
@pytest.mark.parametrize(("ttl", "waited"), extent([(5, 1.5), (10, 0.1), (10, 3.2)], HANDOVERS))
async def test_a_handover_gives_the_whole_lease(raft_cluster, kind, ttl, waited):
    async def hand_over(task_status):
        async with other.lock("lock"):
            task_status.started()
            await trio.sleep(waited)
        await other.push("q", 1)

    async with two_stores(raft_cluster) as (cluster, store, other), trio.open_nursery() as nursery:
        await nursery.start(hand_over)
        assert await seconds_until_lost(cluster, block_of(store, kind, ttl)) > 0.9 * ttl - 0.6


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("kind", ["lock", "take", pytest.param("lease", marks=pytest.mark.soak)])
@pytest.mark.parametrize("late", ["request", "reply"])
async def test_a_late_grant_gives_the_whole_lease(raft_cluster, kind, late):
    """The holder counts from the moment at which it sent its request, so it renews before it begins."""
    async with two_stores(raft_cluster) as (cluster, store, other):
        async with store.lease(10):
            await other.push("q", 1)
        cluster.network.clog(*(("app", "n1") if late == "request" else ("n1", "app")), 6)
        assert await seconds_until_lost(cluster, block_of(store, kind, 10)) > 8.4


async def test_a_block_begins_in_a_cluster_that_is_always_slow(raft_cluster):
    """Each renewal takes more than a third of the ttl."""
    async with two_stores(raft_cluster) as (cluster, store, _):
        async with store.lease(5):
            cluster.workers["n1"].latency = Latency(0.9)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_writing, store)
                with trio.fail_after(20):
                    async with store.lock("lock", ttl=5) as lock:
                        lock.check()
                nursery.cancel_scope.cancel()
            cluster.repair()


async def keep_writing(store):
    async with trio.open_nursery() as nursery:
        while True:
            nursery.start_soon(store.add, "busy")
            await trio.sleep(0.2)


async def write_next(store):
    async with store.lock("document", ttl=60):
        await store.put("document", "second holder")


@pytest.mark.soak
@pytest.mark.slow
@both_roles
@pytest.mark.parametrize(
    ("size", "count", "is_cancelled"),
    [
        pytest.param(*writes, is_cancelled, marks=[] if is_cancelled == number % 2 else [pytest.mark.soak])
        for number, writes in enumerate([(10, 500), (2000, 50), (40_000, 5), (300_000, 1)])
        for is_cancelled in (True, False)
    ],
)
async def test_a_release_comes_after_earlier_writes(raft_cluster, role, size, count, is_cancelled):
    """The writes were cancelled after they were sent, or their tasks still wait (X9)."""
    settings = attrs.evolve(MEDIUM, limits=attrs.evolve(MEDIUM.limits, pending_bytes=20_000))
    async with store_of_three(raft_cluster, role, settings) as (cluster, store, _), client_store(cluster) as other:
        async with trio.open_nursery() as nursery, trio.open_nursery() as writes, store.lock("document", ttl=60):
            nursery.start_soon(write_next, other)
            await trio.sleep(1)
            scope = trio.CancelScope()
            writes.start_soon(write_all, store, scope, [f"part/{number}" for number in range(count)], bytes(size))
            await trio.testing.wait_all_tasks_blocked()
            await trio.sleep(0.001)
            if is_cancelled:
                scope.cancel()
        await trio.sleep(1)
        assert (await other.get("document")).value == "second holder"
        revision = (await other.get("document")).revision
        assert all(item.revision < revision for item in (await other.list("part/", limit=count)).items)


async def write_all(store, scope, keys, value):
    with scope:
        async with trio.open_nursery() as nursery:
            for key in [*keys, "document"]:
                nursery.start_soon(store.put, key, value)


@pytest.mark.soak
@pytest.mark.parametrize(
    "later",
    ["release", pytest.param("acknowledgement", marks=pytest.mark.soak), pytest.param("write", marks=pytest.mark.soak)],
)
async def test_a_cancelled_write_that_a_failover_delays_is_refused(raft_cluster, later):
    """It reaches the leader only after the client has gone on through another member (X9)."""
    async with store_of_three(raft_cluster, "client") as (cluster, store, (leader, _)), client_store(cluster) as other:
        await other.push("q", 1)
        await trio.sleep(2)
        async with block_of(store, "take" if later == "acknowledgement" else "lock", 60):
            cluster.network.clog("app", leader, 8)
            cluster.network.cut(leader, "app")  # Or the leader drops the closed connection before the write arrives.
            with trio.move_on_after(0.1):
                await store.put("document", "first holder")
            if later == "write":
                await store.put("other", 1)
        await trio.sleep(3)
        assert (await other.usage()).leases == 0
        await other.put("document", "second holder")
        await trio.sleep(10)
        assert (await other.get("document")).value == "second holder"


@pytest.mark.soak
@pytest.mark.slow
async def test_a_lock_is_renewed_while_its_release_waits(raft_cluster):
    """The holder's writes take several times its ttl.  An expiry would overtake them, too (X9)."""
    async with store_of_three(raft_cluster, "client", MEDIUM) as (cluster, store, _), client_store(cluster) as other:
        for member in cluster.ids:
            cluster.network.set_bandwidth("app", member, 80_000)
        async with trio.open_nursery() as nursery, store.lock("document", ttl=5):
            nursery.start_soon(write_next, other)
            for _ in range(extent(120, 200)):
                nursery.start_soon(store.put, "document", bytes(10_000))
            await trio.sleep(0.1)
        assert (await other.get("document")).value == "second holder"


@pytest.mark.soak
async def test_a_waiter_leaves_without_waiting_for_writes(raft_cluster):
    """It has held nothing (X7)."""
    async with store_of_three(raft_cluster, "client", MEDIUM) as (cluster, store, _), client_store(cluster) as other:
        for member in cluster.ids:
            cluster.network.set_bandwidth("app", member, 80_000)
        async with other.lock("lock"), trio.open_nursery() as nursery:
            for _ in range(100):
                nursery.start_soon(store.put, "document", bytes(10_000))
            with trio.move_on_after(4):
                async with store.lock("lock", ttl=600):
                    pass
            await trio.sleep(1)
            assert (await other.usage()).leases == 1
            assert len(nursery.child_tasks) > 10


async def test_closing_behind_a_slow_write_names_the_cause(raft_cluster, caplog):
    async with store_of_three(raft_cluster, "member", MEDIUM) as (cluster, other, _):
        async with client_store(cluster, "slow") as store, store.lock("lock"):
            for member in cluster.ids:
                cluster.network.set_bandwidth("slow", member, 20_000)
            with trio.move_on_after(0.5):
                await store.put("document", bytes(200_000))
        assert "they wait behind the store's writes" in caplog.text
        assert len(await other.holders("lock")) == 1


@pytest.mark.parametrize("kind", [pytest.param("lock", marks=pytest.mark.soak), "take"])
async def test_closing_waits_for_the_writes_before_a_release(raft_cluster, kind):
    """They take longer than closing waits for a single step.  A job that is done must not come back (X7)."""

    async def write():
        with suppress(OutcomeUnknown, trio.ClosedResourceError):
            await store.put("document", bytes(10_000))

    async with two_stores(raft_cluster) as (cluster, other, _), trio.open_nursery() as nursery:
        await other.push("q", 1)
        async with client_store(cluster, "slow") as store:
            with trio.move_on_after(1.5):
                async with block_of(store, kind, 600):
                    cluster.network.set_bandwidth("slow", "n1", 80_000)
                    for _ in range(50):
                        nursery.start_soon(write)
                    await trio.sleep(0.1)
        usage = await other.usage()
        assert (usage.leases, usage.jobs) == (0, int(kind == "lock"))
