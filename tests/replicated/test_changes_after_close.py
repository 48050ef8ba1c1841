"""A node that starts from the snapshot of its close replays nothing, but still knows which commands it has applied."""

from tests.replicated.deploys import DEARER, OLD
from trio_raft import Snapshots
from trio_raft.testing import ClusterSettings


async def test_changes_omit_a_repeated_command_from_before_the_close(raft_cluster):
    async with raft_cluster(OLD, ClusterSettings(size=1, snapshots=Snapshots())) as cluster:
        node = await cluster.wait_leader()
        async with node.session() as session:
            key = await session.new_key()
            for _ in range(2):
                await session.propose(OLD.pay(1), key=key)
            await session.propose(OLD.pay(2))
        await cluster.deploy(DEARER, "n1", orderly=True)
        node = await cluster.wait_leader()
        assert await node.query(DEARER.show()) == ([], 3)
        changes = aiter(node.changes(after=0))
        assert [(await anext(changes)).command for _ in range(2)] == [DEARER.pay(1), DEARER.pay(2)]
