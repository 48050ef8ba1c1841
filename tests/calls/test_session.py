"""``Session`` against clusters that answer late, lose their leaders, or forget sessions."""

import random
from collections import Counter
from contextlib import suppress

import pytest
import trio
from trio.testing import MockClock

from tests.support.extent import seeds
from trio_raft import LeadershipLost, NoLeader, ProposalDropped, RaftError, Rejected, SessionExpired
from trio_raft._calls import session as module
from trio_raft._calls.session import Session
from trio_raft._calls.session_table import SessionTable
from trio_raft._calls.tickets import ADMITTED_AT_ONCE, Ticket
from trio_raft._runtime.environment import TrioClock
from trio_raft._types.entry import EntryKind, LogIndex, LogPosition, Term, log_time, split_session_command


class UnreliableCluster:
    """A log whose last entries may vanish with their leadership, or may be committed all the same."""

    def __init__(self, seed: int) -> None:
        self.draws = random.Random(seed)
        self.sessions = SessionTable()
        self.applied: Counter[bytes] = Counter()
        self.term = Term(1)
        self.last = 0
        self.log: list[tuple[bytes, Ticket[int]]] = []
        """The entries that are not applied yet."""

    def submit_now(self, data: bytes, kind: EntryKind) -> Ticket[int] | None:
        assert kind is EntryKind.SESSION_COMMAND
        if self.draws.random() < 0.3:
            return None
        self.last += 1
        ticket: Ticket[int] = Ticket(LogIndex(self.last), self.term)
        self.log.append((data, ticket))
        return ticket

    async def submit(self, data: bytes, kind: EntryKind) -> Ticket[int]:
        await trio.sleep(self.draws.random())
        if self.draws.random() < 0.1:
            raise self.draws.choice([NoLeader(1.0, "none answered"), ProposalDropped("the leadership ended")])
        return self.submit_now(data, kind) or await self.submit(data, kind)

    async def run(self) -> None:
        """Apply entries, end leaderships, and drop the session, until cancelled."""
        while True:
            await trio.sleep(self.draws.random() / 2)
            if self.draws.random() < 0.3:
                self.end_leadership()
            for data, ticket in self.log:
                self.apply(data, ticket)
            self.log.clear()
            if self.draws.random() < 0.1:
                self.sessions.expire(log_time(100 * self.term))

    def end_leadership(self) -> None:
        self.term = Term(self.term + 1)
        kept = self.draws.randint(0, len(self.log))
        for _, ticket in self.log:
            ticket.fail(LeadershipLost(self.term, "a test"))
        self.last -= len(self.log) - kept
        self.log = [(data, Ticket(ticket.index, ticket.term)) for data, ticket in self.log[:kept]]

    def apply(self, data: bytes, ticket: Ticket[int]) -> None:
        command_id, command = split_session_command(data)
        if not command_id[2]:
            self.sessions.open(LogPosition(ticket.index, ticket.term), command)
            ticket.resolve(None)
            return
        try:
            outcome = self.sessions.outcome(command_id, command)
        except SessionExpired as error:
            ticket.fail(error)
            return
        if outcome is None:
            self.applied[command] += 1
            outcome = command
            self.sessions.keep(command_id, command, outcome)
        ticket.resolve(int(outcome))


@pytest.mark.parametrize("seed", seeds(4, 20))
async def test_commands_of_a_session_are_applied_once(seed: int, autojump_clock: MockClock) -> None:
    """Each command is applied once and gets its result, or its error says truly that this is unknown or not so (C1)."""
    cluster = UnreliableCluster(seed)
    session = Session[bytes, int](
        cluster.submit_now,
        cluster.submit,
        lambda command: command,
        TrioClock(),
        lifetime=50,
        pause=0.5,
        cluster_id="test",
    )

    async def propose(number: int) -> None:
        command = b"%d" % number
        await trio.sleep(cluster.draws.random() * 100)
        with trio.move_on_after(cluster.draws.choice((0.3, 1000))):
            try:
                assert await session.propose(command) == number
            except (LeadershipLost, SessionExpired):
                pass
            except RaftError:
                absent.append(command)
            else:
                done.append(command)

    absent: list[bytes] = []
    done: list[bytes] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.run)
        while session._id == (0, 0):
            with suppress(NoLeader):
                await session.open()
        async with trio.open_nursery() as callers:
            for number in range(200):
                callers.start_soon(propose, number)
        await trio.sleep(10)
        nursery.cancel_scope.cancel()
    assert max(cluster.applied.values()) == 1
    assert all(cluster.applied[command] == 1 for command in done)
    assert not any(cluster.applied[command] for command in absent)


