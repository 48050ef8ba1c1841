"""Whole nodes on disks that are slow, hang, fail or are full."""

import errno
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import SETTINGS, Scenario, limits_with, running_scenario
from trio_raft import DiskFull, DiskHasRoom, DiskRecovered, DiskStalled, LeadershipLost, Node, NoLeader
from trio_raft._runtime.environment import Worker
from trio_raft._types.messages import AppendEntriesReply, Message, RequestVote
from trio_raft.testing import Latency

TIMEOUTS = trio_raft.Timeouts()

FAILOVER = 2 * TIMEOUTS.heartbeat_timeout + 2 * TIMEOUTS.election_timeout
"""Seconds for a follower to miss the leader and for two rounds of elections."""

LARGE = bytes(SETTINGS.limits.max_command_bytes)


async def outcome_of(node: Node, command: bytes, *, within: float) -> str:
    """Propose a command; return "applied", the name of the error, or "nothing" if neither came in time."""
    with trio.move_on_after(within):
        try:
            await node.propose(command)
        except trio_raft.RaftError as error:
            return type(error).__name__
        return "applied"
    return "nothing"


# ---------------------------------------------------------------------------------------------- slow


@pytest.mark.soak
async def test_slow_disks_cause_no_election(autojump_clock: object) -> None:
    """Slow syncs below ``disk_stall_timeout`` delay writes and cause no election (K1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        for name in cluster.ids:
            cluster.workers[name].latency = Latency(0.9 * TIMEOUTS.disk_stall_timeout)
        for turn in range(extent(2, 5)):
            await cluster.write_many(leader, [b"%d.%d" % (turn, n) for n in range(100)])
        await trio.sleep(5)
        assert cluster.leaders_by_term() == {leader.term: [leader.node_id]}
        assert [event for _, _, event in cluster.events if isinstance(event, DiskStalled)] == []
        assert [event for _, _, event in cluster.events if isinstance(event, trio_raft.ContactLost)] == []


async def test_slow_disk_of_one_follower(autojump_clock: object) -> None:
    """One follower with a slow disk delays no write, and catches up (K1, W3)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        cluster.workers[cluster.others(leader)[0]].latency = Latency(1.5)
        for turn in range(extent(10, 30)):
            began = trio.current_time()
            await cluster.write(leader, b"%d" % turn)
            assert trio.current_time() - began < 0.01
            await trio.sleep(0.1)
        assert (await cluster.converged()) is leader


@pytest.mark.soak
async def test_slow_disk_of_the_leader(autojump_clock: object) -> None:
    """The leader writes to its disk in parallel with replication, and writes share its syncs (K1)."""
    async with running_scenario() as cluster:
        leader = await cluster.converged()
        await trio.sleep(1)  # The leader also writes its commit index, which must not count below.
        cluster.workers[leader.node_id].latency = Latency(0.5)
        batches = leader.statistics().journal.batches
        await cluster.write_many(leader, [b"%d" % n for n in range(500)])
        assert leader.statistics().journal.batches - batches <= 2
        assert leader.role == "leader"


# ---------------------------------------------------------------------------------------------- stalled


async def test_stalled_disk_of_a_single_node(autojump_clock: object) -> None:
    """It leads again as soon as its disk answers, without waiting for a heartbeat that nobody could send (S9)."""
    timeouts = trio_raft.Timeouts(heartbeat_timeout=30, election_timeout=30)
    async with running_scenario(1, timeouts=timeouts) as cluster:
        node = await cluster.elected()
        await cluster.write(node, b"before")
        cluster.workers["n1"].stall(timeouts.disk_stall_timeout + 1)
        assert await outcome_of(node, b"unknown", within=10) == "LeadershipLost"
        assert await outcome_of(node, b"after", within=1 + 2 * timeouts.heartbeat_interval) == "applied"


