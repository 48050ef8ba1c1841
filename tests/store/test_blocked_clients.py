"""What a block does to the clients of a namespace, and of the others (A8)."""

import logging
import re
from contextlib import AsyncExitStack

import pytest
import trio

from tests.store.limited import SETTINGS, caught_up, limited_client
from trio_raft import NoLeader
from trio_raft._server.requests import roster
from trio_raft._types.rights import Rights
from trio_raft.store import StoreMachine, use_store

BLOCKED = "the namespace 'web' is blocked"


async def open_in(stack, cluster, namespace, **options):
    client = await stack.enter_async_context(limited_client(cluster, namespace, **options))
    store = await stack.enter_async_context(use_store(client, namespace=namespace))
    await store.get("key")
    return store


def connected(cluster):
    """The namespaces that have a connection."""
    return {name for node in cluster.nodes.values() for name in node.statistics().usage[0].namespaces}


@pytest.mark.soak
@pytest.mark.slow
async def test_block_ends_connections_until_it_is_lifted(raft_cluster, caplog):
    """On every member, also after restarts.  Then a mirror and a worker go on by themselves (A8)."""
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        operator = await stack.enter_async_context(
            use_store(await stack.enter_async_context(cluster.open_client("op")))
        )
        stores = [await open_in(stack, cluster, "web", at=member) for member in cluster.ids]
        shop = await open_in(stack, cluster, "shop")
        mirror = await stack.enter_async_context(stores[0].mirror())
        worked = trio.Event()

        async def work(job):
            worked.set()

        await stack.enter_async_context(stores[1].worker("jobs", work))
        async with shop.lock("job", ttl=5) as lock:
            await operator.block_namespace("web")
            await trio.sleep(1)
            assert {"", "shop"} == connected(cluster)
            for store in stores:
                with pytest.raises(NoLeader, match=BLOCKED):
                    await store.put("key", 1)
            lock.check()
        assert any(BLOCKED in each.getMessage() for each in caplog.records if each.levelno == logging.WARNING)

        for member in cluster.ids:
            await cluster.kill(member)
            await cluster.start(member)
            await caught_up(cluster)
        with pytest.raises(NoLeader, match=BLOCKED):
            await stores[2].get("key")
        assert await operator.get("web/key") is None

        await operator.unblock_namespace("web")
        await stores[2].put("key", 2)
        await stores[2].push("jobs", 1)
        await trio.sleep(15)
        assert (mirror.get("key"), worked.is_set()) == (2, True)


@pytest.mark.slow
async def test_calls_are_refused_before_the_connection_ends(raft_cluster, monkeypatch):
    monkeypatch.setattr(roster, "POLL_SECONDS", 1000)
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        operator = await stack.enter_async_context(use_store(cluster.nodes["n1"]))
        reader, writer = [await open_in(stack, cluster, "web", at="n1") for _ in range(2)]
        await writer.put("key", 1)
        await operator.block_namespace("web")
        with pytest.raises(NoLeader, match=BLOCKED):
            await writer.put("key", 2)
        with pytest.raises(NoLeader, match=BLOCKED):
            await reader.get("key")
        assert (await operator.get("web/key")).value == 1


async def test_each_member_logs_a_block_and_its_lifting_once(raft_cluster, caplog):
    caplog.set_level(logging.INFO, "trio_raft.node")
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, use_store(cluster.nodes["n1"]) as operator:
        await caught_up(cluster)
        for call in operator.block_namespace, operator.block_namespace, operator.unblock_namespace:
            await call("web")
            await trio.sleep(1)
        for member in cluster.ids:
            verbs = re.findall(rf"{member}: (.*) the namespace 'web', as of entry \d+", caplog.text)
            assert verbs == ["blocks", "no longer blocks"]


async def test_worker_names_ended_leases_as_a_cause(raft_cluster, caplog):
    async def work(job):
        await trio.sleep(10)

    async with (
        raft_cluster(StoreMachine, SETTINGS, size=1) as cluster,
        use_store(cluster.nodes["n1"], namespace="web") as web,
    ):
        await caught_up(cluster)
        await web.push("jobs", 1)
        async with web.worker("jobs", work, ttl=6):
            await trio.sleep(1)
            await web.block_namespace("web", end_leases=True)
            await trio.sleep(20)
    assert "an operator has ended its namespace's leases" in caplog.text


@pytest.mark.soak
@pytest.mark.slow
async def test_member_that_misses_the_lift_keeps_nobody_out(raft_cluster):
    """Although it is the only one whose address the program has."""
    async with raft_cluster(StoreMachine, SETTINGS) as cluster, AsyncExitStack() as stack:
        await caught_up(cluster)
        leader = await cluster.wait_leader()
        stale, other = (name for name in cluster.ids if name != leader.node_id)
        operator = await stack.enter_async_context(use_store(leader))
        client = await stack.enter_async_context(cluster.open_client("web", members=[stale]))
        cluster.network.certificates["web"] = Rights("web", may_write=True).uri
        web = await stack.enter_async_context(use_store(client, namespace="web"))
        await web.put("key", 1)
        await trio.sleep(5)
        await operator.block_namespace("web")
        await trio.sleep(5)
        cluster.partition([stale], [leader.node_id, other])
        await operator.unblock_namespace("web")
        await web.put("key", 2)
        cluster.heal()
