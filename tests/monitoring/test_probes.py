"""What ``/readyz`` and ``/livez`` tell an orchestrator."""

import socket

import attrs
import pytest
import trio

import trio_raft
from tests.monitoring.support import Notes, client_of, web_of
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft import monitoring
from trio_raft.testing import ClusterSettings, Latency

MEMBERS = ("n1", "n2", "n3")

WRITES = extent(12, 30)
"""So many that a member that misses them needs a snapshot."""


async def is_ready(web, member):
    return {200: True, 503: False}[(await web.get(f"http://{member}/readyz")).status_code]


async def until_ready(web, *members, wanted=True):
    with trio.fail_after(60):
        for member in members:
            while await is_ready(web, member) != wanted:  # noqa: ASYNC110  # as a probe does
                await trio.sleep(0.05)


async def stays_unready(web, member):
    for _ in range(20):
        assert not await is_ready(web, member)
        assert (await web.get(f"http://{member}/livez")).status_code == 200
        await trio.sleep(0.3)


async def leader_and_follower(cluster):
    leader = await cluster.wait_leader()
    for number in range(WRITES):
        await leader.propose(str(number))
    return leader, next(each for each in MEMBERS if each != leader.node_id)


async def test_parallel_first_start(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        await until_ready(await web_of(cluster), *MEMBERS)
        assert cluster.leader is not None


@pytest.mark.real_clock
async def test_ordered_first_start(tmp_path):
    """Each member starts only when those before it are ready, as under OrderedReady."""
    with held_ports(3) as ports:
        members = {name: f"127.0.0.1:{port}" for name, port in zip(MEMBERS, ports, strict=True)}
        async with trio.open_nursery() as nursery:
            for name in MEMBERS:
                config = trio_raft.Config(node_id=name, cluster_id="c", members=members, data_directory=tmp_path / name)
                node = await nursery.start(trio_raft.serve_node, config, Notes())
                await until_ready(client_of(monitoring.application(node)), name)
                assert (node.leader is not None) == (name == "n3")
            nursery.cancel_scope.cancel()


@pytest.mark.soak
@pytest.mark.parametrize("wiped", extent([None, "n1"], [None, "n1", "n2"]))
async def test_ordered_start_after_an_outage(raft_cluster, wiped):
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        await leader_and_follower(cluster)
        await cluster.kill(*MEMBERS)
        for count, name in enumerate(MEMBERS, 1):
            await cluster.restart(name, disk="wiped" if name == wiped else "same")
            await trio.sleep(10)  # Time to meet the others, and to learn bad news.
            assert [await is_ready(web, each) for each in MEMBERS[:count]] == [True] * count
        assert [len(machine.notes) for machine in cluster.machines.values()] == [WRITES] * 3


@pytest.mark.soak
@pytest.mark.parametrize("disk", ["same", "wiped", "old copy"])
async def test_restarted_member_is_ready_once_it_counts(raft_cluster, disk):
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        await cluster.wait_leader()
        cluster.copy_disk(*MEMBERS)
        leader, member = await leader_and_follower(cluster)
        await cluster.kill(member)
        await leader_and_follower(cluster)
        cluster.slow_restores(3, member)
        await cluster.restart(member, disk=disk)
        await trio.sleep(0.01)
        assert not await is_ready(web, member)
        await until_ready(web, member)
        assert len(cluster.machines[member].notes) == 2 * WRITES
        # The update goes on at once, so the cluster depends on this member.
        await cluster.kill(leader.node_id)
        await (await cluster.wait_leader()).propose("more")


@pytest.mark.soak
@pytest.mark.parametrize("disk", ["same", "wiped"])
async def test_member_that_reaches_nobody_holds_the_update(raft_cluster, disk):
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        _, member = await leader_and_follower(cluster)
        cluster.partition([member], [each for each in MEMBERS if each != member])
        await cluster.restart(member, disk=disk)
        await trio.sleep(0.01)
        await stays_unready(web, member)
        cluster.heal()
        await until_ready(web, member)


async def test_survivor_of_a_lost_quorum_is_ready(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        await leader_and_follower(cluster)
        await cluster.kill("n2", "n3")
        await trio.sleep(5)
        assert (await web.get("/readyz")).text == "ready: there is no leader, and other members are down: n2, n3\n"


@pytest.mark.soak
async def test_joiner_is_ready_once_it_votes(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        leader, _ = await leader_and_follower(cluster)
        new = await cluster.start_new()
        await trio.sleep(0.01)
        await stays_unready(web, new)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, new, f"{new}:1")
            await until_ready(web, new)
            assert leader.members[new].role == "voter"


async def test_wiped_member_is_ready_once_it_votes_again(raft_cluster):
    """Without a log it takes itself for a voter, and it catches up while the probe waits."""
    async with raft_cluster(Notes, ClusterSettings(link=Latency(0.02))) as cluster:
        web = await web_of(cluster)
        leader, member = await leader_and_follower(cluster)
        await cluster.kill(member)
        await cluster.restart(member, disk="wiped")
        await cluster.until(lambda: leader.members[member].role == "joining", "the leader takes it back")
        await until_ready(web, member)
        assert leader.members[member].role == "voter"


@pytest.mark.soak
async def test_leader_that_reports_nothing(raft_cluster, monkeypatch):
    """As one of an older version.  The upgrade must go on, but only when the member has caught up."""
    status = trio_raft.Node.status

    async def without_lags(node):
        found = await status(node)
        members = tuple(attrs.evolve(each, lag=None) for each in found.members)
        return attrs.evolve(found, members=members, problems=())

    monkeypatch.setattr(trio_raft.Node, "status", without_lags)
    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        _, member = await leader_and_follower(cluster)
        await cluster.kill(member)
        await leader_and_follower(cluster)
        cluster.slow_restores(3, member)
        await cluster.restart(member)
        await trio.sleep(0.01)
        await until_ready(web, member)
        assert len(cluster.machines[member].notes) == 2 * WRITES


@pytest.mark.real_clock
@pytest.mark.parametrize(("error", "ready"), [(socket.EAI_NONAME, True), (socket.EAI_AGAIN, False)])
async def test_pods_without_a_name(tmp_path, error, ready):
    """A pod that does not exist has no name.  A name server that fails says nothing about it."""

    class Resolver:
        async def getaddrinfo(self, *_):
            raise socket.gaierror(error, "no answer")

    trio.socket.set_custom_hostname_resolver(Resolver())
    with held_ports() as (port,):
        members = {"n1": f"127.0.0.1:{port}", "n2": "n2.invalid:1", "n3": "n3.invalid:1"}
        config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=tmp_path, insecure=True)
        async with trio_raft.open_node(config, Notes()) as node:
            assert await is_ready(client_of(monitoring.application(node)), "n1") == ready
