"""The simulated cluster: starts and crashes, faults, the final check, and failures that must not get lost."""

import contextlib
import errno
from typing import Any

import attrs
import pytest
import trio

import trio_raft
from tests.simulation.simulated import Counter, simulated, total
from trio_raft import LogCorrupt, RaftInternalError, StateMachineError, StorageError, Timeouts
from trio_raft._runtime.environment import Worker
from trio_raft.testing import (
    ClusterSettings,
    InvariantViolation,
    Latency,
    NodeFailed,
    SimulationFailed,
    TooSlow,
    running_cluster,
)
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.trace import Trace

UNHEALED = ClusterSettings(heals=False)

# ------------------------------------------------------------------------------------ lives


@simulated
async def test_cluster_serves() -> None:
    """A cluster elects a leader, and all members apply what clients propose."""
    async with running_cluster(Counter) as cluster:
        client = cluster.client()
        assert [await client.propose(number) for number in (1, 2, 3)] == [1, 3, 6]
        assert await client.read(total) == 6
        await cluster.until(lambda: [total(machine) for machine in machines(cluster)] == [6, 6, 6], "all have applied")


@simulated
async def test_cluster_needs_the_class_of_the_machine() -> None:
    """An instance in place of the state machine's class is refused with the class to pass."""
    with pytest.raises(TypeError, match="pass the class Counter, not an instance"):
        async with running_cluster(Counter()):  # type: ignore[arg-type]
            pass


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    "size", [1, 2, 4, pytest.param(5, marks=pytest.mark.soak), pytest.param(7, marks=pytest.mark.soak)]
)
@simulated
async def test_cluster_of_any_size(size: int) -> None:
    """The number of members is a setting."""
    async with running_cluster(Counter, size=size) as cluster:
        assert len(cluster.ids) == size
        assert await cluster.client().propose(1) == 1


@simulated
async def test_crash_of_all_loses_nothing() -> None:
    """Acknowledged writes survive a power failure of all members at once (S1)."""
    async with running_cluster(Counter, seed=3) as cluster:
        client = cluster.client()
        for number in range(1, 21):
            await client.propose(number)
        before = cluster.clock.now()
        await cluster.crash(*cluster.ids)
        # At once, without an orderly close.
        assert cluster.clock.now() == before
        assert cluster.nodes == {"n1": None, "n2": None, "n3": None}
        await cluster.start()
        assert await client.read(total) == 210


@pytest.mark.soak
@simulated
async def test_crash_takes_unsynced_bytes() -> None:
    """A crash keeps a random part of the unsynced writes; a kill keeps all of them."""
    async with running_cluster(Counter, UNHEALED) as cluster:
        leader = await cluster.wait_leader()
        disks = dict(cluster.disks)
        leader.submit_nowait(1)
        await cluster.clock.sleep(0.0001)
        assert disks[leader.node_id].unsynced() != []
        await cluster.crash(leader.node_id)
        assert cluster.disks[leader.node_id] is not disks[leader.node_id]
        assert cluster.disks[leader.node_id].unsynced() == []
        other = await cluster.wait_leader()
        await cluster.kill(other.node_id)
        assert cluster.disks[other.node_id] is disks[other.node_id]


@pytest.mark.soak
@simulated
async def test_crash_is_silent_and_kill_is_not() -> None:
    """After a power failure peers get no answer; after a kill they get a reset."""
    async with running_cluster(Counter, UNHEALED) as cluster:
        leader = await cluster.wait_leader()
        victims = [id_ for id_ in cluster.ids if id_ != leader.node_id]
        problems: list[trio_raft.ContactLost] = []
        with leader.events() as events:
            await cluster.kill(victims[0])
            await cluster.clock.sleep(0.2)
            await cluster.crash(victims[1])
            await cluster.clock.sleep(0.2)
            while len(problems) < 1:
                event = await events.receive()
                if isinstance(event, trio_raft.ContactLost):
                    problems.append(event)
        assert [problem.peer for problem in problems] == [victims[0]]


