"""With ``inline_writes``, one caller's stream of entries goes at once only to a majority."""

import math
from contextlib import asynccontextmanager, suppress

import pytest
import trio

import trio_raft
from tests.support.extent import seeds
from tests.support.scenario import running_scenario
from trio_raft._runtime.environment import Worker

PAUSE = 0.003
"""The bound in the manual."""

USUAL = 0.00041
"""A round trip and a write."""


@asynccontextmanager
async def streaming_cluster(size=3, **settings):
    """Yields the leader, and the followers with the late ones last."""
    async with running_scenario(size, inline_writes=True, **settings) as cluster:
        leader = await cluster.elected()
        await stream(cluster, leader, 8)
        peers = leader.statistics().peers
        followers = sorted(peers, key=lambda name: -peers[name].match_index)
        assert peers[followers[-1]].match_index < leader.commit_index - 2
        yield cluster, leader, followers


async def timed(call, *args):
    began = trio.current_time()
    await call(*args)
    return trio.current_time() - began


async def stream(cluster, node, count):
    """Returns the seconds of each write."""

    async def write():
        command = b"%d" % len(cluster.written)
        await node.propose(command)
        cluster.written.append(command)

    return [await timed(write) for _ in range(count)]


async def test_a_late_follower_stores_many_entries_at_once(autojump_clock):
    """It is never 16 entries behind, and has all of them soon after the stream."""
    async with streaming_cluster() as (cluster, leader, followers):
        journals = [cluster.nodes[name]._server.journal for name in followers]
        before = sum(journal.statistics.batches for journal in journals)
        for _ in range(48):
            assert max(await stream(cluster, leader, 1)) < USUAL
            assert min(journal.durable_index for journal in journals) >= leader.commit_index - 16
        assert sum(journal.statistics.batches for journal in journals) - before < 56
        await trio.sleep(PAUSE + USUAL)
        assert [journal.durable_index for journal in journals] == [leader.commit_index] * 2


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    ("size", "fault"), [(3, "pause"), (3, "partition"), (3, "hanging disk"), (3, "kill"), (5, "pause")]
)
async def test_a_silent_follower_costs_one_write_a_moment(autojump_clock, size, fault):
    """No heartbeat and no timeout of a connection has to notice it."""
    async with streaming_cluster(size) as (cluster, leader, [prompt, *_]):
        match fault:
            case "pause":
                cluster.pause(prompt)
            case "partition":
                cluster.partition([prompt])
            case "hanging disk":
                cluster.workers[prompt].stall(math.inf, Worker.JOURNAL)
            case "kill":
                await cluster.kill(prompt)
        *others, longest = sorted(await stream(cluster, leader, 20))
        assert longest < PAUSE + USUAL
        assert max(others) < USUAL


@pytest.mark.parametrize("slow", [0, 1])
async def test_the_slower_follower_is_the_late_one(autojump_clock, slow):
    """Also if it answers before the caller's next write."""
    async with streaming_cluster() as (cluster, leader, followers):
        cluster.network.set_delay(followers[slow], leader.node_id, 0.001)
        await trio.sleep(0.01)
        for _ in range(20):
            assert max(await stream(cluster, leader, 1)) < USUAL
            await trio.sleep(0.0015)


async def test_writes_with_pauses_go_to_all(autojump_clock):
    """Then a silent follower costs nothing."""
    async with streaming_cluster() as (cluster, leader, followers):
        for silent in followers:
            await trio.sleep(0.01)
            cluster.pause(silent)
            assert max(await stream(cluster, leader, 1)) < USUAL
            cluster.resume(silent)


@pytest.mark.parametrize("call", ["read", "propose"])
async def test_a_follower_with_callers_is_not_late(autojump_clock, call):
    """Its first call waits for no timer."""
    async with streaming_cluster() as (cluster, leader, followers):
        late = cluster.nodes[followers[-1]]
        assert await timed(getattr(late, call), (lambda _: None) if call == "read" else b"forwarded") < PAUSE / 2
        for _ in range(20):
            await stream(cluster, leader, 1)
            assert all(peer.match_index >= leader.commit_index - 1 for peer in leader.statistics().peers.values())


@pytest.mark.soak
@pytest.mark.parametrize("seed", seeds(1, 200))
async def test_streams_under_faults(autojump_clock, seed):
    """The simulator checks its invariants, and that each acknowledged write reaches every disk."""
    async with streaming_cluster(seed=seed) as (cluster, _, _):
        for _ in range(3):
            leader = await cluster.converged()
            async with trio.open_nursery() as nursery:

                async def write(node=leader):
                    with suppress(trio_raft.RaftError, trio.ClosedResourceError):
                        await stream(cluster, node, 30)

                nursery.start_soon(write)
                await trio.sleep(cluster.random.uniform(0, 0.008))
                victim = cluster.random.choice([leader.node_id, *cluster.ids])
                await cluster.random.choice([cluster.crash, cluster.kill])(victim)
            await cluster.write(await cluster.elected(), b"after %d" % len(cluster.written))
            await cluster.start(victim)
