"""Stores with real files, sockets and threads: from asyncio and plain Python, growing, and after a recovery."""

import asyncio
import contextlib
import inspect
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from tests.support.ports import held_ports
from trio_raft import Config, Snapshots, aio, recovery, sync
from trio_raft.store import (
    Add,
    Change,
    Conflict,
    HistoryGone,
    InvalidArgument,
    LeaseLost,
    Put,
    _holding,
    connect_store,
    open_store,
)
from trio_raft.store import _commands as v1
from trio_raft.store._opening import with_store_thresholds

PATIENCE = 30
"""Seconds after which a test has failed."""


@contextlib.contextmanager
def served(directory):
    """The address of a store of one that serves clients."""
    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = Config(node_id="n1", cluster_id="store", members=members, data_directory=directory, max_clients=9)
        with sync.open_store(config):
            yield members["n1"]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with served(tmp_path_factory.mktemp("store")) as address:
        yield address


def opened(package, kind, address, directory):
    return package.open_store(directory) if kind == "member" else package.connect_store(address)


async def done(result):
    return await result if inspect.isawaitable(result) else result


@contextlib.asynccontextmanager
async def entered(block):
    async with contextlib.AsyncExitStack() as stack:
        yield await done((stack.enter_context if hasattr(block, "__enter__") else stack.enter_async_context)(block))


@pytest.mark.parametrize("kind", ["member", "client"])
@pytest.mark.parametrize("package", [aio, sync])
def test_every_call_works(package, kind, address, tmp_path):
    name = package.__name__

    def changes():
        assert threading.current_thread() is threading.main_thread()
        yield from (Put(name, 3), Add(name, 4))

    async def use(store):
        revision = await done(store.put(name, 1, expect=None, ttl=60))
        watch = store.watch(name, after=revision)
        assert await done(store.add(name, 2)) == 3
        batch = await done(next(watch) if package is sync else anext(watch))
        assert (batch.changes, watch.revision) == ([Change("put", name, 3)], batch.revision)
        with pytest.raises(Conflict):
            await done(store.delete(name, expect=revision))
        with pytest.raises(InvalidArgument):
            await done(store.get(""))
        async with entered(store.lock(name, value="me", limit=2)) as lock, entered(store.lease()) as lease:
            assert [(each.token, each.value) for each in await done(store.holders(name))] == [(lock.token, "me")]
            await done(store.put(f"{name}/leased", 1, lease=lease, holding=lock))
            job_id = await done(store.push(name, "job", holding=lock))
        for call in (store.put, store.push, store.add):
            with pytest.raises(LeaseLost):
                await done(call(name, 1, holding=lock))
        with pytest.raises(KeyError):
            async with entered(store.take(name)):
                raise KeyError
        assert await done(store.queue_length(name)) == 1
        async with entered(store.take(name)) as job:
            assert (job.id, job.value, job.attempt) == (job_id, "job", 2)
            await done(store.commit(changes(), finish=job))
        assert (await done(store.list(name))).items == [item := await done(store.get(name))]
        assert (item.value, await done(store.delete(name))) == (7, True)
        await done(store.set_quota(1 << 30))
        usage = await done(store.usage())
        assert (usage.jobs, usage.quota) == (0, 1 << 30)

    async def main():
        async with entered(opened(package, kind, address, tmp_path)) as store:
            await use(store)

    asyncio.run(main())


@pytest.fixture
def lose_leases(monkeypatch):
    """Each lease is released behind its holder's back, and renewed at once."""
    confirm = _holding._Keeper.confirm

    async def confirm_and_release(keeper, command):
        if isinstance(command, v1.StoreRenewV1):
            await trio.to_thread.run_sync(may_lose.wait, PATIENCE, abandon_on_cancel=True)
            await keeper._calls.propose(v1.StoreReleaseV1(command.lease, 5.0, was_used=True))
        result = await confirm(keeper, command)
        keeper._renew_at = 0
        return result

    may_lose = threading.Event()
    monkeypatch.setattr(_holding._Keeper, "confirm", confirm_and_release)
    return may_lose.set


def test_a_lost_lease_cancels_an_asyncio_block(address, lose_leases):
    async def main():
        async with asyncio.timeout(PATIENCE), aio.connect_store(address) as store:
            with pytest.raises(LeaseLost):
                async with store.lock("lost in asyncio"):
                    lose_leases()
                    await asyncio.Event().wait()
            assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())


def test_plain_code_learns_of_a_lost_lease(address, lose_leases):
    with sync.connect_store(address) as store, pytest.raises(LeaseLost), store.lock("lost") as lock:
        lock.check()
        lose_leases()
        assert lock.lost.wait(PATIENCE)
        with pytest.raises(LeaseLost):
            lock.check()


