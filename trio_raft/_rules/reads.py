"""This module has the rules that make a read linearizable without a log entry (paper 8, dissertation 6.4).

A leader may have been deposed without knowing it, and its answer to a read would then be stale.  So it "must check
whether it has been deposed before processing a read-only request", by "having the leader exchange heartbeat messages
with a majority of the cluster" (paper 8).  The heartbeats must be sent *after* the read arrived.  Numbered rounds
guarantee that::

    read A arrives:  round 7 --.
    read B arrives:  round 7 --+-- heartbeats with 7 are sent --- a majority acknowledges 7: answer A and B
    read C arrives after the first heartbeat with 7 was sent:  round 8, sent with the next heartbeats

Any number of reads share a round.  A round is closed to new reads when its first heartbeat is sent.  The caller notes
the commit index when a read arrives (the dissertation's *readIndex*) and answers the read after its round is
confirmed and the state machine has applied up to that index.

The same rounds travel in the smaller ``Confirm``, which goes only to a majority (``_server/raft/reads/confirming.py``).

A follower's read may need no round.  The follower states its term in its request, which it makes after the read began.
That is all that its acknowledgement of a round would show.  If the two are a majority, no later leader had been elected
when the read began, however long the request has travelled (``term_to_state``, ``is_confirmed_by``).

The leader must first have committed an entry of its own term: until then it may not know all committed entries (paper
8).  The caller checks this before it calls ``join`` (Q3).

House rule: acknowledged rounds only rise, for each server, so late and repeated acknowledgements are harmless.
"""

from typing import NamedTuple

from trio_raft._rules.progress import Progress
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import Term
from trio_raft._types.messages import Incarnation, ServerId


class BadRound(ValueError):
    """A peer acknowledged a heartbeat round that does not exist yet.  Counting it would wrongly confirm later reads."""


class ReadRounds:
    """This class numbers the heartbeat rounds of one leadership, and finds which a majority has acknowledged."""

    __slots__ = ("_acknowledged", "_sent", "current")

    def __init__(self) -> None:
        self.current = 0
        """The round that the next heartbeat carries; 0 before the first read."""
        self._sent = True
        """True once a heartbeat with ``current`` was sent.  Round 0 counts as sent, since it confirms nothing."""
        self._acknowledged: dict[ServerId, int] = {}

    @property
    def next_unsent(self) -> int:
        """The first heartbeat round that has not been sent yet.  No earlier round can confirm a new read (Q4)."""
        return self.current + 1 if self._sent else self.current

    def join(self) -> int:
        """Register a new read, and return the number of the heartbeat round that will confirm it."""
        self.current, self._sent = self.next_unsent, False
        return self.current

    def sent(self) -> int:
        """Record that a heartbeat is being sent, and return its round number.  Later reads need the next round."""
        self._sent = True
        return self.current

    def acknowledge(self, server: ServerId, round_number: int) -> None:
        """Record that a server acknowledged a round.  Raises BadRound if the round does not exist yet."""
        if round_number > self.current:
            raise BadRound(f"{server} acknowledged round {round_number}, but the newest is {self.current}")
        if round_number > self._acknowledged.get(server, 0):
            self._acknowledged[server] = round_number

    def has_acknowledged(self, server: ServerId, round_number: int) -> bool:
        """True if the server acknowledged this round, or a later one."""
        return self._acknowledged.get(server, 0) >= round_number

    def forget(self, server: ServerId) -> None:
        """Forget the acknowledgements of a server that left or lost its data: they must not count for its successor."""
        self._acknowledged.pop(server, None)

    def confirmed(self, configuration: Configuration, own: ServerId) -> int:
        """The highest round that a majority acknowledged.  The leader, ``own``, acknowledges every round."""
        return configuration.quorum_value({**self._acknowledged, own: self.current}) or 0


class Asker(NamedTuple):
    """A member that asks the leader for a read index.

    Its request may confirm the leadership in place of heartbeats.
    """

    id: ServerId
    incarnation: Incarnation
    term: Term
    """The asking member's term, taken after its reads began; 0 if it may not vote (``term_to_state``)."""


def term_to_state(state: RaftState, *, may_vote: bool) -> Term:
    """Return the term to send in a read index request; 0, which confirms no leader, if this server may not vote.

    A server that may not vote may have forgotten a vote in a later term (R6).  A new leader does not know that yet.
    """
    return state.current_term if may_vote else Term(0)


def is_confirmed_by(state: RaftState, asker: Asker, progress: Progress) -> bool:
    """Does a read index request prove that no later leader had been elected when the asker's reads began (Q4)?

    The leader's configuration decides, as for a round (M2).  The asker's own does not matter.
    """
    return (
        state.role is Role.LEADER
        and asker.term == state.current_term
        and state.configuration.names(asker.id, asker.incarnation)
        and progress.counts_for_quorum
        and state.configuration.is_quorum({state.node_id, asker.id})
    )
