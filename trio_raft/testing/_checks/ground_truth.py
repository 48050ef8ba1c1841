"""The true history of a run: every entry that was created, the leader of each term, and what was committed.

The leader of a term creates each of its entries once.  Here an entry is one ``Slot`` that refers to the slot before it.
So two logs with the same slot are equal up to it, as the Log Matching Property demands (paper 5.3), and comparing two
logs at an index means comparing two references.  Logs that diverged share the slots before the divergence::

    root <- 1:1 <- 2:1 <- 3:1 <- 4:3 <- 5:3        the log of n1 and n2
                             <- 4:2                the log of n3, which led term 2

House rule: nothing here is ever taken back, and the simulated servers never read it.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Protocol

import attrs

from trio_raft._calls.versions import FIRST_VERSION, switch_in
from trio_raft._server.raft.core.server import Server
from trio_raft._sqlite.storage import ADDITIONS
from trio_raft._types.configuration import Configuration, decode_configuration
from trio_raft._types.entry import Entry, EntryKind, is_evaluated, is_part, no_op_data_in, seconds_of, time_in
from trio_raft._types.lineage import Lineage
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import SaveBootstrap, StateMachine
from trio_raft.testing._checks.result_comparison import SeenResult
from trio_raft.testing._checks.violations import ViolationRecorder

Identity = tuple[ServerId, Incarnation]
"""A member's identity: its server id, and the random id of its data directory."""


@attrs.define(eq=False, repr=False)
class Slot:
    """The checker's record of one log entry, linked through ``previous`` to all entries before it."""

    index: int
    term: int
    record: bytes
    kind: EntryKind
    previous: "Slot | None"
    bytes_through: int
    """The total size in bytes of the log's records, up to and including this entry."""
    configuration: Configuration | None = None
    """The last configuration up to this entry; None for the initial configuration, which has no entry."""
    named: "frozenset[Identity]" = frozenset()
    """The members of all configurations up to this entry, except the initial configuration."""
    version: int = FIRST_VERSION
    """The cluster's ``state_version`` after this entry."""
    commands: tuple[tuple[object, object, str], ...] = ()
    """The entry's command as first applied with each command type, as (command type, command, repr).

    The repr is kept because a machine may change the object.
    """
    outcomes: tuple[SeenResult, ...] = ()
    """The first result that was seen for this entry, for each result type that state machines declare."""
    not_applied_by: str = ""
    """The first member that skipped this entry as a duplicate or refused command of a session; empty if none has."""
    stack_depth: int = 0
    """The stack depth at which this entry was last applied.  A replay uses it to allow equally deep recursion."""
    is_rejected: bool = False
    """Whether the operator has rejected this entry on any member, with ``trio-raft reject``."""

    def __str__(self) -> str:
        return f"{self.index}:{self.term}"

    @property
    def time(self) -> float:
        """The timestamp that the leader wrote into this entry, in seconds since 1970."""
        return seconds_of(time_in(self.record)) if self.record else 0.0

    @property
    def is_applied(self) -> bool:
        """Whether state machines apply this entry.  For a command in a session: whether any has applied it so far."""
        return not self.is_rejected and (self.kind is EntryKind.COMMAND or bool(self.commands))

    @property
    def is_expiry(self) -> bool:
        """Whether this entry has what a leader's call of ``expire`` has written."""
        return (
            self.kind is EntryKind.NO_OP
            and bool(self.record)
            and is_evaluated(self.record)
            and not is_part(self.record)
        )

    @property
    def is_switch(self) -> bool:
        """Whether the cluster switches to a higher ``state_version`` here, or a database adds to its tables."""
        is_addition = no_op_data_in(self.record).startswith(ADDITIONS) if self.record else False
        return is_addition or (self.previous is not None and self.version > self.previous.version)

    @property
    def is_paused(self) -> bool:
        """Whether the writes are paused after this entry."""
        return self.configuration is not None and self.configuration.paused_in >= self.version

    @property
    def configuration_index(self) -> int:
        """Index of the last configuration entry up to this one; 0 if there is none."""
        return self.configuration.index if self.configuration is not None else 0


ROOT = Slot(0, 0, b"", EntryKind.NO_OP, None, 0)
"""The placeholder entry at index 0, which precedes entry 1 in every log."""