@pytest.mark.soak
@simulated
async def test_kill_and_restart() -> None:
    """A killed member starts again with its log, and a new life begins."""
    async with running_cluster(Counter) as cluster:
        client = cluster.client()
        await client.propose(5)
        await cluster.kill("n1", "n2", "n3")
        await cluster.restart("n1", "n2", "n3")
        assert await client.read(total) == 5
        assert [member.lives for member in cluster.members.values()] == [2, 2, 2]


@simulated
async def test_crash_of_those_that_are_down() -> None:
    """Crashing a member that is down, or starting one that is up, has no effect."""
    async with running_cluster(Counter) as cluster:
        await cluster.crash("n1")
        await cluster.crash("n1")
        await cluster.kill("n1")
        await cluster.start("n2")
        assert [member.lives for member in cluster.members.values()] == [1, 1, 1]


@simulated
async def test_start_twice_at_once() -> None:
    """If two tasks start a member at the same moment, it starts once."""
    async with running_cluster(Counter) as cluster:
        await cluster.crash("n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start, "n1")
            nursery.start_soon(cluster.start, "n1", "n2")
        assert [member.lives for member in cluster.members.values()] == [2, 1, 1]


@simulated
async def test_crash_while_starting() -> None:
    """If a member loses power while it reads its log, ``start`` returns and the member is down."""
    settings = ClusterSettings(disk=Latency(0.05))
    async with running_cluster(Counter, settings) as cluster:
        await cluster.crash("n1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start, "n1")
            await cluster.clock.sleep(0.02)
            assert sorted(cluster.machines) == ["n1", "n2", "n3"]
            assert cluster.nodes["n1"] is None
            await cluster.crash("n1")
        assert sorted(cluster.machines) == ["n2", "n3"]
        assert cluster.failures == {}


# ------------------------------------------------------------------------------------ faults


@simulated
async def test_partition_of_the_leader() -> None:
    """A leader that is cut off does not count; the others elect a new one, and after ``heal`` the old one follows."""
    async with running_cluster(Counter) as cluster:
        old = await cluster.wait_leader()
        cluster.partition([old.node_id])
        assert old.role == "leader"
        assert cluster.leader() is None
        new = await cluster.wait_leader()
        assert new is not old
        cluster.heal()
        await cluster.until(lambda: old.leader == new.node_id, "the old leader follows the new one")


@simulated
async def test_partition_one_way() -> None:
    """With ``one_way`` only messages of the first group are lost, and a leader that is not heard is replaced (E9)."""
    async with running_cluster(Counter) as cluster:
        old = await cluster.wait_leader()
        others = [id_ for id_ in cluster.ids if id_ != old.node_id]
        cluster.partition([old.node_id], others, one_way=True)
        assert [cluster.network.is_cut(old.node_id, other) for other in others] == [True, True]
        assert [cluster.network.is_cut(other, old.node_id) for other in others] == [False, False]
        assert await cluster.wait_leader() is not old


@simulated
async def test_pause_of_the_leader() -> None:
    """A paused leader is replaced, and answers no call before it has noticed that (Q1)."""
    async with running_cluster(Counter) as cluster:
        client = cluster.client()
        assert await client.propose(1) == 1
        old = await cluster.wait_leader()
        cluster.pause(old.node_id)
        assert await cluster.wait_leader() is not old
        assert await client.propose(1) == 2
        assert old.role == "leader"
        cluster.resume(old.node_id)
        await cluster.until(lambda: old.role == "follower", "the old leader steps down")


@simulated
async def test_crash_while_paused() -> None:
    """A member that loses power while it is paused is not paused after its next start."""
    async with running_cluster(Counter) as cluster:
        await cluster.wait_leader()
        cluster.pause("n1")
        await cluster.crash("n1")
        await cluster.start("n1")
        cluster.partition(["n2"])
        assert await cluster.client().propose(1) == 1


@simulated
async def test_clocks_drift() -> None:
    """Each member's clock has its own rate within the configured bounds."""
    async with running_cluster(Counter, ClusterSettings(drift=0.05)) as cluster:
        began = {id_: clock.now() for id_, clock in cluster.clocks.items()}
        await cluster.clock.sleep(10.0)
        rates = [(clock.now() - began[id_]) / 10.0 for id_, clock in cluster.clocks.items()]
        assert all(0.95 <= rate <= 1.05 for rate in rates)
        assert len(set(rates)) == 3


@pytest.mark.soak
@simulated
async def test_wiped_disk_is_readmitted() -> None:
    """A member that returns with an empty disk is readmitted by the others, as a new member (O1, M6)."""
    async with running_cluster(Counter) as cluster:
        assert await cluster.client().propose(1) == 1
        [before] = [server.state for server in cluster.servers() if server.node_id == "n1"]
        await cluster.restart("n1", disk="wiped")
        assert await cluster.client().propose(1) == 2
        await cluster.until(
            lambda: not cluster.configuration.names(before.node_id, before.incarnation), "the old directory is gone"
        )
        await cluster.until(lambda: "n1" in cluster.configuration.voters, "it is a voter")


@simulated
async def test_old_copy_that_harms_nobody() -> None:
    """A member that returns with an old copy from before its first acknowledgement catches up."""
    async with running_cluster(Counter) as cluster:
        await cluster.wait_leader()
        await cluster.clock.sleep(1.0)
        cluster.copy_disk("n1")
        await cluster.restart("n1", disk="old copy")
        assert await cluster.client().propose(1) == 1


@pytest.mark.soak
@simulated
async def test_old_copy_is_noticed() -> None:
    """A leader notices that a member has lost acknowledged entries, and repairs it; the run passes (R6)."""
    async with running_cluster(Counter) as cluster:
        client = cluster.client()
        await client.propose(1)
        leader = await cluster.wait_leader()
        victim = next(id_ for id_ in cluster.ids if id_ != leader.node_id)
        cluster.copy_disk(victim)
        for _ in range(5):
            await client.propose(1)
        await cluster.clock.sleep(1.0)
        with leader.events() as events:
            await cluster.restart(victim, disk="old copy")
            await client.propose(1)
            await cluster.clock.sleep(2.0)
            seen: list[trio_raft.Event] = []
            with contextlib.suppress(trio.WouldBlock):
                while True:
                    seen.append(events.receive_nowait())
        assert [event.peer for event in seen if isinstance(event, trio_raft.PeerLostData)] == [victim]


@simulated
async def test_cancelled_while_starting() -> None:
    """If a cluster is cancelled while its members read their logs, it ends without an error."""
    with trio.move_on_after(0.02) as scope:
        async with running_cluster(Counter, ClusterSettings(disk=Latency(0.05))):
            raise AssertionError("the cluster has started")
    assert scope.cancelled_caught


@simulated
async def test_old_copy_needs_a_copy() -> None:
    """A restart on an old copy without ``copy_disk`` raises an error that says what to call, and names the seed."""
    with pytest.raises(ValueError, match=r"seed 0: .* call copy_disk before"):
        async with running_cluster(Counter) as cluster:
            await cluster.restart("n1", disk="old copy")


@simulated
async def test_disk_error_is_explained() -> None:
    """An injected disk error stops a node without failing the run, and the final check starts it again (S2)."""
    async with running_cluster(Counter) as cluster:
        leader = await cluster.wait_leader()
        victim = next(id_ for id_ in cluster.ids if id_ != leader.node_id)
        cluster.disks[victim].fail("sync", errno.EIO)
        await cluster.client().propose(1)
        await cluster.until(lambda: cluster.failures, "the node has failed")
        assert [type(error) for error in cluster.failures.values()] == [StorageError]
        assert list(cluster.failures) == [victim]
    assert cluster.members[victim].lives == 2


@simulated
async def test_flipped_bit_is_explained() -> None:
    """A member refuses to start from a disk with a flipped bit, and the run passes without it (S3)."""
    async with running_cluster(Counter) as cluster:
        for number in range(1, 4):
            await cluster.client().propose(number)
        await cluster.crash("n1")
        disk = cluster.disks["n1"]
        path = next(path for path in disk.paths() if path.suffix == ".segment")
        disk.flip_bit(path, position=700)
        await cluster.start("n1")
        assert isinstance(cluster.failures["n1"], LogCorrupt)


# ------------------------------------------------------------------------------------ failures


class Faulty(Counter):
    """A state machine that divides by its command."""

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        return super().apply(attrs.evolve(entry, command=100 // (entry.command - 3)))


@simulated
async def test_machine_that_raises() -> None:
    """An exception in a state machine fails the run; the error names the seed, the node and the entry (X4)."""
    with pytest.raises(NodeFailed) as caught:
        async with running_cluster(Faulty, seed=17) as cluster:
            await cluster.client().propose(3)
    error = caught.value
    assert error.seed == 17
    assert error.index == 2
    assert str(error).startswith(
        f"seed 17: the state machine of {error.node_id} raised on entry 2 of term 1: ZeroDivisionError: "
    )
    assert isinstance(error.error, StateMachineError)
    assert isinstance(error.__cause__, ZeroDivisionError)


@simulated
async def test_machine_that_cannot_be_made() -> None:
    """An exception while a state machine is made fails the run."""

    def broken() -> Counter:
        raise OSError("no more counters")

    with pytest.raises(NodeFailed, match=r"seed 0: n. failed, and no injected fault explains it: .*no more counters"):
        async with running_cluster(broken):
            pass


@pytest.mark.soak
@simulated
async def test_node_that_fails() -> None:
    """A node that fails without an injected reason fails the run at once, although the block would continue."""
    after: list[str] = []
    with pytest.raises(NodeFailed, match=r"n\d failed, and no injected fault explains it") as caught:
        async with running_cluster(Counter) as cluster:
            await cluster.wait_leader()
            [server] = [server for server in cluster.servers() if server.node_id == "n2"]
            vars(server.journal)["_note_durable"] = lambda batch: 1 / 0
            await cluster.client().propose(1)
            await cluster.clock.sleep(30.0)
            after.append("the block went on")
    assert after == []
    assert isinstance(caught.value.error, RaftInternalError)
    assert "<lambda>" in str(caught.value.__cause__)


@simulated
async def test_expected_failure() -> None:
    """A failure that the test has announced does not fail the run, and the member can be started again."""
    async with running_cluster(Counter) as cluster:
        leader = await cluster.wait_leader()
        [server, *_] = [server for server in cluster.servers() if server.node_id != leader.node_id]
        cluster.expect_failure(server.node_id, RaftInternalError)
        vars(server.journal)["_note_durable"] = lambda batch: 1 / 0
        assert await cluster.client().propose(1) == 1
        await cluster.until(lambda: server.node_id in cluster.failures, "the node has failed")
        await cluster.start(server.node_id)
        assert cluster.failures == {}


@simulated
async def test_node_that_fails_while_it_is_crashed() -> None:
    """A crash does not hide that a node was already failing with an error of its own."""

    def ruin() -> None:
        raise AssertionError("a bug")

    with pytest.raises(NodeFailed, match=r"n\d failed, and no injected fault explains it"):
        async with running_cluster(Counter, UNHEALED) as cluster:
            leader = await cluster.wait_leader()
            cluster.workers[leader.node_id].stall(0.5)
            server = next(server for server in cluster.servers() if server.node_id == leader.node_id)
            vars(server)["advance_commit"] = ruin
            leader.submit_nowait(1)
            await cluster.clock.sleep(0.3)
            assert cluster.members[leader.node_id].life is not None
            await cluster.crash(leader.node_id)


@simulated
async def test_violation_cannot_be_swallowed() -> None:
    """After a violation the run fails, whatever the block does."""
    with pytest.raises(InvariantViolation, match="seed 5: just so"):
        async with running_cluster(Counter, seed=5) as cluster:
            cluster.checker.fail(InvariantViolation(5, "just so"))
            with contextlib.suppress(BaseException):
                await trio.sleep_forever()
            cluster.heal()


@simulated
async def test_violation_beats_the_error_of_the_block() -> None:
    """A violation leaves the block, with the block's own exception as its context."""
    with pytest.raises(InvariantViolation, match="just so") as caught:
        async with running_cluster(Counter) as cluster:
            cluster.checker.fail(InvariantViolation(0, "just so"))
            raise KeyError("mine")
    assert isinstance(caught.value.__context__, BaseExceptionGroup)


@simulated
async def test_error_of_the_block() -> None:
    """An exception of the block passes through unchanged, with the seed and the last trace lines in its notes."""
    mine, reason = AssertionError("3 != 4"), ValueError("why")
    with pytest.raises(AssertionError) as caught:
        async with running_cluster(Counter, ClusterSettings(repeat="Say it again"), seed=12) as cluster:
            await cluster.wait_leader()
            raise mine from reason
    assert caught.value is mine
    assert mine.__cause__ is reason
    notes = "\n".join(mine.__notes__)
    assert "seed 12" in notes
    assert "commits up to 1:1" in notes
    assert notes.endswith("Say it again")


@simulated
async def test_cancelled_from_outside() -> None:
    """A cluster that is cancelled from outside ends without an error."""
    with trio.move_on_after(10.0) as scope:
        async with running_cluster(Counter):
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert trio.current_time() == pytest.approx(10.0)


@simulated
async def test_invariant_of_a_user() -> None:
    """A user's invariant is called with all state machines after each command; if it fails, the run fails."""
    with pytest.raises(InvariantViolation, match="stays_small") as caught:
        async with running_cluster(Counter, seed=4) as cluster:
            cluster.invariants.add(stays_small)
            client = cluster.client()
            for _ in range(20):
                await client.propose(1)
    assert caught.value.seed == 4


@simulated
async def test_invariant_that_cannot_be_asked() -> None:
    """An async function as an invariant fails the run, because nothing would ever run it."""

    async def waits(_: object) -> bool:
        return True

    with pytest.raises(InvariantViolation, match="it is an async function"):
        async with running_cluster(Counter) as cluster:
            cluster.invariants.add(waits)
            await cluster.client().propose(1)


def stays_small(machines: Any) -> bool:
    return all(total(machine) < 10 for machine in machines.values())


# ------------------------------------------------------------------------------------ waiting, and the end


@simulated
async def test_time_limit() -> None:
    """A block that waits for something that never happens ends after ``time_limit`` virtual seconds."""
    with pytest.raises(
        TooSlow, match=r"seed 0: the block did not end within 50 .*ClusterSettings\(time_limit="
    ) as caught:
        async with running_cluster(Counter, ClusterSettings(time_limit=50.0)):
            await trio.sleep_forever()
    assert "n2: " in str(caught.value)


@simulated
async def test_wait_leader_is_bounded() -> None:
    """``wait_leader`` raises an error after its time limit, and describes every member."""
    with pytest.raises(TooSlow, match="timeout after 20 virtual seconds: a leader") as caught:
        async with running_cluster(Counter) as cluster:
            await cluster.crash("n1", "n2")
            cluster.pause("n3")
            await cluster.wait_leader(within=20.0)
    assert "n1: down" in str(caught.value)
    assert "paused" in str(caught.value)


class _SavedCounter(Counter):
    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, state: trio_raft.SavedState) -> None:
        self.total = int(b"".join(state))


@simulated
async def test_failed_block_ends_though_member_is_paused() -> None:
    """A block that raises ends the run, even if a paused member has an unfinished snapshot to remove."""
    with trio.fail_after(600.0), pytest.raises(ZeroDivisionError):
        async with running_cluster(_SavedCounter) as cluster:
            assert await cluster.client().propose(7) == 7
            leader = await cluster.wait_leader()
            cluster.workers[leader.node_id].stall(1.0, Worker.SNAPSHOT)
            with trio.move_on_after(0.5):
                await leader.snapshot()
            cluster.pause(leader.node_id)
            raise ZeroDivisionError


@pytest.mark.soak
@simulated
async def test_end_heals_everything() -> None:
    """At the end of the block all faults are repaired, all members are started, and they agree."""
    made: list[Counter] = []

    def make() -> Counter:
        made.append(Counter())
        return made[-1]

    async with running_cluster(make, size=5) as cluster:
        assert await cluster.client().propose(7) == 7
        await cluster.crash("n1", "n2", "n3")
        cluster.pause("n4")
        cluster.partition(["n5"])
        cluster.disks["n5"].capacity = 1
        cluster.workers["n5"].stall(float("inf"))
    assert [member.lives for member in cluster.members.values()] == [2, 2, 2, 1, 1]
    assert [total(machine) for machine in made[5:]] == [7, 7, 7]


@simulated
async def test_end_misses_nobody() -> None:
    """A member whose disk error shows only during the final check must take part, too."""
    async with running_cluster(Counter) as cluster:
        client = cluster.client()
        await client.propose(1)
        leader = await cluster.wait_leader()
        victim = next(node_id for node_id in cluster.ids if node_id != leader.node_id)
        cluster.workers[victim].latency = Latency(1.5)
        cluster.disks[victim].fail("sync", errno.EIO)
        await client.propose(2)
        assert cluster.failures == {}
    assert cluster.members[victim].lives == 2


@simulated
async def test_end_finds_lost_writes() -> None:
    """At the end every disk must contain all acknowledged writes, durably (S1)."""
    with pytest.raises(InvariantViolation, match="the write at index 99 of term 1 was acknowledged to a client"):
        async with running_cluster(Counter) as cluster:
            cluster.acknowledged.append((99, 1))


@simulated
async def test_end_finds_disks_that_differ() -> None:
    """At the end all disks must contain the same log."""
    with pytest.raises(InvariantViolation, match=r"the logs on the disks end at different indexes: .*'n3': 0"):
        async with running_cluster(Counter) as cluster:
            await cluster.client().propose(1)
            cluster.members["n3"].disk = SimDisk()


@simulated
async def test_no_majority_for_ever() -> None:
    """If the injected faults leave no majority of intact disks, the error says so and names the seed."""
    with pytest.raises(SimulationFailed, match="seed 8: inconclusive: the injected faults left no majority") as caught:
        async with running_cluster(Counter, seed=8) as cluster:
            await cluster.wait_leader()
            await cluster.restart("n1", "n2", disk="wiped")
    assert "n1: its disk was wiped, n2: its disk was wiped" in str(caught.value)


@simulated
async def test_unknown_member() -> None:
    """An unknown member is an error that lists the known ones; so is a call without any member."""
    async with running_cluster(Counter) as cluster:
        with pytest.raises(ValueError, match="seed 0: unknown member n9; the members are n1, n2, n3"):
            await cluster.crash("n1", "n9")
        with pytest.raises(ValueError, match="no member was named"):
            await cluster.crash()
        with pytest.raises(ValueError, match="no member was named"):
            cluster.partition(["n1"], [])


def test_settings_are_checked() -> None:
    """Invalid settings are refused, and the error names the seed."""
    with pytest.raises(ValueError, match="seed 3: a cluster has at least one member, not 0"):
        ClusterSettings(size=0, seed=3)
    with pytest.raises(ValueError, match="drift must be in"):
        ClusterSettings(drift=1.0)
    with pytest.raises(ValueError, match="time_limit must be a positive number"):
        ClusterSettings(time_limit=float("inf"))


# ------------------------------------------------------------------------------------ speed, repetition


class Steps(trio.abc.Instrument):
    """Counts how often a task had its turn."""

    count = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.count += 1


@pytest.mark.soak
@simulated
async def test_quiet_cluster_is_quick() -> None:
    """The tasks of an idle cluster, with all invariants, take fewer than 100 steps in a virtual second."""
    async with running_cluster(Counter) as cluster:
        await cluster.wait_leader()
        steps = Steps()
        trio.lowlevel.add_instrument(steps)
        await cluster.clock.sleep(60.0)
        trio.lowlevel.remove_instrument(steps)
        assert 0 < steps.count < 60 * 100


@pytest.mark.soak
def test_seed_repeats_a_run() -> None:
    """The same seed gives the same trace; another seed gives another one."""
    assert digest(seed=1) == digest(seed=1)
    assert digest(seed=1) != digest(seed=2)


def digest(seed: int) -> str:
    """The trace of a run with several kinds of faults."""
    trace = Trace()

    @simulated
    async def scenario() -> None:
        settings = ClusterSettings(
            drift=0.01,
            link=Latency(0.002, jitter=0.5, tail=0.01, longest=0.3),
            timeouts=Timeouts(commit_timeout=0.02),
        )
        async with running_cluster(Counter, settings, seed=seed, trace=trace) as cluster:
            client = cluster.client()
            for number in range(1, 10):
                await client.propose(number)
            await cluster.crash((await cluster.wait_leader()).node_id)
            for number in range(1, 10):
                await client.propose(number)

    scenario()
    return trace.digest()


def machines(cluster: Any) -> list[Counter]:
    """The state machines of all members that are up."""
    return list(cluster.machines.values())
