"""What ``Node.status`` promises beside its problems, and the statistics for metrics."""

import math

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import running_scenario
from tests.support.status import Compared, Total, begin, fill_disk, problems, until_status
from trio_raft._errors import HandshakeRefused
from trio_raft._runtime.environment import Worker
from trio_raft._transport.channel import ChannelBroken, dial
from trio_raft._types.messages import CLIENT, Purpose, StatusReply, StatusRequest
from trio_raft.events import PeerRefused, SnapshotFailed
from trio_raft.testing import ClusterSettings, Latency

SLOW = trio_raft.Timeouts(heartbeat_timeout=10, election_timeout=10, leader_lease_timeout=5)


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({}, marks=pytest.mark.soak),
        {"link": Latency(0.03), "disk": Latency(0.01)},
        pytest.param({"timeouts": SLOW}, marks=pytest.mark.soak),
    ],
    ids=["near", "far", "patient"],
)
async def test_busy_cluster_is_healthy(raft_cluster, settings):
    async def write(node, pause):
        while True:
            await node.propose(1)
            await trio.sleep(pause)

    async with raft_cluster(Compared, ClusterSettings(snapshots=trio_raft.Snapshots(), **settings)) as cluster:
        leader, _ = await begin(cluster)
        for pause, turns in ((0.02, 4), (0.7, extent(6, 25))):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write, leader, pause)
                for _ in range(turns):
                    for node in cluster.nodes.values():
                        status = await node.status()
                        assert (status.health, status.problems, status.tolerates) == ("healthy", (), 1)
                        await trio.sleep(0.17)
                nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("size", "tolerated"), extent([(4, 1)], [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)]))
async def test_tolerates(raft_cluster, size, tolerated):
    """As many voters may fail as it says, and no more.  A learner does not count."""
    async with raft_cluster(Total, size=size) as cluster:
        leader, others = await begin(cluster)
        learner = await cluster.start_new()
        await leader.add_member(learner, f"{learner}:1", voter=False)
        assert (await leader.status()).tolerates == tolerated
        await cluster.kill(learner)
        for left in range(tolerated, -1, -1):
            status = await leader.status()
            assert (status.health, status.tolerates) == ("degraded", left)
            await leader.propose(1)
            if others:
                await cluster.kill(others.pop())
        assert (await leader.status()).health == ("unavailable" if size > 1 else "degraded")


@pytest.mark.soak
async def test_joint_configuration_needs_both_majorities(autojump_clock):
    async with running_scenario(5) as cluster:
        leader = await cluster.elected()
        stays, goes = cluster.others(leader)[:2], cluster.others(leader)[2:]

        def hold(*_):
            if leader._server.state.configuration.is_joint:
                for name in cluster.others(leader):
                    cluster.workers[name].stall(math.inf, Worker.JOURNAL)

        cluster.checker.watchers.append(hold)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.change_members, {name: f"{name}:1" for name in (leader.node_id, *stays)})
            await cluster.until(lambda: leader._server.state.configuration.is_joint)
            status = await leader.status()
            assert (status.tolerates, problems(status)) == (1, {("change_in_progress", "")})
            await cluster.kill(goes[0])
            assert (await leader.status()).tolerates == 1
            await cluster.kill(goes[1])
            assert (await leader.status()).tolerates == 0
            nursery.cancel_scope.cancel()
        cluster.checker.watchers.remove(hold)


@pytest.mark.soak
async def test_answer_comes_in_time(raft_cluster):
    """With silent members and one that lags, for callers that come at any moment, whatever the timeouts are."""

    async def ask(delay):
        await trio.sleep(delay)
        with trio.fail_after(1.5):
            status = await leader.status()
        assert problems(status) == {("unreachable", silent), ("unreachable", paused), ("lagging", slow)}

    timeouts = attrs.evolve(SLOW, dial_timeout=20, disk_stall_timeout=5)
    async with raft_cluster(Total, ClusterSettings(timeouts=timeouts), size=7) as cluster:
        leader, (silent, paused, slow, *_) = await begin(cluster)
        cluster.partition([silent])
        cluster.pause(paused)
        await trio.sleep(6)
        cluster.workers[slow].stall(math.inf)
        await leader.propose(1)
        async with trio.open_nursery() as nursery:
            for tenths in range(0, 30, 3):
                nursery.start_soon(ask, tenths / 10)


