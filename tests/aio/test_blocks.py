"""Locks, leases, jobs and watches: using one object again, not waiting, Ctrl-C, and closing the store."""

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from tests.aio.support import PATIENCE, on_asyncio
from tests.store.styles import ASYNCIO, TRIO, place_for
from tests.support.ports import held_ports
from trio_raft import aio, sync
from trio_raft.store import Conflict, LeaseLost
from trio_raft.store._client import renewal


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with place_for("client", tmp_path_factory.mktemp("store")) as address:
        yield address


@pytest.fixture
def store(address):
    with sync.connect_store(address) as store:
        yield store


@pytest.fixture
def name(request):
    return request.node.name


# ------------------------------------------------------------------------------------ using one object again


@pytest.mark.parametrize("style", [TRIO, ASYNCIO], ids=lambda style: style.name)
def test_tasks_share_a_lock_and_a_take(style, address, name):
    """Each task leaves its own block: only the job that fails comes again."""

    async def main():
        async with style.timeout(PATIENCE), style.open(address) as store:
            lock, take, inside = store.lock(name), store.take(name, backoff=0), []

            @lock
            async def count():
                seen = len(inside)
                await style.sleep(0.001)
                inside.append(seen)

            async def work():
                with contextlib.suppress(KeyError):
                    async with take as job:
                        await count()
                        while len(inside) < 4:
                            await style.sleep(0.001)
                        if job.value == 1:
                            raise KeyError

            for number in range(4):
                await store.push(name, number)
            async with style.tasks() as start:
                for _ in range(4):
                    start(work)
            async with take as job:
                assert (inside, job.value, job.attempt) == ([0, 1, 2, 3], 1, 2)
            with pytest.raises(Conflict):
                async with store.take(name, wait=False):
                    pass

    trio.run(main) if style is TRIO else asyncio.run(main())


def test_threads_share_a_lock(store, name):
    lock, inside = store.lock(name, timeout=PATIENCE), []

    @lock
    def count(_):
        seen = len(inside)
        time.sleep(0.001)
        inside.append(seen)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, range(8)))
    assert inside == list(range(8))


def test_blocks_of_generators_end_in_any_order_and_thread(store):
    lease = store.lease()

    def hold():
        with lease as held:
            yield held

    first, second = hold(), hold()
    leases = next(first), next(second)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(list, first).result()
    assert [each.lost.is_set() for each in leases] == [True, False]
    list(second)


def test_another_thread_leaves_a_block_only_if_it_is_clear_which(store):
    lease, stack = store.lease(), contextlib.ExitStack()
    held = stack.enter_context(lease)
    with ThreadPoolExecutor(1) as pool:
        with lease, pytest.raises(RuntimeError, match="for each block"):
            pool.submit(lease.__exit__, None, None, None).result()
        pool.submit(stack.close).result()
    assert held.lost.is_set()


@on_asyncio
async def test_another_task_leaves_a_block(address, name):
    async with aio.connect_store(address) as store:
        stack = contextlib.AsyncExitStack()
        await asyncio.create_task(stack.enter_async_context(store.lock(name)))
        await stack.aclose()
        assert await store.holders(name) == ()


# ------------------------------------------------------------------------------------ not waiting


def test_timeout_zero_gets_what_is_there(store, name):
    watch = store.watch(name, after=store.put(name, 0), timeout=0)
    store.push(name, "job")
    revision = store.put(name, 1)
    with store.lease(timeout=0), store.lock(name, timeout=0), store.take(name, timeout=0) as job:
        assert (job.value, next(watch).revision) == ("job", revision)
        for block in (store.lock(name, timeout=0), store.take(name, timeout=0)):
            with pytest.raises(TimeoutError, match="the wait timed out"), block:
                pass
        with pytest.raises(TimeoutError, match="the wait timed out"):
            next(watch)
        for block in (
            store.lock(name, limit=2, timeout=0),
            store.lock(name, wait=False, timeout=0),
            store.take(name, wait=False),
        ):
            with pytest.raises(Conflict), block:
                pass


def test_timeout_zero_ends_without_a_leader(monkeypatch):
    monkeypatch.setattr("trio_raft._bridge.blocking.ANSWER_SECONDS", 0.05)
    monkeypatch.setattr("trio_raft.sync._store.ANSWER_SECONDS", 0.05)
    with held_ports() as [port], sync.connect_store(f"127.0.0.1:{port}") as store:
        with pytest.raises(TimeoutError, match="has not answered"), store.take("mail", timeout=0):
            pass
        with pytest.raises(TimeoutError, match="has not answered"):
            next(store.watch(timeout=0))


# ------------------------------------------------------------------------------------ Ctrl-C


def test_closed_store_does_not_replace_ctrl_c(store, monkeypatch):
    monkeypatch.setattr(renewal, "CLOSE_SECONDS", 0.01)
    with pytest.raises(KeyboardInterrupt), store.lease(5):
        store.close()
        raise KeyboardInterrupt


# ------------------------------------------------------------------------------------ closing


def test_closing_frees_what_threads_hold_and_wait_for(tmp_path):
    def hold():
        with closing.lock("report", ttl=600) as lock:
            lock.lost.wait(PATIENCE)

    with place_for("client", tmp_path) as address, sync.connect_store(address) as store:
        with ThreadPoolExecutor() as pool, sync.connect_store(address) as closing:
            holds = [pool.submit(hold) for _ in range(3)]
            while store.usage().leases < 3:
                assert not any(each.done() for each in holds)
        assert all(isinstance(each.exception(), trio.ClosedResourceError | LeaseLost) for each in holds)
        assert store.usage().leases == 0


@on_asyncio
async def test_closing_frees_what_tasks_hold_and_wait_for(tmp_path):
    async def hold():
        async with closing.lock("report", ttl=600):
            await asyncio.Future()

    with place_for("client", tmp_path) as address:
        async with aio.connect_store(address) as store:
            async with aio.connect_store(address) as closing:
                holds = asyncio.gather(hold(), hold(), hold(), return_exceptions=True)
                while (await store.usage()).leases < 3:
                    assert not holds.done()
            assert all(isinstance(error, trio.ClosedResourceError | LeaseLost) for error in await holds)
            assert (await store.usage()).leases == 0


@on_asyncio
async def test_a_cancel_after_the_body_acknowledges_the_job_and_one_inside_does_not(address, name):
    async def work(is_done):
        async with store.take(name):
            if is_done:
                asyncio.current_task().cancel()
            else:
                (cancelled := asyncio.Future()).cancel()
                await cancelled

    async with aio.connect_store(address) as store:
        await store.push(name, 1)
        for is_done in (False, True):
            await asyncio.wait([task := asyncio.create_task(work(is_done))])
            assert (task.cancelled(), len((await store.list_jobs(name)).items)) == (True, not is_done)
