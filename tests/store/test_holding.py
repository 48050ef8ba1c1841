"""Leases, locks and queues on a simulated cluster."""

import contextlib

import pytest
import trio

from tests.store.driving import SETTINGS, client_store, one_store, two_stores
from trio_raft.store import Add, Conflict, Holder, LeaseLost, Put, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1

pytestmark = pytest.mark.slow


@pytest.mark.soak
@pytest.mark.parametrize("limit", [1, 3])
async def test_locks_are_fair(raft_cluster, limit):
    tokens, inside, most = {}, set(), 0

    async def work(number):
        nonlocal most
        await trio.sleep(number / 100)
        async with store.lock("lock", limit=limit, value=number) as lock:
            inside.add(number)
            tokens[lock.token], most = number, max(most, len(inside))
            assert Holder(lock.token, number) in await store.holders("lock")
            await trio.sleep(3)
            inside.remove(number)

    async with one_store(raft_cluster) as store:
        await store.put("k", 1)
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(work, number)
            await trio.sleep(1)
            for keywords in ({"limit": 2}, {"limit": limit, "wait": False}):
                with pytest.raises(Conflict):
                    await store.lock("lock", **keywords).__aenter__()
        assert ([tokens[token] for token in sorted(tokens)], most) == (list(range(6)), limit)
        assert (await store.usage()).leases == 0


@pytest.mark.soak
async def test_a_holder_that_is_cut_off_stops_before_the_next_begins(raft_cluster):
    async def hold(task_status):
        with pytest.raises(LeaseLost):
            async with store.lock("lock", ttl=5) as lock:
                await store.put("leased", 1, lease=lock)
                task_status.started(lock)
                try:
                    await trio.sleep_forever()
                finally:
                    ended.set()

    async with two_stores(raft_cluster) as (cluster, store, other), trio.open_nursery() as nursery:
        ended = trio.Event()
        first = await nursery.start(hold)
        await trio.sleep(7)
        first.check()
        cluster.partition(["app"])
        async with other.lock("lock") as second:
            assert (ended.is_set(), first.lost.is_set(), second.token > first.token) == (True, True, True)
            assert await other.get("leased") is None
            with pytest.raises(LeaseLost):
                await other.put("k", 1, holding=first)
        cluster.heal()


@pytest.mark.soak
async def test_a_lease_outlasts_an_election(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        async with use_store(follower) as member, client_store(cluster) as client:
            async with member.lock("a") as first, client.lock("b") as second:
                await cluster.crash(leader.node_id)
                await trio.sleep(12)
                await member.put("k", 1, holding=first)
                await client.put("k", 2, holding=second)


async def test_a_block_that_ends_late_without_a_checkpoint_has_lost(raft_cluster):
    async with one_store(raft_cluster) as store:
        with pytest.raises(LeaseLost):
            async with store.lease(ttl=5):
                trio.lowlevel.current_clock().jump(4.1)


@pytest.mark.soak
async def test_a_waiter_that_lost_its_lease_queues_again(raft_cluster):
    async def wait():
        async with store.lock("lock", ttl=5) as lock:
            await store.put("k", 1, holding=lock)

    async with two_stores(raft_cluster) as (cluster, store, other):
        async with trio.open_nursery() as nursery, other.lock("lock"):
            nursery.start_soon(wait)
            await trio.sleep(1)
            cluster.partition(["app"])
            await trio.sleep(6)
            assert (await other.usage()).leases == 1
            cluster.heal()
        assert (await other.get("k")).value == 1


@pytest.mark.soak
async def test_a_wait_for_ones_own_lock_is_logged_once_although_it_queues_again(raft_cluster, caplog):
    async def interrupt():
        await trio.sleep(1)
        cluster.partition(["app"])
        await trio.sleep(6)
        assert (await other.list_locks()).items[0].waiting == 0
        cluster.heal()
        await trio.sleep(10)
        assert (await other.list_locks()).items[0].waiting == 1
        nursery.cancel_scope.cancel()

    async with two_stores(raft_cluster) as (cluster, store, other), store.lock("account/7", ttl=600):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt)
            async with store.lock("account/7", ttl=5):
                pytest.fail("it has got the lock twice")
    assert sum("'account/7', which it holds itself" in message for message in caplog.messages) == 1


