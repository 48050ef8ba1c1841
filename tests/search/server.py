"""One server: as a value that the search can store and compare (``Server``), and while it acts (``Running``).

``Running`` is the model's ``_server/raft/core/server.py``, without time, tasks and disks: every write is durable at
once.
"""

from operator import attrgetter
from typing import NamedTuple

import attrs

from tests.search.memo import memoized
from trio_raft._rules import append_entries, commit, reads, request_vote
from trio_raft._rules.log import Log
from trio_raft._rules.progress import Progress
from trio_raft._rules.state import RaftState, Role
from trio_raft._types.configuration import Configuration, decode_configuration, encode_configuration
from trio_raft._types.entry import EntryKind, make_entry

PLENTY = 1 << 20
"""Bytes: more than any log here has."""

FOUNDED = Configuration(("n1",), incarnations={"n1": "first disk"})
"""The configuration before the first entry.  The others have joined n1, so only their logs make them members."""


class Slot(NamedTuple):
    """An entry of a log.  No rule tells a command from a no-op."""

    term: int
    configuration: bytes = b""

    @memoized
    def entry_at(self, index):
        kind = EntryKind.CONFIGURATION if self.configuration else EntryKind.NO_OP
        return make_entry(index=index, term=self.term, kind=kind, data=self.configuration)


class Follower(NamedTuple):
    """What a leader knows about another member."""

    id: str
    incarnation: str
    next_index: int
    match_index: int


@attrs.frozen(eq=False)
class Server:
    """Make it with ``server_with``: then equal servers are one object, and hash and compare as fast as pointers."""

    id: str
    incarnation: str = "first disk"
    term: int = 0
    voted_for: str | None = None
    log: tuple[Slot, ...] = ()
    # A restart loses the rest.
    commit_index: int = 0
    role: Role = Role.FOLLOWER
    refused_candidate: bool = False
    votes: frozenset[str] = frozenset()
    followers: tuple[Follower, ...] = ()

    def restarted(self):
        """The log store has dropped the commit index, as ``SaveVote`` allows."""
        return server_with(self.id, self.incarnation, self.term, self.voted_for, self.log)

    def wiped(self):
        return server_with(self.id, "new disk")

    @property
    @memoized
    def may_campaign(self):
        return Running(self).state.may_campaign

    @property
    @memoized
    def configuration(self):
        return configurations_in(self.log)[-1]

    def knows(self, other):
        """Would the handshake accept that server?  It must have the data directory that this log names (M6)."""
        return self.configuration.names(other.id, other.incarnation)

    def __str__(self):
        log = ", ".join(_describe(slot.entry_at(index)) for index, slot in enumerate(self.log, start=1))
        return f"{self.id}: {self.role.value} of term {self.term}, commit index {self.commit_index}, log [{log}]"


_fields = attrgetter(*attrs.fields_dict(Server))
_unique = memoized(Server)


def server_with(*fields, **named_fields):
    return _unique(*_fields(Server(*fields, **named_fields)))


@memoized
def configurations_in(log):
    """Oldest first, as a start recovers them."""
    entries = [slot.entry_at(index) for index, slot in enumerate(log, start=1) if slot.configuration]
    return (FOUNDED, *map(decode_configuration, entries))


def _describe(entry):
    if entry.kind is not EntryKind.CONFIGURATION:
        return f"term {entry.term}"
    voter_sets = decode_configuration(entry).voter_sets
    return f"term {entry.term} voters " + " and ".join("+".join(voters) for voters in voter_sets)


