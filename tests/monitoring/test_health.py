"""``/health`` tells a load balancer whether this member can serve."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

import trio_raft
from tests.aio import support as with_asyncio
from tests.monitoring.support import Notes, client_of, web_of
from tests.monitoring.test_probes import MEMBERS, WRITES, is_ready, leader_and_follower
from tests.replicated.deploys import OLD, hotel
from tests.replicated.doubts import WITH_LOG, differ, left_in_doubt
from tests.scenarios.test_cluster_identity import grow_and_wipe
from tests.sqlite.test_guards import Guarded, Old, Unguarded
from tests.support.scenario import running_scenario
from tests.sync.support import plain_node
from trio_raft import _health, monitoring
from trio_raft.testing import ClusterSettings, Latency

SERVING = (200, "serving: it has caught up\n")
NO_LEADER = (503, "not serving: it knows no leader\n")
IN_DOUBT = (503, "not serving: its state is in doubt\n")


async def health(node):
    response = await client_of(monitoring.application(node)).get("/health")
    return response.status_code, response.text


async def statuses(cluster):
    """Of the members that run."""
    return {name: (await health(node))[0] for name, node in cluster.nodes.items() if node is not None}


@pytest.mark.soak
async def test_a_majority_serves_and_a_minority_does_not(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        leader, follower = await leader_and_follower(cluster)
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200)
        await cluster.kill(follower)
        assert [*(await statuses(cluster)).values()] == [200, 200]
        await cluster.kill(*{*MEMBERS} - {leader.node_id, follower})
        assert (await health(leader))[0] == 503, "although it still takes itself for the leader"
        await trio.sleep(3)
        began = trio.current_time()
        assert await health(leader) == NO_LEADER
        assert trio.current_time() == began
        assert await is_ready(client_of(monitoring.application(leader)), "n1")


@pytest.mark.soak
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_member_that_is_cut_off_fails_its_next_probe(raft_cluster, role):
    async with raft_cluster(Notes) as cluster:
        leader, follower = await leader_and_follower(cluster)
        alone = leader.node_id if role == "leader" else follower
        cluster.partition([alone])
        with trio.fail_after(2.01):
            assert (await health(cluster.nodes[alone]))[0] == 503
        await trio.sleep(5)
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200) | {alone: 503}
        cluster.heal()
        await trio.sleep(5)
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200)


@pytest.mark.soak
async def test_a_member_serves_once_it_has_caught_up(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        _, member = await leader_and_follower(cluster)
        await cluster.kill(member)
        await leader_and_follower(cluster)
        cluster.slow_restores(5, member)
        await cluster.restart(member, disk="wiped")
        answers = set()
        with trio.fail_after(60):
            while (answer := await health(cluster.nodes[member])) != SERVING:
                answers.add(answer)
                await trio.sleep(0.1)
        assert (503, "not serving: a read takes over 2 s\n") in answers
        assert len(cluster.machines[member].notes) == 2 * WRITES


@pytest.mark.soak
async def test_a_distant_learner_serves_once_it_is_added(raft_cluster):
    timeouts = trio_raft.Timeouts(heartbeat_timeout=4, election_timeout=4, dial_timeout=4)
    async with raft_cluster(Notes, ClusterSettings(timeouts=timeouts, link=Latency(0.2))) as cluster:
        leader = await cluster.wait_leader()
        new = await cluster.start_new()
        await trio.sleep(5)
        assert await health(cluster.nodes[new]) == NO_LEADER
        await leader.add_member(new, f"{new}:1", voter=False)
        await trio.sleep(10)
        assert await health(cluster.nodes[new]) == SERVING


@pytest.mark.soak
async def test_a_cluster_that_waits_to_grow_does_not_serve(autojump_clock):
    async with running_scenario(3, start=False) as cluster:
        await cluster.start("n1", members=["n1"])
        assert await health(await cluster.elected("n1")) == SERVING
        await cluster.kill("n1")
        await cluster.start("n1", "n2", members=cluster.ids)
        await trio.sleep(5)
        assert await statuses(cluster) == {"n1": 503, "n2": 503}
        await cluster.start("n3")
        await cluster.until(lambda: cluster.configuration.voters == cluster.ids)
        await cluster.converged()
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200)


@pytest.mark.soak
async def test_a_quarantined_member_does_not_serve(autojump_clock):
    async with running_scenario(start=False) as cluster:
        await grow_and_wipe(cluster, 1)
        cluster.other_cluster = ["n1"]
        cluster.partition(["n1"], ["n2", "n3"])
        await cluster.start("n1", members=["n1"])
        await cluster.elected("n1")
        cluster.heal()
        await trio.sleep(10)
        assert "quarantined" in [each.code for each in cluster.nodes["n1"].statistics().problems]
        assert await statuses(cluster) == {"n1": 503, "n2": 200, "n3": 200}
        await cluster.end_other_cluster()


@pytest.mark.soak
async def test_a_fenced_member_serves_again_after_a_repair(raft_cluster):
    async with raft_cluster(OLD, WITH_LOG) as cluster:
        leader = await differ(cluster, hotel, n3=1)
        assert [await health(node) for node in cluster.nodes.values()] == [SERVING, SERVING, IN_DOUBT]
        await cluster.deploy(OLD, "n3", orderly=True)
        await leader.repair()
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200)


@pytest.mark.soak
async def test_no_member_serves_in_a_tie(raft_cluster):
    async with raft_cluster(OLD, left_in_doubt(WITH_LOG)) as cluster:
        await differ(cluster, hotel, n2=1, n3=2)
        assert [await health(node) for node in cluster.nodes.values()] == [IN_DOUBT] * 3


@pytest.mark.soak
@pytest.mark.usefixtures("in_format_6")
async def test_a_halted_member_does_not_serve(raft_cluster):
    async with raft_cluster(Old) as cluster:
        cluster.expect_divergence()
        client = cluster.client()
        await client.propose(Old.add("before"))
        await cluster.nodes["n1"].barrier()
        await cluster.deploy(Unguarded, "n1")
        async with cluster.nodes["n2"].session() as session:
            await session.propose(Old.add("during"))
        await trio.sleep(3)
        assert [await health(node) for node in cluster.nodes.values()] == [IN_DOUBT, SERVING, SERVING]
        await cluster.deploy(Guarded)


async def test_a_member_with_a_full_disk_does_not_serve(raft_cluster):
    async with raft_cluster(Notes) as cluster:
        leader, member = await leader_and_follower(cluster)
        cluster.disks[member].capacity = 0
        while not cluster.nodes[member].statistics().disk_full:
            await leader.propose("x" * 10_000)
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 200) | {member: 503}
        cluster.disks[member].capacity = None


async def test_all_members_serve_in_a_pause(raft_cluster):
    """Reads go on, even behind a write that waits."""
    async with raft_cluster(OLD, WITH_LOG) as cluster, trio.open_nursery() as writers:
        leader = await cluster.wait_leader()
        await leader.pause_writes()
        for node in cluster.nodes.values():
            writers.start_soon(node.propose, OLD.pay(1))
        await trio.sleep(1)
        for node in cluster.nodes.values():
            assert await health(node) == (200, "serving: the writes are paused\n")
        await leader.resume_writes()


async def test_without_forwarding_only_the_leader_serves(raft_cluster):
    async with raft_cluster(Notes, ClusterSettings(forwarding=False)) as cluster:
        leader, _ = await leader_and_follower(cluster)
        assert await statuses(cluster) == dict.fromkeys(MEMBERS, 503) | {leader.node_id: 200}


async def test_many_probes_share_few_reads_and_log_nothing(raft_cluster, monkeypatch):
    reads = []
    barrier = trio_raft.Node.barrier

    async def counted(node):
        reads.append(node)
        await barrier(node)

    async def probe():
        assert (await web.get(f"http://{follower}/health")).status_code == 200

    async with raft_cluster(Notes) as cluster:
        web = await web_of(cluster)
        leader, follower = await leader_and_follower(cluster)
        last_index = leader.statistics().last_index
        with monkeypatch.context() as patch:
            patch.setattr(trio_raft.Node, "barrier", counted)
            patch.delattr(trio_raft.Node, "status")
            async with trio.open_nursery() as probes:
                for _ in range(50):
                    probes.start_soon(probe)
                    await trio.sleep(0.01)
        assert 1 <= len(reads) <= 6
        assert leader.statistics().last_index == last_index


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_a_node_whose_thread_hangs_gets_an_answer(tmp_path, monkeypatch):
    hangs = threading.Event()
    may_go_on = threading.Event()

    def hang(_):
        hangs.set()
        may_go_on.wait(with_asyncio.PATIENCE)

    async def probe_during(node, read):
        hangs.clear()
        may_go_on.clear()
        reading = asyncio.ensure_future(read)
        await asyncio.to_thread(hangs.wait)
        with monkeypatch.context() as patch:
            patch.setattr(_health, "READ_SECONDS", 0.05)
            assert await health(node) == (503, "not serving: a read takes over 0.05 s\n")
        may_go_on.set()
        await reading

    async with with_asyncio.cluster(tmp_path) as (node,):
        await probe_during(node, node.read(hang))
    (tmp_path / "plain").mkdir()
    with plain_node(tmp_path / "plain") as node:
        await probe_during(node, asyncio.to_thread(node.read, hang))


async def test_options_gets_the_answer_of_a_probe(raft_cluster):
    """HAProxy checks with that method, and on the path ``/``, unless it is told otherwise."""

    async def answers():
        web = client_of(monitoring.application(leader))
        return [(await web.options(path)).status_code for path in ("/", "/health", "/livez")]

    async with raft_cluster(Notes) as cluster:
        leader, _ = await leader_and_follower(cluster)
        assert await answers() == [200, 200, 200]
        await cluster.kill(*{*MEMBERS} - {leader.node_id})
        assert await answers() == [503, 503, 200]


async def codes_of_routes(node):
    web = client_of(monitoring.application(node))
    return [(await web.get(path)).status_code for path in ("/health", "/livez", "/readyz", "/metrics", "/status")]


@pytest.mark.real_clock
@with_asyncio.on_asyncio
async def test_the_routes_answer_while_the_default_executor_is_full(tmp_path):
    async def check(node):
        may_end = threading.Event()
        work = asyncio.get_running_loop().run_in_executor(None, may_end.wait)
        try:
            assert await asyncio.wait_for(codes_of_routes(node), with_asyncio.PATIENCE / 2) == [200] * 5
        finally:
            may_end.set()
            await work

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    async with with_asyncio.cluster(tmp_path) as (node,):
        await check(node)
    assert await codes_of_routes(node) == [503] * 5
    (tmp_path / "plain").mkdir()
    with plain_node(tmp_path / "plain") as node:
        await check(node)
    assert await codes_of_routes(node) == [503] * 5


@pytest.mark.real_clock
async def test_the_routes_answer_while_trios_default_limiter_is_full(tmp_path):
    config = trio_raft.Config(
        node_id="n1", cluster_id="c", members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=tmp_path
    )
    limiter = trio.to_thread.current_default_thread_limiter()
    limiter.total_tokens = 1
    async with limiter, trio_raft.open_node(config, Notes()) as node:
        with trio.fail_after(with_asyncio.PATIENCE):
            await node.barrier()
            assert await codes_of_routes(node) == [200] * 5
