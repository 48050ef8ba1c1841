"""This module decides when an entry is committed (Figure 2, Rules for Servers; paper 5.3, 5.4.2).

An entry is *committed* when a majority stores it durably and it is of the leader's current term.  Entries of earlier
terms are then committed with it, never by counting replicas (R2).

Counting would be unsafe, as Figure 8 shows.  Voters compare logs by their last term first.  So even when a majority
stores an entry of an old term, a server that lacks it can still win, if its own log ends in a later term, and will then
overwrite it.  Once that majority also stores an entry of the current term, it refuses every such candidate.

An idle leader would therefore never commit what it has inherited.  That is why each leader begins with a no-op entry.
"""

from collections.abc import Mapping

from trio_raft._rules.state import RaftState
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId


def new_commit_index(state: RaftState, matches: Mapping[ServerId, LogIndex]) -> LogIndex:
    """The leader's commit index, given each voter's match index.  It is never below the present one.

    Figure 2, Leaders: "If there exists an N such that N > commitIndex, a majority of matchIndex[i] ≥ N, and
    log[N].term == currentTerm: set commitIndex = N."  The last condition is what Figure 8 is about (R2).

    ``matches`` contains the leader too, with the last entry that is durable on its own disk (dissertation 10.2.1).
    """
    reached = state.configuration.quorum_value(matches)
    if reached is None or reached <= state.commit_index:
        return state.commit_index
    return reached if state.log.term_at(reached) == state.current_term else state.commit_index
