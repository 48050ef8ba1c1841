"""RequestVote and Pre-Vote: the candidate's request, the voter's decision, the count."""

from collections.abc import Callable, Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.rules.building import (
    N1,
    N2,
    N3,
    N4,
    N5,
    THREE,
    candidate,
    compacted,
    follower,
    leader,
    log_of,
    servers,
)
from trio_raft._rules import request_vote
from trio_raft._rules.log import Log
from trio_raft._rules.request_vote import Tally, VoteDecision
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, LogPosition, Term
from trio_raft._types.messages import RequestVote, RequestVoteReply, ServerId


def ask(
    term: int, last: tuple[int, int] = (9, 9), *, pre_vote: bool = False, by: ServerId = N2, transfer: bool = False
) -> RequestVote:
    """The request of a candidate whose log ends at ``last``, (index, term)."""
    return RequestVote(
        term=Term(term),
        candidate=by,
        last_log_index=LogIndex(last[0]),
        last_log_term=Term(last[1]),
        pre_vote=pre_vote,
        transfer=transfer,
    )


def facts(state: RaftState) -> tuple[object, ...]:
    return (state.current_term, state.role, state.voted_for, state.leader, state.commit_index)


# ---------------------------------------------------------------------------------------------- make


def test_make_pre_vote_is_for_the_next_term() -> None:
    """A pre-vote is requested for the next term, and the candidate's own term and vote stay the same (E6)."""
    state = follower(log_of(1, 1, 3), term=4)
    state.enter(Term(4), Role.CANDIDATE)
    assert request_vote.make(state, pre_vote=True) == ask(5, (3, 3), pre_vote=True, by=N1)
    assert facts(state) == (4, Role.CANDIDATE, None, None, 0)


def test_make_vote_is_for_the_current_term() -> None:
    """A vote is requested for the candidate's current term."""
    assert request_vote.make(candidate(Log(memory_bytes=0), term=4), pre_vote=False) == ask(4, (0, 0), by=N1)


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("make", [follower, leader])
def test_make_only_as_candidate(make: Callable[..., RaftState], pre_vote: bool) -> None:
    """Followers and leaders must not request votes."""
    with pytest.raises(AssertionError, match="must not ask"):
        request_vote.make(make(log_of(1), term=4), pre_vote=pre_vote)


def test_make_vote_only_after_the_term_was_incremented() -> None:
    """A candidate that has not incremented its term yet may request only pre-votes (E8)."""
    state = follower(log_of(1), term=4)
    state.enter(Term(4), Role.CANDIDATE)
    with pytest.raises(AssertionError, match="must not ask for a vote"):
        request_vote.make(state, pre_vote=False)


def test_make_only_as_voter() -> None:
    """A candidate that is no longer a voter of its latest configuration requests nothing (E7)."""
    state = candidate(log_of(1), term=4)
    state.configuration = Configuration((N2, N3), (N1,))
    for pre_vote in (True, False):
        with pytest.raises(AssertionError, match="must not ask"):
            request_vote.make(state, pre_vote=pre_vote)


# ---------------------------------------------------------------------------------------------- decide


@pytest.mark.parametrize(
    ("pre_vote", "term", "sticky", "ready", "granted", "adopted"),
    [
        # a vote: refused without a change, refused as stale, decided in this term, decided after adopting the term
        (False, 6, False, False, False, None),
        (False, 6, True, True, False, None),
        (False, 4, False, True, False, None),
        (False, 5, False, True, True, None),
        (False, 6, False, True, True, 6),
        (False, 60, False, True, True, 60),
        # a pre-vote: granted only for a higher term, which is never adopted
        (True, 6, False, False, False, None),
        (True, 6, True, True, False, None),
        (True, 4, False, True, False, None),
        (True, 5, False, True, False, None),
        (True, 6, False, True, True, None),
        (True, 60, False, True, True, None),
    ],
)
def test_decide_table(pre_vote: bool, term: int, sticky: bool, ready: bool, granted: bool, adopted: int | None) -> None:
    """A sticky or unready voter adopts no term, and a pre-vote never changes the term (E6, E8, O1)."""
    state = follower(log_of(1), term=5)
    before = facts(state)
    decision = request_vote.decide(state, ask(term, pre_vote=pre_vote), sticky=sticky, ready=ready)
    assert (decision.granted, decision.adopt_term) == (granted, adopted)
    assert bool(decision.reason) is not granted
    assert facts(state) == before


