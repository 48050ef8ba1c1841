"""This module has the rules of RequestVote, by which servers elect a leader (Figure 2; paper 5.2 and 5.4.1).

A candidate requests votes (``make``), a voter decides (``decide``), and the candidate counts (``Tally``).

The same message with ``pre_vote`` set is the Pre-Vote of the dissertation (9.6): "would you vote for me in the next
term?"  A candidate increments its term only after a majority said yes.  Without that, a server that is cut off would
raise its term at every timeout, and on its return that term would depose a healthy leader (E8).

Pre-Vote alone is not enough: a server that has lost only its link to the leader may have a log that the others would
vote for.  So voters are *sticky*: while they hear a leader, they refuse everybody else (paper 6, dissertation 4.2.3).

A voter decides::

                                   pre-vote                      vote
    bootstrap not finished,
    or it lost data (R6)           refused                       refused, term ignored
    sticky: it hears a leader,     refused                       refused, term ignored (paper 6, E8)
      or may have before a restart
      and the leader asked the     -                             as below: the leader itself wants to be replaced
      candidate to take over,                                      (dissertation 3.10, T2)
      term = current_term + 1
    term < current_term            refused                       refused
    term = current_term            refused: term has begun       by voted_for and log
    term > current_term            by log                        term adopted, then by log
    what a yes changes             nothing (E6)                  voted_for, durable before the reply (E2)
    what a no by log changes       a learner may campaign (E7)   the same

Every reply carries the voter's term, and a candidate with a lower term adopts it.  This also resolves a long log with
a low term against a short log with a high term (E5): the short log's requests lose by log; the long log's first
request loses by term, and the next one, with the adopted term, wins.

House rule: ``decide`` changes nothing.  Its caller adopts the term, records the vote and makes both durable.  It
records a refusal by log in memory only: after a restart, the candidate asks again.
"""

import attrs

from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import Term
from trio_raft._types.messages import RequestVote, RequestVoteReply, ServerId

# ---------------------------------------------------------------------------------------------- make


def make(state: RaftState, *, pre_vote: bool, transfer: bool = False) -> RequestVote:
    """The request of a candidate: "Send RequestVote RPCs to all other servers" (Figure 2, Candidates).

    A vote is for ``current_term``, a pre-vote for the term after it.  ``transfer``: the leader of the term before asked
    this server to take over.

    Raises AssertionError unless this server is a candidate, may campaign (E7) and, for a vote, has started an election
    in this term.
    """
    if state.role is not Role.CANDIDATE or not state.may_campaign or not (pre_vote or state.started_election):
        kind = "pre-vote" if pre_vote else "vote"
        raise AssertionError(
            f"{state.node_id}, {state.role.value} of term {state.current_term}, must not ask for a {kind}"
        )
    return RequestVote(
        term=Term(state.current_term + 1) if pre_vote else state.current_term,
        candidate=state.node_id,
        last_log_index=state.log.last_index,
        last_log_term=state.log.last_term,
        pre_vote=pre_vote,
        transfer=transfer,
    )


# ---------------------------------------------------------------------------------------------- decide


@attrs.frozen
class VoteDecision:
    """A decision says how a voter answers one request, and what its caller must change before it replies."""

    granted: bool
    adopt_term: Term | None
    """The higher term to enter as a follower before the vote is recorded, granted or not; None if there is none."""
    reason: str
    """Why the vote was refused, for people to read ("it" is the voter); empty if it was granted."""
    by_log: bool = attrs.field(default=False, eq=False)
    """Was the vote refused because the voter's log is newer?  Then ``reason`` says so too."""


def decide(
    state: RaftState, request: RequestVote, *, sticky: bool, ready: bool, lost_data: bool = False
) -> VoteDecision:
    """Grant or refuse a vote, by the table at the top of this module.

    Figure 2: "Reply false if term < currentTerm.  If votedFor is null or candidateId, and candidate's log is at least
    as up-to-date as receiver's log, grant vote."

    ``sticky``: this server is the leader, or heard from one within the heartbeat timeout, or may have done so before a
    restart (E12).  Then "it does not update its term or grant its vote" (paper 6), unless that leader has asked the
    candidate to take over.  ``ready``: this server has finished bootstrap.  ``lost_data``: its log lacks entries that
    it had acknowledged, so a comparison with it proves nothing (R6).

    The voter does not look at its own membership: it may have been promoted without knowing that yet (E7).
    """
    if not ready:
        return VoteDecision(False, None, "it has not finished bootstrap")
    if lost_data:
        return VoteDecision(False, None, "it lost entries that it had acknowledged, and a leader must repair it first")
    if sticky and not _replaces_leader(state, request):
        if state.leader is None:
            return VoteDecision(False, None, "it has just started, or has just lost a leader that may still be alive")
        return VoteDecision(False, None, f"it hears a leader in term {state.current_term}")
    if request.term < state.current_term:
        return VoteDecision(False, None, f"term {request.term} is over, it is in term {state.current_term}")
    newer = request.term > state.current_term
    if not newer and request.pre_vote:
        return VoteDecision(False, None, f"it is in term {state.current_term} already")
    if not newer and (reason := _vote_objection(state, request.candidate)):
        return VoteDecision(False, None, reason)
    reason = _log_objection(state, request)
    adopt_term = request.term if newer and not request.pre_vote else None
    return VoteDecision(not reason, adopt_term, reason, by_log=bool(reason))


