"""This module holds one server's state (Figure 2), and allows only the legal changes of its role (Figure 4).

::

    from \\ to     FOLLOWER          CANDIDATE                                  LEADER

    FOLLOWER      same or higher    same term: request pre-votes               never
                  term              next term: start an election at once
                                    (leadership transfer)

    CANDIDATE     same or higher    same term: request pre-votes again         same term: it won the election
                  term              next term: start an election               that it started in this term

    LEADER        same or higher    never                                      never
                  term

A candidate first requests *pre-votes* (dissertation 9.6); its term stays the same.  After a majority of pre-votes it
starts the election: it "increments its current term" and "votes for itself" (paper 5.2, E8).

Some fields are not in Figure 2.  They protect Election Safety: "at most one leader can be elected in a given term"
(Figure 3).  With ``started_election`` and ``last_led_term``, a server cannot lead a term twice, also when it restarts
and finds its own vote on disk.  ``_term_leader`` remembers the leader of the current term after its heartbeats have
stopped, so that ``follow`` notices a second one.

House rule: only ``enter`` assigns term and role.  An illegal transition is a bug of this package: it raises
``IllegalTransition``, changes nothing, and the node stops.
"""

import enum

import attrs

from trio_raft._errors import Contradiction
from trio_raft._rules.log import Log
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import Incarnation, ServerId

HIGHEST_JUMP = Term(1 << 62)
"""The term up to which a message may raise a server's term by any amount.  Above it, ``NEXT_TERMS`` is the limit.

A term has 63 bits and grows by one per election.  The limit keeps one wrong number from using up the terms of all
future elections (A5).
"""

NEXT_TERMS = 1 << 32
"""The most by which one message may raise the term, if the new term is above ``HIGHEST_JUMP``."""