FRESHNESS = [
    # the candidate's last (index, term), against a voter's log that ends at index 3 of term 4
    ((3, 4), True),
    ((4, 4), True),
    ((1, 5), True),
    ((2, 4), False),
    ((99, 3), False),
    ((0, 0), False),
]


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize(("last", "fresh"), FRESHNESS)
def test_decide_compares_last_term_then_last_index(last: tuple[int, int], fresh: bool, pre_vote: bool) -> None:
    """The log with the later last term is more up-to-date; with equal last terms, the longer log is (E3)."""
    state = follower(log_of(1, 4, 4), term=5)
    decision = request_vote.decide(state, ask(6, last, pre_vote=pre_vote), sticky=False, ready=True)
    assert decision.granted is fresh


@pytest.mark.parametrize(("last", "fresh"), FRESHNESS)
def test_decide_compares_logs_after_restart_and_snapshot(last: tuple[int, int], fresh: bool) -> None:
    """The logs are compared in the same way after a restart and after a snapshot (E3)."""
    recovered = Log.recovered(
        term_runs=((LogIndex(1), Term(1)), (LogIndex(2), Term(4))),
        last_index=LogIndex(3),
        tail=(),
        memory_bytes=0,
    )
    restarted = Log.recovered(
        base=LogPosition(LogIndex(3), Term(4)), term_runs=(), last_index=LogIndex(3), tail=(), memory_bytes=0
    )
    replaced = log_of(1, 1, 1, 1, 2)
    replaced.reset(LogIndex(3), Term(4))
    for log in (recovered, compacted(log_of(1, 4, 4), up_to=3), restarted, replaced):
        decision = request_vote.decide(follower(log, term=5), ask(6, last), sticky=False, ready=True)
        assert decision.granted is fresh


def test_decide_stale_log_gets_no_vote_but_its_term_is_adopted() -> None:
    """A candidate whose log is not up-to-date is refused, but its higher term is adopted (E4)."""
    state = follower(log_of(1, 4, 4), term=5)
    decision = request_vote.decide(state, ask(8, (2, 4)), sticky=False, ready=True)
    assert decision == VoteDecision(
        granted=False, adopt_term=Term(8), reason="its log ends at index 3 of term 4, the candidate's at 2 of term 4"
    )


@pytest.mark.parametrize("pre_vote", [False, True])
def test_decide_tells_a_refusal_by_log(pre_vote: bool) -> None:
    """Only a refusal because of the log may wake a learner, not one because of a leader or the term (E7)."""
    state = follower(log_of(1, 4, 4), term=5)

    def by_log(term: int, last: tuple[int, int], *, sticky: bool = False) -> bool:
        return request_vote.decide(state, ask(term, last, pre_vote=pre_vote), sticky=sticky, ready=True).by_log

    assert by_log(6, (2, 4))
    assert not by_log(6, (3, 4))
    assert not by_log(4, (2, 4))
    assert not by_log(6, (2, 4), sticky=True)


@pytest.mark.parametrize(("voted_for", "granted"), [(None, True), (N2, True), (N3, False)])
def test_decide_one_vote_per_term(voted_for: ServerId | None, granted: bool) -> None:
    """A voter that has voted in this term grants only the same candidate a vote again (E1)."""
    state = follower(log_of(1), term=5)
    state.voted_for = voted_for
    decision = request_vote.decide(state, ask(5), sticky=False, ready=True)
    assert (decision.granted, decision.adopt_term) == (granted, None)


def test_decide_vote_of_an_earlier_term_does_not_count() -> None:
    """A vote of an earlier term does not prevent a vote in a later term."""
    state = follower(log_of(1), term=5)
    state.record_vote(N3)
    assert request_vote.decide(state, ask(6), sticky=False, ready=True).granted


