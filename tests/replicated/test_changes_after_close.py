"""A node that starts from the snapshot of its close replays nothing, but still knows which commands it has applied."""

from tests.replicated.deploys import DEARER, OLD
from trio_raft import Expired, Replicated, Snapshots, command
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


class Alarm(Replicated):
    is_set: bool = False

    @command
    def set(self) -> None:
        self.is_set = True

    def next_expiry(self):
        return 0.0 if self.is_set else None

    def expire(self, time):
        self.is_set = False


async def test_changes_have_an_expiry_from_before_the_close(raft_cluster):
    """The log alone cannot tell where it was."""

    async def first_two(node):
        changes = aiter(node.changes(after=0, expiries=True))
        return (await anext(changes)).command, await anext(changes)

    async with raft_cluster(Alarm, ClusterSettings(size=1, snapshots=Snapshots())) as cluster:
        node = await cluster.wait_leader()
        await node.propose(Alarm.set())
        before = await first_two(node)
        assert isinstance(before[1], Expired)
        await cluster.deploy(Alarm, "n1", orderly=True)
        assert await first_two(await cluster.wait_leader()) == before