class Role(enum.Enum):
    """A server has one of the three roles of Figure 4."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class IllegalTransition(AssertionError):
    """Raised for a change of role or term that Raft forbids."""


class _Step(enum.Enum):
    """A step says by how much a transition changes the term, so that a table can list the legal ones."""

    LOWER = enum.auto()
    SAME = enum.auto()
    NEXT = enum.auto()
    HIGHER = enum.auto()

    @classmethod
    def between(cls, current: Term, new: Term) -> "_Step":
        if new < current:
            return cls.LOWER
        return (cls.SAME, cls.NEXT)[new - current] if new - current < 2 else cls.HIGHER


_SAME_OR_HIGHER = frozenset({_Step.SAME, _Step.NEXT, _Step.HIGHER})

_TRANSITIONS: dict[tuple[Role, Role], frozenset[_Step]] = {
    (Role.FOLLOWER, Role.FOLLOWER): _SAME_OR_HIGHER,
    (Role.FOLLOWER, Role.CANDIDATE): frozenset({_Step.SAME, _Step.NEXT}),
    (Role.CANDIDATE, Role.FOLLOWER): _SAME_OR_HIGHER,
    (Role.CANDIDATE, Role.CANDIDATE): frozenset({_Step.SAME, _Step.NEXT}),
    (Role.CANDIDATE, Role.LEADER): frozenset({_Step.SAME}),
    (Role.LEADER, Role.FOLLOWER): _SAME_OR_HIGHER,
}


@attrs.define(eq=False, kw_only=True)
class RaftState:
    """This class holds what the rules know of this server.  Read its fields freely; change them by its methods."""

    node_id: ServerId
    log: Log
    configuration: Configuration
    """The latest configuration in the log, "regardless of whether the entry is committed" (paper 6)."""
    earlier_configurations: list[Configuration] = attrs.field(factory=list[Configuration])
    """The configurations before the latest, oldest first, as far back as a truncation or a snapshot may need them."""
    incarnation: Incarnation = Incarnation("")
    """Identifies this server's data directory."""
    current_term: Term = Term(0)
    """Latest term that this server has seen.  It never falls."""
    voted_for: ServerId | None = None
    """Candidate that received this server's vote in ``current_term``.  Only a higher term clears it (E1)."""
    role: Role = Role.FOLLOWER
    leader: ServerId | None = None
    """Leader of ``current_term``; None if this server knows none.  A candidate never knows one."""
    commit_index: LogIndex = LogIndex(0)
    """Index of the highest log entry known to be committed.  Never below the log's base."""
    last_applied: LogIndex = LogIndex(0)
    """Index of the highest log entry applied to the state machine.  If it is below the log's base, the state machine
    must be restored from a snapshot before it can apply more."""
    last_led_term: Term = Term(0)
    """The latest term that this server has led."""
    started_election: bool = attrs.field(init=False, default=False)
    """The server is a candidate, and it entered ``current_term`` as one.  False while it only requests pre-votes."""
    refused_candidate: bool = attrs.field(init=False, default=False)
    """This server has refused a candidate with an older log, and has neither heard a leader nor led since (E7)."""
    _term_leader: ServerId | None = attrs.field(init=False, default=None)
    """Leader of ``current_term``, as far as this server ever knew.  Only a higher term clears it."""

    def __attrs_post_init__(self) -> None:
        # Only committed entries are compacted (S7).
        self.commit_index = max(self.commit_index, self.log.base_index)

    def enter(self, term: Term, role: Role) -> None:
        """Change term and role as "Rules for Servers" (Figure 2) demands.

        - A higher term, in any request or response: the caller enters it as FOLLOWER (paper 5.1).
        - Election timeout: the caller enters CANDIDATE, first in the same term, for pre-votes.  Then it enters
          CANDIDATE in the next term, and the server votes for itself (paper 5.2).
        - Votes from a majority: the caller enters LEADER (paper 5.2).

        Raises IllegalTransition, and changes nothing, if the table at the top of this module forbids the transition.
        """
        self._check(term, role)
        if term > self.current_term:
            self.current_term = term
            self.voted_for = self.leader = self._term_leader = None
            self.started_election = role is Role.CANDIDATE
            if self.started_election:
                self.voted_for = self.node_id
        if role is not Role.FOLLOWER or self.role is not Role.FOLLOWER:
            self.leader = None
        if role is Role.LEADER:
            self.last_led_term = term
            self.leader = self._term_leader = self.node_id
            self.refused_candidate = False
        if role is not Role.CANDIDATE:
            self.started_election = False
        self.role = role

    def _check(self, term: Term, role: Role) -> None:
        step = _Step.between(self.current_term, term)
        if step not in _TRANSITIONS.get((self.role, role), frozenset()):
            raise self._illegal(term, role, "this transition is not allowed")
        if role is Role.CANDIDATE and not self.may_campaign:
            raise self._illegal(term, role, "it is not a voter of its latest configuration")
        if role is Role.LEADER:
            if not self.started_election or self.voted_for != self.node_id:
                raise self._illegal(term, role, f"it started no election in this term; its vote is {self.voted_for}")
            if term <= self.last_led_term or self._term_leader is not None:
                raise self._illegal(term, role, f"{self._term_leader or self.node_id} already led this term")

    def _illegal(self, term: Term, role: Role, why: str) -> IllegalTransition:
        return IllegalTransition(
            f"{self.node_id}: {self.role.value} of term {self.current_term} -> {role.value} of term {term}: {why}"
        )

    @property
    def may_campaign(self) -> bool:
        """May this server become a candidate?  A voter may, as may a learner that has refused a stale candidate (E7).

        A candidate asks a learner only if its own log makes that learner a voter.  If the learner's log is newer, the
        candidate may never win, and its log keeps it from voting for the other voters.  So the learner must offer its
        own log.  That is safe: a majority of the voters elects it, and it does not count itself.
        """
        return self.may_be_voter or (self.refused_candidate and self.is_member)

    @property
    def may_be_voter(self) -> bool:
        """Is this server a voter in its latest configuration, or in the previous one while the latest may be lost?

        "A server that is not part of its own latest configuration should still start new elections, as it might still
        be needed until the Cnew entry is committed" (dissertation 4.2.2): the others may lack that entry, and then it
        votes for none of them.  It does not count itself.

        The previous configuration is committed (M1), even if a restart has left the commit index below it.
        """
        known = [self.configuration]
        if self.configuration.index > self.commit_index:
            known += self.earlier_configurations[-1:]
        return any(each.is_voter(self.node_id) and each.names(self.node_id, self.incarnation) for each in known)

    @property
    def is_member(self) -> bool:
        """Does the latest configuration in the log name this server, with its present data directory (M6)?"""
        return self.configuration.names(self.node_id, self.incarnation)

    @property
    def named_at(self) -> LogIndex:
        """Index of the newest configuration in the log that names this server; 0 if there is none.

        A leader that removes itself is still a member until that is committed.
        """
        known = [self.configuration, *reversed(self.earlier_configurations)]
        return next((each.index for each in known if each.names(self.node_id, self.incarnation)), LogIndex(0))

    # ------------------------------------------------------------------------------------------ configurations

    def append_configuration(self, configuration: Configuration) -> None:
        """Put a configuration into force that was just appended to the log (M2)."""
        earlier = self.earlier_configurations
        earlier.append(self.configuration)
        self.configuration = configuration
        # A truncation ends above the commit index, and a snapshot is taken at the last applied entry.
        while len(earlier) > 1 and earlier[1].index <= self.last_applied:
            del earlier[0]

    def truncate_configurations(self, index: LogIndex) -> None:
        """Revert to the configuration before ``index``, after the log was truncated from there (M3)."""
        while self.configuration.index >= index:
            self.configuration = self.earlier_configurations.pop()

    def replace_configurations(self, configuration: Configuration, *, through: LogIndex) -> None:
        """Replace all configurations up to the index ``through`` with a snapshot's ``configuration`` (N6)."""
        later = [each for each in [*self.earlier_configurations, self.configuration] if each.index > through]
        *self.earlier_configurations, self.configuration = [configuration, *later]

    def configuration_at(self, index: LogIndex) -> Configuration:
        """The configuration that was in force at ``index``, which must not be below ``last_applied``."""
        if self.configuration.index <= index:
            return self.configuration
        return next(each for each in reversed(self.earlier_configurations) if each.index <= index)

    # ------------------------------------------------------------------------------------------ votes, leader, commit

    def record_vote(self, candidate: ServerId) -> None:
        """Vote for this candidate in ``current_term``; repeating the same vote is allowed.

        "Each server will vote for at most one candidate in a given term" (paper 5.2, E1).  Raises AssertionError for
        a vote for a second candidate, and if this server is not a follower.
        """
        if self.role is not Role.FOLLOWER or self.voted_for not in (None, candidate):
            raise AssertionError(
                f"{self.node_id}, {self.role.value} of term {self.current_term}, gave its vote to "
                f"{self.voted_for} and cannot give it to {candidate}"
            )
        self.voted_for = candidate

    def record_refusal(self) -> None:
        """Record that this server refused to vote for a candidate with an older log (E7)."""
        self.refused_candidate = True

    def follow(self, leader: ServerId) -> None:
        """Record the leader of ``current_term``: the sender of an AppendEntries or InstallSnapshot of this term.

        Raises Contradiction as ``check_leader`` does, and AssertionError if this server is not a follower, or is itself
        that leader.
        """
        if self.role is not Role.FOLLOWER or leader == self.node_id:
            raise AssertionError(
                f"{self.node_id}, {self.role.value} of term {self.current_term}, cannot follow {leader}"
            )
        self.check_leader(leader)
        self.leader = self._term_leader = leader
        self.refused_candidate = False

    def check_leader(self, leader: ServerId) -> None:
        """Raise Contradiction if this server knows another leader of the current term.

        "At most one leader can be elected in a given term" (Figure 3), so one of the two is wrong.
        """
        if self._term_leader not in (None, leader):
            raise Contradiction(
                leader, f"it leads term {self.current_term}, but the leader of that term is {self._term_leader}"
            )

    def check_later_term(self, term: Term, source: ServerId) -> None:
        """Raise Contradiction if ``term`` is so high that elections cannot have reached it (A5)."""
        if term > HIGHEST_JUMP and term > self.current_term + NEXT_TERMS:
            raise Contradiction(source, f"it names term {term}, but this node is in term {self.current_term}")

    def raise_commit(self, index: LogIndex) -> None:
        """Set ``commit_index``, which "increases monotonically" (Figure 2).

        Raises AssertionError if it would fall, or pass the end of the log.
        """
        if not self.commit_index <= index <= self.log.last_index:
            raise AssertionError(
                f"{self.node_id}: the commit index cannot go from {self.commit_index} to {index}; the log "
                f"ends at {self.log.last_index}"
            )
        self.commit_index = index

    def restored(self, index: LogIndex) -> None:
        """Set ``last_applied`` after the state machine was restored from a snapshot that ends at ``index``.

        Raises AssertionError if ``last_applied`` would fall, or pass ``commit_index`` (N3).
        """
        if not self.last_applied <= index <= self.commit_index:
            raise AssertionError(
                f"{self.node_id}: a state machine that applied {self.last_applied} cannot be restored to {index}; "
                f"the commit index is {self.commit_index}"
            )
        self.last_applied = index
