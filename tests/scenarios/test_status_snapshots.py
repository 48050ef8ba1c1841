"""``Node.status`` shows how far a member is with a snapshot, and advises waiting for it."""

import math

import pytest
import trio

import trio_raft
from tests.support.status import Total, begin, problem, problems, until_status
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.snapshots.receiving import SnapshotInstaller
from trio_raft.testing import ClusterSettings

SETTINGS = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0, bytes_per_second=10_000))


class Large(Total):
    def snapshot(self):
        return [b"%50000d" % self.total]


async def begin_transfer(cluster, nursery, kind):
    """Return the leader, and the id of a member of this kind that is receiving its snapshot."""
    leader, (member, _) = await begin(cluster)
    if kind != "newcomer":
        await leader.add_member(member, f"{member}:1", voter=kind == "voter")
        await cluster.kill(member)
        await trio.sleep(2)
    await leader.propose(1)
    await leader.snapshot()
    if kind == "newcomer":
        member = await cluster.start_new()
        nursery.start_soon(leader.add_member, member, f"{member}:1")
    else:
        await cluster.start(member)
    await cluster.until(lambda: cluster.nodes[member].statistics().snapshots.receiving, "the transfer")
    return leader, member


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["voter", pytest.param("learner", marks=pytest.mark.soak), "newcomer"])
async def test_each_phase_advises_waiting(raft_cluster, monkeypatch, kind):
    install = SnapshotInstaller._install

    async def install_slowly(self):
        """A simulated thread takes no time, so this stands for a long check."""
        self._check_is_computing = True
        await trio.sleep(25)
        await install(self)

    async def text_after(seconds, code):
        await trio.sleep(seconds)
        status = await leader.status()
        assert status.health == "degraded"
        assert all(each.remedy.startswith("Wait: ") for each in status.problems if each.member == member)
        assert "lagging" not in {each.code for each in cluster.nodes[member].statistics().problems}
        return problem(status, code).text

    monkeypatch.setattr(SnapshotInstaller, "_install", install_slowly)
    async with raft_cluster(Large, SETTINGS) as cluster, trio.open_nursery() as nursery:
        leader, member = await begin_transfer(cluster, nursery, kind)
        cluster.slow_restores(15, member)
        first = await text_after(0, "lagging")
        assert "of 0.05 MB of a snapshot" in first
        assert first != await text_after(2, "lagging")
        assert "checking and storing a snapshot" in await text_after(3, "lagging")
        assert "checking and storing a snapshot" in await text_after(21, "replication_stalled")
        assert "restoring a snapshot" in await text_after(5, "lagging")
        assert "restore has not returned" in await text_after(8, "machine_stalled")
        await until_status(leader, "healthy")


async def test_a_transfer_that_has_died_is_not_awaited(raft_cluster, nursery):
    async with raft_cluster(Large, SETTINGS) as cluster:
        leader, member = await begin_transfer(cluster, nursery, "voter")
        cluster.workers[member].stall(math.inf, Worker.SNAPSHOT)
        await trio.sleep(13)
        status = await leader.status()
        assert "snapshot" not in problem(status, "lagging").text
        assert problem(status, "replication_stalled").remedy.startswith("Check its disk")


async def test_a_transfer_is_no_problem_of_its_own(raft_cluster, nursery):
    async with raft_cluster(Large, SETTINGS) as cluster:
        leader, member = await begin_transfer(cluster, nursery, "voter")
        [other] = {*cluster.ids} - {leader.node_id, member}
        cluster.partition([leader.node_id], [member])
        await trio.sleep(2)
        assert problems(await cluster.nodes[other].status()) == {("cut_off", member)}
