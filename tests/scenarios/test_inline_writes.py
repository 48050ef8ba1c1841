"""Members that write lone entries on their event loops, on disks that are slow, hang or fail."""

import errno
import math
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

import trio_raft
from tests.support.scenario import running_scenario
from trio_raft import DiskStalled, LoopBlocked
from trio_raft._runtime.environment import Worker
from trio_raft.testing import Latency

TIMEOUTS = trio_raft.Timeouts()


@asynccontextmanager
async def quick_cluster(**settings):
    """Its disks have proved to be quick."""
    async with running_scenario(inline_writes=True, **settings) as cluster:
        leader = await cluster.elected()
        await write_alone(cluster, leader, 3)
        yield cluster, leader


async def write_alone(cluster, node, times):
    for _ in range(times):
        await cluster.write(node, b"%d" % len(cluster.written))
        await trio.sleep(0.005)


async def hang(cluster, leader, name):
    """The next entry hangs on this member's event loop."""
    cluster.workers[name].stall(math.inf, Worker.JOURNAL)
    ticket = leader.submit_nowait(b"hangs")
    await trio.sleep(0.01)
    assert cluster.members[name].paused
    return ticket


def blocked_writes(cluster, name):
    return cluster.disks[name].injected.get("blocked inline write", 0)


async def test_a_leader_whose_write_hangs_is_replaced(autojump_clock):
    """It sends no heartbeats, its lease ends, and afterwards it names the write and rejoins (S9, Q2)."""
    async with quick_cluster() as (cluster, old):
        await old.read(lambda _: None, consistency="lease")
        await write_alone(cluster, old, 3)
        await hang(cluster, old, old.node_id)
        new = await cluster.elected(*cluster.others(old), within=2 * TIMEOUTS.heartbeat_timeout + 0.5)
        await cluster.write(new, b"new")
        cluster.workers[old.node_id].mend()
        assert (await old.read(lambda machine: machine.commands, consistency="lease"))[-2:] == [b"hangs", b"new"]
        assert await cluster.converged() is new
        [blocked] = cluster.seen(old.node_id, LoopBlocked)
        assert "inline_writes" in blocked.call
        assert blocked.seconds > TIMEOUTS.heartbeat_timeout
        [problem] = [each for each in (await old.status()).problems if each.code == "loop_blocked"]
        assert "inline_writes" in problem.remedy


async def test_a_follower_whose_write_hangs_delays_no_commit(autojump_clock):
    """It catches up when its disk returns, and deposes nobody."""
    async with quick_cluster() as (cluster, leader):
        hung, term = cluster.others(leader)[0], leader.term
        await hang(cluster, leader, hung)
        for _ in range(6):
            with trio.fail_after(0.01):
                await write_alone(cluster, leader, 1)
            await trio.sleep(1)
        cluster.workers[hung].mend()
        assert await cluster.converged() is leader
        assert leader.term == term


async def test_a_short_hang_of_the_leader_causes_no_election(autojump_clock):
    """One of less than ``heartbeat_timeout`` only delays the write (K1)."""
    async with quick_cluster() as (cluster, leader):
        term = leader.term
        ticket = await hang(cluster, leader, leader.node_id)
        await trio.sleep(0.9 * TIMEOUTS.heartbeat_timeout)
        cluster.workers[leader.node_id].mend()
        await ticket.wait()
        await trio.sleep(3)
        assert (await cluster.converged(), leader.term) == (leader, term)


@pytest.mark.soak
@pytest.mark.parametrize("seconds", [0.04, 0.3])
async def test_a_disk_that_turns_slow_blocks_the_loop_once(autojump_clock, seconds):
    """Then the thread writes, until the disk is quick again."""
    async with quick_cluster() as (cluster, leader):
        workers = cluster.workers[leader.node_id]
        workers.latency = Latency(seconds)
        await write_alone(cluster, leader, 4)
        assert blocked_writes(cluster, leader.node_id) == 1
        workers.latency = cluster.settings.disk
        await trio.sleep(6)
        await write_alone(cluster, leader, 60)
        await hang(cluster, leader, leader.node_id)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("command", [b"short", bytes(16 << 10)], ids=["inline", "in the thread"])