async def test_stalled_disk_of_the_leader(autojump_clock: object) -> None:
    """A leader whose disk hangs is replaced within ``disk_stall_timeout`` plus an election (S9, X1)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            await cluster.write(old, b"before")
            cluster.workers[old.node_id].stall(math.inf)
            began = trio.current_time()
            assert await outcome_of(old, b"unknown", within=10) == "LeadershipLost"
            assert trio.current_time() - began <= TIMEOUTS.disk_stall_timeout + 0.01
            new = await cluster.elected(*cluster.others(old), within=FAILOVER)
            await cluster.write(new, b"after")
            assert len(cluster.seen(old.node_id, DiskStalled)) == 1
            cluster.workers[old.node_id].mend()
            assert await cluster.converged() is new
            assert len(cluster.seen(old.node_id, DiskRecovered)) == 1


async def test_leader_applies_only_durable_entries(autojump_clock: object) -> None:
    """A leader applies a committed entry only after the entry is durable on its own disk (S11)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        cluster.workers[leader.node_id].stall(math.inf, Worker.JOURNAL)
        ticket = leader.submit_nowait(b"a")
        await trio.sleep(1.0)
        assert (leader.commit_index, leader.last_applied) == (ticket.index, ticket.index - 1)
        assert [cluster.commands(name) for name in cluster.others(leader)] == [[b"a"], [b"a"]]
        assert not ticket.settled
        cluster.workers[leader.node_id].mend()
        assert await ticket.wait() == 1


async def test_read_waits_until_its_index_is_applied(autojump_clock: object) -> None:
    """A read waits until the leader's state machine has applied up to the read index (Q5)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        cluster.workers[leader.node_id].stall(math.inf, Worker.JOURNAL)
        leader.submit_nowait(b"a")
        await trio.sleep(0.5)
        seen: list[list[bytes]] = []

        async def read() -> None:
            seen.append(await leader.read(lambda machine: list(machine.commands)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.sleep(0.5)
            assert leader.commit_index > leader.last_applied
            assert seen == []
            cluster.workers[leader.node_id].mend()
        assert seen == [[b"a"]]


async def test_follower_applies_only_durable_entries(autojump_clock: object) -> None:
    """A follower applies a committed entry only after the entry is durable on its own disk (S11)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        slow = cluster.others(leader)[0]
        cluster.workers[slow].stall(math.inf, Worker.JOURNAL)
        for turn in range(5):
            await cluster.write(leader, b"%d" % turn)
            await trio.sleep(0.2)
        node = cluster.nodes[slow]
        assert node.commit_index > node.last_applied
        assert cluster.commands(slow) == []
        cluster.workers[slow].mend()
        await cluster.converged()


async def test_leader_counts_itself_only_when_durable(autojump_clock: object) -> None:
    """The leader's own copy of an entry counts for the majority only when it is durable (S1, R2)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await trio.sleep(1)
        stalled, other = cluster.others(leader)
        for name in (leader.node_id, stalled):
            cluster.workers[name].stall(math.inf, Worker.JOURNAL)
        ticket = leader.submit_nowait(b"a")
        await trio.sleep(1)
        assert leader.statistics().peers[trio_raft.ServerId(other)].match_index == ticket.index
        assert leader.commit_index == ticket.index - 1
        cluster.workers[leader.node_id].mend()
        assert await ticket.wait() == 1
        cluster.workers[stalled].mend()


async def test_stalled_followers_acknowledge_nothing(autojump_clock: object) -> None:
    """While the disks of both followers hang, no entry is acknowledged, though heartbeats are answered (S1, W6)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await trio.sleep(1)
        answers: list[Message] = []
        cluster.checker.watchers.append(
            lambda sender, receiver, message: (
                answers.append(message) if isinstance(message, AppendEntriesReply) else None
            )
        )
        for name in cluster.others(leader):
            cluster.workers[name].stall(math.inf)
        assert await outcome_of(leader, b"a", within=4) == "nothing"
        assert answers == []
        assert leader.role == "leader"
        for name in cluster.others(leader):
            cluster.workers[name].mend()
        await cluster.converged()
        assert cluster.commands(leader.node_id) == [b"a"]


