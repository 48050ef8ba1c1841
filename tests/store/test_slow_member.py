"""The program of a slow member keeps its leases (X15), but begins with none that the member's own state lacks."""

from contextlib import asynccontextmanager

import pytest
import trio

from trio_raft import Snapshots
from trio_raft.store import Push, Put, StoreMachine, use_store
from trio_raft.store.raw import RawStore, Read
from trio_raft.testing import ClusterSettings, Latency

pytestmark = pytest.mark.slow

SETTINGS = ClusterSettings(snapshots=Snapshots(), heals=False)


@asynccontextmanager
async def quick_and_slow(raft_cluster, seconds=0.6):
    async with raft_cluster(StoreMachine, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        follower = next(each for each in cluster.ids if each != leader.node_id)
        async with use_store(leader) as quick, use_store(cluster.nodes[follower]) as slow:
            async with slow.lock("first"):  # This opens its sessions.
                await slow.put("first", 1)
            healthy = cluster.workers[follower].latency
            cluster.workers[follower].latency = Latency(seconds)
            yield quick, slow
            cluster.workers[follower].latency = healthy


async def has_key(store):
    return (await RawStore(store).run(Read(key="key"), stale=True)).count == 1


async def test_a_holder_finds_the_writes_of_the_last_one(raft_cluster):
    async with quick_and_slow(raft_cluster) as (quick, slow):
        async with quick.lock("lock"):
            await quick.put("key", 1)
        async with slow.lock("lock"):
            assert await has_key(slow)


async def test_a_request_that_is_cancelled_meanwhile_frees_its_lock(raft_cluster):
    async with quick_and_slow(raft_cluster, seconds=1.5) as (quick, slow):
        with trio.move_on_after(0.5):
            async with slow.lock("lock", ttl=60):
                pytest.fail("the member has not applied the grant")
        with trio.fail_after(1):
            async with quick.lock("lock"):
                pass


async def test_take_finds_what_was_written_with_its_job(raft_cluster):
    async with quick_and_slow(raft_cluster) as (quick, slow):
        await quick.commit([Put("key", 1), Push("queue", 1)])
        async with slow.take("queue"):
            assert await has_key(slow)


async def test_a_worker_finds_what_was_written_with_its_job(raft_cluster):
    found = []

    async def function(job):
        found.append(await has_key(slow))

    async with quick_and_slow(raft_cluster) as (quick, slow):
        await quick.commit([Put("key", 1), Push("queue", 1)])
        async with slow.worker("queue", function):
            await trio.sleep(5)
    assert found == [True]


async def test_a_worker_leaves_its_job_to_another_while_its_member_stalls(raft_cluster):
    async def function(job):
        pytest.fail("the member has not applied the job")

    async with quick_and_slow(raft_cluster, seconds=20) as (quick, slow):
        await quick.push("queue", 1)
        async with slow.worker("queue", function, ttl=5, grace=0):
            await trio.sleep(1)
            with trio.fail_after(6):
                async with quick.take("queue") as job:
                    assert job.attempt == 1


async def test_urls_has_an_announcement(raft_cluster):
    async with quick_and_slow(raft_cluster) as (_, slow):
        await RawStore(slow).announce("n1", "http://n1")
        assert await RawStore(slow).urls() == {"n1": "http://n1"}