async def test_after_one_slow_write_the_thread_writes_for_some_seconds(autojump_clock, command):
    """However many quick ones follow, because a disk that stutters would block the loop again and again."""
    async with quick_cluster() as (cluster, leader):
        workers = cluster.workers[leader.node_id]
        workers.stall(0.3, Worker.JOURNAL)
        await cluster.write(leader, command)
        await write_alone(cluster, leader, 60)
        workers.stall(0.3, Worker.JOURNAL)
        leader.submit_nowait(b"slow again")
        await trio.sleep(0.01)
        assert not cluster.members[leader.node_id].paused


@pytest.mark.parametrize("commands", [[bytes(6000)] * 3, [bytes(16 << 10)]], ids=["batch", "entry"])
async def test_long_writes_are_left_to_the_thread(autojump_clock, commands):
    """So a hang there is handled as without the setting (S9)."""
    async with quick_cluster() as (cluster, leader):
        cluster.workers[leader.node_id].stall(math.inf, Worker.JOURNAL)
        for command in commands:
            leader.submit_nowait(command)
        await trio.sleep(TIMEOUTS.disk_stall_timeout + 0.1)
        assert cluster.seen(leader.node_id, DiskStalled)
        assert not blocked_writes(cluster, leader.node_id)


async def test_beside_reads_the_thread_writes(autojump_clock):
    """The leader and the follower that confirms its rounds keep their event loops for them."""
    async with quick_cluster() as (cluster, leader):
        for name in cluster.ids:
            cluster.workers[name].stall(1, Worker.JOURNAL)
        await leader.read(lambda _: None)
        leader.submit_nowait(b"a")
        await trio.sleep(0.1)
        assert [cluster.members[name].paused for name in cluster.ids].count(True) == 1
        assert not cluster.members[leader.node_id].paused


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_failed_write_stops_the_member(autojump_clock, role):
    """It is not repeated, and nothing is acknowledged (S2)."""
    async with quick_cluster() as (cluster, leader):
        name = leader.node_id if role == "leader" else cluster.others(leader)[0]
        cluster.expect_failure(name, trio_raft.StorageError)
        cluster.disks[name].fail("sync", errno.EIO)
        await hang(cluster, leader, name)
        cluster.workers[name].mend()
        assert isinstance(await cluster.stopped(name), trio_raft.StorageError)
        assert b"hangs" not in cluster.commands(name)
        await cluster.write(await cluster.elected(), b"goes on")


@pytest.mark.parametrize("seed", range(3))
async def test_a_failure_in_the_callers_step_stops_the_member(autojump_clock, seed):
    """The caller only learns that its outcome is unknown (S2)."""
    async with quick_cluster(seed=seed) as (cluster, leader):
        cluster.expect_failure(leader.node_id, trio_raft.StorageError)
        cluster.disks[leader.node_id].fail("sync", errno.EIO)
        with pytest.raises(trio_raft.OutcomeUnknown):
            await leader.propose(b"fails")
        assert isinstance(await cluster.stopped(leader.node_id), trio_raft.StorageError)


@pytest.mark.parametrize("size", [1, 3])
async def test_a_command_is_never_applied_in_its_callers_step(autojump_clock, size):
    """So a loop of writes lets other tasks run."""
    async with quick_cluster(size=size) as (_, leader):
        for _ in range(10):
            with trio.testing.assert_checkpoints():
                await leader.propose(b"a")


async def test_a_pause_and_a_hang_end_independently(autojump_clock):
    """The member runs only when both are over."""
    async with quick_cluster() as (cluster, leader):
        name = cluster.others(leader)[0]
        await hang(cluster, leader, name)
        cluster.resume(name)
        assert cluster.members[name].paused
        cluster.pause(name)
        cluster.workers[name].mend()
        await trio.sleep(0.1)
        assert cluster.members[name].paused
        cluster.resume(name)
        await trio.sleep(0.1)
        assert not cluster.members[name].paused


async def test_power_fails_during_a_hang(autojump_clock):
    async with quick_cluster() as (cluster, leader):
        await hang(cluster, leader, leader.node_id)
        await cluster.restart(leader.node_id)
        await cluster.write(await cluster.converged(), b"goes on")
