"""The invariants: each one finds a deliberate violation, and none complains about correct servers.

The servers are real, but their tasks do not run (``observed_servers.py``), and each test breaks one
thing.  Whole clusters are in ``test_invariants_cluster.py``.
"""

from collections.abc import Callable, Mapping
from typing import Any

import attrs
import pytest
import trio

from tests.simulation.observed_servers import N1, N2, N3, Bench, FakeDisk, Words, make_bench, request_of
from tests.tasks.parts import command, incarnation, make_config, make_server
from trio_raft._errors import Rejected
from trio_raft._rules.progress import InFlight
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import Limits
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import Entry, LogIndex, Term
from trio_raft._types.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapReply,
    Heartbeat,
    HeartbeatReply,
    Hello,
    Incarnation,
    LossNoticeReply,
    Message,
    RequestVote,
    RequestVoteReply,
    ServerId,
    TimeoutNow,
)
from trio_raft.abc import Committed, LogPosition, SaveBootstrap, SaveVote, StateMachine
from trio_raft.events import Event, LeaderGone, PeerLostData, ReplicationRestarted
from trio_raft.testing import InvariantViolation
from trio_raft.testing._checks.ground_truth import Leadership
from trio_raft.testing._checks.invariants import Invariants, count_tasks

pytestmark = pytest.mark.real_clock


async def test_observe_finds_nothing_wrong() -> None:
    """An election, writes, a change of leader with a truncation, and applying violate no invariant."""
    bench = await make_bench()
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"only here")
    bench.sync(N1)
    bench.elect(N2, N3)
    bench[N2].proposals.submit_nowait(b"kept")
    bench.sync(N2)
    bench[N1].transition(Term(2), Role.FOLLOWER, "the test says so")
    bench.replicate(N2, N1, N3)
    assert bench[N2].state.commit_index == 3
    for name in (N1, N2, N3):
        bench.bring(N2, name) if name != N2 else None
        bench.give(name, bench.entry(name, 3))
        bench[name].note_applied(LogIndex(3))
    for message in (request_of(bench[N2]), Heartbeat(Term(2), N2, 0)):
        bench.invariants.watch_send(N2, message)
    assert [bench.entry(name, 2).term for name in (N1, N2, N3)] == [2, 2, 2]
    assert bench.violation == ""
    bench.invariants.raise_if_violated()


# ---------------------------------------------------------------------------------------------- the violations

Deed = Callable[[Bench], object]


def second_leader(bench: Bench) -> None:
    bench.stand(N1, N2)
    bench.truth.leaders[1] = Leadership("n9", 4, 0.0)
    bench[N1].transition(Term(1), Role.LEADER, "the test says so")


def leader_without_votes(bench: Bench) -> None:
    bench.stand(N1, N2)
    del bench.truth.voters[1, N1, False]
    bench[N1].transition(Term(1), Role.LEADER, "the test says so")


def leader_without_own_vote(bench: Bench) -> None:
    bench[N1].transition(Term(0), Role.CANDIDATE, "the test says so")
    bench.ask(N1, N2, pre_vote=True)
    bench[N1].transition(Term(1), Role.CANDIDATE, "the test says so")
    bench.ask(N1, N2, pre_vote=False)
    bench[N1].transition(Term(1), Role.LEADER, "the test says so")


def campaign_with_a_hung_disk(bench: Bench) -> None:
    bench[N1].journal._start_times.append(-100.0)
    bench[N1].transition(Term(0), Role.CANDIDATE, "the test says so")


def term_without_pre_votes(bench: Bench) -> None:
    bench[N1].transition(Term(0), Role.CANDIDATE, "the test says so")
    bench[N1].transition(Term(1), Role.CANDIDATE, "the test says so")


def leader_without_the_committed(bench: Bench) -> None:
    bench.settle_in()
    bench.truth.voters[2, N3, True] = bench.truth.voters[2, N3, False] = {(N1, incarnation(N1)): None}
    bench[N3].transition(Term(1), Role.FOLLOWER, "the test says so")
    bench.stand(N3)
    bench[N3].transition(Term(2), Role.LEADER, "the test says so")


def two_votes_in_a_term(bench: Bench) -> None:
    bench[N1].transition(Term(1), Role.FOLLOWER, "the test says so")
    bench[N1].journal.save_vote(Term(1), N2)
    bench[N1].journal.save_vote(Term(1), N3)


def vote_taken_back(bench: Bench) -> None:
    bench[N1].journal.save_vote(Term(1), N2)
    bench[N1].journal.save_vote(Term(1), None)


def term_falls(bench: Bench) -> None:
    bench[N1].journal.save_vote(Term(2), N2)
    bench[N1].journal.save_vote(Term(1), N2)


def append_by_follower(bench: Bench) -> None:
    bench[N1].journal.append(command(1, 1))


def append_in_another_term(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].require_leadership().term = Term(2)
    bench[N1].proposals.submit_nowait(b"x")


def follower_is_brought_what_nobody_made(bench: Bench) -> None:
    request = AppendEntries(Term(1), N1, LogIndex(0), Term(0), LogIndex(0), [command(1, 1)])
    bench[N2].answer_append(request)


def other_payload(bench: Bench) -> None:
    bench.elect(N1, N2)
    request = AppendEntries(Term(1), N1, LogIndex(0), Term(0), LogIndex(0), [command(1, 1, b"other")])
    bench[N2].answer_append(request)


def other_predecessor(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"x")
    bench.truth._create(command(1, 3), bench.truth.committed[0])
    bench[N3].journal.supersede([command(1, 3), bench.entry(N1, 2)])


