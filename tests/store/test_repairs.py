"""Listing queues, jobs and locks, and taking them from their holders."""

import contextlib
from itertools import product

import pytest
import trio

from tests.store.driving import LARGE, one_store, two_stores
from tests.store.test_retries import fail, finish, only_job
from tests.support.extent import extent
from trio_raft.store import Conflict, Holder, LeaseLost, LockInfo, Push, Put, QueueInfo


async def pages(call, *arguments, **keywords):
    found = [await call(*arguments, **keywords)]
    while found[-1].next is not None:
        found.append(await call(*arguments, **keywords, start=found[-1].next))
    return [page.items for page in found]


async def test_queues_come_in_pages(raft_cluster):
    longest = "b" * 1024
    async with one_store(raft_cluster) as store:
        await store.commit([Push(name, 1) for name in ("c", "a", "a", "a\0", "é", longest, longest)])
        await store.push("a", 1, delay=100)
        await fail(store, longest, attempts=1)
        async with store.take("a"), store.take("c"):
            queues = [QueueInfo("a", 2, 1), QueueInfo("a\0", 1, 0), QueueInfo(longest, 1, 0)]
            queues += [QueueInfo(longest + "/failed", 1, 0), QueueInfo("c", 0, 1), QueueInfo("é", 1, 0)]
            assert await pages(store.list_queues, limit=3) == [queues[:3], queues[3:]]
            assert await pages(store.list_queues, "a", limit=1) == [queues[:1], queues[1:2]]
        assert await pages(store.list_queues, "c") == [[]]


async def test_jobs_come_in_pages_in_the_order_in_which_they_are_due(raft_cluster):
    async with one_store(raft_cluster) as store:
        ids = {
            value: await store.push("q", value, delay=100 * (value == "late")) for value in ("late", "bad", "a", "b")
        }
        await store.push("q2", "other")
        await fail(store)
        async with store.take("q"):
            before = await store.usage()
            first, second = await pages(store.list_jobs, "q", limit=2)
            assert await store.usage() == before
    assert [(job.id, job.value, job.attempts, job.is_taken, job.error) for job in first + second] == [
        (ids["a"], "a", 0, True, ""),
        (ids["b"], "b", 0, False, ""),
        (ids["bad"], "bad", 1, False, "OSError: away"),
        (ids["late"], "late", 0, False, ""),
    ]
    assert [job.due - first[0].due for job in second] == pytest.approx([5, 100], abs=0.1)


