"""A follower replies to a request before it applies the entries that this request commits."""

import math
from functools import partial
from itertools import product

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import Journal, running_scenario
from trio_raft._types.messages import AppendEntriesReply
from trio_raft.testing import Latency

TIMEOUTS = trio_raft.Timeouts()

APPLY = 0.004
"""Seconds for which a slow ``apply`` blocks its event loop."""


def count(machine):
    return len(machine.applied)


class Slow(Journal):
    def block(self):
        """``slow_down`` replaces this."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        self.block()
        return super().apply(entry)


def slow_down(cluster):
    for name, machine in cluster.machines.items():
        machine.block = partial(cluster.block, name, APPLY)


def watch_acknowledgements(cluster, name):
    """A list that gets each index that this follower acknowledges."""
    indexes = []

    def note(sender, _receiver, message):
        if sender == name and isinstance(message, AppendEntriesReply):
            indexes.append(message.match_index)

    cluster.checker.watchers.append(note)
    return indexes


async def test_slow_apply_of_followers_delays_no_reply(autojump_clock):
    """Leader and followers apply an entry at the same time, so a write costs one ``apply`` and not two."""
    async with running_scenario(machine=Slow) as cluster:
        leader = await cluster.elected()

        async def seconds_per_write():
            began = trio.current_time()
            for _ in range(50):
                await leader.propose(b"a")
            return (trio.current_time() - began) / 50

        quick = await seconds_per_write()
        slow_down(cluster)
        assert APPLY <= await seconds_per_write() < quick + 1.25 * APPLY
        assert await cluster.converged() is leader


async def test_stalled_follower_applies_what_is_durable_and_replies_nothing(autojump_clock):
    """The request that commits an entry brings the next one, whose write hangs.  Only that one waits (S1, S11)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        stalled, other = cluster.others(leader)
        await cluster.crash(other)
        await leader.propose(b"durable")
        cluster.workers[stalled].stall(math.inf)
        acknowledged = watch_acknowledgements(cluster, stalled)
        ticket = await leader.submit(b"hangs")
        with trio.fail_after(2 * TIMEOUTS.heartbeat_interval + 0.01):
            await cluster.nodes[stalled].wait_applied(ticket.index - 1)
        with trio.fail_after(0.1):
            assert await cluster.nodes[stalled].read(count) == 1
        await trio.sleep(1)
        assert (acknowledged, ticket.settled) == ([], False)
        cluster.workers[stalled].mend()
        assert await ticket.wait() == 2


@pytest.mark.parametrize(("callers", "sync"), extent([(1, 0.02), (8, 0.0005)], [*product([1, 8], [0.0005, 0.02])]))
async def test_steady_load_does_not_starve_applying(autojump_clock, callers, sync):
    """Each request brings new entries, and yet each write of the follower is followed by applying."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        name, other = cluster.others(leader)
        await cluster.crash(other)
        follower, seen = cluster.nodes[name], []
        cluster.workers[name].latency = Latency(sync)

        async def write(delay):
            await trio.sleep(delay)
            for _ in range(40):
                await leader.propose(b"a")
                seen.append(count(leader.machine) - count(follower.machine))

        async with trio.open_nursery() as nursery:
            for number in range(callers):
                nursery.start_soon(write, number * sync / callers)
        assert max(seen) <= 2 * callers


@pytest.mark.parametrize("is_slow", extent([True], [False, True]))
async def test_reads_and_forwarded_writes_on_a_busy_follower(autojump_clock, is_slow):
    """They see every write that has completed, and wait for no timer (Q5, C3)."""
    async with running_scenario(machine=Slow) as cluster:
        leader = await cluster.elected()
        follower = cluster.nodes[cluster.others(leader)[0]]
        assert await follower.propose(b"first") == 1
        if is_slow:
            slow_down(cluster)

        async def write_on_the_leader():
            while True:
                await leader.propose(b"load")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_on_the_leader)
            for number in range(15):
                with trio.fail_after(TIMEOUTS.commit_timeout):
                    position = await follower.propose(b"%d" % number)
                assert follower.machine.commands[position - 1] == b"%d" % number
                position = await leader.propose(b"elsewhere")
                with trio.fail_after(TIMEOUTS.commit_timeout):
                    assert await follower.read(count) >= position
            nursery.cancel_scope.cancel()
        assert await cluster.converged() is leader
