"""The time of a request follows the time of a failover."""

import attrs

from tests.etcd.calling import Caller
from tests.store.driving import SETTINGS
from trio_raft import Timeouts
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import running_cluster


async def test_a_write_outlasts_a_slow_failover(autojump_clock, nursery):
    timeouts = Timeouts(heartbeat_timeout=8, election_timeout=8, replication_stall_timeout=60)
    async with running_cluster(StoreMachine, attrs.evolve(SETTINGS, timeouts=timeouts)) as cluster:
        leader = await cluster.wait_leader(within=100)
        follower = cluster.nodes[min({*cluster.ids} - {leader.node_id})]
        async with use_store(follower, timeouts=timeouts) as store:
            caller = Caller(cluster, store, nursery)
            await caller.ok("kv/put", {"key": b"k", "value": b"1"})
            before = await caller.revision()
            cluster.partition([leader.node_id])
            await caller.ok("kv/put", {"key": b"k", "value": b"2"})
            assert before + 1 == await caller.revision()