def test_a_timeout_leaves_the_line(address):
    async def wait_in_asyncio():
        async with aio.connect_store(address) as other:
            await other.get("k")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05), other.lock("busy"):
                    pass

    with sync.connect_store(address) as store:
        watch = store.watch("busy", after=store.put("busy", 0), timeout=0.05)
        with store.lock("busy"):
            asyncio.run(wait_in_asyncio())
            for block in (store.lock("busy", timeout=0.05), store.take("busy", timeout=0.05)):
                with pytest.raises(TimeoutError, match="nothing came"), block:
                    pass
            with pytest.raises(TimeoutError, match="nothing came"):
                next(watch)
        store.push("busy", 1)
        assert (store.holders("busy"), store.queue_length("busy")) == ((), 1)
        with store.take("busy"):
            pass


def test_closing_ends_the_calls_of_other_threads(tmp_path):
    with served(tmp_path) as address, ThreadPoolExecutor() as pool, sync.connect_store(address) as store:
        watch = store.watch("closing", after=store.put("closing", 0))
        waits = [pool.submit(next, watch), pool.submit(store.take("closing").__enter__)]
        while not store.usage().leases:  # Before that, the outcome of the request would be unknown.
            assert not waits[1].done()
        store.close()
        assert [type(wait.exception(PATIENCE)) for wait in waits] == [trio.ClosedResourceError] * 2
    store.close()
    with pytest.raises(trio.ClosedResourceError):
        store.get("closing")


FORKING = """
import os, signal, sys, trio_raft.sync
with trio_raft.sync.connect_store(sys.argv[1]) as store, store.lock("forked") as lock:
    if not os.fork():
        signal.alarm(20)
        store.add("forked")
        try:
            lock.check()
        except trio_raft.store.LeaseLost:
            sys.exit(not lock.lost.is_set())
        sys.exit("the child takes the lock for its own")
    assert os.wait()[1] == 0
    assert store.add("forked", holding=lock) == 2
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_a_forked_child_has_its_own_client_and_leaves_the_lock_alone(address):
    subprocess.run([sys.executable, "-c", FORKING, address], check=True, timeout=PATIENCE)


async def test_a_store_of_one_grows_to_three(tmp_path):
    async with open_store(tmp_path / "n1") as store:
        revision = await store.put("k", "kept")
    with held_ports(3) as ports, trio.fail_after(PATIENCE):
        addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        async with contextlib.AsyncExitStack() as stack:
            stores = []
            for name, address in addresses.items():
                place = {"address": address, "join": [addresses["n1"]]} if stores else {"members": {"n1": address}}
                config = Config(node_id=name, cluster_id="store", data_directory=tmp_path / name, **place)
                stores.append(await stack.enter_async_context(open_store(config)))
                await stores[0].get("k")
                if name != "n1":
                    await stores[0].node.add_member(name, address)
            assert [member.role for member in stores[0].node.members.values()] == ["voter"] * 3
            assert (await stores[1].get("k")).value == "kept"
            await stores[2].put("k", "new", expect=revision)


async def test_nothing_comes_again_after_a_recovery(tmp_path):
    async with open_store(tmp_path / "old") as store:
        kept = await store.put("k", 1)
        await store.put("brief", 1, ttl=0.001)
        await store.node.snapshot()
        await trio.to_thread.run_sync(recovery.save_snapshot, tmp_path / "old", tmp_path / "backup")
        async with store.lock("lock") as old:
            lost, lost_job = await store.put("k", 2), await store.push("q", 1)
    recovery.restore_snapshot(tmp_path / "backup", to=tmp_path / "new", node_id="n1", cluster_id="store-2")
    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = Config(node_id="n1", cluster_id="store-2", members=members, data_directory=tmp_path / "new")
        async with open_store(config) as store, store.lock("lock") as lock:
            assert lock.token > old.token
            assert await store.push("q", 1) > lost_job
            for expected in (kept, ...):
                with pytest.raises(HistoryGone):
                    await anext(store.watch(after=lost))
                assert await store.put("k", 3, expect=expected) > lost
            assert (await anext(store.watch("k", after=kept))).changes == [Change("put", "k", 3)]


def test_other_snapshot_settings_keep_the_thresholds_of_the_store():
    expected = Snapshots(threshold_entries=500_000, threshold_bytes=128 << 20, keep=5)
    assert with_store_thresholds(Snapshots(keep=5)) == expected
    assert with_store_thresholds(Snapshots(threshold_entries=7)) == Snapshots(threshold_entries=7)


@pytest.mark.parametrize("function", [open_store, connect_store])
def test_the_wrong_event_loop_names_the_right_function(function):
    async def use():
        async with function("127.0.0.1:1"):
            pass

    with pytest.raises(RuntimeError, match=f"use trio_raft.aio.{function.__name__}$"):
        asyncio.run(use())


def test_a_timeout_is_a_number(address):
    with sync.connect_store(address) as store, pytest.raises(TypeError, match="timeout must be a number of seconds"):
        store.get("k", timeout="3")