async def test_a_list_of_jobs_goes_on_after_its_next_job_has_gone(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.commit([Push("q", number) for number in range(4)])
        following = (await store.list_jobs("q", limit=1)).next
        for _ in range(2):
            await finish(store)
        assert [job.value for job in (await store.list_jobs("q", start=following)).items] == [2, 3]


async def test_a_page_of_large_jobs_is_short(raft_cluster):
    async with one_store(raft_cluster, LARGE) as store:
        for _ in range(3):
            await store.push("q", bytes(1 << 20))
        assert [len(items) for items in await pages(store.list_jobs, "q")] == [2, 1]


async def test_locks_come_in_pages(raft_cluster):
    async with one_store(raft_cluster) as store, contextlib.AsyncExitStack() as stack:
        b, a1, a2, c = [
            await stack.enter_async_context(store.lock(name, limit=limit, value=name))
            for name, limit in [("b", 1), ("a", 3), ("a", 3), ("c/1", 1)]
        ]
        async with trio.open_nursery() as nursery:
            for waiting in (store.lock("b"), store.lock("b"), store.take("a queue")):
                nursery.start_soon(waiting.__aenter__)
            await trio.sleep(1)
            locks = [LockInfo("a", 3, (Holder(a1.token, "a"), Holder(a2.token, "a")), 0)]
            locks += [LockInfo("b", 1, (Holder(b.token, "b"),), 2), LockInfo("c/1", 1, (Holder(c.token, "c/1"),), 0)]
            assert await pages(store.list_locks, limit=2) == [locks[:2], locks[2:]]
            assert await pages(store.list_locks, "b") == [locks[1:2]]
            nursery.cancel_scope.cancel()


async def test_a_simulated_holder_does_not_name_its_process(raft_cluster):
    """The size of a message decides its timing, and a seed must repeat its run in another process."""
    async with one_store(raft_cluster) as store, store.lock("lock") as lock:
        assert await store.holders("lock") == (Holder(lock.token, None),)


async def test_requeue_gives_a_failed_or_delayed_job_all_its_attempts_now(raft_cluster):
    async with one_store(raft_cluster) as store:
        job_id = await store.push("q", 1, delay=1000)
        for attempts in (5, 1, 1):
            await store.requeue_job(job_id)
            job = await fail(store, attempts=attempts, wait=False)
            assert (job.id, job.attempt) == (job_id, 1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(finish, store)
            await trio.sleep(1)
            await store.requeue_job(job_id)
        assert (await store.usage()).size == 0


@pytest.mark.soak
@pytest.mark.parametrize(
    ("repair", "held_for"),
    extent(
        [("end_lock", 30), ("requeue_job", 0), ("delete_job", 30)],
        [*product(["end_lock", "requeue_job", "delete_job"], [0, 30, 150])],
    ),
)
async def test_a_holder_learns_of_a_repair_within_a_second(raft_cluster, repair, held_for):
    """Its next renewal is a long way off.  Its fenced writes are refused at once, and its keys end."""

    async def hold(task_status):
        with pytest.raises(LeaseLost):
            async with store.lock("lock", ttl=300) if repair == "end_lock" else store.take("q", ttl=300) as held:
                await store.put("leased", 1, lease=held)
                task_status.started(held)
                await trio.sleep_forever()

    async with two_stores(raft_cluster) as (_, store, other):
        job_id = await store.push("q", 1)
        async with trio.open_nursery() as nursery:
            held = await nursery.start(hold)
            await trio.sleep(held_for)
            await getattr(other, repair)(*(("lock", held.token) if repair == "end_lock" else (job_id,)))
            began = trio.current_time()
            for fence in ["holding"] if repair == "end_lock" else ["holding", "finish"]:
                with pytest.raises(LeaseLost):
                    await store.commit([Put("fenced", 1)], **{fence: held})
        assert trio.current_time() - began < (0.1 if held_for else 1.1)
        assert ((await other.list()).items, await other.holders("lock")) == ([], ())
        jobs = [(job.attempts, job.is_taken) for job in (await other.list_jobs("q")).items]
        assert jobs == [(0, False)] * (repair != "delete_job")


async def test_a_worker_cannot_acknowledge_a_job_that_was_requeued(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        with pytest.raises(LeaseLost):
            async with store.take("q") as job:
                await store.requeue_job(job.id)
        assert (await only_job(store)).attempts == 0


async def test_ending_a_lock_passes_one_place_to_the_next_waiter(raft_cluster):
    async def wait():
        async with store.lock("lock", limit=2) as third:
            assert [each.token for each in await store.holders("lock")] == [first.token, third.token]

    async with one_store(raft_cluster) as store, store.lock("lock", limit=2) as first:
        with pytest.raises(LeaseLost):
            async with store.lock("lock", limit=2) as second, trio.open_nursery() as nursery:
                nursery.start_soon(wait)
                nursery.cancel_scope.shield = True
                await trio.sleep(1)
                await store.end_lock("lock", second.token)
        await store.put("k", 1, holding=first)


async def test_an_unknown_job_or_token_changes_nothing(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, _):
        finished, deleted, waiting = [await store.push("q", number) for number in range(3)]
        await store.delete_job(deleted)
        async with store.take("q"), store.lock("lock") as earlier:
            pass
        async with store.lock("lock") as lock:
            before = cluster.machines["n1"].state_digest()
            calls = [(store.end_lock, "lock", token) for token in (earlier.token, waiting)]
            calls += [(store.end_lock, name, lock.token) for name in ("other", "q")]
            for unknown in (finished, deleted, lock.token, "f" * 16 + "-" + "f" * 16):
                calls += [(store.requeue_job, unknown), (store.delete_job, unknown)]
            for call, *arguments in calls:
                with pytest.raises(Conflict, match=arguments[-1]):
                    await call(*arguments)
            assert cluster.machines["n1"].state_digest() == before