async def test_session_whose_commands_never_have_an_outcome(autojump_clock: MockClock) -> None:
    """If every connection ends before the outcome, calls end after the lifetime of the session (X1)."""

    async def submit(_data: bytes, _kind: EntryKind) -> Ticket[None]:
        await trio.sleep(1)
        ticket: Ticket[None] = Ticket(LogIndex(1), Term(1))
        ticket.fail(LeadershipLost(1, "a test"))
        return ticket

    session = Session[bytes, None](
        lambda *_: None, submit, bytes, TrioClock(), lifetime=50, pause=0.5, cluster_id="test"
    )
    with trio.fail_after(52), pytest.raises(LeadershipLost):
        await session.open()
    with trio.fail_after(52), pytest.raises(LeadershipLost):
        await session.propose(b"")


class BadAmount(Rejected, ValueError):
    """An outcome of ``apply``, although it is a ValueError."""


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([LeadershipLost(1, "a test"), ValueError("unknown command")], LeadershipLost),
        ([LeadershipLost(1, "a test"), BadAmount()], BadAmount),
        ([LeadershipLost(1, "a test"), Rejected("by check")], LeadershipLost),
        ([LeadershipLost(1, "a test"), KeyError("in check")], LeadershipLost),
        ([Rejected("by check")], Rejected),
        ([ValueError("unknown command")], ValueError),
    ],
)
async def test_copy_that_is_refused(errors: list[Exception], expected: type[Exception]) -> None:
    """A refusal before the log, by ``check`` or by older code, says nothing about an earlier copy (C3)."""
    remaining = iter(errors)

    async def submit(data: bytes, _kind: EntryKind) -> Ticket[None]:
        await trio.lowlevel.checkpoint()
        ticket: Ticket[None] = Ticket(LogIndex(1), Term(1))
        if split_session_command(data)[0].sequence:
            error = next(remaining)
            ticket.index = LogIndex(1 if isinstance(error, BadAmount) else 0)
            ticket.fail(error)
        else:
            ticket.resolve(None)
        return ticket

    session = Session[bytes, None](
        lambda *_: None, submit, bytes, TrioClock(), lifetime=50, pause=0.5, cluster_id="test"
    )
    with pytest.raises(expected):
        await session.propose(b"a")


class Switches(trio.abc.Instrument):
    """Counts how often tasks are resumed."""

    count = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.count += 1


async def test_many_commands_wait_for_room(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands beyond the bound wait, only as many are woken as there is room for, and none is forgotten (X5)."""
    monkeypatch.setattr(module, "MAX_IN_FLIGHT", 10)
    tickets: list[Ticket[None]] = []

    def submit_now(data: bytes, kind: EntryKind) -> Ticket[None]:
        tickets.append(Ticket(LogIndex(len(tickets) + 1), Term(1)))
        return tickets[-1]

    async def submit(data: bytes, kind: EntryKind) -> Ticket[None]:
        await trio.lowlevel.checkpoint()
        return submit_now(data, kind)

    async def answer() -> None:
        while True:
            await trio.sleep(1)
            assert len(tickets) <= 10
            for ticket in tickets:
                ticket.resolve(None)
            tickets.clear()

    session = Session[bytes, None](submit_now, submit, bytes, TrioClock(), lifetime=50, pause=0.5, cluster_id="test")
    switches = Switches()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        await session.open()
        trio.lowlevel.add_instrument(switches)
        async with trio.open_nursery() as callers:
            for _ in range(1000):
                callers.start_soon(session.propose, b"")
        trio.lowlevel.remove_instrument(switches)
        # All have ended, and the last of them has told nobody so.
        await session.propose(b"")
        nursery.cancel_scope.cancel()
    assert switches.count < 5000


class Turns(trio.abc.Instrument):
    """Counts the tasks that run in each turn of the event loop."""

    def __init__(self) -> None:
        self.steps = [0]

    def before_io_wait(self, timeout: float) -> None:
        self.steps.append(0)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.steps[-1] += 1


async def test_many_tasks_wait_for_the_opening(autojump_clock: MockClock) -> None:
    """When the session is open, its tasks go on in bounded groups, and not one in each turn of the loop (X5)."""
    turns = Turns()

    async def submit(_data: bytes, _kind: EntryKind) -> Ticket[None]:
        await trio.sleep(1)
        trio.lowlevel.add_instrument(turns)
        return Ticket(LogIndex(1), Term(1), settled=True)

    session = Session[bytes, None](
        lambda *_: None, submit, bytes, TrioClock(), lifetime=50, pause=0.5, cluster_id="test"
    )
    async with trio.open_nursery() as nursery:
        for _ in range(3 * ADMITTED_AT_ONCE):
            nursery.start_soon(session.open)
    trio.lowlevel.remove_instrument(turns)
    assert len(turns.steps) < 10
    assert max(turns.steps) <= ADMITTED_AT_ONCE