def _replaces_leader(state: RaftState, request: RequestVote) -> bool:
    """Did the leader of this server's term ask the candidate to take over?

    Only in exactly the next term: a later one shows that the request is not about this leader (T2).
    """
    return request.transfer and not request.pre_vote and request.term == state.current_term + 1


def _vote_objection(state: RaftState, candidate: ServerId) -> str:
    """Why ``voted_for`` or the role forbids a vote in ``current_term``; empty if neither does."""
    if state.voted_for not in (None, candidate):
        return f"it voted for {state.voted_for} in term {state.current_term}"
    # A candidate that is still requesting pre-votes may not have voted in this term.  It keeps that vote, since it is
    # about to start an election itself.
    return "" if state.role is Role.FOLLOWER else f"it is a {state.role.value} itself"


def _log_objection(state: RaftState, request: RequestVote) -> str:
    """Why the candidate's log is not "at least as up-to-date" as this server's; empty if it is (paper 5.4.1, E3).

    "If the logs have last entries with different terms, then the log with the later term is more up-to-date.  If the
    logs end with the same term, then whichever log is longer is more up-to-date."  Leader Completeness depends on it.
    It is also checked when a vote is repeated (E1): this server's log may have grown since.
    """
    own = (state.log.last_term, state.log.last_index)
    theirs = (request.last_log_term, request.last_log_index)
    if theirs >= own:
        return ""
    return f"its log ends at index {own[1]} of term {own[0]}, the candidate's at {theirs[1]} of term {theirs[0]}"


def reply(state: RaftState, request: RequestVote, decision: VoteDecision) -> RequestVoteReply:
    """The reply to a request, after the caller has carried out the decision.

    Raises AssertionError if the reply would grant a vote that ``state`` does not record.
    """
    if decision.granted and not request.pre_vote:
        elsewhere = state.current_term == request.term and state.voted_for != request.candidate
        if elsewhere or state.current_term < request.term:
            raise AssertionError(
                f"{state.node_id} in term {state.current_term} has not recorded the vote for "
                f"{request.candidate} in term {request.term}"
            )
    return RequestVoteReply(
        term=state.current_term,
        granted=decision.granted,
        pre_vote=request.pre_vote,
        requested_term=request.term,
        reason=decision.reason,
    )


# ---------------------------------------------------------------------------------------------- count


class Tally:
    """A tally counts one round's votes: "votes received from majority of servers: become leader" (Figure 2).

    Votes are a set of voters, not a counter, so a repeated reply counts once (E4).
    """

    def __init__(self, configuration: Configuration, *, term: Term, pre_vote: bool, own: ServerId) -> None:
        """Start counting votes for ``term``.  ``own`` is the candidate, whose own vote counts if it is a voter."""
        self.configuration = configuration
        self.term = term
        self.pre_vote = pre_vote
        self.votes = {own} if configuration.is_voter(own) else set[ServerId]()
        self.refusals: dict[ServerId, str] = {}
        """The voters that refused, each with its reason, for people to read."""

    def count(self, voter: ServerId, reply: RequestVoteReply) -> None:
        """Count a reply.  Replies from another round or from a non-voter change nothing.

        A voter's first vote is final.  A refused pre-vote may be granted later in the round, since a pre-vote is no
        promise.  The caller adopts a higher term in the reply; here only ``granted`` counts (E4).
        """
        of_this_round = reply.requested_term == self.term and reply.pre_vote == self.pre_vote
        counted = voter in self.votes or (voter in self.refusals and not self.pre_vote)
        if not of_this_round or counted or not self.configuration.is_voter(voter):
            return
        if reply.granted:
            self.votes.add(voter)
            self.refusals.pop(voter, None)
        else:
            self.refusals[voter] = reply.reason

    @property
    def won(self) -> bool:
        """True if a majority voted for the candidate."""
        return self.configuration.is_quorum(self.votes)

    def __str__(self) -> str:
        """The votes received and needed.  A joint configuration needs a majority of the old voters, too."""
        counts = [(len(each) // 2 + 1, len(self.votes & {*each})) for each in self.configuration.voter_sets]
        (needed, received), *of_old_voters = counts
        votes = "vote" if needed == 1 else "votes"
        text = f"the election for term {self.term} needs {needed} {votes}, and this node has {received}"
        for needed, received in of_old_voters:
            text += f"; it also needs {needed} from the old voters, and has {received}"
        return text
