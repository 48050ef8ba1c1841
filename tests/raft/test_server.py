"""The server's synchronous steps, one at a time: transitions, proposals, and answers to leaders and candidates."""

import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import (
    N1,
    N2,
    N3,
    acknowledge,
    commands,
    incarnation,
    lead_term,
    make_config,
    make_server,
    record,
    settle,
    store_of,
    workers,
)
from trio_raft._calls.tickets import ADMITTED_AT_ONCE
from trio_raft._errors import (
    Contradiction,
    IncarnationRefused,
    LeadershipLost,
    NotLeader,
    StateMachineError,
    StorageFull,
)
from trio_raft._rules.state import IllegalTransition, Role
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.membership.bootstrap import learn
from trio_raft._server.services import Services
from trio_raft._server.stores import Stores
from trio_raft._settings.config import Limits, Timeouts
from trio_raft._storage.memory import MemorySnapshotStore
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import Entry, EntryKind, LogIndex, Term, log_time, make_entry
from trio_raft._types.messages import (
    AppendEntries,
    Heartbeat,
    Incarnation,
    LossNotice,
    LossNoticeReply,
    Rejection,
    RequestVote,
    ServerId,
)
from trio_raft.abc import Append, SaveBootstrap, SaveVote
from trio_raft.events import LeaderChanged, RoleChanged
from trio_raft.testing._world.environment import EPOCH

PACKAGE = Path(__file__).parents[2] / "trio_raft"


def append_request(
    term: int, prev: int, prev_term: int, entries: Sequence[Entry] = (), *, commit: int = 0, leader: ServerId = N2
) -> AppendEntries:
    return AppendEntries(Term(term), leader, LogIndex(prev), Term(prev_term), LogIndex(commit), list(entries))


def ask_vote(term: int, last: int, last_term: int, *, pre_vote: bool = False, candidate: ServerId = N2) -> RequestVote:
    return RequestVote(Term(term), candidate, LogIndex(last), Term(last_term), pre_vote)


async def durable(server: Server) -> None:
    """Wait until everything that is queued is on disk."""
    await server.journal.wait_durable(server.journal.position)


def facts(server: Server) -> tuple[object, ...]:
    """The parts of the state that a request could change."""
    state = server.state
    return (
        (state.current_term, state.role, state.voted_for, state.leader, state.commit_index),
        (state.log.last_index, state.log.last_term),
        (server.election_timer.election_deadline, server.election_timer.last_contact),
        (server.journal.position, server.vote_position),
    )


# ------------------------------------------------------------------------------------------- transitions


async def test_transition_fails_every_waiter_in_the_same_step(autojump_clock: MockClock) -> None:
    """The step that ends a leadership ends every open proposal with an error of its own (X1)."""
    server = await make_server(terms=[1], term=1)
    lead_term(server, 2)
    tickets = [server.proposals.submit_nowait(b"a"), server.proposals.submit_nowait(b"b")]
    assert [(ticket.index, ticket.term) for ticket in tickets] == [(3, 2), (4, 2)]
    server.adopt_term(Term(5), N3)
    assert [ticket.settled for ticket in tickets] == [True, True]
    assert server.leadership is None
    errors = []
    for ticket in tickets:
        with pytest.raises(LeadershipLost) as caught:
            await ticket.wait()
        errors.append(caught.value)
    assert [error.term for error in errors] == [2, 2]
    assert errors[0] is not errors[1]
    assert "n3" in errors[0].reason


async def test_transition_cancels_the_running_role(autojump_clock: MockClock) -> None:
    """A change of term or role cancels the task of the old role."""
    server = await make_server()
    for term, role in ((1, Role.CANDIDATE), (1, Role.LEADER), (2, Role.FOLLOWER), (7, Role.FOLLOWER)):
        server.role_scope = trio.CancelScope()
        server.transition(Term(term), role, "the test says so")
        assert server.role_scope.cancel_called


async def test_transition_to_leader_appends_the_no_op_in_the_same_step(autojump_clock: MockClock) -> None:
    """The first entry of a leadership is a no-op of its term, in the log and in the journal's queue (R2, Q3)."""
    server = await make_server(terms=[1, 1], term=1)
    lead_term(server, 4)
    log = server.state.log
    assert (log.last_index, log.last_term, server.require_leadership().no_op_index) == (3, 4, 3)
    entry = log.entry(LogIndex(3))
    assert entry is not None
    assert (entry.kind, entry.term) == (EntryKind.NO_OP, 4)
    assert [type(item) for item in server.journal._queue] == [SaveVote, SaveVote, Append]
    # The first request to each follower starts at the no-op.
    assert {name: follower.progress.next_index for name, follower in server.require_leadership().followers.items()} == {
        N2: 3,
        N3: 3,
    }
    assert server.state.leader == N1