class Running:
    """A server during one step.  Its methods change it, and ``frozen`` returns the new value."""

    def __init__(self, server):
        log = Log(memory_bytes=PLENTY)
        for index, slot in enumerate(server.log, start=1):
            log.append(slot.entry_at(index))
        *earlier, latest = configurations_in(server.log)
        self.state = RaftState(
            node_id=server.id,
            incarnation=server.incarnation,
            current_term=server.term,
            voted_for=server.voted_for,
            log=log,
            configuration=latest,
            earlier_configurations=earlier,
            commit_index=server.commit_index,
            role=server.role,
        )
        self.state.started_election = server.role is Role.CANDIDATE
        self.state.refused_candidate = server.refused_candidate
        self.votes = server.votes
        self.progress = {
            (each.id, each.incarnation): Progress(next_index=each.next_index, match_index=each.match_index)
            for each in server.followers
        }

    def frozen(self):
        state = self.state
        entries = map(state.log.entry, range(1, state.log.last_index + 1))
        log = tuple(Slot(entry.term, bytes(entry.data)) for entry in entries)
        assert state.configuration == configurations_in(log)[-1], "the last configuration in the log is in force (M3)"
        followers = [Follower(*member, each.next_index, each.match_index) for member, each in self.progress.items()]
        return server_with(
            state.node_id,
            state.incarnation,
            term=state.current_term,
            voted_for=state.voted_for,
            log=log,
            commit_index=state.commit_index,
            role=state.role,
            # What cannot matter any more is left out, so that more servers are equal.
            refused_candidate=state.refused_candidate and not state.may_be_voter,
            votes=self.votes if state.role is Role.CANDIDATE else frozenset(),
            followers=tuple(followers) if state.role is Role.LEADER else (),
        )

    # ------------------------------------------------------------------------------------------ elections

    def campaign(self):
        self.state.enter(self.state.current_term + 1, Role.CANDIDATE)
        self.votes = frozenset()
        self._lead_if_won(self._tally())

    def answer_vote(self, request):
        state = self.state
        decision = request_vote.decide(state, request, sticky=False, ready=True)
        if decision.adopt_term is not None:
            state.enter(decision.adopt_term, Role.FOLLOWER)
        if decision.by_log:
            state.record_refusal()
        if decision.granted and not request.pre_vote:
            state.record_vote(request.candidate)
        return request_vote.reply(state, request, decision)

    def count_vote(self, voter, reply):
        if not self._yields_to(reply):
            tally = self._tally()
            tally.count(voter.id, reply)
            self._lead_if_won(tally)

    def _tally(self):
        state = self.state
        tally = request_vote.Tally(state.configuration, term=state.current_term, pre_vote=False, own=state.node_id)
        tally.votes |= self.votes
        return tally

    def _lead_if_won(self, tally):
        self.votes = frozenset(tally.votes)
        if tally.won:
            self.state.enter(self.state.current_term, Role.LEADER)
            self._follow_configuration()
            self.append()

    def _yields_to(self, reply):
        is_later = reply.term > self.state.current_term
        if is_later:
            self.state.enter(reply.term, Role.FOLLOWER)
        return is_later

    # ------------------------------------------------------------------------------------------ reads

    def answers_at_once(self, asker):
        """Would this leader give its commit index as the read index, without a round?"""
        state = self.state
        progress = {member: each for (member, _), each in self.progress.items()}.get(asker.id)
        serves_reads = state.commit_index >= state.log.first_of_term(state.log.last_index)
        return serves_reads and progress is not None and reads.is_confirmed_by(state, asker, progress)

    # ------------------------------------------------------------------------------------------ replication

    def append(self, configuration=b""):
        log = self.state.log
        log.append(Slot(self.state.current_term, configuration).entry_at(log.last_index + 1))
        self._advance_commit()

    def append_configuration(self, configuration):
        configuration = attrs.evolve(configuration, index=self.state.log.last_index + 1)
        self.state.append_configuration(configuration)
        self._follow_configuration()
        self.append(encode_configuration(configuration))

    def append_request(self, follower):
        """One entry at a time, so that a follower can end up with any part of the log."""
        progress = self.progress[follower.id, follower.incarnation]
        return append_entries.make(self.state, progress, term=self.state.current_term, max_entries=1, max_bytes=PLENTY)

    def answer_append(self, request):
        state = self.state
        if request.term < state.current_term:
            return append_entries.reject_stale_term(state)
        state.enter(request.term, Role.FOLLOWER)
        state.follow(request.leader)
        return append_entries.answer(state, request).reply

    def note_append_reply(self, follower, request, reply):
        if not self._yields_to(reply):
            outcome = append_entries.handle_reply(
                self.state,
                self.progress[follower.id, follower.incarnation],
                prev_log_index=request.prev_log_index,
                last_index=request.prev_log_index + len(request.entries),
                reply=reply,
            )
            assert outcome is not append_entries.ReplyOutcome.LOST_DATA, (
                "a follower keeps what it has acknowledged (R6)"
            )
            self._advance_commit()

    def _follow_configuration(self):
        state = self.state
        others = [member for member in state.configuration.incarnations.items() if member[0] != state.node_id]
        next_index = state.log.last_index + 1
        self.progress = {member: self.progress.get(member, Progress(next_index=next_index)) for member in others}

    def _advance_commit(self):
        state = self.state
        matches = {member: progress.match_index for (member, _), progress in self.progress.items()}
        state.raise_commit(commit.new_commit_index(state, matches | {state.node_id: state.log.last_index}))
