"""``Node.status`` names each problem while its cause lasts.  The problems of real files are in tests/tasks."""

import errno
import math

import attrs
import pytest
import trio

import trio_raft
import trio_raft.testing
from tests.scenarios.test_cluster_identity import grow_and_wipe
from tests.support.extent import extent
from tests.support.scenario import running_scenario
from tests.support.status import Compared, Total, begin, fill_disk, problem, problems, until_status
from trio_raft._runtime.environment import Worker
from trio_raft._server.status import reporting


@pytest.mark.soak
@pytest.mark.parametrize("end", extent(["crash"], ["crash", "kill"]))
async def test_unreachable_and_no_quorum(raft_cluster, end):
    """The very first status after a failure is right."""
    async with raft_cluster(Total) as cluster:
        leader, (one, other) = await begin(cluster)
        await getattr(cluster, end)(one)
        for node in (leader, cluster.nodes[other]):
            status = await node.status()
            assert (status.health, status.tolerates, status.leader) == ("degraded", 0, leader.node_id)
            assert problems(status) == {("unreachable", one)}
        await getattr(cluster, end)(other)
        status = await leader.status()
        assert status.health == "unavailable"
        assert problems(status) == {("no_quorum", ""), ("unreachable", one), ("unreachable", other)}
        assert "only 1 of 3 voters work" in status.problems[0].text
        await cluster.start()
        assert (await until_status(leader, "healthy")).tolerates == 1


async def test_no_leader(raft_cluster):
    timeouts = trio_raft.Timeouts(heartbeat_timeout=5, election_timeout=5)
    async with raft_cluster(Total, trio_raft.testing.ClusterSettings(timeouts=timeouts)) as cluster:
        await begin(cluster)
        await cluster.restart(*cluster.ids)
        status = await cluster.nodes["n1"].status()
        assert (status.health, status.leader, problems(status)) == ("unavailable", None, {("no_leader", "")})
        assert (status.commit_seconds, status.commits_timed) == (None, None)
        await until_status(cluster.nodes["n1"], "healthy")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_voter", [True, False])
async def test_member_cut_off_from_the_leader(raft_cluster, is_voter):
    async with raft_cluster(Total, size=3 if is_voter else 4) as cluster:
        leader, (one, other, *_) = await begin(cluster)
        await leader.add_member(one, f"{one}:1", voter=is_voter)
        cluster.partition([leader.node_id], [one])
        await trio.sleep(2)
        status = await cluster.nodes[other].status()
        assert (status.health, problems(status)) == ("degraded", {("cut_off", one)})
        assert status.tolerates == (0 if is_voter else 1)
        cluster.heal()
        await until_status(cluster.nodes[other], "healthy")


@pytest.mark.soak
async def test_member_that_has_just_started_is_not_cut_off(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, other) = await begin(cluster)
        await cluster.kill(one)
        await trio.sleep(7)
        cluster.partition([leader.node_id], [one])  # As if the leader dialled late.
        await cluster.start(one)
        assert problems(await cluster.nodes[other].status()) == {("lagging", one)}
        await trio.sleep(1)
        assert problems(await cluster.nodes[other].status()) == {("cut_off", one)}
        cluster.heal()


async def test_member_cut_off_from_the_one_that_asks(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, other) = await begin(cluster)
        cluster.partition([one], [other])
        status = await cluster.nodes[other].status()
        assert (status.health, problems(status)) == ("degraded", {("cut_off", one)})
        assert [each.role for each in status.members if each.id == one] == ["unknown"]
        await until_status(leader, "healthy", within=0.1)
        cluster.heal()
        await until_status(cluster.nodes[other], "healthy")


@pytest.mark.soak
async def test_lagging_and_stalls(raft_cluster):
    """A disk that hangs first shows as lag."""
    async with raft_cluster(Total) as cluster:
        leader, (one, _) = await begin(cluster)
        cluster.workers[one].stall(math.inf, Worker.JOURNAL)
        for _ in range(3):
            await leader.propose(1)
        status = await leader.status()
        assert (status.health, problems(status)) == ("degraded", {("lagging", one)})
        assert {each.id: each.lag for each in status.members} == dict.fromkeys(cluster.ids, 0) | {one: 3}
        status = await until_status(leader, "degraded", ("lagging", one), ("disk_stalled", one))
        assert status.tolerates == 0
        await until_status(leader, "degraded", ("lagging", one), ("disk_stalled", one), ("replication_stalled", one))
        cluster.partition([one])
        await until_status(leader, "degraded", ("unreachable", one))
        cluster.repair()
        await until_status(leader, "healthy")


async def test_disk_full(autojump_clock):
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        one = cluster.others(leader)[0]
        await fill_disk(cluster, leader, one)
        status = await leader.status()
        assert (status.health, status.tolerates) == ("degraded", 0)
        assert problem(status, "disk_full").member == one
        await trio.sleep(extent(15, 60))
        assert "disk_stalled" not in [each.code for each in (await leader.status()).problems]
        cluster.disks[one].capacity = None
        await until_status(leader, "healthy")


async def test_first_start(autojump_clock):
    """Nothing suggests a recovery."""
    async with running_scenario(start=False) as cluster:
        await cluster.start("n1", "n2")
        await trio.sleep(5)
        expected = ("no_leader", ""), ("first_start", "n1"), ("first_start", "n2"), ("unreachable", "n3")
        status = await until_status(cluster.nodes["n1"], "unavailable", *expected)
        assert "the first start waits for n3" in problem(status, "no_leader").text
        assert "recover" not in repr(status)
        await cluster.start("n3")
        await until_status(cluster.nodes["n1"], "healthy")


