"""The table of role transitions, cell by cell, and their effect on term, vote and leader."""

from collections.abc import Callable

import attrs
import pytest

from tests.rules.building import N1, N2, N3, THREE, candidate, compacted, follower, leader, log_of
from trio_raft._errors import Contradiction
from trio_raft._rules.state import IllegalTransition, RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import Incarnation, ServerId

TERM = 5


def asking_for_pre_votes() -> RaftState:
    state = follower(log_of(1), term=TERM)
    state.enter(Term(TERM), Role.CANDIDATE)
    return state


def in_role(role: Role) -> RaftState:
    make = {Role.FOLLOWER: follower, Role.CANDIDATE: candidate, Role.LEADER: leader}[role]
    return make(log_of(1), term=TERM)


LEGAL = {
    (Role.FOLLOWER, Role.FOLLOWER): {0, 1, 2, 50},
    (Role.FOLLOWER, Role.CANDIDATE): {0, 1},
    (Role.CANDIDATE, Role.FOLLOWER): {0, 1, 2, 50},
    (Role.CANDIDATE, Role.CANDIDATE): {0, 1},
    (Role.CANDIDATE, Role.LEADER): {0},
    (Role.LEADER, Role.FOLLOWER): {0, 1, 2, 50},
}


def facts(state: RaftState) -> tuple[object, ...]:
    return (
        state.current_term,
        state.role,
        state.voted_for,
        state.leader,
        state.started_election,
        state.last_led_term,
    )


@pytest.mark.parametrize("steps", [-5, -1, 0, 1, 2, 50])
@pytest.mark.parametrize("target", Role)
@pytest.mark.parametrize("source", Role)
def test_enter_each_cell_of_the_table(source: Role, target: Role, steps: int) -> None:
    """Every legal transition is made, every other one raises and changes nothing, and no term falls (E8)."""
    state = in_role(source)
    before = facts(state)
    if steps in LEGAL.get((source, target), set()):
        state.enter(Term(TERM + steps), target)
        assert (state.current_term, state.role) == (TERM + steps, target)
    else:
        with pytest.raises(IllegalTransition):
            state.enter(Term(TERM + steps), target)
        assert facts(state) == before


def test_enter_higher_term_clears_vote_and_leader() -> None:
    """A higher term clears the vote and the known leader (E1)."""
    state = follower(log_of(1), term=TERM)
    state.record_vote(N2)
    state.follow(N2)
    state.enter(Term(TERM + 1), Role.FOLLOWER)
    assert (state.voted_for, state.leader) == (None, None)


@pytest.mark.parametrize("through", [Role.FOLLOWER, Role.CANDIDATE])
def test_enter_same_term_keeps_the_vote(through: Role) -> None:
    """A change of role within a term keeps the vote (E1)."""
    state = follower(log_of(1), term=TERM)
    state.record_vote(N2)
    state.enter(Term(TERM), through)
    state.enter(Term(TERM), Role.FOLLOWER)
    assert state.voted_for == N2


def test_enter_candidate_of_same_term_forgets_the_leader() -> None:
    """A server that begins to request pre-votes forgets its leader and keeps term and vote (E6, E8)."""
    state = follower(log_of(1), term=TERM)
    state.follow(N2)
    state.enter(Term(TERM), Role.CANDIDATE)
    assert facts(state) == (TERM, Role.CANDIDATE, None, None, False, 0)


def test_enter_candidate_of_next_term_votes_for_itself() -> None:
    """A candidate that starts an election increments its term and votes for itself."""
    state = asking_for_pre_votes()
    state.enter(Term(TERM + 1), Role.CANDIDATE)
    assert facts(state) == (TERM + 1, Role.CANDIDATE, N1, None, True, 0)


def test_enter_candidate_again_keeps_the_election() -> None:
    """Another round in the same term keeps the candidate's election and vote."""
    state = candidate(log_of(1), term=TERM)
    state.enter(Term(TERM), Role.CANDIDATE)
    assert facts(state) == (TERM, Role.CANDIDATE, N1, None, True, 0)