@pytest.mark.soak
async def test_asking_changes_nothing(raft_cluster):
    """No entry, election, event or connection comes of it, also if a member is cut off or a caller gives up."""

    def observed():
        return [(node.term, node.leader, node.commit_index, len(node.recent_events())) for node in nodes]

    async with raft_cluster(Total) as cluster:
        _, (one, other) = await begin(cluster)
        await trio.sleep(5)
        cluster.partition([one], [other])
        nodes, connections = list(cluster.nodes.values()), cluster.network.open_connections
        before = observed()
        for patience in (0.0003, 0.001, 0.0017, 0.5, 2):
            for node in nodes:
                with trio.move_on_after(patience):
                    await node.status()
        cluster.heal()
        await trio.sleep(1)
        assert (observed(), cluster.network.open_connections) == (before, connections)


async def test_asking_does_not_quarantine(autojump_clock):
    """A server that gives way to a leader's heartbeats does not give way to its question."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        target = cluster.others(leader)[0]
        handshake = attrs.evolve(leader._server.handshake, has_diverged=True)
        assert (await report_for(cluster, handshake, target)).votes


async def report_for(cluster, handshake, target):
    cluster.network.certificates["outside"] = handshake.config.node_id
    server = cluster.nodes[target]._server
    channel = await dial(
        cluster.network.transport("outside"),
        f"{target}:1",
        handshake,
        receiver=target,
        purpose=Purpose.STATUS,
        environment=server.environment,
        timeouts=server.config.timeouts,
    )
    try:
        return await channel.request(StatusRequest(), StatusReply)
    finally:
        await channel.drop()


class Renamed:
    """Settings with another id, which need not be a valid one."""

    def __init__(self, config, node_id):
        self._config, self.node_id = config, node_id

    def __getattr__(self, name):
        return getattr(self._config, name)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(("name", "named_at"), [(CLIENT, 0), ("n9", 0), ("n9", 1000)])
async def test_only_members_get_a_report(autojump_clock, name, named_at):
    """Neither a client nor a stranger, even one that claims to be in a newer configuration (A1)."""
    async with running_scenario() as cluster:
        await cluster.elected()
        own = cluster.nodes["n1"]._server.handshake
        assert (await report_for(cluster, own, "n2")).version == trio_raft.__version__
        outsider = attrs.evolve(own, config=Renamed(own.config, name), named_at=lambda: named_at)
        with pytest.raises(ChannelBroken if named_at else HandshakeRefused):
            await report_for(cluster, outsider, "n2")


@pytest.mark.soak
@pytest.mark.parametrize("letter", ["\U000e0001", "😀"])
async def test_largest_report_fits(autojump_clock, letter):
    """Long ids and texts, and many problems.  Strangers displace none of the others."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        server, asks = leader._server, cluster.nodes[cluster.others(leader)[0]]
        names = [f"{number:04}" + "x" * 996 for number in range(40)]
        for name in names:
            server.events.publish_refusal(PeerRefused(name, "unknown", letter * 5000), host=name)
        server.events.publish(SnapshotFailed(letter * 5000))
        server.leadership.awaited_newcomers.update(dict.fromkeys(names, letter * 5000))
        report = leader._gatherer.reporter._followers
        followers = dict(server.leadership.followers)

        def crowded():
            [one, *_] = followers.values()
            server.leadership.followers.update({name: attrs.evolve(one, id=name) for name in names})
            try:
                return report()
            finally:
                for name in names:
                    del server.leadership.followers[name]

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(leader._gatherer.reporter), "_followers", lambda _: crowded())
            status = await asks.status()
        assert [each.code for each in status.problems] == ["snapshot_failed"] + ["member_awaited"] * 11


