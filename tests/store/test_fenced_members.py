"""A plain store's member whose state differs from a majority's stops answering, and an operator obeys ``status``."""

import pytest
import trio

from tests.advice.test_rejecting import says
from tests.replicated.doubts import lead, problems
from tests.store.driving import SETTINGS, client_store
from trio_raft import NoLeader
from trio_raft.store import StoreMachine, use_store


def replace_values(node, old, new):
    """As a faulty memory would."""
    records = node.machine._state.keys.records
    for key, record in records.items():
        records[key] = record.replace(old, new)


async def damage(cluster, name):
    """Returns what a comparison finds once this member has a wrong value.  Until then, n1 leads."""
    cluster.expect_divergence()
    leader = await lead(cluster, "n1")
    async with use_store(leader) as store:
        await store.put("key", "right")
    await cluster.nodes[name].barrier()
    replace_values(cluster.nodes[name], b"right", b"wrong")
    verification = await leader.verify()
    await trio.sleep(2)
    return verification.diverged


async def value_on(node):
    async with use_store(node) as store:
        return (await store.get("key")).value


async def take_lock(store):
    async with store.lock("lock"):
        pass


@pytest.mark.parametrize("name", ["n1", "n3"])
async def test_an_outvoted_member_fails_its_calls_until_the_advised_restart(raft_cluster, name):
    """Leader or follower, it serves nothing from its state, and the others go on (V4)."""
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        assert await damage(cluster, name) == (name,)
        async with use_store(cluster.nodes[name]) as store:
            for call in (lambda: store.get("key"), lambda: store.put("key", "other"), lambda: take_lock(store)):
                with trio.fail_after(0.5), pytest.raises(NoLeader, match="is fenced"):
                    await call()
        async with client_store(cluster) as store:
            await store.put("later", 1)
            assert (await store.get("key")).value == "right"

        other = cluster.nodes["n2"]
        remedy = (await problems(other, "fenced"))[name].remedy
        says(remedy, f"Restart {name}", "trio-raft verify on another member", "Only if", "The manual way")
        assert "deploy" not in remedy
        await cluster.restart(name)
        with pytest.raises(NoLeader, match="is fenced"):
            await value_on(cluster.nodes[name])
        await trio.sleep(2)
        assert (await other.verify()).diverged == ()
        assert [await value_on(node) for node in cluster.nodes.values()] == ["right"] * 3
        assert (await other.status()).health == "healthy"


async def test_a_restarted_member_serves_again_by_itself_in_an_idle_cluster(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        await damage(cluster, "n3")
        await cluster.restart("n3")
        await trio.sleep(SETTINGS.timeouts.verify_interval + 5)
        assert await value_on(cluster.nodes["n3"]) == "right"


async def test_no_restart_is_advised_while_the_quorum_needs_the_fenced_member(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        await damage(cluster, "n3")
        await cluster.kill("n2")
        await trio.sleep(15)
        assert await value_on(cluster.nodes["n1"]) == "right"
        remedy = (await problems(cluster.nodes["n1"], "fenced"))["n3"].remedy
        says(remedy, "First bring back n2", "a quorum without n3, and only then restart n3")
        await cluster.restart("n2")
        await trio.sleep(5)
        await cluster.restart("n3")
        await trio.sleep(15)
        assert [await value_on(node) for node in cluster.nodes.values()] == ["right"] * 3


async def test_a_tie_stops_no_member(raft_cluster):
    """No majority says which state is right, and a store has no repair that could end the outage."""
    async with raft_cluster(StoreMachine, SETTINGS, size=2) as cluster:
        assert await damage(cluster, "n2") == ("n1", "n2")
        for node in cluster.nodes.values():
            await node.barrier()
        assert await problems(cluster.nodes["n1"], "fenced") == {}
        assert [*await problems(cluster.nodes["n1"], "diverged")] == ["n1", "n2"]
        replace_values(cluster.nodes["n2"], b"wrong", b"right")