@pytest.mark.soak
async def test_stalled_follower_does_not_campaign(autojump_clock: object) -> None:
    """A server whose write hangs neither campaigns nor votes (E2, E10)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        stalled, other = cluster.others(leader)
        cluster.workers[stalled].stall(math.inf)
        await cluster.write(leader, b"a")
        await trio.sleep(TIMEOUTS.disk_stall_timeout)
        term = leader.term
        asked: list[str] = []
        cluster.checker.watchers.append(
            lambda sender, receiver, message: asked.append(sender) if isinstance(message, RequestVote) else None
        )
        await cluster.kill(leader.node_id)
        await trio.sleep(extent(8, 20))
        assert set(asked) == {other}
        assert cluster.leaders_by_term() == {term: [leader.node_id]}
        assert "stalled" in cluster.nodes[stalled].statistics().why_no_leader
        cluster.workers[stalled].mend()
        await cluster.elected()
        await cluster.start(leader.node_id)
        await cluster.converged()


@pytest.mark.soak
@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.soak)])
async def test_stalled_disk_bounds_every_call(autojump_clock: object, role: str) -> None:
    """Every call on a server with a hung disk ends in bounded time (X3)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        node = leader if role == "leader" else cluster.nodes[cluster.others(leader)[0]]
        cluster.workers[node.node_id].stall(math.inf)
        await leader.submit(b"a")
        await trio.sleep(0.1)
        calls: list[Callable[[], Awaitable[object]]] = [
            node.read_index,
            node.verify_leader,
            node.barrier,
            lambda: node.read(lambda machine: machine.commands),
            lambda: node.propose(b"b"),
        ]
        for call in calls:
            with trio.fail_after(20), suppress(trio_raft.NotLeader, trio_raft.NoLeader, trio_raft.OutcomeUnknown):
                await call()


async def test_stalled_reads_of_the_leader(autojump_clock: object) -> None:
    """A leader that cannot read the entries to apply from its disk steps down, as if it could not write (X1, S9)."""
    limits = limits_with(log_memory_bytes=300)
    async with running_scenario(1, limits=limits) as cluster:
        node = await cluster.elected()
        for number in range(50):
            await cluster.write(node, b"%d" % number)
        await cluster.restart("n1")
        cluster.workers["n1"].stall(math.inf, Worker.READ)
        await cluster.until(lambda: cluster.nodes["n1"].role == "leader")
        with trio.fail_after(20), pytest.raises(trio_raft.RaftError) as caught:
            await cluster.nodes["n1"].propose(b"x")
        assert type(caught.value) in (LeadershipLost, NoLeader)
        cluster.workers["n1"].mend()
        await cluster.until(lambda: cluster.nodes["n1"].role == "leader" and cluster.nodes["n1"].last_applied > 50)
        kinds = [type(event) for _, _, event in cluster.events]
        assert kinds.index(DiskStalled) < kinds.index(DiskRecovered)


# ---------------------------------------------------------------------------------------------- crashes


async def test_crash_between_queue_and_sync(autojump_clock: object) -> None:
    """A leader that crashes between queue and sync loses no acknowledged write (S1)."""
    for seed in seeds(1, 12):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            for name in cluster.ids:
                cluster.workers[name].latency = Latency(cluster.random.uniform(0.0005, 0.01))
            with trio.move_on_after(cluster.random.uniform(0, 0.02)):
                async with trio.open_nursery() as nursery:
                    for n in range(40):
                        nursery.start_soon(cluster.write, leader, b"%d" % n)
                        await trio.sleep(0.0005)
            await cluster.crash(leader.node_id)
            await trio.sleep(1)
            await cluster.start(leader.node_id)
            await cluster.converged()


