"""What callers see of a member whose state is in doubt, also with machines that are written by hand (V2, V4, V5)."""

import threading

import pytest
import trio

import trio_raft
from tests.replicated.deploys import DEARER, OLD, three_members
from tests.replicated.test_fences import make_differ
from trio_raft._server import guard
from trio_raft._server.applying import record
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


async def test_the_first_subscriber_learns_of_a_fence_from_before_the_start(tmp_path):
    async with three_members(tmp_path, OLD) as members:
        await make_differ(members, "n3")
        await members.deploy("n3", OLD)
        with members["n3"].events() as events, trio.fail_after(5):
            async for event in events:
                if isinstance(event, Fenced):
                    break
        assert "differed from the majority's" in event.reason


@pytest.mark.parametrize("in_thread", [False, True])
async def test_a_failure_after_another_outcome_is_a_refused_replay(tmp_path, monkeypatch, in_thread):
    """The command that fails is not to blame, so the member takes the leader's state (V2)."""

    async def record_nothing(*_):
        pass

    monkeypatch.setattr(record.Recorder, "_record_digest", record_nothing)
    monkeypatch.setattr(Stock, "runs_in_thread", in_thread)
    async with three_members(tmp_path, SavedStock) as members:
        with pytest.raises(trio_raft.Rejected):
            await members["n3"].propose(-1)
        await members["n3"].propose(5)
        await members.deploy("n3", Careless, directory="crashed")
        assert await members["n3"].read(lambda stock: stock.total) == 5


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


async def test_a_snapshot_that_cannot_be_read_replaces_no_state(tmp_path):
    """So the member neither keeps its state in a file, nor stops counting in comparisons (V5)."""

    class Tipped(OLD):
        tips: int = 0

        @trio_raft.command
        def pay(self, amount: int) -> None:
            self.tips += amount

    short = trio_raft.Snapshots(trailing_entries=0, pinned_entries=0)
    async with three_members(tmp_path, OLD, snapshots=short) as members:
        await make_differ(members, "n3")
        await members.deploy("n1", Tipped)
        await members.lead("n1")
        await members.stop("n3")
        await members["n1"].propose(OLD.pay(1))
        await members["n1"].snapshot()
        await members.start("n3", DEARER)
        with members["n3"].events() as events:
            async for event in events:
                if isinstance(event, SnapshotFailed):
                    break
        assert "'tips'" in event.reason
        assert "needed the leader's snapshot" not in (await members.until("fenced", "n3")).text
        assert not list(members.configs["n3"].data_directory.glob("fenced-state*"))
