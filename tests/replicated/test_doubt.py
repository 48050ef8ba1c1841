"""What callers see of a member whose state is in doubt, also with machines that are written by hand (V2, V4, V5)."""

import threading

import pytest
import trio

import trio_raft
from tests.replicated.deploys import OLD, hotel, three_members
from tests.replicated.doubts import SHORT_LOG, WITH_LOG, differ, kept_files, lead, left_in_doubt, problems
from tests.replicated.test_fences import crash_into
from trio_raft._server.divergence import recording
from trio_raft._server.divergence.tasks import guard
from trio_raft.events import Fenced, SnapshotFailed

pytestmark = pytest.mark.slow


class Stock(trio_raft.StateMachine[int, int]):
    """It has no snapshots."""

    guards_state = True
    total = 0

    def apply(self, entry):
        if self.total + entry.command < 0:
            raise trio_raft.Rejected("too few")
        self.total += entry.command
        return self.total

    def state_digest(self):
        return self.total


class SavedStock(Stock):
    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, state):
        self.total = int(b"".join(state))


class Careless(SavedStock):
    """It accepts what was rejected, and fails at the next command."""

    def apply(self, entry):
        assert self.total >= 0
        self.total += entry.command
        return self.total


async def test_the_first_subscriber_learns_of_a_fence_from_before_the_start(raft_cluster):
    async with raft_cluster(OLD, WITH_LOG) as cluster:
        await differ(cluster, hotel, n3=1)
        await cluster.deploy(OLD, "n3", orderly=True)
        with cluster.nodes["n3"].events() as events, trio.fail_after(5):
            async for event in events:
                if isinstance(event, Fenced):
                    break
        assert "differed from other members'" in event.reason


@pytest.mark.parametrize("in_thread", [False, True])
async def test_a_failure_after_another_outcome_is_a_refused_replay(raft_cluster, monkeypatch, in_thread):
    """The command that fails is not to blame, so the member takes the leader's state (V2)."""

    async def record_nothing(*_):
        pass

    monkeypatch.setattr(recording.ReplayRecorder, "_record_digest", record_nothing)
    monkeypatch.setattr(Stock, "runs_in_thread", in_thread)
    async with raft_cluster(SavedStock, WITH_LOG) as cluster:
        cluster.expect_divergence()
        leader = await lead(cluster, "n1")
        with pytest.raises(trio_raft.Rejected):
            await leader.propose(-1)
        await leader.propose(5)
        n3 = await crash_into(cluster, Careless, "n3")
        assert await n3.read(lambda stock: stock.total) == 5


@pytest.mark.real_clock
async def test_a_command_that_waits_for_a_replay_ends_when_that_is_refused(tmp_path, monkeypatch):
    may_go_on = threading.Event()

    class Doubling(Stock):
        def apply(self, entry):
            may_go_on.wait(20)
            self.total += 2 * entry.command
            return self.total

    monkeypatch.setattr(guard, "OPENING_SECONDS", 0)
    monkeypatch.setattr(Stock, "runs_in_thread", True)
    async with three_members(tmp_path, Stock) as members:
        await members["n3"].propose(5)
        await members.deploy("n3", Doubling)
        ticket = await members["n3"].submit(1)
        await members["n1"].wait_for(lambda node: node.machine.total == 6)
        may_go_on.set()
        with trio.fail_after(10), pytest.raises(trio_raft.OutcomeUnknown):
            await ticket.wait()


@pytest.mark.soak
async def test_a_snapshot_that_cannot_be_read_replaces_no_state(raft_cluster):
    """So the member neither keeps its state in a file, nor stops counting in comparisons (V5)."""

    class Tipped(OLD):
        tips: int = 0

        @trio_raft.command
        def pay(self, amount: int) -> None:
            self.tips += amount

    async with raft_cluster(OLD, left_in_doubt(SHORT_LOG)) as cluster:
        await differ(cluster, hotel, n3=1)
        await cluster.deploy(Tipped, "n1", orderly=True)
        leader = await lead(cluster, "n1")
        await cluster.kill("n3")
        await leader.propose(OLD.pay(1))
        await leader.snapshot()
        await cluster.start("n3")
        with cluster.nodes["n3"].events() as events, trio.fail_after(10):
            async for event in events:
                if isinstance(event, SnapshotFailed):
                    break
        assert "'tips'" in event.reason
        assert "needed the leader's snapshot" not in (await problems(leader, "fenced"))["n3"].text
        assert not kept_files(cluster, "n3")