def test_decide_repeated_request_checks_the_log_again() -> None:
    """A repeated request is refused if the voter's log has become more up-to-date in the meantime (E1)."""
    state = follower(log_of(1), term=5)
    assert request_vote.decide(state, ask(5, (1, 1)), sticky=False, ready=True).granted
    state.record_vote(N2)
    state.log.append(log_of(1, 5).entry(LogIndex(2)) or pytest.fail("no entry"))
    assert not request_vote.decide(state, ask(5, (1, 1)), sticky=False, ready=True).granted


@pytest.mark.parametrize("make", [candidate, leader])
def test_decide_candidate_and_leader_refuse(make: Callable[..., RaftState]) -> None:
    """A candidate or leader votes for no other server in its term (E1)."""
    decision = request_vote.decide(make(log_of(1), term=5), ask(5), sticky=False, ready=True)
    assert (decision.granted, decision.adopt_term) == (False, None)


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (ask(6, transfer=True), VoteDecision(granted=True, adopt_term=Term(6), reason="")),
        # Another term than the next one, or a pre-vote: the order was not about the leader that this server hears.
        (ask(7, transfer=True), VoteDecision(False, None, "it hears a leader in term 5")),
        (ask(5, transfer=True), VoteDecision(False, None, "it hears a leader in term 5")),
        (ask(6, transfer=True, pre_vote=True), VoteDecision(False, None, "it hears a leader in term 5")),
        (ask(6), VoteDecision(False, None, "it hears a leader in term 5")),
        # The log counts all the same.
        (
            ask(6, (1, 1), transfer=True),
            VoteDecision(False, Term(6), "its log ends at index 2 of term 5, the candidate's at 1 of term 1"),
        ),
    ],
)
def test_decide_transfer(request_: RequestVote, expected: VoteDecision) -> None:
    """A voter that hears a leader votes for the successor of this leader, but only in the next term (T2, Q5)."""
    state = follower(log_of(1, 5), term=5)
    state.follow(N3)
    assert request_vote.decide(state, request_, sticky=True, ready=True) == expected
    assert not request_vote.decide(state, request_, sticky=True, ready=False).granted
    assert not request_vote.decide(state, request_, sticky=True, ready=True, lost_data=True).granted


def test_decide_candidate_that_requests_pre_votes_refuses() -> None:
    """A server that requests pre-votes gives no vote in its current term."""
    state = follower(log_of(1), term=5)
    state.enter(Term(5), Role.CANDIDATE)
    decision = request_vote.decide(state, ask(5), sticky=False, ready=True)
    assert decision == VoteDecision(granted=False, adopt_term=None, reason="it is a candidate itself")


@pytest.mark.parametrize("configuration", [Configuration((N2, N3), (N1,)), Configuration((N2, N3, N4))])
def test_decide_ignores_the_voters_own_membership(configuration: Configuration) -> None:
    """A learner, or a server that is missing in its own configuration, decides by the same rules (E7)."""
    state = follower(log_of(1), term=5, configuration=configuration)
    assert request_vote.decide(state, ask(6, by=N5), sticky=False, ready=True).granted


# ---------------------------------------------------------------------------------------------- reply


def test_reply_carries_the_voters_term() -> None:
    """Every reply carries the voter's term and the term of the request (E4, E5)."""
    state = follower(log_of(1), term=9)
    request = ask(5, pre_vote=True)
    decision = request_vote.decide(state, request, sticky=False, ready=True)
    assert request_vote.reply(state, request, decision) == RequestVoteReply(
        term=Term(9),
        granted=False,
        pre_vote=True,
        requested_term=Term(5),
        reason="term 5 is over, it is in term 9",
    )


def test_reply_refuses_a_vote_that_was_not_recorded() -> None:
    """A reply that grants a vote raises before that vote is recorded (E1)."""
    state = follower(log_of(1), term=5)
    request = ask(6)
    decision = request_vote.decide(state, request, sticky=False, ready=True)
    with pytest.raises(AssertionError, match="has not recorded"):
        request_vote.reply(state, request, decision)
    state.enter(Term(6), Role.FOLLOWER)
    with pytest.raises(AssertionError, match="has not recorded"):
        request_vote.reply(state, request, decision)
    state.record_vote(N2)
    assert request_vote.reply(state, request, decision).granted