def test_enter_leader() -> None:
    """A candidate leads the term of the election that it started."""
    assert facts(leader(log_of(1), term=TERM)) == (TERM, Role.LEADER, N1, N1, False, TERM)


def test_enter_leader_not_with_a_vote_from_before_a_restart() -> None:
    """A restarted server that finds its own vote for a term cannot lead that term."""
    state = follower(log_of(1), term=TERM)
    state.voted_for = N1
    state.enter(Term(TERM), Role.CANDIDATE)
    with pytest.raises(IllegalTransition, match="started no election"):
        state.enter(Term(TERM), Role.LEADER)


def test_enter_leader_never_twice_in_one_term() -> None:
    """A leader that stepped down cannot lead the same term again."""
    state = leader(log_of(1), term=TERM)
    state.enter(Term(TERM), Role.FOLLOWER)
    assert facts(state) == (TERM, Role.FOLLOWER, N1, None, False, TERM)
    state.enter(Term(TERM), Role.CANDIDATE)
    with pytest.raises(IllegalTransition, match="started no election"):
        state.enter(Term(TERM), Role.LEADER)
    state.started_election = True
    with pytest.raises(IllegalTransition, match="n1 already led"):
        state.enter(Term(TERM), Role.LEADER)


def test_enter_leader_not_with_a_vote_for_another() -> None:
    """A candidate whose vote went to another server cannot become leader."""
    state = candidate(log_of(1), term=TERM)
    state.voted_for = N2
    with pytest.raises(IllegalTransition, match="its vote is n2"):
        state.enter(Term(TERM), Role.LEADER)


@pytest.mark.parametrize("learners", [(), (N1,)])
def test_enter_candidate_only_as_a_voter(learners: tuple[ServerId, ...]) -> None:
    """A server that is no voter, and has refused no candidate, may not become a candidate (E7)."""
    state = follower(log_of(1), term=TERM, configuration=Configuration((N2, N3), learners))
    assert not state.may_campaign
    for term in (TERM, TERM + 1):
        with pytest.raises(IllegalTransition, match="not a voter"):
            state.enter(Term(term), Role.CANDIDATE)
    state.configuration = THREE
    state.enter(Term(TERM), Role.CANDIDATE)
    assert state.may_campaign


@pytest.mark.parametrize(("commit_index", "may_campaign"), [(0, True), (1, True), (2, False)])
def test_may_campaign_until_its_removal_is_committed(commit_index: int, may_campaign: bool) -> None:
    """A voter of the previous configuration campaigns, whether or not the commit index has reached that one (E7)."""
    state = follower(log_of(1, 1), term=TERM, configuration=Configuration((N2, N3)))
    state.append_configuration(Configuration((N1, N2, N3), index=LogIndex(1)))
    state.append_configuration(Configuration((N2, N3), index=LogIndex(2)))
    state.raise_commit(LogIndex(commit_index))
    assert state.may_campaign == may_campaign


@pytest.mark.parametrize(
    ("configuration", "may_campaign"),
    [
        (Configuration((N2, N3), (N1,)), True),
        (Configuration((N2, N3)), False),
        (Configuration((N1, N2, N3), incarnations={N1: Incarnation("its lost directory")}), False),
    ],
)
def test_may_campaign_after_a_refusal(configuration: Configuration, may_campaign: bool) -> None:
    """A refusal lets a member campaign until it hears a leader, but no server that its log does not name (E7, M6)."""
    state = follower(log_of(1), term=TERM, configuration=configuration)
    state.record_refusal()
    assert state.may_campaign == may_campaign
    state.follow(N2)
    assert not state.may_campaign


def test_a_learner_that_has_led_campaigns_no_more() -> None:
    """It has offered its log, so its refusal is settled (E7)."""
    state = follower(log_of(1), term=TERM, configuration=Configuration((N2, N3), (N1,)))
    state.record_refusal()
    for role in Role.CANDIDATE, Role.LEADER, Role.FOLLOWER:
        state.enter(Term(TERM + 1), role)
    assert not state.may_campaign