async def test_transition_saves_the_vote_only_when_term_or_vote_changed(autojump_clock: MockClock) -> None:
    """Each change of term or vote is queued as one record; a change of role alone is not (E1, E2)."""
    server = await make_server()
    server.transition(Term(0), Role.CANDIDATE, "asks for pre-votes")
    assert (server.vote_position, server.journal.position) == (0, 0)
    server.transition(Term(1), Role.CANDIDATE, "stands")
    assert list(server.journal._queue) == [SaveVote(Term(1), N1)]
    assert server.vote_position == 1
    server.transition(Term(1), Role.FOLLOWER, "gives up")
    assert server.vote_position == 1
    server.transition(Term(3), Role.FOLLOWER, "hears of a later term")
    assert list(server.journal._queue) == [SaveVote(Term(1), N1), SaveVote(Term(3), None)]
    assert server.vote_position == 2


async def test_transition_illegal_changes_nothing(autojump_clock: MockClock) -> None:
    """An illegal transition raises and changes nothing."""
    server = await make_server(term=5)
    server.role_scope = trio.CancelScope()
    before = facts(server)
    for term, role in ((4, Role.FOLLOWER), (5, Role.LEADER), (7, Role.CANDIDATE)):
        with pytest.raises(IllegalTransition):
            server.transition(Term(term), role, "a bug")
    assert facts(server) == before
    assert not server.role_scope.cancel_called