@attrs.frozen
class Leadership:
    """The leader of a term: which server, in which of its process lifetimes, and since when."""

    node_id: str
    life: int
    since: float


@attrs.frozen
class CapturedState:
    """The snapshot that a state machine wrote."""

    machine: type[StateMachine[Any, Any]]
    """The class of the state machine.  Another class may write the same state differently."""
    state: bytes
    version: int = 1
    """The ``state_version`` that the machine had."""


CAPTURED_BYTES = 8 << 20
"""Total size of the captured states that are kept for comparisons; the oldest are dropped first."""


class ReplaceableDisk(Protocol):
    """A disk that a fault may replace."""

    replaced: bool


class GroundTruth:
    """The true history of a run's entries, votes, leaders and commits, which no server may contradict."""

    def __init__(self, violations: ViolationRecorder) -> None:
        self._violations = violations
        self._slots: dict[tuple[int, int], Slot] = {(0, 0): ROOT}
        self.leaders: dict[int, Leadership] = {}
        """Term → its only leader."""
        self.voters: dict[tuple[int, ServerId, bool], dict[Identity, None]] = {}
        """The servers that granted their vote, keyed by (term, candidate, whether it is a pre-vote)."""
        self.leading: dict[ServerId, Server] = {}
        """The servers that have led since their last start."""
        self.orders: dict[tuple[int, ServerId], None] = {}
        """The leadership transfers, as (term, server): the leader of the term has asked the server to take over."""
        self.rounds: dict[int, dict[Identity, int]] = {}
        """Term → the last round of heartbeats that each server acknowledged to its leader."""
        self.committed: list[Slot] = [ROOT]
        """The committed entries by index."""
        self._commit_terms: list[int] = []
        self._last_committed: list[int] = []
        """For each term in ``_commit_terms``: the last index that its leader was the first to commit."""
        self.settled: list[tuple[ReplaceableDisk, SaveBootstrap]] = []
        """Each disk on which a complete map of the founding members became durable, with that map."""
        self.captured: dict[int, dict[str, None]] = {}
        """The digests of all snapshots that were taken after each command, keyed by the command's index."""
        self.capturing: dict[type[StateMachine[Any, Any]], None] = {}
        """The state machine classes that have taken a snapshot in this run."""
        self.session_commands: dict[tuple[int, int, int], Slot] = {}
        """(session's index and term, sequence number) → the only copy of the command that is applied."""
        self.most_ahead = 0.0
        """The most that the wall clocks of a majority have ever been ahead of the true time, in seconds."""
        self._removed: dict[Identity, None] = {}
        """Every server that a committed configuration has removed."""
        self._states: dict[int, CapturedState] = {}
        """The first snapshot that was taken after each command, keyed by the command's index.

        The oldest are dropped once their total size exceeds ``CAPTURED_BYTES``.
        """
        self._state_bytes = 0

    def note_rejected(self, index: int, term: int) -> None:
        """Record that the operator has rejected this entry with ``trio-raft reject``."""
        self._slots[index, term].is_rejected = True

    def note_captured(self, command: int, digest: str, captured: CapturedState) -> CapturedState | None:
        """Record a state that was captured after this command.  Returns an earlier one to compare it with, or None.

        None if this state is known already, or if no earlier one is kept.
        """
        self.capturing[captured.machine] = None
        digests = self.captured.setdefault(command, {})
        if digest in digests:
            return None
        digests[digest] = None
        if len(digests) == 1:
            self._states[command] = captured
            self._state_bytes += len(captured.state)
            while self._state_bytes > CAPTURED_BYTES:
                self._state_bytes -= len(self._states.pop(next(iter(self._states))).state)
            return None
        return self._states.get(command)

    def find(self, index: int, term: int) -> Slot | None:
        """The entry with this index and term, or None if it was never created."""
        return self._slots.get((index, term))

    def check_snapshot_position(self, node_id: str, index: int, term: int) -> Slot | None:
        """The last entry that a snapshot covers.  Records a violation and returns None if it is not committed."""
        slot = self.committed[index] if 0 <= index < len(self.committed) else None
        if slot is None or slot.term != term:
            self._violations.fail(
                "A snapshot covers only committed entries (S8, N6)",
                node_id,
                expected=f"a snapshot up to a committed entry; the last committed entry is {self.committed[-1]}",
                seen=f"a snapshot up to {index}:{term}, where {slot or 'nothing'} is committed",
            )
            return None
        return slot

    def add(self, node_id: str, entry: Entry, previous: Slot, *, may_be_new: bool) -> Slot | None:
        """Find or create the record of ``entry``, which follows ``previous`` in a server's log.

        Records a violation and returns None if the entry contradicts the history.
        """
        slot = self._slots.get((entry.index, entry.term))
        if slot is None:
            if not may_be_new:
                self._violations.fail(
                    "Only the leader of a term creates its entries (R1)",
                    node_id,
                    expected=f"an entry that the leader of its term has appended, after {previous}",
                    seen=f"{entry}, which no leader created",
                )
                return None
            slot = self._create(entry, previous)
        elif slot.record != entry.record:
            self._violations.fail(
                "Log Matching (paper 5.3, R5)",
                node_id,
                expected=f"the entry that was created for index {entry.index} and term {entry.term}: "
                f"{_content(slot.record)}",
                seen=f"another entry with the same index and term: {_content(entry.record)}",
            )
            return None
        elif slot.previous is not previous:
            self._violations.fail(
                "Log Matching (paper 5.3, R9)",
                node_id,
                expected=f"entry {slot} after {slot.previous}, as in every other log",
                seen=f"entry {slot} after {previous}",
            )
            return None
        return slot

    def _create(self, entry: Entry, previous: Slot) -> Slot:
        configuration, named = previous.configuration, previous.named
        if entry.kind is EntryKind.CONFIGURATION:
            configuration = decode_configuration(entry)
            named |= frozenset(identities(configuration))
        slot = Slot(
            entry.index,
            entry.term,
            entry.record,
            entry.kind,
            previous,
            previous.bytes_through + len(entry.record),
            configuration,
            named,
            max(previous.version, switch_in(entry.record)),
        )
        self._slots[entry.index, entry.term] = slot
        return slot

    def note_commit(self, slots: Sequence[Slot], *, term: int) -> None:
        """Record these entries as committed.  The leader of ``term`` is the first server to commit them."""
        for slot in slots:
            if slot.kind is EntryKind.CONFIGURATION and slot.configuration is not None and slot.previous is not None:
                before = [*self._first_members(), *slot.previous.named]
                self._removed.update({each: None for each in before if not slot.configuration.names(*each)})
        self.committed += slots
        if self._commit_terms and self._commit_terms[-1] == term:
            self._last_committed[-1] = slots[-1].index
        else:
            self._commit_terms.append(term)
            self._last_committed.append(slots[-1].index)

    def was_member(self, identity: Identity) -> bool:
        """Whether this server was a member of the initial configuration, or of any committed one."""
        return identity in self.committed[-1].named or identity in self._first_members()

    @property
    def family(self) -> str:
        """The id derived from the cluster's founding members.  It seeds the random values that commands draw."""
        return Lineage.of(dict(self._first_members())).family

    def _first_members(self) -> list[Identity]:
        return [identity for _, settled in self.settled for identity in settled.incarnations.items()]

    def is_removed(self, identity: Identity) -> bool:
        """Whether this server was once a member, and is missing from the last committed configuration."""
        newest = self.committed[-1].configuration
        return newest is not None and self.was_member(identity) and not newest.names(*identity)

    def was_removed(self, identity: Identity) -> bool:
        """Whether any committed configuration has removed this server.  It may have been added again since."""
        return self.is_removed(identity) or identity in self._removed

    def committed_before(self, term: int) -> Slot:
        """The last entry that was committed in an earlier term.  Every leader of ``term`` must have it."""
        place = bisect_left(self._commit_terms, term)
        return self.committed[self._last_committed[place - 1]] if place else ROOT


def identities(configuration: Configuration) -> list[Identity]:
    """The members of the configuration, each as (server id, id of its data directory)."""
    return [(member, configuration.incarnations.get(member, Incarnation(""))) for member in configuration.members]


def _content(record: bytes) -> str:
    return f"{len(record)} bytes, checksum {record[:4].hex()}"
