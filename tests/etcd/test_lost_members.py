"""What a member answers without a quorum: nothing before it has caught up, and its own state afterwards."""

from contextlib import asynccontextmanager

import pytest
import trio

from tests.etcd.calling import Caller, keys_of
from tests.store.driving import SETTINGS
from trio_raft import NoLeader
from trio_raft.store import StoreMachine, use_store
from trio_raft.store.raw import RawStore, Read
from trio_raft.testing import running_cluster

STALE = {"key": b"leader", "serializable": True}
REQUESTS = {
    "kv/range": STALE,
    "kv/txn": {"success": [{"request_range": STALE}]},
    "watch": {"create_request": {"key": b"leader"}},
    "lease/timetolive": {"ID": 1},
    "lease/keepalive": {"ID": 1},
    "cluster/member/list": {},
    "maintenance/status": {},
}


@asynccontextmanager
async def gateway_of(cluster, member):
    async with use_store(cluster.nodes[member]) as store, trio.open_nursery() as nursery:
        yield Caller(cluster, store, nursery)


@asynccontextmanager
async def cluster_with_key(raft_cluster, writes=1):
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster:
        async with gateway_of(cluster, "n1") as etcd:
            for _ in range(writes):
                await etcd.ok("kv/put", {"key": b"other"})
            await etcd.ok("kv/put", {"key": b"leader"})
        await trio.sleep(1)
        yield cluster
        cluster.heal()


async def check_refuses(cluster):
    async def check(etcd, path, request):
        assert (await etcd.error(path, request))[:2] == (503, 14), path

    async with gateway_of(cluster, "n3") as etcd:
        for path, request in REQUESTS.items():
            etcd.nursery.start_soon(check, etcd, path, request)
        assert (await etcd.gateway.respond("OPTIONS", "/", b"")).status == 503
        with pytest.raises(NoLeader):
            await RawStore(etcd.store).run(Read("leader"), stale=True)


async def check_answers(cluster):
    async with gateway_of(cluster, "n3") as etcd:
        assert keys_of((await etcd.ok("kv/range", STALE))["kvs"]) == [b"leader"]
        assert len((await etcd.ok("cluster/member/list"))["members"]) == 3


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("writes", [1, 120], ids=["log", "snapshot"])
async def test_an_empty_member_refuses_until_it_has_caught_up(raft_cluster, writes):
    async with cluster_with_key(raft_cluster, writes) as cluster:
        cluster.partition(["n3"])
        await cluster.restart("n3", disk="wiped")
        await check_refuses(cluster)
        await cluster.restart("n3")
        await check_refuses(cluster)
        cluster.heal()
        await cluster.until(lambda: cluster.nodes["n3"].last_applied >= cluster.leader().commit_index, "n3 catches up")
        await trio.sleep(0.02)
        cluster.partition(["n3"])
        await check_answers(cluster)
        await cluster.crash("n3")
        await cluster.start("n3")
        await check_answers(cluster)


@pytest.mark.soak
async def test_a_member_with_only_an_old_part_of_the_data_refuses_also_after_a_restart(raft_cluster):
    async with cluster_with_key(raft_cluster, 60) as cluster:
        await cluster.restart("n3", disk="wiped")
        await cluster.nodes["n3"].wait_for(lambda node: node.commit_index > 0)
        cluster.partition(["n3"])
        await trio.sleep(1)
        assert 0 < cluster.nodes["n3"].last_applied < 60
        await check_refuses(cluster)
        await cluster.restart("n3")
        await check_refuses(cluster)


@pytest.mark.soak
async def test_all_members_have_one_cluster_id_which_a_new_cluster_does_not_have(autojump_clock):
    ids = []
    for seed in range(2):
        async with running_cluster(StoreMachine, SETTINGS, size=3, seed=seed) as cluster:
            await cluster.wait_leader()
            await cluster.restart("n3", disk="wiped")
            await trio.sleep(10)
            for member in cluster.nodes:
                async with gateway_of(cluster, member) as etcd:
                    ids.append((await etcd.ok("kv/range", STALE))["header"]["cluster_id"])
                    assert (await etcd.gateway.respond("OPTIONS", "/", b"")).status == 200
    assert [ids.count(each) for each in ids] == [3] * 6