@pytest.mark.soak
async def test_crash_of_all_between_queue_and_sync(autojump_clock: object) -> None:
    """A power cut of all servers at any moment loses no acknowledged write (S1, S11)."""
    for seed in seeds(1, 10):
        async with running_scenario(seed=seed) as cluster:
            for turn in range(3):
                leader = await cluster.elected()
                for name in cluster.ids:
                    cluster.workers[name].latency = Latency(cluster.random.uniform(0.0005, 0.01))
                with trio.move_on_after(cluster.random.uniform(0, 0.03)):
                    await cluster.write_many(leader, [b"%d.%d" % (turn, n) for n in range(40)])
                await cluster.crash(*cluster.ids)
                await cluster.start(*cluster.random.sample(cluster.ids, 3))
            await cluster.converged()


async def test_crash_loses_entry_behind_a_stalled_write(autojump_clock: object) -> None:
    """An entry that was queued behind a hung write is lost in a crash, and its proposer gets an error (S1, S5)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"kept")
        for name in cluster.ids:
            cluster.workers[name].stall(math.inf)
        tickets = [leader.submit_nowait(b"%d" % n) for n in range(10)]
        await trio.sleep(0.1)
        assert leader.statistics().durable_index < tickets[0].index
        await cluster.crash(*cluster.ids)
        for ticket in tickets:
            with pytest.raises(LeadershipLost):
                await ticket.wait()
        await cluster.start()
        leader = await cluster.converged()
        assert cluster.commands(leader.node_id) == [b"kept"]


# ---------------------------------------------------------------------------------------------- failing


async def test_failed_write_of_the_leader(autojump_clock: object) -> None:
    """A leader whose write fails acknowledges nothing more and ends with StorageError (S2, R5, R13)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            old = await cluster.elected()
            name = old.node_id
            await cluster.write(old, b"a")
            cluster.disks[name].fail("write", errno.EIO, times=None)
            assert await outcome_of(old, b"b", within=1) == "LeadershipLost"
            assert isinstance(await cluster.stopped(name), trio_raft.StorageError)
            assert len(cluster.seen(name, trio_raft.NodeStopped)) == 1
            new = await cluster.elected()
            await cluster.write(new, b"c")
            cluster.disks[name].mend()
            await cluster.start(name)
            await cluster.converged()


