"""An empty member that cannot take the leader's snapshot at once must not replay old commands with new code (V2)."""

import errno

import pytest
import trio

import trio_raft
from tests.replicated.test_unreadable_snapshots import Counting, Shop, events_of
from tests.scenarios.test_paused_writes import NEVER, First, Second, earn_and_pause, let_lead
from tests.support.status import problems, until_status
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.snapshots.receiving import SnapshotInstaller
from trio_raft.testing import ClusterSettings

WITH_THE_WHOLE_LOG = ClusterSettings(snapshots=trio_raft.Snapshots())


async def deploy_with_a_pause(cluster):
    await earn_and_pause(cluster)
    await cluster.deploy(Second)


async def deploy_after_snapshots(cluster):
    """As if a branch on the version was deleted."""
    cluster.expect_divergence()
    await (await cluster.wait_leader()).propose(First.earn())
    for node in cluster.nodes.values():
        await node.barrier()
        await node.snapshot()
    await cluster.deploy(Second)


async def until_n3(cluster, condition):
    """Poll faster than the simulated disk works."""
    [server] = [each for each in cluster.servers() if each.node_id == "n3"]
    with trio.fail_after(30):
        while not condition(server):  # noqa: ASYNC110  # no event tells
            await trio.sleep(0.0001)


async def slow_install(cluster):
    await until_n3(cluster, lambda server: server.snapshots.is_installing)
    cluster.workers["n3"].stall(trio_raft.Timeouts().replication_stall_timeout + 3, Worker.SNAPSHOT)


async def new_leader_during_the_install(cluster):
    await until_n3(cluster, lambda server: server.snapshots.is_installing)
    cluster.workers["n3"].stall(3, Worker.SNAPSHOT)
    await cluster.leader().transfer_leadership()


async def check_true_state(cluster):
    n3 = cluster.nodes["n3"]
    await cluster.until(lambda: events_of(n3, trio_raft.StateRestored), "n3 restores a snapshot", within=60)
    await (await cluster.wait_leader()).propose(Second.earn())
    assert [await node.query(Second.balance()) for node in cluster.nodes.values()] == [11] * 3


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("delay", [slow_install, new_leader_during_the_install])
@pytest.mark.parametrize("deploy", [deploy_with_a_pause, deploy_after_snapshots])
async def test_a_busy_member_gets_it_later_and_the_leader_is_not_blamed(raft_cluster, deploy, delay):
    async with raft_cluster(First, WITH_THE_WHOLE_LOG) as cluster:
        await deploy(cluster)
        await cluster.restart("n3", disk="wiped")
        await delay(cluster)
        await check_true_state(cluster)
        await until_status(cluster.nodes["n1"], "healthy", within=5)


async def test_after_a_pause_a_failed_transfer_is_repeated(raft_cluster):
    async with raft_cluster(First, WITH_THE_WHOLE_LOG) as cluster:
        await deploy_with_a_pause(cluster)
        await cluster.restart("n3", disk="wiped")
        await until_n3(cluster, lambda server: server.snapshots.receiving)
        cluster.disks["n3"].fail("rename", errno.EIO, times=4, prefix="snap")
        await check_true_state(cluster)
        assert len(events_of(cluster.nodes["n3"], trio_raft.SnapshotFailed)) == 4


async def test_a_second_pause_that_fails_leaves_the_first_in_effect(raft_cluster):
    async with raft_cluster(First, WITH_THE_WHOLE_LOG) as cluster:
        await deploy_with_a_pause(cluster)
        leader = await let_lead(cluster, "n1")
        await leader.barrier()
        cluster.disks["n1"].fail("rename", errno.EIO, times=None, prefix="snap")
        with pytest.raises(ValueError, match="n1 has the problem snapshot_failed"):
            await leader.pause_writes()
        await leader.resume_writes()
        await cluster.restart("n3", disk="wiped")
        await check_true_state(cluster)


@pytest.mark.soak
async def test_after_a_pause_a_readable_snapshot_replaces_an_unreadable_one(raft_cluster):
    class Earlier(Shop):
        @trio_raft.command
        def reset(self) -> None:
            pass

    class Resetting(Counting):
        @trio_raft.command
        def reset(self) -> None:
            self.sold = 0

    async with raft_cluster(Resetting, WITH_THE_WHOLE_LOG) as cluster:
        leader = await let_lead(cluster, "n1")
        await leader.propose(Resetting.sell())
        await leader.pause_writes()
        await leader.resume_writes()
        await cluster.kill("n3")
        await cluster.deploy(Earlier, "n3")
        await cluster.restart("n3", disk="wiped")
        await trio.sleep(10)
        n3 = cluster.nodes["n3"]
        assert ("upgrade_needed", "n3") in problems(await leader.status())
        assert n3.last_applied == 0
        await leader.propose(Resetting.reset())
        await leader.snapshot()
        # The leader gives up an offer after 60 s without progress, and offers one every 30 s.
        await cluster.until(lambda: n3.machine.stock == 99, "n3 restores the later snapshot", within=90)
        await cluster.deploy(Resetting, "n3")  # The simulator's last check reads all snapshots with n3's class.


@pytest.mark.soak
async def test_a_member_that_waits_after_a_refused_replay_still_stores_entries(raft_cluster, monkeypatch):
    class Edited(First):
        @trio_raft.command
        def earn(self) -> int:
            self.total += 7
            return self.total

    async def hang(_installer):
        await trio.sleep_forever()

    async with raft_cluster(First, ClusterSettings(snapshots=NEVER, heals=False)) as cluster:
        cluster.expect_divergence()
        leader = await let_lead(cluster, "n1")
        await leader.propose(First.earn())
        await leader.verify()
        await trio.sleep(2)
        monkeypatch.setattr(SnapshotInstaller, "_install", hang)
        await cluster.deploy(Edited, "n3")
        await trio.sleep(30)
        assert ("fenced", "n3") in problems(await leader.status())
        await cluster.kill("n2")
        assert await leader.propose(First.earn()) == 2


async def test_without_a_pause_a_member_that_cannot_read_it_gets_the_log(raft_cluster):
    async with raft_cluster(Counting, WITH_THE_WHOLE_LOG) as cluster:
        cluster.expect_divergence()
        await (await cluster.wait_leader()).propose(Counting.sell())
        await cluster.kill("n3")
        await cluster.deploy(Shop, "n3")
        await cluster.restart("n3", disk="wiped")
        n3 = cluster.nodes["n3"]
        await cluster.until(lambda: n3.machine.stock == 99, "n3 applies the command")
        assert events_of(n3, trio_raft.SnapshotFailed)
        assert not events_of(n3, trio_raft.SnapshotInstalled)