async def test_closed_node_has_no_status(autojump_clock):
    async with running_scenario(1) as cluster:
        node = await cluster.elected()
        await node.aclose()
        with pytest.raises(trio.ClosedResourceError):
            await node.status()


# ---------------------------------------------------------------------------------------------- statistics


@pytest.mark.soak
async def test_timings(raft_cluster):
    settings = ClusterSettings(link=Latency(0.01), disk=Latency(0.003))
    async with raft_cluster(Total, settings) as cluster:
        leader, (one, other) = await begin(cluster)
        before = leader.statistics()
        await cluster.kill(other)
        for _ in range(20):
            await leader.propose(1)
        after = leader.statistics()
        counted = {name: sum(each.counts) - sum(before.timings[name].counts) for name, each in after.timings.items()}
        assert counted["commit"] == counted["apply"] == 20 <= counted["fsync"]
        commit = after.timings["commit"]
        assert (commit.seconds - before.timings["commit"].seconds) / 20 == pytest.approx(0.023, abs=0.004)
        assert commit.counts[commit.BOUNDS.index(0.025)] >= 15
        status = await cluster.nodes[one].status()
        assert (status.commit_seconds, status.commits_timed) == (commit.seconds, sum(commit.counts))
        peer = after.peers[one]
        assert peer.entries_sent == after.last_index
        assert sum(peer.timings["append_entries"].counts) >= 20
        assert peer.timings["heartbeat"].seconds / sum(peer.timings["heartbeat"].counts) == pytest.approx(0.02)
        await trio.sleep(10)
        for _ in range(10):
            await leader.propose(1)
        await cluster.start(other)
        await until_status(leader, "healthy")
        assert sum(leader.statistics().peers[other].timings["install_snapshot"].counts) == 1


def test_bound_belongs_to_its_bucket():
    histogram = trio_raft.Histogram()
    for seconds in (0, 0.0001, 0.00011, 601):
        histogram.observe(seconds)
    assert histogram.counts == [2, 1, *[0] * (len(histogram.BOUNDS) - 2), 1]


async def test_leader_changes(raft_cluster):
    async with raft_cluster(Total) as cluster:
        leader, (one, _) = await begin(cluster)
        assert [node.statistics().leader_changes for node in cluster.nodes.values()] == [1, 1, 1]
        await leader.transfer_leadership(one)
        await trio.sleep(1)
        assert [node.statistics().leader_changes for node in cluster.nodes.values()] == [2, 2, 2]


async def test_failed_proposals(autojump_clock):
    """Each counts once: a lost outcome, no leader, and a full disk."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await leader.propose(b"works")
        assert leader.statistics().failed_proposals == 0
        cluster.partition([leader.node_id], cluster.others(leader))
        for count, error in enumerate((trio_raft.LeadershipLost, trio_raft.NoLeader), start=1):
            with pytest.raises(error):
                await leader.propose(b"fails")
            assert leader.statistics().failed_proposals == count
        new = await cluster.converged()
        full = cluster.nodes[cluster.others(new)[0]]
        await fill_disk(cluster, new, full.node_id)
        before = full.statistics().failed_proposals
        with pytest.raises(trio_raft.StorageFull):
            await full.propose(b"fails")
        assert full.statistics().failed_proposals == before + 1


@pytest.mark.soak
async def test_recent_events(raft_cluster):
    async with raft_cluster(Total, size=1) as cluster:
        node, _ = await begin(cluster)
        assert trio_raft.LeaderChanged("n1", 1) in [event for _, event in node.recent_events()]
        with node.events() as events:
            for _ in range(110):
                await node.propose(1)
                await node.snapshot()
            await trio.sleep(1)
            seen = []
            with trio.move_on_after(6):
                async for event in events:
                    seen.append(event)  # noqa: PERF401  # a cancel ends it
        ages, kept = zip(*node.recent_events(), strict=True)
        assert list(kept) == seen[-100:]
        assert list(ages) == sorted(ages, reverse=True)
        assert ages[-1] == pytest.approx(7, abs=0.1)