def test_record_vote_once_per_term() -> None:
    """A server votes for one candidate per term, and may repeat that vote (E1)."""
    state = follower(log_of(1), term=TERM)
    state.record_vote(N2)
    state.record_vote(N2)
    with pytest.raises(AssertionError, match="cannot give it to n3"):
        state.record_vote(N3)
    assert state.voted_for == N2


@pytest.mark.parametrize("make", [asking_for_pre_votes, lambda: in_role(Role.LEADER)])
def test_record_vote_only_as_follower(make: Callable[..., RaftState]) -> None:
    """A candidate or leader cannot vote for another server."""
    with pytest.raises(AssertionError, match="cannot give it"):
        make().record_vote(N2)


def test_follow_one_leader_per_term() -> None:
    """A second leader in one term raises, even if the server had given up the first one (paper 5.2)."""
    state = follower(log_of(1), term=TERM)
    state.follow(N2)
    state.follow(N2)
    state.enter(Term(TERM), Role.CANDIDATE)
    state.enter(Term(TERM), Role.FOLLOWER)
    assert state.leader is None
    with pytest.raises(Contradiction, match="leads term 5, but the leader of that term is n2"):
        state.follow(N3)
    state.follow(N2)
    assert state.leader == N2


def test_follow_not_after_leading() -> None:
    """A server that led a term cannot follow another leader of that term."""
    state = leader(log_of(1), term=TERM)
    with pytest.raises(AssertionError, match="cannot follow"):
        state.follow(N2)
    state.enter(Term(TERM), Role.FOLLOWER)
    with pytest.raises(Contradiction, match="the leader of that term is n1"):
        state.follow(N2)
    with pytest.raises(AssertionError, match="cannot follow n1"):
        state.follow(N1)


@pytest.mark.parametrize(("index", "legal"), [(1, False), (2, True), (3, True), (4, False)])
def test_raise_commit_within_the_log(index: int, legal: bool) -> None:
    """A commit index that would fall or pass the end of the log raises."""
    state = follower(log_of(1, 1, 1), term=TERM)
    state.raise_commit(LogIndex(2))
    if legal:
        state.raise_commit(LogIndex(index))
    else:
        with pytest.raises(AssertionError, match="commit index cannot go from 2"):
            state.raise_commit(LogIndex(index))
    assert state.commit_index == (index if legal else 2)


@pytest.mark.parametrize(("given", "expected"), [(0, 2), (1, 2), (3, 3)])
def test_commit_index_is_never_below_the_base(given: int, expected: int) -> None:
    """After a restart the commit index is at least the log's base (N3)."""
    log = compacted(log_of(1, 1, 1), up_to=2)
    state = RaftState(node_id=N1, log=log, configuration=THREE, commit_index=LogIndex(given))
    assert (state.commit_index, state.last_applied) == (expected, 0)


@pytest.mark.parametrize(("index", "legal"), [(1, False), (2, True), (3, True), (4, False)])
def test_restored_stays_between_last_applied_and_commit_index(index: int, legal: bool) -> None:
    """last_applied after a restore is never below its old value and never above the commit index (N3)."""
    state = follower(compacted(log_of(1, 1, 1, 1), up_to=3), term=TERM)
    state.last_applied = LogIndex(2)
    if legal:
        state.restored(LogIndex(index))
    else:
        with pytest.raises(AssertionError, match="cannot be restored to"):
            state.restored(LogIndex(index))
    assert state.last_applied == (index if legal else 2)


def test_newest_configuration_that_names_this_server() -> None:
    """A leader that removes itself, or whose place was given away, goes by the configuration before (M4, M6)."""
    mine, other = {N1: Incarnation("a")}, {N1: Incarnation("b")}
    state = attrs.evolve(follower(log_of(1, 1, 1), term=1), incarnation=Incarnation("a"), last_applied=LogIndex(0))
    for index, configuration, expected in [
        (1, Configuration((N1, N2), incarnations=mine), 1),
        (2, Configuration((N1, N2), incarnations=other), 1),
        (3, Configuration((N2, N3)), 1),
    ]:
        state.append_configuration(attrs.evolve(configuration, index=LogIndex(index)))
        assert state.named_at == expected