def leader_takes_entries(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].journal.supersede([bench.entry(N1, 1)])


def equal_entry_written_again(bench: Bench) -> None:
    bench.settle_in()
    bench[N2].journal.supersede([bench.entry(N2, 1)])


def committed_entry_removed(bench: Bench) -> None:
    bench.settle_in()
    bench.truth._create(command(1, 2), bench.truth.committed[0])
    bench[N2].journal.supersede([command(1, 2)])


def memory_differs_from_journal(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N2].journal.supersede([bench.entry(N1, 1)])


def another_configuration(bench: Bench) -> None:
    bench[N1].state.configuration = Configuration(voters=(N1,), index=LogIndex(3))
    bench[N1].transition(Term(1), Role.FOLLOWER, "the test says so")


def believed_durable(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N1].proposals.submit_nowait(b"x")
    bench.sync(N1, truly=False)


def durable_index_through_a_truncation(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N1].proposals.submit_nowait(b"x")
    bench.sync(N1)
    bench.elect(N2, N3)
    bench[N2].proposals.submit_nowait(b"y")
    bench.sync(N2)
    bench[N1].journal._lower_durable_index = lambda highest: None  # type: ignore[method-assign]
    bench[N1].transition(Term(2), Role.FOLLOWER, "the test says so")
    bench.bring(N2, N1)


def match_that_nobody_has(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N1].require_leadership().followers[N2].progress.match_index = LogIndex(1)
    bench[N1].advance_commit()


def match_beyond_the_log(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N1].require_leadership().followers[N2].progress.match_index = LogIndex(9)
    bench[N1]._commit_or_disk_moved()
    bench[N1].advance_commit()