async def test_joiner_waits(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, _ = await begin(cluster)
        new = await cluster.start_new()
        await trio.sleep(1)
        for _ in range(extent(5, 20)):
            await until_status(leader, "healthy", ("joiner_waits", new), within=0.1)
            await trio.sleep(3)
        await until_status(cluster.nodes[new], "unavailable", ("no_leader", ""), ("joiner_waits", new), within=0.1)
        await leader.add_member(new, f"{new}:1")
        await until_status(leader, "healthy", within=1)
        await until_status(cluster.nodes[new], "healthy", within=1)


async def test_member_awaited(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, _) = await begin(cluster)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, "n9", "n9:1")
            await trio.sleep(extent(65, 100))
            await until_status(cluster.nodes[one], "healthy", ("member_awaited", "n9"), within=0.1)
            nursery.cancel_scope.cancel()
        await until_status(cluster.nodes[one], "healthy", within=0.1)


async def test_change_in_progress(raft_cluster):
    """A server that is still joining does not count."""
    async with raft_cluster(Total, size=4) as cluster:
        leader, _ = await begin(cluster)
        new = await cluster.start_new()
        await trio.sleep(1)
        cluster.workers[new].stall(math.inf, Worker.JOURNAL)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, new, f"{new}:1")
            await trio.sleep(5)
            status = await leader.status()
            assert {("change_in_progress", ""), ("member_awaited", new)} <= problems(status)
            assert (status.tolerates, status.members[-1].membership) == (1, "joining")
            cluster.repair()
        assert (await until_status(leader, "healthy")).tolerates == 2


async def test_lost_data(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, *others) = await begin(cluster)
        cluster.copy_disk(one)
        for _ in range(3):
            await leader.propose(1)
        await trio.sleep(1)
        cluster.workers[others[0]].stall(math.inf, Worker.JOURNAL)  # So nobody can readmit it.
        await cluster.restart(one, disk="old copy")
        await cluster.until(lambda: cluster.members[one].life.server.standing.lost_data, "it notices the loss")
        assert problem(await leader.status(), "lost_data").member == one
        cluster.repair()
        await until_status(leader, "healthy")


@pytest.mark.soak
async def test_cannot_return_and_quarantined(autojump_clock):
    async with running_scenario(start=False) as cluster:
        await grow_and_wipe(cluster, 1)
        cluster.other_cluster = ["n1"]
        cluster.partition(["n1"], ["n2", "n3"])
        await cluster.start("n1", members=["n1"])
        await cluster.elected("n1")
        cluster.heal()
        await until_status(cluster.nodes["n2"], "degraded", ("quarantined", "n1"))
        await until_status(cluster.nodes["n1"], "unavailable", ("no_leader", ""), ("quarantined", "n1"))
        await cluster.end_other_cluster()
        await until_status(cluster.nodes["n2"], "healthy")
        for members, expected in ((["n1"], [("cannot_return", "n1")]), ([], [])):
            await cluster.kill("n1")
            await cluster.start("n1", members=members)
            await until_status(cluster.nodes["n2"], "healthy", *expected)


@pytest.mark.soak
async def test_clock_skew(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, _ = await begin(cluster)
        for name in cluster.ids:
            cluster.set_date(name, 7)
        await until_status(leader, "healthy", ("clock_skew", leader.node_id))
        await trio.sleep(60)
        await until_status(leader, "healthy", within=0.1)


@pytest.mark.soak
async def test_snapshot_failed(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, _) = await begin(cluster)
        cluster.disks[one].fail("rename", errno.EIO, times=None)
        for _ in range(6):
            await leader.propose(1)
        for _ in range(extent(2, 4)):
            await trio.sleep(40)
            await until_status(leader, "degraded", ("snapshot_failed", one), within=0.1)
        cluster.repair()
        await cluster.nodes[one].snapshot()
        await until_status(leader, "healthy", within=0.1)


async def test_digest_failed(raft_cluster):
    async with raft_cluster(Compared) as cluster:
        leader, (one, _) = await begin(cluster)
        cluster.machines[one].broken.add("state_digest")
        verification = await leader.verify()
        assert (verification.missing, verification.diverged) == ((one,), ())
        status = await until_status(leader, "healthy", ("digest_failed", one), within=0.1)
        assert "StopIteration in Compared.state_digest (status.py:" in status.problems[0].text
        cluster.machines[one].broken.clear()
        assert (await leader.verify()).missing == ()
        await until_status(leader, "healthy", within=0.1)


@pytest.mark.soak
async def test_loop_blocked(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, _) = await begin(cluster)
        await cluster.nodes[one].read(lambda _: cluster.block(one, 0.2))
        await until_status(leader, "healthy", ("loop_blocked", one), within=2)
        await trio.sleep(60)
        await until_status(leader, "healthy", within=0.1)


async def test_mixed_versions(raft_cluster, monkeypatch):
    report = reporting.Reporter.report

    async def newer(self):
        reply = await report(self)
        return attrs.evolve(reply, version="99.0") if self.server.node_id == "n2" else reply

    async with raft_cluster(Total) as cluster:
        leader, _ = await begin(cluster)
        monkeypatch.setattr(reporting.Reporter, "report", newer)
        status = await until_status(leader, "healthy", ("mixed_versions", ""), within=0.1)
        assert [each.version for each in status.members] == [trio_raft.__version__, "99.0", trio_raft.__version__]
        monkeypatch.setattr(reporting.Reporter, "report", report)
        await until_status(leader, "healthy", within=0.1)