async def test_failed_write_of_a_follower(autojump_clock: object) -> None:
    """A follower whose write fails never acknowledges it and ends with StorageError; the others continue (S2)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        broken = cluster.others(leader)[0]
        cluster.disks[broken].fail("write", errno.EIO, times=None)
        await cluster.write(leader, b"a")
        assert isinstance(await cluster.stopped(broken), trio_raft.StorageError)
        assert leader.role == "leader"
        await cluster.write(leader, b"b")


@pytest.mark.soak
async def test_failed_read_of_the_leader(autojump_clock: object) -> None:
    """A leader that cannot read its log to send it to a follower ends with StorageError (R9, R13)."""
    limits = limits_with(log_memory_bytes=1)
    async with running_scenario(limits=limits) as cluster:
        leader = await cluster.elected()
        name, behind = leader.node_id, cluster.others(leader)[0]
        await cluster.kill(behind)
        await cluster.write_many(leader, [b"%d" % n for n in range(50)])
        await trio.sleep(0.5)
        cluster.disks[name].fail("read", errno.EIO, times=None)
        await cluster.start(behind)
        with trio.fail_after(10):
            await cluster.stopped(name)
        assert isinstance(cluster.failures[name], trio_raft.StorageError)
        cluster.disks[name].mend()
        await cluster.elected()
        await cluster.start(name)
        await cluster.converged()


async def test_failed_read_while_applying(autojump_clock: object) -> None:
    """A node that cannot read the entries to apply ends with StorageError and skips nothing (R9, X4)."""
    # Memory has only the newest entries.  The start needs the last one, for its time.
    limits = limits_with(log_memory_bytes=100)
    async with running_scenario(limits=limits) as cluster:
        leader = await cluster.elected()
        await cluster.write_many(leader, [b"%d" % n for n in range(50)])
        await trio.sleep(0.5)
        broken = cluster.others(leader)[0]
        await cluster.kill(broken)
        # After the recovery, and before any task runs: the node knows its commit index, and reads at once.
        cluster.checker.observers.append(lambda *_: cluster.disks[broken].fail("read", errno.EIO, times=None))
        await cluster.start(broken)
        with trio.fail_after(10):
            await cluster.stopped(broken)
        assert isinstance(cluster.failures[broken], trio_raft.StorageError)
        assert cluster.commands(broken) == []
        cluster.checker.observers.pop()


# ---------------------------------------------------------------------------------------------- full


async def fill_disks(cluster: Scenario, leader: Node, *names: str) -> list[str]:
    """Leave no room on these disks, and write until the leader needs some.  Returns the outcome of each write."""
    for name in names:
        cluster.disks[name].capacity = cluster.disks[name].used
    outcomes: list[str] = []
    while not leader.statistics().disk_full:
        outcomes.append(await outcome_of(leader, LARGE, within=5))
    return outcomes


@pytest.mark.soak
async def test_full_disk_of_the_leader(autojump_clock: object) -> None:
    """A leader whose disk is full steps down, and does not campaign until there is room (S2)."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        await cluster.write(old, b"before")
        outcomes = await fill_disks(cluster, old, old.node_id)
        outcomes += [await outcome_of(old, b"%d" % n, within=5) for n in range(8)]
        assert set(outcomes) <= {"applied", "ProposalDropped", "LeadershipLost", "NotLeader", "NoLeader", "StorageFull"}
        assert old.role != "leader"
        assert len(cluster.seen(old.node_id, DiskFull)) == 1
        new = await cluster.elected(*cluster.others(old))
        await cluster.write(new, b"after")
        # The full server must not replace the new leader.
        term = new.term
        await trio.sleep(extent(5, 10))
        assert (new.role, new.term) == ("leader", term)
        cluster.disks[old.node_id].capacity = None
        await cluster.until(lambda: cluster.seen(old.node_id, DiskHasRoom))
        await cluster.converged()


@pytest.mark.soak
async def test_full_disks_of_all(autojump_clock: object) -> None:
    """With all disks full no command is accepted, and the cluster continues by itself when there is room (S2, X3)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.write(leader, b"before")
        assert "nothing" not in await fill_disks(cluster, leader, *cluster.ids)
        for node in cluster.running():
            for n in range(extent(2, 6)):
                assert await outcome_of(node, b"%d" % n, within=20) != "nothing"
        await trio.sleep(5)
        assert [node.role for node in cluster.running()].count("leader") == 0
        reasons = [node.statistics().why_no_leader for node in cluster.running()]
        assert any("no free space" in reason for reason in reasons)
        for disk in cluster.disks.values():
            disk.capacity = None
        await cluster.write(await cluster.elected(), b"after")
        await cluster.converged()


async def test_full_disk_of_a_single_node(autojump_clock: object) -> None:
    """A single node with a full disk refuses commands with the reason, and accepts them when there is room (S2, X3)."""
    async with running_scenario(1) as cluster:
        node = await cluster.elected()
        await cluster.write(node, b"before")
        outcomes = await fill_disks(cluster, node, "n1")
        # There is room for the last one, too.
        assert set(outcomes[:-1]) == {"applied"}
        assert outcomes[-1] in ("applied", "LeadershipLost")
        with pytest.raises(NoLeader, match="no free space for another 262144 bytes of log; free some space") as caught:
            await node.propose(b"refused")
        assert ".." not in str(caught.value)
        cluster.disks["n1"].capacity = None
        await cluster.write(await cluster.elected(), b"after")
        assert cluster.commands("n1") == [b"before", *[LARGE] * len(outcomes), b"after"]