async def test_transition_publishes_events_and_wakes_waiters(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A transition and a change of leader each publish an event, and wake the tasks that wait for a change."""
    server = await make_server()
    recorder, woken = record(server), list[str]()

    async def wait(park: Callable[[], Awaitable[None]], name: str) -> None:
        await park()
        woken.append(name)

    lead_term(server, 1)
    leadership = server.require_leadership()
    nursery.start_soon(wait, server.change_lot.park, "change")
    nursery.start_soon(wait, leadership.read_lot.park, "read")
    await settle()
    server.step_down("the test says so")
    await settle()
    assert sorted(woken) == ["change", "read"]
    assert recorder.events == [
        RoleChanged("candidate", Term(1), "the test says so"),
        RoleChanged("leader", Term(1), "the test says so"),
        LeaderChanged(N1, Term(1)),
        RoleChanged("follower", Term(1), "the test says so"),
        LeaderChanged(None, Term(1)),
    ]


async def test_transition_from_leader_restarts_the_timer(autojump_clock: MockClock) -> None:
    """A leader that steps down waits a full timeout before it campaigns (E9)."""
    server = await make_server()
    lead_term(server, 1)
    await trio.sleep(100)
    server.step_down("the test says so")
    heartbeat_timeout = server.config.timeouts.heartbeat_timeout
    assert heartbeat_timeout <= server.election_timer.election_deadline - trio.current_time() < 2 * heartbeat_timeout


async def test_step_down_keeps_the_term(autojump_clock: MockClock) -> None:
    """``step_down`` changes only the role, and nothing on a follower."""
    server = await make_server()
    lead_term(server, 3)
    server.step_down("the test says so")
    assert (server.state.role, server.state.current_term) == (Role.FOLLOWER, 3)
    before = facts(server)
    server.step_down("again")
    assert facts(server) == before


def test_transition_is_the_only_caller_of_enter() -> None:
    """Only the server's module calls ``RaftState.enter``."""
    callers = [path.name for path in PACKAGE.rglob("*.py") if "state.enter(" in path.read_text()]
    assert callers == ["server.py"]


async def test_adopt_term_only_higher_ones(autojump_clock: MockClock) -> None:
    """Only a higher term is adopted."""
    server = await make_server()
    lead_term(server, 3)
    before = facts(server)
    server.adopt_term(Term(3), N2)
    server.adopt_term(Term(2), N2)
    assert facts(server) == before


class BrokenHandler(logging.Handler):
    """A log handler that raises."""

    def emit(self, record: logging.LogRecord) -> None:
        raise RuntimeError("the handler's own bug")


@pytest.fixture
def broken_log() -> Iterator[None]:
    """Send the log of the package to a ``BrokenHandler``."""
    handler, logger = BrokenHandler(), logging.getLogger("trio_raft")
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    yield
    logger.removeHandler(handler)
    logger.setLevel(logging.NOTSET)


async def test_transition_log_handler_raises(
    broken_log: None, autojump_clock: trio.testing.MockClock, capsys: pytest.CaptureFixture[str]
) -> None:
    """A log handler that raises does not interrupt a transition; its traceback is printed."""
    server = await make_server()
    recorder = record(server)
    woken = trio.Event()

    async def wait() -> None:
        await server.change_lot.park()
        woken.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        lead_term(server, 2)
        await woken.wait()
    assert server.state.role is Role.LEADER
    assert [event.role for event in recorder.of(RoleChanged)][-1] == "leader"
    assert "the handler's own bug" in capsys.readouterr().err


# ------------------------------------------------------------------------------------------- the leader's side


async def test_submit_nowait_needs_a_leader(autojump_clock: MockClock) -> None:
    """A server that neither leads nor forwards raises NotLeader at once, with the leader's id and address (X3)."""
    server = await make_server(config=make_config(forwarding=False))
    with pytest.raises(NotLeader) as caught:
        server.proposals.submit_nowait(b"a")
    assert (caught.value.leader_id, caught.value.leader_address) == (None, None)
    assert str(caught.value).startswith("n1 is not the leader; no leader is known. ")
    server.answer_heartbeat(Heartbeat(Term(1), N2, 0))
    with pytest.raises(NotLeader) as caught:
        server.proposals.submit_nowait(b"a")
    assert (caught.value.leader_id, caught.value.leader_address) == (N2, "n2:1")
    # Without the address, because clients cannot use it.
    assert str(caught.value) == "n1 is not the leader; n2 is. Send the request to your program on n2."
    assert server.state.log.last_index == 0


async def test_submit_nowait_uses_the_term_of_the_leadership(autojump_clock: MockClock) -> None:
    """Entries get the term of the leadership, which ends before the server adopts a higher term (R1)."""
    server = await make_server(config=make_config(forwarding=False))
    lead_term(server, 3)
    assert server.proposals.submit_nowait(b"a").term == 3
    server.adopt_term(Term(9), N2)
    with pytest.raises(NotLeader):
        server.proposals.submit_nowait(b"b")
    assert server.state.log.last_term == 3


async def test_log_time_goes_on_under_a_new_leader(autojump_clock: MockClock) -> None:
    """A new leader's entries are not earlier than its last one, even if that is on disk only (C2)."""
    server = await make_server(config=make_config(limits=Limits(log_memory_bytes=1)))
    kind, time = EntryKind.COMMAND, log_time(EPOCH + 100)
    entry = make_entry(index=LogIndex(1), term=Term(1), kind=kind, data=b"", time=time)
    server.answer_append(AppendEntries(Term(1), N2, LogIndex(0), Term(0), LogIndex(0), [entry]))
    server.state.log.release(LogIndex(1))
    assert server.state.log.entry(LogIndex(1)) is None
    lead_term(server, 2)
    assert server.require_leadership().time >= time


async def test_submit_nowait_is_bounded(autojump_clock: MockClock) -> None:
    """The bytes of commands that are accepted but not applied are bounded."""
    server = await make_server(config=make_config(limits=Limits(pending_bytes=100)))
    lead_term(server, 1)
    for _ in range(3):
        server.proposals.submit_nowait(b"x" * 8)
    with pytest.raises(trio.WouldBlock):
        server.proposals.submit_nowait(b"y")
    assert server.state.log.last_index == 4


async def test_many_waiting_commands_get_room_in_portions(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """One large command makes room for thousands of small ones, but not in one turn of the event loop (X5)."""
    server = await make_server(config=make_config(limits=Limits(pending_bytes=1_000_000)))
    lead_term(server, 1)
    leadership = server.require_leadership()
    leadership.pending_bytes = 1_000_000
    for _ in range(2 * ADMITTED_AT_ONCE + 1):
        nursery.start_soon(leadership.wait_for_room, b"x")
    await settle()
    leadership.pending_bytes = 0
    left = []
    for _ in range(3):
        server.note_applied(LogIndex(1))
        left.append(len(leadership.waiting))
    assert left == [ADMITTED_AT_ONCE + 1, 1, 0]


async def test_submit_nowait_on_a_full_disk(autojump_clock: MockClock) -> None:
    """While the disk is full, commands are refused and not appended (S2)."""
    server = await make_server()
    lead_term(server, 1)
    server.journal.full = StorageFull(Path("/disk"), 1000)
    with pytest.raises(StorageFull) as caught:
        server.proposals.submit_nowait(b"a")
    assert caught.value is not server.journal.full
    assert server.state.log.last_index == 1


async def test_full_disk_ends_the_leadership(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A leader whose disk is full hands over, and does not campaign until there is room (S2)."""
    server = await make_server()
    lead_term(server, 1)
    store_of(server).upkeep_results = [StorageFull(Path("/disk"), 1000), None]
    nursery.start_soon(server.journal.upkeep, server)
    await trio.sleep(0.1)
    transfer = server.require_leadership().transfer
    assert transfer is not None
    assert transfer.leaving == "the disk is full"
    # It does not wait for the results of its commands, which may need more room.
    assert transfer.settled_by < transfer.ends - server.config.timeouts.election_timeout / 2
    assert not server.may_campaign()
    await trio.sleep(server.config.timeouts.retry_backoff_cap)
    assert server.may_campaign()


async def test_advance_commit_of_a_single_voter(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A single voter commits an entry only after its own sync has returned (S1, S11)."""
    server = await make_server(config=make_config(members=(N1,)))
    lead_term(server, 1)
    server.proposals.submit_nowait(b"a")
    server.advance_commit()
    assert (server.state.commit_index, server.applicable_index) == (0, 0)
    nursery.start_soon(server.journal.run, server)
    await durable(server)
    assert (server.state.commit_index, server.applicable_index) == (2, 2)


async def test_advance_commit_before_the_own_disk(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A majority of others may commit an entry that the leader applies later, when its own copy is durable (S11)."""
    server = await make_server(latency=1.0)
    lead_term(server, 1)
    nursery.start_soon(server.journal.run, server)
    acknowledge(server, n2=1, n3=1)
    assert (server.state.commit_index, server.applicable_index) == (1, 0)
    await durable(server)
    assert server.applicable_index == 1


async def test_advance_commit_counts_the_own_term_only(autojump_clock: MockClock) -> None:
    """Entries of an earlier term are committed only together with one of the leader's own term (R2)."""
    server = await make_server(terms=[1, 1], term=1)
    lead_term(server, 2)
    acknowledge(server, n2=2)
    assert server.state.commit_index == 0
    acknowledge(server, n2=3, n3=3)
    assert server.state.commit_index == 3


# ------------------------------------------------------------------------------------------- answering a leader


async def test_answer_append_waits_for_its_entries(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A success is sent only after the entries of the request and the term are on disk (S1)."""
    server = await make_server()
    reply, position = server.answer_append(append_request(1, 0, 0, commands(1, [1, 1])))
    assert (reply.success, reply.match_index) == (True, 2)
    assert position == server.journal.position > server.vote_position > 0
    nursery.start_soon(server.journal.run, server)
    await server.journal.wait_durable(position)
    assert (len(store_of(server).on_disk), store_of(server).vote_on_disk.term) == (2, 1)


async def test_answer_append_probe_waits_for_the_previous_entry(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """The reply to a probe without entries waits until the previous entry is durable (S1)."""
    server = await make_server(terms=[1], term=1)
    server.answer_append(append_request(1, 1, 1, commands(2, [1, 1])))
    brought = server.journal.position
    reply, position = server.answer_append(append_request(1, 3, 1))
    assert (reply.success, reply.match_index, position) == (True, 3, brought)
    # The entry that this reply acknowledges is already on disk.
    reply, position = server.answer_append(append_request(1, 1, 1))
    assert (reply.success, reply.match_index) == (True, 1)
    assert position <= server.vote_position
    nursery.start_soon(server.journal.run, server)
    await durable(server)
    _, position = server.answer_append(append_request(1, 3, 1))
    assert position <= server.journal.durable_position


async def test_answer_append_waits_for_the_newest_write(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A reply waits for the write of this very entry, not for an older write at the same index (S1, S5)."""
    server = await make_server(terms=[1], term=1, latency=1.0)
    nursery.start_soon(server.journal.run, server)
    server.answer_append(append_request(2, 1, 1, commands(2, [2])))
    await trio.sleep(0.1)
    server.answer_append(append_request(3, 1, 1, commands(2, [3])))
    old_write = server.journal.position - 2
    _, position = server.answer_append(append_request(3, 2, 3))
    assert position > old_write
    await server.journal.wait_durable(position)
    assert [entry.term for entry in store_of(server).on_disk] == [1, 3]


async def test_answer_append_rejection_waits_for_the_term(autojump_clock: MockClock) -> None:
    """A rejection waits only until its term is durable (S1)."""
    server = await make_server(terms=[1], term=1)
    reply, position = server.answer_append(append_request(4, 9, 4))
    assert (reply.success, reply.rejection, reply.term) == (False, Rejection.LOG_MISMATCH, 4)
    assert position == server.vote_position == 1
    reply, position = server.answer_append(append_request(2, 1, 1, leader=N3))
    assert (reply.success, reply.rejection, reply.term) == (False, Rejection.STALE_TERM, 4)
    assert position == server.vote_position
    assert server.state.leader == N2


async def test_answer_append_commits_verified_entries(autojump_clock: MockClock) -> None:
    """A follower commits only entries that the request verified, and applies only durable ones (R3, S11)."""
    server = await make_server(terms=[1, 1, 1], term=1)
    server.answer_append(append_request(1, 1, 1, commit=3))
    assert (server.state.commit_index, server.applicable_index) == (1, 1)
    server.answer_append(append_request(1, 3, 1, commands(4, [1]), commit=4))
    assert (server.state.commit_index, server.applicable_index) == (4, 3)


async def test_answer_append_not_ready(autojump_clock: MockClock) -> None:
    """Before bootstrap is done, a server acknowledges no entry and adopts no term (O1)."""
    server = await make_server(settled=False)
    before = facts(server)
    reply, _ = server.answer_append(append_request(7, 0, 0, commands(1, [7])))
    assert (reply.success, reply.rejection, reply.term) == (False, Rejection.NOT_READY, 0)
    assert not server.answer_heartbeat(Heartbeat(Term(7), N2, 0)).ready
    assert facts(server) == before


async def test_answer_append_after_lost_data(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A server that lost data takes entries without acknowledging them, until the chosen entry is committed (R6)."""
    server = await make_server(terms=[1], term=1)
    nursery.start_soon(server.journal.run, server)
    noted = server.standing.answer_loss_notice(LossNotice(Term(2), N2, LogIndex(3)))
    assert noted == (LossNoticeReply(Term(2), noted=True), server.journal.position)
    assert not server.may_campaign()
    assert not server.answer_heartbeat(Heartbeat(Term(2), N2, 0)).ready
    reply, _ = server.answer_append(append_request(2, 1, 1, commands(2, [1, 2]), commit=2))
    assert (reply.success, reply.rejection, reply.match_index) == (False, Rejection.NOT_READY, 3)
    await durable(server)
    # Another leader's entry at this index proves nothing.
    assert not server.answer_append(append_request(3, 3, 2, commit=3, leader=N3))[0].success
    server.standing.answer_loss_notice(LossNotice(Term(3), N3, LogIndex(4)))
    assert not server.answer_append(append_request(3, 3, 2, commands(4, [3]), commit=4, leader=N3))[0].success
    await durable(server)
    reply, position = server.answer_append(append_request(3, 4, 3, commit=4, leader=N3))
    assert (reply.success, reply.match_index, position) == (True, 4, server.journal.position)
    assert list(server.journal._queue)[-1] == SaveBootstrap(server.standing.bootstrap.incarnations, done=True)
    assert server.answer_heartbeat(Heartbeat(Term(3), N3, 0)).ready


async def test_answer_loss_notice_of_an_old_leader(autojump_clock: MockClock) -> None:
    """A notice from a leader whose term is over, or during the first start, is not noted (R6)."""
    server = await make_server(terms=[1], term=4)
    assert server.standing.answer_loss_notice(LossNotice(Term(3), N2, LogIndex(3)))[0] == LossNoticeReply(
        Term(4), noted=False
    )
    newcomer = await make_server(settled=False)
    assert not newcomer.standing.answer_loss_notice(LossNotice(Term(3), N2, LogIndex(3)))[0].noted
    assert not server.standing.lost_data
    assert not newcomer.standing.lost_data


async def test_answer_vote_after_lost_data(autojump_clock: MockClock) -> None:
    """A server that lost data gives no vote and adopts no term, also after the leader is gone (R6, S12)."""
    server = await make_server(terms=[1], term=1)
    server.standing.answer_loss_notice(LossNotice(Term(2), N2, LogIndex(3)))
    await trio.sleep(100)
    for pre_vote in (True, False):
        reply, _ = server.answer_vote(ask_vote(9, 9, 9, pre_vote=pre_vote, candidate=N3))
        assert (reply.granted, reply.term) == (False, 2)
        assert "lost entries that it had acknowledged" in reply.reason


async def test_answer_vote_to_one_process(autojump_clock: MockClock) -> None:
    """A vote belongs to one process of the candidate, so that two with one identity cannot lead a term (S12, E1)."""
    server = await make_server()
    await trio.sleep(100)
    assert server.answer_vote(ask_vote(3, 9, 2), "first")[0].granted
    assert server.answer_vote(ask_vote(3, 9, 2), "first")[0].granted
    reply, _ = server.answer_vote(ask_vote(3, 9, 2), "second")
    assert (reply.granted, reply.reason) == (False, "it voted for another process of n2 in term 3")
    assert server.answer_vote(ask_vote(4, 9, 2), "second")[0].granted


async def test_answer_append_as_candidate(autojump_clock: MockClock) -> None:
    """A candidate that receives AppendEntries from the leader of its term follows it (paper 5.2)."""
    server = await make_server()
    server.transition(Term(1), Role.CANDIDATE, "the test says so")
    server.answer_append(append_request(1, 0, 0))
    assert (server.state.role, server.state.leader, server.state.voted_for) == (Role.FOLLOWER, N2, N1)


async def test_answer_append_second_leader_in_one_term(autojump_clock: MockClock) -> None:
    """A second leader in one term raises Contradiction, and changes nothing (paper 5.2, A5)."""
    server = await make_server()
    server.answer_append(append_request(1, 0, 0))
    await trio.sleep(0.1)
    before = facts(server)
    with pytest.raises(Contradiction, match="the leader of that term is n2"):
        server.answer_append(append_request(1, 0, 0, leader=N3))
    assert facts(server) == before


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE, Role.LEADER])
async def test_absurd_terms_are_not_stored(role: Role, autojump_clock: MockClock) -> None:
    """No message raises the term so far that no terms are left for later elections (A5)."""
    for term in (Term((1 << 62) + 1), Term((1 << 63) - 1)):
        server = await make_server(term=3)
        if role is not Role.FOLLOWER:
            server.transition(Term(4), Role.CANDIDATE, "the test says so")
        if role is Role.LEADER:
            server.transition(Term(4), Role.LEADER, "the test says so")
        before = facts(server)
        requests: list[Callable[[], object]] = [
            partial(server.answer_append, append_request(term, 0, 0)),
            partial(server.answer_heartbeat, Heartbeat(term, N2, 1)),
            partial(server.standing.answer_loss_notice, LossNotice(term, N2, LogIndex(1))),
            partial(server.adopt_term, term, N2),
            partial(server.answer_vote, ask_vote(term, 9, 9)),
        ]
        for request in requests:
            # A leader refuses the vote, whatever the term.
            with nullcontext() if role is Role.LEADER and request is requests[-1] else pytest.raises(Contradiction):
                request()
            assert facts(server) == before


async def test_terms_are_left_after_the_highest_jump(autojump_clock: MockClock) -> None:
    """After the highest term that a message may name, the cluster still elects leaders (A5)."""
    server = await make_server(term=3)
    server.adopt_term(Term(1 << 62), N2)
    server.answer_heartbeat(Heartbeat(Term((1 << 62) + 1), N2, 1))
    assert (server.state.current_term, server.state.leader) == ((1 << 62) + 1, N2)


async def test_answer_heartbeat_returns_the_round(autojump_clock: MockClock) -> None:
    """A heartbeat's reply carries the same round; the server follows the sender and restarts its timer (Q4)."""
    server = await make_server(term=2)
    recorder = record(server)
    await trio.sleep(5)
    reply = server.answer_heartbeat(Heartbeat(Term(3), N2, 17))
    assert (reply.term, reply.round, reply.ready) == (3, 17, True)
    assert (server.state.leader, server.election_timer.last_contact) == (N2, 5)
    heartbeat_timeout = server.config.timeouts.heartbeat_timeout
    assert 5 + heartbeat_timeout <= server.election_timer.election_deadline < 5 + 2 * heartbeat_timeout
    assert recorder.of(LeaderChanged) == [LeaderChanged(N2, Term(3))]
    server.answer_heartbeat(Heartbeat(Term(3), N2, 18))
    assert len(recorder.of(LeaderChanged)) == 1


async def test_answer_heartbeat_of_an_old_term(autojump_clock: MockClock) -> None:
    """The reply to a deposed leader's heartbeat carries the newer term, and the timer is not restarted."""
    server = await make_server(term=4)
    before = facts(server)
    reply = server.answer_heartbeat(Heartbeat(Term(3), N2, 1))
    assert reply.term == 4
    assert facts(server) == before


# ------------------------------------------------------------------------------------------- answering a candidate


async def test_answer_vote_waits_for_the_vote(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A vote is sent only after exactly this (term, vote) is on disk (E1, E2)."""
    server = await make_server(terms=[1], term=1)
    reply, position = server.answer_vote(ask_vote(3, 1, 1))
    assert (reply.granted, reply.term) == (True, 3)
    assert position == server.vote_position == server.journal.position > 0
    nursery.start_soon(server.journal.run, server)
    await server.journal.wait_durable(position)
    assert store_of(server).vote_on_disk == SaveVote(Term(3), N2)


async def test_answer_vote_repeated(autojump_clock: MockClock) -> None:
    """The same candidate gets the vote again without a new write, and another candidate gets none (E1)."""
    server = await make_server(terms=[1], term=1)
    _, first = server.answer_vote(ask_vote(3, 1, 1))
    reply, position = server.answer_vote(ask_vote(3, 1, 1))
    assert (reply.granted, position) == (True, first)
    reply, position = server.answer_vote(ask_vote(3, 9, 2, candidate=N3))
    assert (reply.granted, position) == (False, first)
    # The vote that was recovered from disk is repeated without a new write.
    restarted = await make_server(terms=[1], term=3, voted_for=N2)
    reply, position = restarted.answer_vote(ask_vote(3, 1, 1))
    assert (reply.granted, position, restarted.journal.position) == (True, 0, 0)


async def test_answer_vote_repeated_checks_the_log_again(autojump_clock: MockClock) -> None:
    """A repeated request compares the logs again (E1, E3)."""
    server = await make_server(terms=[1], term=3, voted_for=N2)
    reply, _ = server.answer_vote(ask_vote(3, 0, 0))
    assert not reply.granted


async def test_answer_vote_adopts_the_term_without_a_vote(autojump_clock: MockClock) -> None:
    """A candidate whose log is not up-to-date gets no vote, but its term is adopted before the reply (E4, E3)."""
    server = await make_server(terms=[1, 2], term=2)
    reply, position = server.answer_vote(ask_vote(5, 1, 1))
    assert (reply.granted, reply.term) == (False, 5)
    assert (server.state.current_term, server.state.voted_for) == (5, None)
    assert position == server.vote_position == 1
    assert list(server.journal._queue) == [SaveVote(Term(5), None)]


async def test_answer_vote_restarts_the_timer_only_when_granted(autojump_clock: MockClock) -> None:
    """Only a granted vote restarts the election timer (paper 5.2)."""
    server = await make_server(terms=[1, 2], term=2)
    await trio.sleep(10)
    deadline = server.election_timer.election_deadline
    server.answer_vote(ask_vote(5, 1, 1))
    assert server.election_timer.election_deadline == deadline
    server.answer_vote(ask_vote(5, 2, 2))
    assert server.election_timer.election_deadline >= 10 + server.config.timeouts.heartbeat_timeout


async def test_answer_pre_vote_changes_nothing_and_never_waits(autojump_clock: MockClock) -> None:
    """A pre-vote changes no term, vote or timer, and does not wait for the disk (E2, E6)."""
    server = await make_server(terms=[1], term=2)
    server.answer_vote(ask_vote(3, 1, 1, candidate=N3))
    await trio.sleep(10)
    before = facts(server)
    for request in (ask_vote(4, 1, 1, pre_vote=True), ask_vote(99, 0, 0, pre_vote=True)):
        _, position = server.answer_vote(request)
        assert position == 0
    assert server.answer_vote(ask_vote(4, 1, 1, pre_vote=True))[0].granted
    assert facts(server) == before


@pytest.mark.parametrize("pre_vote", [False, True])
async def test_answer_vote_sticky(pre_vote: bool, autojump_clock: MockClock) -> None:
    """A server that hears its leader refuses every candidate and adopts no term (E8)."""
    server = await make_server(terms=[1], term=2)
    await trio.sleep(10)
    server.answer_heartbeat(Heartbeat(Term(2), N3, 0))
    await trio.sleep(0.99 * server.config.timeouts.heartbeat_timeout)
    before = facts(server)
    reply, _ = server.answer_vote(ask_vote(50, 9, 9, pre_vote=pre_vote))
    assert (reply.granted, reply.term) == (False, 2)
    assert facts(server) == before
    await trio.sleep(0.02 * server.config.timeouts.heartbeat_timeout)
    reply, _ = server.answer_vote(ask_vote(50, 9, 9, pre_vote=pre_vote))
    assert reply.granted


async def test_answer_vote_leader_is_always_sticky(autojump_clock: MockClock) -> None:
    """A leader refuses every candidate and adopts no term (E8)."""
    server = await make_server()
    lead_term(server, 2)
    await trio.sleep(100)
    before = facts(server)
    reply, _ = server.answer_vote(ask_vote(50, 9, 9))
    assert not reply.granted
    assert facts(server) == before


async def test_answer_vote_not_ready(autojump_clock: MockClock) -> None:
    """Before bootstrap is done, a server gives no vote and adopts no term (O1)."""
    server = await make_server(settled=False)
    before = facts(server)
    for pre_vote in (False, True):
        reply, _ = server.answer_vote(ask_vote(5, 9, 4, pre_vote=pre_vote))
        assert not reply.granted
    assert facts(server) == before


# ------------------------------------------------------------------------------------------- who may campaign


async def test_may_campaign(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Only a voter that has finished bootstrap and whose disk works may campaign (E7, E10)."""
    server = await make_server()
    assert server.may_campaign()
    nursery.start_soon(server.journal.run, server)
    workers(server.environment).stall(Worker.JOURNAL)
    server.journal.save_vote(Term(0), None)
    await trio.sleep(server.config.timeouts.disk_stall_timeout + 0.1)
    assert not server.may_campaign()
    workers(server.environment).resume()
    await durable(server)
    assert server.may_campaign()
    server.state.configuration = Configuration(voters=(N2, N3), learners=(N1,))
    assert not server.may_campaign()


async def test_become_ready(autojump_clock: MockClock) -> None:
    """After bootstrap a server may campaign (O1)."""
    server = await make_server(settled=False)
    assert not server.may_campaign()
    server.standing.become_ready()
    assert server.may_campaign()


async def test_election_timeout_begins_with_the_first_role(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """However long a start takes, a server then waits a whole election timeout for a leader (E9, E13)."""
    server = await make_server()
    # For example, its own host name was not known yet.
    await trio.sleep(10)
    services = Services(
        server,
        Stores(store_of(server), MemorySnapshotStore()),
        [],
        apply=trio.sleep_forever,
        take_snapshots=trio.sleep_forever,
    )
    nursery.start_soon(services._run_roles)
    roles: list[Role] = []
    for _ in range(2):
        await trio.sleep(server.config.timeouts.heartbeat_timeout)
        roles.append(server.state.role)
    assert roles == [Role.FOLLOWER, Role.CANDIDATE]


async def test_first_start_queues_what_it_learned(autojump_clock: MockClock) -> None:
    """A changed member map is written, and stated to peers only after it is durable (O1)."""
    server = await make_server(settled=False)
    server.standing.bootstrap.meet(N2, "boot")
    learn(server, N2, incarnation(N2), "boot", stated={}, stated_done=False)
    assert list(server.journal._queue) == [SaveBootstrap({N1: incarnation(N1), N2: incarnation(N2)}, done=False)]
    assert server.standing.bootstrap_position == server.journal.position == 1
    assert server.standing.bootstrap.missing == (N2, N3)


async def test_first_start_replaced_directory(autojump_clock: MockClock) -> None:
    """If the cluster knows this id by another incarnation and does not readmit it, calls say so (O1)."""
    server = await make_server(settled=False)
    settled = {N1: Incarnation("another disk"), N2: incarnation(N2), N3: incarnation(N3)}
    server.standing.bootstrap.meet(N2, "boot")
    learn(server, N2, incarnation(N2), "boot", stated=settled, stated_done=True)
    server.check_open()
    server.standing.bootstrap.is_refused = True
    with pytest.raises(IncarnationRefused) as caught:
        server.check_open()
    assert (caught.value.known, caught.value.found) == ("another disk", incarnation(N1))
    assert not server.may_campaign()


# ------------------------------------------------------------------------------------------- the end


async def test_close_ends_everything_once(autojump_clock: MockClock) -> None:
    """Closing ends the leadership and the open proposals, and later calls are refused (X1, X2)."""
    server = await make_server()
    lead_term(server, 1)
    ticket = server.proposals.submit_nowait(b"a")
    server.close(None)
    server.close(ValueError("too late to matter"))
    assert server.state.role is Role.FOLLOWER
    with pytest.raises(LeadershipLost):
        await ticket.wait()
    with pytest.raises(trio.ClosedResourceError) as caught:
        server.proposals.submit_nowait(b"b")
    assert caught.value.__cause__ is None


async def test_close_after_a_failure(autojump_clock: MockClock) -> None:
    """After a failure, open proposals and later calls have it as their cause (X1)."""
    server = await make_server()
    lead_term(server, 1)
    ticket = server.proposals.submit_nowait(b"a")
    crash = StateMachineError(index=3, term=1, problem="boom")
    server.close(crash)
    with pytest.raises(LeadershipLost) as lost:
        await ticket.wait()
    with pytest.raises(trio.ClosedResourceError) as closed:
        server.check_open()
    assert lost.value.__cause__ is closed.value.__cause__ is crash


async def test_timer_at_start(autojump_clock: MockClock) -> None:
    """A server that has just started waits a random time before it campaigns (E9)."""
    await trio.sleep(1000)
    servers = [await make_server(seed=seed, config=make_config(timeouts=Timeouts())) for seed in range(20)]
    deadlines = [server.election_timer.election_deadline - trio.current_time() for server in servers]
    assert all(1.0 <= deadline < 2.0 for deadline in deadlines)
    assert len(set(deadlines)) == 20
    assert servers[0].election_timer.last_contact == -math.inf
