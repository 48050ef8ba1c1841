"""Blocking a namespace, and ending its leases."""

from contextlib import AsyncExitStack

import pytest
import trio

from tests.store.driving import Driver, client_store, commit_v2, one_store, put, take_v2
from tests.store.limited import SETTINGS, caught_up, limited_client
from tests.store.recount import check_usage
from tests.store.styles import ASYNCIO, PLAIN, TRIO
from tests.store.test_restores import Site
from tests.store.test_worker_commands import push, status, work
from trio_raft import PermissionDenied
from trio_raft._types import lost_indexes
from trio_raft.store import InvalidArgument, LeaseLost, NamespaceUsage, StoreFull, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.namespaces import lease_id_in
from trio_raft.store._machine import apply, namespaces
from trio_raft.store.raw import RawStore, Write


def blocked_at(nodes):
    return [node._server.host.is_blocked("shop") for node in nodes.values()]


@pytest.mark.slow
async def test_a_block_lasts_through_restarts_and_snapshots_until_it_is_lifted(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, client_store(cluster) as operator:
        await operator.put("shop/key", 1)
        assert await operator.block_namespace("shop") == 0
        for takes_snapshot in False, True:
            for name in cluster.ids:
                if takes_snapshot:
                    await cluster.nodes[name].snapshot()
                await cluster.restart(name)
                await caught_up(cluster)
            assert blocked_at(cluster.nodes) == [True] * 3
        assert await operator.blocked_namespaces() == ["shop"]
        assert await operator.delete("shop/key")
        assert [await operator.unblock_namespace("shop") for _ in range(2)] == [True, False]
        await caught_up(cluster)
        assert blocked_at(cluster.nodes) == [False] * 3


@pytest.mark.slow
async def test_a_backup_has_the_blocks(tmp_path, nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 100)
    site = Site(tmp_path, nursery)
    await site.found("n1")
    async with use_store(site.nodes["n1"]) as store:
        await store.block_namespace("shop")
    backup = await site.backup()
    await site.stop()
    await site.restore(backup, "again")
    async with use_store(site.nodes["n1"]) as store:
        assert await store.blocked_namespaces() == ["shop"]
        assert blocked_at(site.nodes) == [True]
    await site.stop()


async def test_ending_the_leases_frees_locks_and_keeps_data(raft_cluster, monkeypatch):
    monkeypatch.setattr(apply, "MAX_ITEMS", 2)
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(raft_cluster(StoreMachine, SETTINGS, size=1))
        operator = await stack.enter_async_context(client_store(cluster))
        async with limited_client(cluster) as client, use_store(client, namespace="shop") as shop:
            await shop.put("data", 1)
            for number in range(5):
                await RawStore(shop).run(Write(f"leased{number}", b"1", await RawStore(shop).grant(86_400)))
            await client.propose(v2.StoreLockV2("shop/lease", 86_400.0, "shop/lock", 1, b"\1", True))
        other = await RawStore(operator).grant(60, lease_id_in("shop2/", 1))
        assert await operator.block_namespace("shop", end_leases=True) == 6
        assert [item.key for item in (await operator.list()).items] == ["shop/data"]
        assert await RawStore(operator).leases() == [other]
        with trio.fail_after(1):
            async with operator.lock("shop/lock") as lock:
                assert await operator.block_namespace("shop", end_leases=True) == 0
                lock.check()


def test_leases_end_in_steps_and_cost_no_job_an_attempt(monkeypatch):
    """Waiters go first, so the lock is not handed from one to the next."""
    monkeypatch.setattr(apply, "MAX_ITEMS", 3)
    driver = Driver()
    jobs = push(driver, b"1", b"2", b"3", queue="shop/q")
    for lease in "shop/1", "/shop/2", "shop/3", "shop/4", "shop2/5":
        driver.apply(v2.StoreLockV2(lease, 60.0, "shop/lock", 1, b"", True))
    driver.apply(commit_v2(put("shop/leased", lease="shop/1")))
    driver.apply(take_v2("shop/taker", "shop/q"))
    driver.apply(work("shop/a-1", "shop/q", room=5))
    ended = []
    for _ in range(4):
        ended += driver.apply(v4.StoreBlockV4("shop", end_leases=True))
        driver.restore(driver.saved())
        check_usage(driver.machine)
    assert ended == [3, 3, 2, 0]
    assert [status(driver, job) for job in jobs] == [("shop/q", "waiting", 0)] * 3
    assert driver.machine.query(v1.StoreGetV1("shop/leased")) == []
    token, _, _ = driver.machine.query(v1.StoreGrantV1("shop2/5"))
    assert v1.STAMP.unpack(token) == (1, len(jobs) + 2)
    with pytest.raises(LeaseLost):
        driver.apply(v1.StoreRenewV1("shop/1"))


async def test_a_limited_client_cannot_block_lift_or_list(raft_cluster):
    async with (
        raft_cluster(StoreMachine, SETTINGS, size=1) as cluster,
        limited_client(cluster) as client,
        use_store(client, namespace="shop") as shop,
    ):
        for name in "shop", "web":
            for call in shop.block_namespace, shop.unblock_namespace:
                with pytest.raises(PermissionDenied):
                    await call(name)
        with pytest.raises(PermissionDenied):
            await shop.blocked_namespaces()


async def test_bad_names_and_too_many_blocks(raft_cluster, monkeypatch):
    monkeypatch.setattr(namespaces, "MAX_BLOCKED_NAMESPACES", 1)
    async with one_store(raft_cluster) as store:
        for name in "", "shop/", "trio_raft", "a\x1b[2J", "x" * 100_000:
            for call in store.block_namespace, store.unblock_namespace:
                with pytest.raises(InvalidArgument, match="is no namespace") as caught:
                    await call(name)
                assert str(caught.value).isprintable()
        with pytest.raises(TypeError):
            await store.block_namespace(None)
        for _ in range(2):
            await store.block_namespace("shop")
        with pytest.raises(StoreFull, match="Lift a block"):
            await store.block_namespace("web")


@pytest.mark.real_clock
@pytest.mark.parametrize("style", [TRIO, ASYNCIO, PLAIN], ids=lambda style: style.name)
def test_each_style_has_the_calls(style, raft_store):
    async def use():
        async with style.timeout(30):
            await store.put("shop/key", 1)
            assert await store.usage_by_namespace(limit=1) == [NamespaceUsage("shop", 209, 0, 0, 0)]
            assert await store.block_namespace("shop", end_leases=True) == 0
            assert await store.blocked_namespaces() == ["shop"]
            assert await store.unblock_namespace("shop")

    with style.keep_open(style.open("unused:1")) as (store, call):
        call(use)
