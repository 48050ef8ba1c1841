"""A learner serves as a read replica."""

import pytest

import trio_raft


class Counter(trio_raft.Replicated):
    value: int = 0

    @trio_raft.command
    def add(self, amount: int) -> None:
        if amount < 0:
            raise trio_raft.Rejected("negative")
        self.value += amount

    @trio_raft.query
    def get(self) -> int:
        return self.value


async def test_a_read_replica_serves_each_consistency_and_the_changes(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        new, leader = await cluster.start_new(), await cluster.wait_leader()
        await leader.add_member(new, f"{new}:1", voter=False)
        replica = cluster.nodes[new]
        await replica.barrier()
        assert (leader.role, replica.leader, leader.members[new].role) == ("leader", leader.node_id, "learner")
        changes = replica.changes(after=replica.last_applied)
        with pytest.raises(trio_raft.Rejected):
            await replica.propose(Counter.add(-1))
        await replica.propose(Counter.add(2))
        for consistency in ("linearizable", "lease", "stale"):
            assert await replica.query(Counter.get(), consistency=consistency) == 2
        assert [(await anext(changes)).command for _ in range(2)] == [Counter.add(-1), Counter.add(2)]