def test_reply_to_a_pre_vote_needs_no_record() -> None:
    """A reply that grants a pre-vote needs no recorded vote (E6)."""
    state = follower(log_of(1), term=5)
    request = ask(6, pre_vote=True)
    reply = request_vote.reply(state, request, request_vote.decide(state, request, sticky=False, ready=True))
    assert (reply.granted, reply.term, state.voted_for) == (True, 5, None)


# ---------------------------------------------------------------------------------------------- count


def vote(granted: bool = True, *, term: int = 6, pre_vote: bool = False) -> RequestVoteReply:
    return RequestVoteReply(
        term=Term(term), granted=granted, pre_vote=pre_vote, requested_term=Term(term), reason="" if granted else "no"
    )


def tally(configuration: Configuration = THREE, *, own: ServerId = N1) -> Tally:
    return Tally(configuration, term=Term(6), pre_vote=False, own=own)


def test_tally_counts_each_voter_once() -> None:
    """Repeated replies of one voter count as one vote (E4)."""
    five = tally(Configuration((N1, N2, N3, N4, N5)))
    for _ in range(5):
        five.count(N2, vote())
    assert (five.votes, five.won) == ({N1, N2}, False)
    five.count(N3, vote())
    assert five.won


@pytest.mark.parametrize("reply", [vote(term=5), vote(term=7), vote(pre_vote=True)])
def test_tally_ignores_other_rounds(reply: RequestVoteReply) -> None:
    """A reply for another term, or to a pre-vote, does not count in an election (E4, E6)."""
    round_of_three = tally()
    round_of_three.count(N2, reply)
    assert (round_of_three.votes, round_of_three.won) == ({N1}, False)


def test_tally_ignores_non_voters() -> None:
    """Replies of learners and unknown servers do not count, nor does a candidate that is not a voter (E4)."""
    round_of_three = tally(Configuration((N1, N2, N3), (N4,)))
    for stranger in (N4, N5):
        round_of_three.count(stranger, vote())
        round_of_three.count(stranger, vote(False))
    assert (round_of_three.votes, round_of_three.refusals) == ({N1}, {})
    assert tally(own=N5).votes == set()


def test_tally_text() -> None:
    """The text counts the votes of each set of voters that needs a majority."""
    assert str(tally()) == "the election for term 6 needs 2 votes, and this node has 1"
    joint = tally(Configuration((N1, N2, N3), old_voters=(N3, N4, N5)))
    joint.count(N2, vote())
    joint.count(N4, vote())
    assert str(joint).endswith("needs 2 votes, and this node has 2; it also needs 2 from the old voters, and has 1")
    assert not joint.won


def test_tally_refused_pre_vote_may_be_granted_later() -> None:
    """A voter may grant a pre-vote that it refused before, but not a vote (E4)."""
    for pre_vote in (True, False):
        round_of_three = Tally(THREE, term=Term(6), pre_vote=pre_vote, own=N1)
        for granted in (False, True, True):
            round_of_three.count(N2, vote(granted, pre_vote=pre_vote))
        assert round_of_three.won is pre_vote
        assert round_of_three.votes == ({N1, N2} if pre_vote else {N1})
        assert (not round_of_three.refusals) is pre_vote


def test_tally_single_voter_wins_at_once() -> None:
    """The only voter of a cluster wins with its own vote."""
    assert tally(Configuration((N1,))).won


@given(
    voters=st.integers(1, 7),
    replies=st.lists(st.tuples(st.integers(0, 8), st.booleans(), st.integers(5, 7)), max_size=20),
)
def test_tally_matches_brute_force(voters: int, replies: list[tuple[int, bool, int]]) -> None:
    """An election is won by a majority of the voters' first replies for this term, in any order (E4, R7)."""
    names = servers(*(f"n{number}" for number in range(9)))
    electorate = names[:voters]
    counted = Tally(Configuration(electorate), term=Term(6), pre_vote=False, own=names[0])
    first = {names[0]: True}
    for number, granted, term in replies:
        counted.count(names[number], vote(granted, term=term))
        if term == 6 and names[number] in electorate:
            first.setdefault(names[number], granted)
    assert counted.won is more_than_half(first.values(), of=voters)


def more_than_half(votes: Iterable[bool], *, of: int) -> bool:
    yes = sum(votes)
    return yes > of - yes
