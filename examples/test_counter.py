import trio_raft.testing
from counter import Counter


async def test_counter_outlives_its_leader(
    raft_cluster: trio_raft.testing.StartCluster,
) -> None:
    """Cut the leader off: another one takes over, and no write is lost."""
    async with raft_cluster(Counter) as cluster:
        client, leader = cluster.client(), await cluster.wait_leader()
        assert await client.propose(Counter.add(1)) == 1
        cluster.partition([leader.node_id])
        assert await cluster.wait_leader() is not leader
        assert await client.propose(Counter.add(1)) == 2