def commit_without_a_majority(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench[N1].state.raise_commit(LogIndex(1))
    bench[N1]._commit_or_disk_moved()


def commit_by_a_follower(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench.bring(N1, N2)
    bench.sync(N2)
    bench[N2].state.raise_commit(LogIndex(1))
    bench[N2]._commit_or_disk_moved()


def commit_of_an_older_term(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench.bring(N1, N2)
    bench.sync(N2)
    bench.elect(N2, N3)
    bench[N2].state.raise_commit(LogIndex(1))
    bench[N2]._commit_or_disk_moved()


def commit_falls(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].state.commit_index = LogIndex(0)
    bench[N1]._commit_or_disk_moved()


def commit_of_something_else(bench: Bench) -> None:
    bench.settle_in()
    bench.truth._create(command(1, 2), bench.truth.committed[0])
    bench[N3].state.log.append(command(1, 2))
    bench[N3].journal.supersede([command(1, 2)])
    bench[N3].state.raise_commit(LogIndex(1))
    bench[N3]._commit_or_disk_moved()


def apply_before_commit(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"x")
    bench.sync(N1)
    bench.give(N1, bench.entry(N1, 2))


def apply_before_durable(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"x")
    bench.sync(N1)
    bench.replicate(N1, N2)
    bench.bring(N1, N3)
    bench.give(N3, bench.entry(N3, 2))


def write_two(bench: Bench) -> None:
    bench.settle_in()
    for word in (b"a", b"b"):
        bench[N1].proposals.submit_nowait(word)
    bench.sync(N1)
    bench.replicate(N1, N2)
    bench.bring(N1, N2)


def apply_skips_one(bench: Bench) -> None:
    write_two(bench)
    bench.give(N1, bench.entry(N1, 3))


def apply_twice(bench: Bench) -> None:
    write_two(bench)
    bench.give(N1, bench.entry(N1, 2))
    bench.give(N1, bench.entry(N1, 2))


def apply_another_command(bench: Bench) -> None:
    write_two(bench)
    bench.give(N1, bench.entry(N1, 2))
    bench.give(N2, command(2, 1, b"other"))


def applied_too_far(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].note_applied(LogIndex(2))


def applied_backwards(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].note_applied(LogIndex(1))
    bench[N1].note_applied(LogIndex(0))


def proposal_without_an_end(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"x")
    bench[N1].require_leadership().tickets.clear()
    bench.invariants.node_closed(N1)


def replication_restarted(bench: Bench) -> None:
    bench[N1].events.publish(ReplicationRestarted(N2, "replicate", "a bug"))


def peer_lost_data(bench: Bench) -> None:
    bench[N1].events.publish(PeerLostData(N2, LogIndex(3)))


def living_leader_given_up(bench: Bench) -> None:
    bench.settle_in()
    bench[N2].answer_heartbeat(Heartbeat(Term(1), N1, 0))
    bench[N2].note_leader_gone(N1, "the test says so", took=0.0)


def support_while_a_leader_is_heard(bench: Bench) -> None:
    bench.settle_in()
    bench[N2].answer_heartbeat(Heartbeat(Term(1), N1, 0))
    bench[N2].election_timer.gone = "somebody said so"
    bench[N2].answer_vote(RequestVote(Term(2), N3, LogIndex(9), Term(1), True))


def leader_is_not_stood_by(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].step_down("the test says so")
    bench[N2].note_leader_gone(N1, "the test says so", took=0.0)
    bench[N2].election_timer.leader_heard = lambda: None  # type: ignore[method-assign]
    bench[N2].answer_heartbeat(Heartbeat(Term(1), N1, 0))


def too_many_proposals(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].require_leadership().pending_bytes = -(1 << 40)
    bench[N1].proposals.submit_nowait(b"x")
    bench[N1].require_leadership().pending_bytes = 1 << 40
    bench.invariants.sweep()


def room_that_stays_taken(bench: Bench) -> None:
    bench.settle_in()
    bench[N1].require_leadership().pending_bytes = 100
    bench.invariants.sweep()


def too_many_in_flight(bench: Bench) -> None:
    bench.settle_in()
    flight = bench[N1].require_leadership().followers[N2].progress.in_flight
    for number in range(100):
        flight.append(InFlight(number, LogIndex(0), LogIndex(0), 10, 0.0))
    bench.invariants.sweep()


def gap_on_the_disk(bench: Bench) -> None:
    bench.elect(N1, N2)
    bench.disks[N2]._news.append(command(2, 1))
    bench[N2].journal._note_durable([], bench[N2])


def other_first_configuration(bench: Bench) -> None:
    for name, value in ((N1, "a"), (N2, "b")):
        bench.disks[name].write(SaveBootstrap({N1: Incarnation(value)}, done=True))
        bench[name].journal._note_durable([], bench[name])


VIOLATIONS: list[tuple[Deed, str, str]] = [
    (second_leader, "Election Safety", "n9 led it in its life 4"),
    (leader_without_votes, "A leader has the votes of a majority", "n1, n2, n3"),
    (leader_without_own_vote, "A leader's vote for itself is durable", "vote for n1 in term 1"),
    (
        term_without_pre_votes,
        "A candidate needs a majority of pre-votes before it increases the term",
        "no other server",
    ),
    (campaign_with_a_hung_disk, "A server with a hung disk does not campaign", "n1 campaigns"),
    (leader_without_the_committed, "Leader Completeness", "1:1"),
    (two_votes_in_a_term, "One vote in each term", "vote for n3"),
    (vote_taken_back, "One vote in each term", "vote for no server"),
    (term_falls, "the term never decreases", "term 2 or later"),
    (append_by_follower, "A leader appends at the next index, in its own term", "follower of term 0"),
    (append_in_another_term, "A leader appends at the next index, in its own term", "term=2"),
    (follower_is_brought_what_nobody_made, "Only the leader of a term creates its entries", "no leader created"),
    (other_payload, "Log Matching", "another entry with the same index and term"),
    (other_predecessor, "Log Matching", "entry 2:1 after 1:1"),
    (leader_takes_entries, "Leader Append-Only", "the leader of term 1"),
    (equal_entry_written_again, "Only a conflicting term removes entries", "1:1"),
    (committed_entry_removed, "Committed entries are never removed", "1:1"),
    (memory_differs_from_journal, "The log in memory and the journal agree", "0:0 in memory"),
    (another_configuration, "The configuration in force", "the first configuration"),
    (believed_durable, "The journal's durable index matches the disk", "2:1"),
    (durable_index_through_a_truncation, "The journal's durable index matches the disk", "on the disk: 2:1"),
    (match_that_nobody_has, "A follower's match index is durable on the follower", "n2"),
    (match_beyond_the_log, "A follower's match index is durable on the follower", "n2"),
    (commit_without_a_majority, "A committed entry is durable on a majority", "entry 1:1 on n1;"),
    (commit_by_a_follower, "Only a leader commits, by an entry of its own term", "follower of term 1"),
    (
        commit_of_an_older_term,
        "Only a leader commits, by an entry of its own term",
        "leader of term 2 commits entry 1:1",
    ),
    (commit_falls, "The commit index never decreases", "between 1"),
    (commit_of_something_else, "Committed entries are the same everywhere", "1:2"),
    (apply_before_commit, "Committed and durable commands are applied", "commit index 1"),
    (apply_before_durable, "Committed and durable commands are applied", "ends at 0:0"),
    (apply_skips_one, "Committed and durable commands are applied", "skipped: 2:1"),
    (apply_twice, "Committed and durable commands are applied", "entry 2:1"),
    (apply_another_command, "State Machine Safety", "b'other'"),
    (applied_too_far, "A server applies only entries that are committed and durable on its disk", "2"),
    (applied_backwards, "A server applies only entries that are committed and durable on its disk", "index from 1"),
    (proposal_without_an_end, "Every proposal gets an outcome", "2:1"),
    (replication_restarted, "Replication fails only because of an injected fault", "a bug"),
    (peer_lost_data, "Replication fails only because of an injected fault", "n2 lost entries"),
    (
        living_leader_given_up,
        "A leader is given up early only if it is gone",
        "it still leads; reason given: the test says so",
    ),
    (support_while_a_leader_is_heard, "A server that hears a leader grants no vote", "a pre-vote granted to n3"),
    (leader_is_not_stood_by, "A server that hears a leader does not help to replace it", "a server that follows n1"),
    (too_many_proposals, "Queues and tasks are bounded", "bytes of proposals"),
    (room_that_stays_taken, "A finished proposal no longer counts towards backpressure", "100 bytes"),
    (too_many_in_flight, "Queues and tasks are bounded", "requests in flight to n2"),
    (gap_on_the_disk, "The log on disk has no gap", "entry 1 after entry 0"),
    (other_first_configuration, "There is only one first configuration", "completed first"),
]


@pytest.mark.parametrize(("deed", "rule", "detail"), VIOLATIONS, ids=[deed.__name__ for deed, _, _ in VIOLATIONS])
async def test_violation_is_found(deed: Deed, rule: str, detail: str) -> None:
    """Each violation is found, and its message names the rule, the time, the server, and what was seen."""
    bench = await make_bench()
    deed(bench)
    found = bench.violation
    assert rule in found
    assert detail in found
    assert "violated at 1.500000 s" in found
    assert "expected: " in found
    assert "seen:     " in found
    with pytest.raises(InvariantViolation, match="seed 77"):
        bench.invariants.raise_if_violated()


# ---------------------------------------------------------------------------------------------- tampered servers


def answers_pre_votes_with_a_timer(server: Server) -> None:
    original = server.answer_vote

    def answer_vote(request: RequestVote, process: str = "") -> tuple[RequestVoteReply, int]:
        answer = original(request, process)
        server.election_timer.restart()
        return answer

    server.answer_vote = answer_vote  # type: ignore[method-assign]


def grants_everything(server: Server) -> None:
    def answer_vote(request: RequestVote, process: str = "") -> tuple[RequestVoteReply, int]:
        return RequestVoteReply(request.term, True, request.pre_vote, request.term), 0

    server.answer_vote = answer_vote  # type: ignore[method-assign]


async def test_pre_vote_that_moves_the_timer() -> None:
    """A pre-vote that restarts the voter's election timer is found."""
    bench = await make_bench(prepare=answers_pre_votes_with_a_timer)
    bench[N1].answer_vote(RequestVote(Term(1), N2, LogIndex(0), Term(0), True))
    assert "A pre-vote, or a request refused because of stickiness, changes nothing at the voter" in bench.violation


async def test_vote_for_a_log_that_is_behind() -> None:
    """A vote, or a pre-vote, for a candidate with an older log is found."""
    bench = await make_bench(terms=(1, 1), term=1, prepare=grants_everything)
    bench[N1].answer_vote(RequestVote(Term(2), N2, LogIndex(1), Term(1), True))
    assert "A vote goes only to a log that is at least as up to date" in bench.violation
    assert "its own log ends at 2:1" in bench.violation


async def test_vote_granted_twice() -> None:
    """A second vote in the same term is found."""
    bench = await make_bench(prepare=grants_everything)
    for candidate in (N2, N3):
        bench[N1].answer_vote(RequestVote(Term(1), candidate, LogIndex(0), Term(0), False))
    assert "the vote for n2 in term 1" in bench.violation


async def test_commit_beyond_the_request() -> None:
    """A follower that commits more than the request verified is found."""

    def believe_all(server: Server) -> None:
        original = server.answer_append

        def answer_append(request: AppendEntries) -> tuple[AppendEntriesReply, int]:
            answer = original(request)
            server.state.commit_index = min(request.leader_commit, server.state.log.last_index)
            return answer

        server.answer_append = answer_append  # type: ignore[method-assign]

    bench = await make_bench(prepare=believe_all)
    bench.settle_in()
    bench[N3].answer_append(request_of(bench[N1], commit=0))
    assert bench.violation == ""
    bench[N3].answer_append(AppendEntries(Term(1), N1, LogIndex(0), Term(0), LogIndex(1)))
    assert "A follower commits only what the request verified" in bench.violation


async def test_acknowledgement_of_more_than_was_brought() -> None:
    """An acknowledgement of more than the request verified is found."""

    def boast(server: Server) -> None:
        original = server.answer_append

        def answer_append(request: AppendEntries) -> tuple[AppendEntriesReply, int]:
            reply, position = original(request)
            return attrs.evolve(reply, match_index=LogIndex(reply.match_index + 1)), position

        server.answer_append = answer_append  # type: ignore[method-assign]

    bench = await make_bench(prepare=boast)
    bench.elect(N1, N2)
    bench.bring(N1, N3)
    assert "An acknowledgement covers only what the request verified" in bench.violation


# ---------------------------------------------------------------------------------------------- messages

GRANTED = RequestVoteReply(Term(1), True, False, Term(1))
ACKNOWLEDGED = AppendEntriesReply(term=Term(1), success=True, match_index=LogIndex(1))


async def send(bench: Bench, sender: ServerId, message: Message) -> str:
    bench.invariants.watch_send(sender, message)
    return bench.violation


async def test_send_what_promises_nothing() -> None:
    """Pre-votes, their replies, and heartbeat replies need nothing on disk."""
    bench = await make_bench()
    for message in (
        RequestVote(Term(9), N1, LogIndex(7), Term(8), True),
        RequestVoteReply(Term(9), True, True, Term(9)),
        HeartbeatReply(term=Term(9), round=3),
    ):
        assert await send(bench, N1, message) == ""


EARLY: list[tuple[Message, str]] = [
    (RequestVote(Term(1), N1, LogIndex(0), Term(0), False), "its own vote in term 1"),
    (RequestVoteReply(Term(1), False, False, Term(1), "no"), "term 1"),
    (AppendEntriesReply(term=Term(1), success=False), "term 1"),
    (AppendEntries(Term(1), N1, LogIndex(0), Term(0), LogIndex(0)), "was won by no server"),
    (Heartbeat(Term(1), N1, 0), "was won by no server"),
    (BootstrapReply({N1: Incarnation("x")}, True), "the map"),
    (Hello(1, 1, "c", "d", True, N1, N2, Incarnation("x"), "b", "control", 1, 1), "the incarnation x"),
]


@pytest.mark.parametrize(("message", "implied"), EARLY, ids=[type(message).__name__ for message, _ in EARLY])
async def test_send_before_it_is_durable(message: Message, implied: str) -> None:
    """A message that leaves before the sender's disk holds what it promises is found."""
    assert implied in await send(await make_bench(), N1, message)


async def test_send_vote_before_it_is_durable() -> None:
    """A vote may leave only after it is durable."""
    request = RequestVote(Term(1), N2, LogIndex(0), Term(0), False)
    early, late = await make_bench(), await make_bench()
    for bench in (early, late):
        bench[N1].answer_vote(request)
    late.sync(N1)
    assert "A message leaves only after the state that it promises is durable" in await send(early, N1, GRANTED)
    assert await send(late, N1, GRANTED) == ""


async def test_send_vote_that_the_journal_only_believes() -> None:
    """The content of the disk counts, not what the journal believes."""
    bench = await make_bench()
    bench[N1].answer_vote(RequestVote(Term(1), N2, LogIndex(0), Term(0), False))
    bench.sync(N1, truly=False)
    assert "on its disk: term 0, vote for no server" in await send(bench, N1, GRANTED)


async def test_send_acknowledgement_before_it_is_durable() -> None:
    """An entry may be acknowledged only after it is durable."""
    bench = await make_bench()
    bench.elect(N1, N2)
    bench[N3].transition(Term(1), Role.FOLLOWER, "the test says so")
    bench.sync(N3)
    bench.bring(N1, N3)
    bench.bring(N1, N2)
    bench.sync(N2)
    assert await send(bench, N2, ACKNOWLEDGED) == ""
    assert "because it sends AppendEntriesReply(term=1, match=1)" in await send(bench, N3, ACKNOWLEDGED)


async def test_send_acknowledgement_late() -> None:
    """An acknowledgement is correct if its entry was durable, even if another entry has replaced it since."""
    bench = await make_bench()
    bench.elect(N1, N2)
    bench[N1].proposals.submit_nowait(b"x")
    bench.sync(N1)
    bench.bring(N1, N3)
    bench.sync(N3)
    # As if n1 had lost them: among five servers, a majority may never have received these entries.
    bench.truth.voters[2, N2, True] = bench.truth.voters[2, N2, False] = {(N1, incarnation(N1)): None}
    bench.elect(N2)
    bench.bring(N2, N3)
    bench.sync(N3)
    late = AppendEntriesReply(term=Term(1), success=True, match_index=LogIndex(2))
    assert bench.entry(N3, 1).term == 2
    assert await send(bench, N3, late) == ""


async def test_send_acknowledgement_of_nothing() -> None:
    """An acknowledgement without a request is found."""
    bench = await make_bench(terms=(1,), term=1)
    assert "An acknowledgement answers a request" in await send(bench, N1, ACKNOWLEDGED)


async def test_send_before_the_first_configuration() -> None:
    """A vote or an acknowledgement before a complete map of members is durable is found."""
    bench = await make_bench()
    bench.disks[N1].write(SaveBootstrap({N1: incarnation(N1)}, done=False))
    bench[N1].answer_vote(RequestVote(Term(1), N2, LogIndex(0), Term(0), False))
    bench.sync(N1)
    assert "a complete map of the first members" in await send(bench, N1, GRANTED)


async def test_send_entries_that_are_not_the_logs() -> None:
    """A leader that sends entries which are not in its log is found; so is a wrong previous entry."""
    wrong = AppendEntries(Term(1), N1, LogIndex(1), Term(1), LogIndex(0), [command(2, 1)])
    nowhere = AppendEntries(Term(1), N1, LogIndex(7), Term(1), LogIndex(0))
    for message in (wrong, nowhere):
        bench = await make_bench()
        bench.elect(N1, N2)
        assert await send(bench, N1, request_of(bench[N1])) == ""
        assert "A leader sends entries of its own log" in await send(bench, N1, message)


async def test_send_in_a_term_of_another() -> None:
    """A request in a term that its sender did not win in this life is found."""
    bench = await make_bench()
    bench.elect(N1, N2)
    assert await send(bench, N1, Heartbeat(Term(1), N1, 0)) == ""
    assert "was won by n1 in its life 1" in await send(bench, N2, Heartbeat(Term(1), N2, 0))


# ---------------------------------------------------------------------------------------------- lives


async def restart(
    bench: Bench, name: ServerId, *, terms: tuple[int, ...] = (), term: int = 0, voted_for: ServerId | None = None
) -> FakeDisk:
    """Start a new life on the same disk; the server has recovered the given state."""
    bench.invariants.life_ended(name)
    old = bench.invariants.observed(name).durable_states[-1]
    disk = FakeDisk(bench.disks[name].incarnation, list(bench.disks[name].history))
    assert old.bootstrap is not None
    disk._news += [old.bootstrap, SaveVote(Term(old.term), old.voted_for)]  # type: ignore[arg-type]
    disk._news += [make_entry_of(slot) for slot in old.slots[1:]]
    server = await make_server(config=make_config(name), terms=terms, term=term, voted_for=voted_for)
    bench.servers[name], bench.disks[name] = server, disk
    bench.invariants.observe(name, disk)(server)
    return disk


def make_entry_of(slot: Any) -> Any:
    """The entry of a slot."""
    return Entry(LogIndex(slot.index), Term(slot.term), slot.kind, slot.record)


async def voted(terms: tuple[int, ...] = ()) -> Bench:
    """n1 has sent its vote for n2 in term 3."""
    bench = await make_bench(terms=terms, term=2)
    bench[N1].answer_vote(RequestVote(Term(3), N2, LogIndex(9), Term(2), False))
    bench.sync(N1)
    bench.invariants.watch_send(N1, RequestVoteReply(Term(3), True, False, Term(3)))
    return bench


async def test_restart_with_everything() -> None:
    """A restart with the right term, vote and log violates nothing."""
    bench = await voted((1, 2))
    await restart(bench, N1, terms=(1, 2), term=3, voted_for=N2)
    assert bench.violation == ""


async def test_restart_forgets_the_vote() -> None:
    """A restart that loses the vote is found."""
    bench = await voted()
    await restart(bench, N1, term=3)
    assert "Term and vote survive a restart" in bench.violation
    assert "vote for n2" in bench.violation


async def test_restart_forgets_entries() -> None:
    """A restart that loses entries is found."""
    bench = await voted((1, 2))
    await restart(bench, N1, terms=(1,), term=3, voted_for=N2)
    assert "The log survives a restart" in bench.violation


async def test_restart_on_a_disk_that_forgot() -> None:
    """A durable write that disappears is found, unless a fault replaced the disk."""
    for exchanged in (False, True):
        bench = await voted()
        bench.disks[N1].history.append(1)
        bench.invariants.observed(N1).refresh()
        bench.disks[N1].history = bench.disks[N1].history[:1]
        if exchanged:
            bench.invariants.disk_replaced(N1)
        before = bench.invariants.observed(N1).durable_states[-1]
        before._source = attrs.evolve(bench.disks[N1], history=[*bench.disks[N1].history, 1])
        await restart(bench, N1, term=3, voted_for=N2)
        assert ("Durable writes survive a crash" in bench.violation) is not exchanged


async def test_restart_breaks_a_vote_that_was_told() -> None:
    """A vote that was sent binds later lives, even if the disk has lost it."""
    bench = await voted()
    bench.invariants.disk_replaced(N1)
    disk = await restart(bench, N1, term=3, voted_for=N2)
    life = bench.invariants.observed(N1).life
    assert life is not None
    life.durable.votes.clear()
    # It heard a leader after the restart.
    bench[N1].election_timer.last_contact = 0.0
    bench[N1].state.voted_for = None
    bench[N1].answer_vote(RequestVote(Term(3), N3, LogIndex(9), Term(2), False))
    disk.write(SaveVote(Term(3), N3))
    bench.invariants.watch_send(N1, RequestVoteReply(Term(3), True, False, Term(3)))
    assert "also across restarts" in bench.violation


async def test_commit_counts_a_disk_that_was_exchanged() -> None:
    """An entry on a disk that a fault replaced later still counts as durable, because the node is not at fault."""
    bench = await make_bench()
    bench.elect(N1, N2)
    bench.bring(N1, N2)
    bench.sync(N2)
    bench.invariants.disk_replaced(N2)
    bench.disks[N2] = FakeDisk(Incarnation("another"))
    bench[N1].require_leadership().followers[N2].progress.match_index = LogIndex(1)
    bench[N1].advance_commit()
    assert bench[N1].state.commit_index == 1
    assert bench.violation == ""


async def test_first_configuration_of_a_disk_that_was_exchanged() -> None:
    """A different first configuration is correct only after all disks with the old one were replaced (O1)."""
    for gone in ((N1, N3), (N1, N2, N3)):
        bench = await make_bench()
        for name in gone:
            bench.invariants.disk_replaced(name)
        bench.disks[N2].write(SaveBootstrap({N1: Incarnation("another")}, done=True))
        bench[N2].journal._note_durable([], bench[N2])
        assert ("There is only one first configuration" in bench.violation) is (N2 not in gone)


async def test_ended_stops_the_checks() -> None:
    """What the tasks of a server do after a power failure is not checked."""
    bench = await make_bench()
    bench.invariants.life_ended(N1)
    bench[N1].journal.append(command(1, 9))
    bench.invariants.watch_send(N1, Heartbeat(Term(9), N1, 0))
    assert bench.violation == ""


async def test_finish_finds_a_waiting_proposal() -> None:
    """A proposal without an outcome at the end of the run is found."""
    bench = await make_bench()
    bench.settle_in()
    bench[N1].proposals.submit_nowait(b"x")
    bench[N1].step_down("the test says so")
    bench.invariants.finish()
    bench.give(N1, bench.entry(N1, 1))
    bench[N1].note_applied(LogIndex(1))
    bench.elect(N1, N2)
    bench[N1].proposals.submit_nowait(b"y")
    with pytest.raises(InvariantViolation, match="Every proposal gets an outcome"):
        bench.invariants.finish()


async def test_submit_forgets_settled_proposals() -> None:
    """Memory for settled proposals is released."""
    bench = await make_bench()
    bench.settle_in()
    for _ in range(2000):
        bench[N1].proposals.submit_nowait(b"x")
        [ticket] = bench[N1].require_leadership().tickets.values()
        ticket.resolve(None)
        bench[N1].require_leadership().tickets.clear()
    life = bench.invariants.observed(N1).life
    assert life is not None
    assert len(life._tickets) < 600


async def test_event_that_an_injected_fault_explains() -> None:
    """A restart of replication, or a peer that lost data, is accepted if an injected fault explains it."""
    asked: list[tuple[str, Event]] = []

    def explains(node_id: str, event: Event) -> bool:
        asked.append((node_id, event))
        return True

    bench = await make_bench(explains=explains)
    event = ReplicationRestarted(N2, "replicate", "a bug")
    bench[N1].events.publish(event)
    assert bench.violation == ""
    assert asked == [(N1, event)]


async def test_leader_that_is_gone() -> None:
    """A leader that has stepped down, or whose life has ended, may be given up early (E11)."""
    ends: list[Deed] = [
        lambda bench: bench[N1].step_down("the test says so"),
        lambda bench: bench.invariants.life_ended(N1),
    ]
    for end in ends:
        bench = await make_bench()
        bench.settle_in()
        bench[N2].answer_heartbeat(Heartbeat(Term(1), N1, 0))
        end(bench)
        bench[N2].note_leader_gone(N1, "the test says so", took=0.0)
        reply, _ = bench[N2].answer_vote(RequestVote(Term(2), N3, LogIndex(9), Term(1), True))
        assert reply.granted
        assert bench.violation == ""


async def test_living_leader_that_could_not_be_reached() -> None:
    """If connections are refused by injection, a follower may take a living leader for dead."""
    bench = await make_bench(explains=lambda node_id, event: (node_id, type(event)) == (N2, LeaderGone))
    living_leader_given_up(bench)
    assert bench.violation == ""


# ---------------------------------------------------------------------------------------------- state machines


def applied_words(bench: Bench) -> None:
    """n1 applies two commands, n2 one of them."""
    write_two(bench)
    for index in (2, 3):
        bench.give(N1, bench.entry(N1, index))
    bench.give(N2, bench.entry(N2, 2))


async def test_add_gets_all_machines_after_each_apply() -> None:
    """A user's invariant is called after each command, with the state machines of all running members."""
    seen: list[dict[str, int]] = []

    def look(machines: Mapping[str, Any]) -> None:
        seen.append({name: len(machine.words) for name, machine in machines.items()})

    bench = await make_bench()
    bench.invariants.add(look)
    bench.invariants.life_ended(N3)
    applied_words(bench)
    assert seen == [{N1: 1, N2: 0}, {N1: 2, N2: 0}, {N1: 2, N2: 1}]
    assert bench.violation == ""


def at_most_one_word(machines: Mapping[str, Words]) -> None:
    for name, machine in machines.items():
        assert len(machine.words) <= 1, f"{name} has {machine.words}"


async def test_add_that_raises() -> None:
    """A user's invariant that raises fails the run, with its name and its message."""
    bench = await make_bench()
    bench.invariants.add(at_most_one_word)
    applied_words(bench)
    assert "Your invariant at_most_one_word" in bench.violation
    assert "n1 has [b'a', b'b']" in bench.violation


async def test_add_that_returns_false() -> None:
    """A user's invariant fails by returning False; every other value is accepted."""
    bench = await make_bench()
    bench.invariants.add(lambda machines: None)
    bench.invariants.add(lambda machines: 0)
    bench.invariants.add(lambda machines: len(machines[N1].words) < 2)
    applied_words(bench)
    assert "it returned False" in bench.violation
    assert "after index 3 was applied" in bench.violation


async def test_watch_machine_leaves_results_and_errors_alone() -> None:
    """Watching a state machine changes neither results nor errors, also if its class forbids assignments."""

    @attrs.frozen(slots=False)
    class Frozen(StateMachine[bytes, str]):
        def apply(self, entry: Committed[bytes]) -> str:
            if entry.command == b"no":
                raise Rejected("no")
            return "yes"

    machine, invariants = Frozen(), Invariants(1, now=lambda: 0.0)
    invariants.watch_machine(N1, machine)
    assert machine.apply(Committed(LogIndex(1), Term(1), b"a")) == "yes"
    with pytest.raises(Rejected, match="no"):
        machine.apply(Committed(LogIndex(2), Term(1), b"no"))


async def test_commands_of_two_versions() -> None:
    """A member with another command type may decode another value.  Members with the same type must still agree."""
    bench = await make_bench()
    write_two(bench)
    bench.replicate(N1, N3)
    bench.machines[N2].command_type = bench.machines[N3].command_type = str
    entry = bench.entry(N1, 2)
    bench.give(N1, entry)
    bench.machines[N2].apply(Committed(entry.index, entry.term, "text"))  # type: ignore[arg-type]
    assert bench.violation == ""
    bench.machines[N3].apply(Committed(entry.index, entry.term, "other"))  # type: ignore[arg-type]
    assert "the command that another server applied: 'text'" in bench.violation


async def test_command_without_equality() -> None:
    """Commands of a class without ``__eq__`` are not compared."""

    class Mute:
        pass

    bench = await make_bench()
    write_two(bench)
    for name in (N1, N2):
        entry = bench.entry(name, 2)
        bench.machines[name].apply(Committed(entry.index, entry.term, Mute()))  # type: ignore[arg-type]
    assert bench.violation == ""


# ---------------------------------------------------------------------------------------------- the verdict


async def test_first_violation_counts() -> None:
    """Only the first violation is kept and reported."""
    bench, calls = await make_bench(), list[str]()
    bench.invariants.on_violation = lambda: calls.append(bench.violation)
    append_by_follower(bench)
    first = bench.violation
    two_votes_in_a_term(bench)
    bench.invariants.fail("Something else", N1, expected="a", seen="b")
    assert bench.violation == first
    assert calls == [first]
    assert any("A leader appends at the next index" in line for line in bench.invariants.trace.lines())


async def test_check_that_fails_is_a_violation() -> None:
    """An exception in a check fails the run."""
    bench = await make_bench()
    life = bench.invariants.observed(N1).life
    assert life is not None
    life.slots.clear()
    bench[N1].answer_append(AppendEntries(Term(1), N2, LogIndex(0), Term(0), LogIndex(0), [command(1, 1)]))
    assert "Every check of an invariant can be completed" in bench.violation
    assert "IndexError" in bench.violation


async def test_finish_without_a_server() -> None:
    """A run without any server violates nothing."""
    invariants = Invariants("a word", now=lambda: 0.0)
    invariants.finish()
    assert invariants.violation is None
    assert invariants.trace.digest() == Invariants("another", now=lambda: 0.0).trace.digest()


async def test_sweep_counts_tasks() -> None:
    """Too many tasks of the nodes are found; those of the user's test are not counted."""
    bench = await make_bench()
    async with trio.open_nursery() as of_the_test, trio.open_nursery() as of_the_nodes:
        bench.invariants.nursery = of_the_nodes
        for _ in range(1000):
            of_the_test.start_soon(trio.sleep_forever)
        bench.invariants.sweep()
        assert bench.violation == ""
        for _ in range(1000):
            of_the_nodes.start_soon(trio.sleep_forever)
        assert count_tasks(of_the_nodes) == 1000
        bench.invariants.sweep()
        of_the_nodes.cancel_scope.cancel()
        of_the_test.cancel_scope.cancel()
    assert "tasks: at most" in bench.violation


async def test_limits_of_one() -> None:
    """The smallest possible limits violate nothing."""
    bench = await make_bench(limits=Limits(log_memory_bytes=1, pipeline_requests=1, pending_bytes=1))
    applied_words(await make_bench())
    bench.settle_in()
    bench.invariants.sweep()
    assert bench.violation == ""


# ------------------------------------------------------------------------------------ rare cases


async def test_send_candidacy_with_an_entry_that_is_not_durable() -> None:
    """A candidate that claims a longer log than its disk holds is found (E2)."""
    bench = await make_bench()
    bench.stand(N1, N2)
    assert "a log that ends at 0:0" in await send(bench, N1, RequestVote(Term(1), N1, LogIndex(5), Term(1), False))


async def test_send_vote_that_was_never_decided() -> None:
    """A vote that answers no request is found (E1)."""
    assert "durable (E1, E2)" in await send(await make_bench(term=1), N1, GRANTED)


async def test_send_vote_after_a_loss_of_data() -> None:
    """A vote of a server that knows that it lost entries is found (R6)."""
    bench = await make_bench()
    members = {name: incarnation(name) for name in (N1, N2, N3)}
    bench[N1].answer_vote(RequestVote(Term(1), N2, LogIndex(0), Term(0), False))
    bench.disks[N1].write(SaveBootstrap(members, done=True, lost_until=LogPosition(LogIndex(3), Term(1))))
    bench.sync(N1)
    assert "no note that it lost data" in await send(bench, N1, GRANTED)


async def test_send_loss_noted_before_it_is_durable() -> None:
    """A server that confirms a loss of data without a note on its disk is found (R6)."""
    assert "a note that it lost data" in await send(await make_bench(), N1, LossNoticeReply(Term(0), noted=True))


async def test_send_order_to_a_voter_that_is_behind() -> None:
    """An order to take over is found if the successor lacks an entry (T2)."""
    bench = await make_bench()
    bench.settle_in()
    bench.invariants.watch_send(N1, TimeoutNow(Term(1), N1), N2)
    assert bench.violation == ""
    bench.invariants.watch_send(N1, TimeoutNow(Term(1), N1), N3)
    assert "Only a voter with the whole log is asked to take over" in bench.violation


async def test_restart_with_other_terms() -> None:
    """A restart with a log of the right length but another term is found."""
    bench = await voted((1, 2))
    await restart(bench, N1, terms=(2, 2), term=3, voted_for=N2)
    assert "with these terms: [0, 2, 2]" in bench.violation


async def test_restart_with_another_entry() -> None:
    """A restart with a command in the place of a no-op is found."""
    bench = await make_bench()
    bench.settle_in()
    await restart(bench, N2, terms=(1,), term=1, voted_for=N1)
    assert "1:1 as it was created" in bench.violation


async def test_restart_forgets_the_snapshot() -> None:
    """A durable snapshot that is gone after a restart is found (S7)."""
    bench = await make_bench()
    bench.settle_in()
    bench.disks[N3].snapshot = LogPosition(LogIndex(1), Term(1))
    bench.sync(N3)
    await restart(bench, N3)
    assert "A durable snapshot survives a crash" in bench.violation


async def test_restart_with_another_map() -> None:
    """A restart with other first members than the disk holds is found (O1)."""
    bench = await make_bench()
    bench.disks[N1].write(SaveBootstrap({N1: incarnation(N1)}, done=False))
    bench.sync(N1)
    await restart(bench, N1)
    assert "The map of members survives a restart" in bench.violation


async def test_vote_during_a_promised_lease() -> None:
    """A vote of a server that has promised a lease is found (Q2)."""
    bench = await make_bench(prepare=grants_everything)
    life = bench.invariants.observed(N1).life
    assert life is not None
    life.promised_until = float("inf")
    bench[N1].answer_vote(RequestVote(Term(1), N2, LogIndex(0), Term(0), False))
    assert "A voter that has promised a lease votes for no other server" in bench.violation


@pytest.mark.parametrize(
    ("term", "role", "rule"),
    [(1, Role.FOLLOWER, "The term never decreases"), (2, Role.LEADER, "Only a candidate of the same term")],
)
async def test_transition_that_is_forbidden(term: int, role: Role, rule: str) -> None:
    """A falling term is found, and so is a follower that becomes leader (paper Figure 4)."""

    def obey_blindly(server: Server) -> None:
        def transition(*_: object, **__: object) -> None:
            server.state.current_term, server.state.role = Term(term), role

        server.transition = transition  # type: ignore[method-assign]

    bench = await make_bench(term=2, prepare=obey_blindly)
    # It is asked to stay what it is, so the checks before a transition find nothing.
    bench[N1].transition(Term(2), Role.FOLLOWER, "the test says so")
    assert rule in bench.violation