async def test_a_release_that_overtakes_its_request_wins(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        await client.propose(v1.StoreReleaseV1("lease", 5.0, was_used=False))
        with pytest.raises(LeaseLost):
            await client.propose(v1.StoreLockV1("lease", 5.0, "lock", 1, b"", wait=True))
        assert await client.query(v1.StoreHoldersV1("lock")) == []


async def test_a_wait_that_is_cancelled_at_any_moment_leaves_nothing(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        async with store.lock("held"):
            for moment in range(12):
                for waiting in (store.lock("free"), store.lock("held"), store.take("empty")):
                    with trio.move_on_after(moment * 0.0002):
                        async with waiting:
                            pass
                assert await store.holders("free") == ()
        assert await store.holders("held") == ()
        with trio.move_on_after(0.0006) as waited:  # The request has arrived, but its answer has not.
            await store.take("q").__aenter__()
        assert waited.cancelled_caught
        await store.push("empty", 2)
        for queue in ("q", "empty"):
            async with store.take(queue) as job:
                assert job.attempt == 1


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seconds", [0.0001, 1])
async def test_closing_the_store_ends_a_wait(raft_cluster, seconds):
    """Also while its request is under way."""

    async def wait(store):
        with pytest.raises(trio.ClosedResourceError):
            await store.take("q").__aenter__()

    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        async with trio.open_nursery() as nursery, use_store(client) as store:
            await store.put("k", 1)
            nursery.start_soon(wait, store)
            await trio.sleep(seconds)
        assert (await store.usage()).leases == 0


async def test_leaving_a_block_takes_a_second_at_most(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, _):
        async with store.lock("lock"):
            cluster.partition(["app"])
            began = trio.current_time()
        assert trio.current_time() - began == pytest.approx(1)
        cluster.heal()


@pytest.mark.soak
async def test_a_job_comes_back_and_then_fails(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, other):
        job_id, _ = await store.push("q", "bad"), await store.push("q", "good", delay=90)
        for attempt in range(1, 6):
            with trio.CancelScope() as scope, contextlib.suppress(KeyError, LeaseLost):
                async with store.take("q", ttl=5) as job:
                    assert (job.id, job.value, job.attempt) == (job_id, "bad", attempt)
                    assert await store.queue_length("q") == 1
                    if attempt < 4:
                        raise KeyError
                    if attempt == 4:
                        scope.relative_deadline = 1
                    else:
                        cluster.partition(["app"])
                    await trio.sleep_forever()
        async with other.take("q/failed") as failed, other.take("q") as job:
            assert (failed.id, failed.value, job.value, job.attempt) == (job_id, "bad", "good", 1)
        assert (await other.usage()).jobs == 0
        cluster.heal()


@pytest.mark.soak
async def test_finish_writes_once(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, other):
        await store.push("q", 1)
        async with store.take("q", ttl=5) as job:
            with pytest.raises(Conflict):
                await store.commit([Add("done")], finish=job, expect={"k": job.id})
            await store.commit([Add("done")], finish=job)
            with pytest.raises(LeaseLost):
                await store.commit([Add("done")], finish=job)
            cluster.partition(["app"])
            await trio.sleep(6)  # Losing the lease no longer matters.
        assert ((await other.get("done")).value, (await other.usage()).jobs) == (1, 0)
        cluster.heal()


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("is_member", [False, True])
async def test_an_exception_of_a_block_arrives_as_it_is(raft_cluster, is_member, is_cancelled):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        opening = use_store(await cluster.wait_leader() if is_member else client)
        with pytest.raises(KeyError), trio.CancelScope() as scope:
            async with opening as store, store.lease(), store.lock("lock"):
                await store.commit([Put("k", 1)])
                if is_cancelled:
                    scope.cancel()
                raise KeyError


async def test_an_exception_of_a_store_survives_a_cancel_while_another_task_holds(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, trio.open_nursery() as nursery:

        async def hold(store, task_status):
            with pytest.raises(LeaseLost):
                async with store.lease():
                    task_status.started()
                    await trio.sleep_forever()

        with pytest.raises(KeyError), trio.CancelScope() as scope:
            async with use_store(await cluster.wait_leader()) as store:
                await nursery.start(hold, store)
                scope.cancel()
                raise KeyError


async def test_a_cancel_at_the_normal_end_does_not_deliver_the_job_again(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        with trio.CancelScope() as scope:
            async with store.take("q"):
                scope.cancel()
        assert (scope.cancelled_caught, (await store.usage()).jobs) == (True, 0)
