"""A log store and a snapshot store in memory, for tests and for clusters that may lose their data.

To simulate a crash, drop the node and open the same stores again.  They then hold what a disk would: everything that
``execute`` and ``finish`` stored, and nothing of a plan that was not executed.

House rule: only ``execute`` changes the log; ``plan`` and ``done`` change nothing.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import attrs
import trio

from trio_raft._errors import SNAPSHOT_WITHOUT_LOG, DirectoryMismatch, LogCorrupt, SnapshotCorrupt, StorageError
from trio_raft._storage.log_format import NO_VOTE
from trio_raft._storage.log_recovery import NotCovered, Reconciliation, reconcile
from trio_raft._storage.snapshot_files import (
    not_announced,
    require_cluster,
    snapshot_errors,
    sorted_newest_first,
    stored_snapshot,
)
from trio_raft._storage.snapshot_format import BadSnapshot, NewerSnapshot, SnapshotEncoder, SnapshotParser
from trio_raft._types.entry import LOG_START, Entry, EntryKind, LogIndex, Term
from trio_raft._types.messages import Incarnation
from trio_raft._types.term_runs import term_runs_of
from trio_raft.abc import (
    Append,
    Compact,
    JournalItem,
    LogPosition,
    LogStore,
    Recovered,
    SaveBootstrap,
    SaveSnapshot,
    SaveVote,
    SnapshotMeta,
    SnapshotReader,
    SnapshotReceiver,
    SnapshotsFound,
    SnapshotStore,
    SnapshotWriter,
    StoredSnapshot,
    StoreIdentity,
)

_NOWHERE = Path("(in memory)")


@attrs.frozen
class MemoryPlan:
    """The journal items that one write stores in a ``MemoryLogStore``."""

    items: tuple[JournalItem, ...]
    opening: int
    """The store's count of opens and closes when the plan was made; the plan is refused once that count changes."""


class MemoryLogStore(LogStore[MemoryPlan, tuple[Entry, ...], None]):
    """A log in memory.  It is lost with this object."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._opening = 0
        self._identity: StoreIdentity | None = None
        self._incarnation = Incarnation("")
        self._vote = NO_VOTE
        self._bootstrap: SaveBootstrap | None = None
        self._base = LOG_START
        self._entries: list[Entry] = []
        """The log's entries after ``_base``, the position up to which it was compacted."""
        self._notes: dict[str, bytearray] = {}

    def open(self, identity: StoreIdentity, *, memory_bytes: int, snapshot: LogPosition | None = None) -> Recovered:
        """Open the store, and return what earlier writes stored.  Writes planned before this call are refused.

        Raises DirectoryMismatch if the store belongs to another node or cluster, and LogCorrupt if the snapshot does
        not cover the entries that were removed, or if there is a snapshot but no log.
        """
        with self._mutex:
            verdict = self._reconcile(snapshot)
            self._take_identity(identity)
            self._opening += 1
            if not verdict.superseded:
                self._compact(verdict.base.index)
            return Recovered(
                incarnation=self._incarnation,
                term=self._vote.term,
                voted_for=self._vote.voted_for,
                bootstrap=self._bootstrap,
                base=verdict.base,
                last_index=verdict.base.index if verdict.superseded else self._last_index,
                term_runs=() if verdict.superseded else tuple(term_runs_of(self._entries)),
                tail=() if verdict.superseded else self._tail(memory_bytes),
                configurations=() if verdict.superseded else self._configurations(),
                cut_bytes=0,
                cut_path="",
                superseded=verdict.superseded,
                commit_index=self._vote.commit_index,
            )

    def read_notes(self, name: str) -> bytes:
        return bytes(self._notes.get(name, b""))

    def write_notes(self, name: str, data: bytes, *, append: bool, sync: bool) -> None:  # noqa: ARG002
        if append:
            self._notes[name] += data
        else:
            self._notes[name] = bytearray(data)

    def plan(self, batch: Sequence[JournalItem]) -> MemoryPlan:
        return MemoryPlan(tuple(batch), self._opening)

    def execute(self, plan: MemoryPlan) -> None:
        with self._mutex:
            if plan.opening != self._opening:
                raise AssertionError("this store was closed or opened again after the plan was made")
            for item in plan.items:
                match item:
                    case Append():
                        self._append(item.entries)
                    case SaveVote():
                        self._vote = item
                    case SaveBootstrap():
                        self._bootstrap = item
                    case SaveSnapshot():
                        self._apply_marker(item)
                    case Compact(up_to):
                        self._compact(min(up_to, self._last_index))

    def done(self, plan: MemoryPlan) -> None:
        pass

    def plan_read(self, first: LogIndex, last: LogIndex, *, max_bytes: int) -> tuple[Entry, ...]:
        with self._mutex:
            base = self._base.index
            if not base < first <= last <= self._last_index:
                raise AssertionError(f"entries {first} to {last} of {base + 1} to {self._last_index}")
            wanted = self._entries[first - base - 1 : last - base]
        room = max_bytes + len(wanted[0].record)
        for count, entry in enumerate(wanted):
            room -= len(entry.record)
            if room < 0 and count:
                return tuple(wanted[:count])
        return tuple(wanted)

    def execute_read(self, plan: tuple[Entry, ...]) -> list[Entry]:
        return list(plan)

    def plan_upkeep(self) -> None:
        return None

    def execute_upkeep(self, upkeep: None) -> None:
        pass

    def done_upkeep(self, upkeep: None) -> None:
        pass

    def close(self) -> None:
        with self._mutex:
            self._opening += 1

    def _take_identity(self, identity: StoreIdentity) -> None:
        if self._identity is None:
            self._identity, self._incarnation = identity, identity.new_incarnation
        for field in ("cluster_id", "node_id"):
            found, expected = getattr(self._identity, field), getattr(identity, field)
            if found != expected:
                raise DirectoryMismatch(_NOWHERE, field, found=found, expected=expected)

    def _reconcile(self, snapshot: LogPosition | None) -> Reconciliation:
        if snapshot and self._identity is None:
            raise LogCorrupt(_NOWHERE, offset=0, index=snapshot.index, problem=SNAPSHOT_WITHOUT_LOG)
        try:
            return reconcile(snapshot, base=self._base, base_is_known=True, term_at=self._term_at)
        except NotCovered as error:
            raise LogCorrupt(_NOWHERE, offset=0, index=error.first, problem=str(error)) from error

    @property
    def _last_index(self) -> LogIndex:
        return LogIndex(self._base.index + len(self._entries))

    def _term_at(self, index: LogIndex) -> Term | None:
        if index == self._base.index:
            return self._base.term
        position = index - self._base.index - 1
        return self._entries[position].term if 0 <= position < len(self._entries) else None

    def _append(self, entries: Sequence[Entry]) -> None:
        first = entries[0].index
        if not self._base.index < first <= self._last_index + 1:
            raise AssertionError(f"entry {first} does not continue a log that ends at {self._last_index}")
        del self._entries[first - self._base.index - 1 :]
        self._entries.extend(entries)

    def _apply_marker(self, marker: SaveSnapshot) -> None:
        position = marker.position
        if not marker.keep:
            self._base, self._entries = position, []
        elif self._term_at(position.index) != position.term:
            raise AssertionError(f"there is no entry {position.index} of term {position.term} to keep what follows it")
        else:
            self._compact(position.index)

    def _compact(self, index: LogIndex) -> None:
        term = self._term_at(index)
        if index > self._base.index and term is not None:
            del self._entries[: index - self._base.index]
            self._base = LogPosition(index, term)

    def _configurations(self) -> tuple[Entry, ...]:
        return tuple(entry for entry in self._entries if entry.kind is EntryKind.CONFIGURATION)

    def _tail(self, memory_bytes: int) -> tuple[Entry, ...]:
        first = len(self._entries)
        while first and (memory_bytes := memory_bytes - len(self._entries[first - 1].record)) >= 0:
            first -= 1
        return tuple(self._entries[first:])


@attrs.frozen
class _Stored:
    snapshot: StoredSnapshot
    data: bytes


@attrs.frozen
class _Session:
    """One period in which a ``MemorySnapshotStore`` is open: from ``open`` until ``close`` or the next ``open``.

    Writers, receivers and readers of an earlier session raise ClosedResourceError.
    """

    cluster_id: str
    is_current: Callable[["_Session"], bool]
    keep: Callable[[StoredSnapshot, bytes], None]

    def check(self) -> None:
        if not self.is_current(self):
            raise trio.ClosedResourceError("the snapshot store in memory was closed, or opened again")


class MemorySnapshotStore(SnapshotStore):
    """Snapshots in memory.  They are lost with this object."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._stored: dict[LogPosition, _Stored] = {}
        self._session: _Session | None = None

    def open(self, identity: StoreIdentity) -> SnapshotsFound:
        """Open the store and find the newest finished snapshot.  Earlier writers, receivers and readers are closed."""
        with self._mutex:
            self._session = _Session(identity.cluster_id, lambda session: session is self._session, self._keep)
            positions = sorted_newest_first(self._stored)
            newest = self._stored[positions[0]] if positions else None
        if newest:
            require_cluster(_NOWHERE, newest.snapshot.meta, identity.cluster_id)
        return SnapshotsFound(newest.snapshot if newest else None)

    def tidy(self) -> None:
        self._current()

    def begin(self, meta: SnapshotMeta) -> SnapshotWriter:
        return _Writer(self._current(), meta)

    def receive(self, *, size: int, digest: str) -> SnapshotReceiver:
        return _Receiver(self._current(), size=size, digest=digest)

    def read(self, snapshot: StoredSnapshot) -> SnapshotReader:
        session = self._current()
        with self._mutex:
            stored = self._stored.get(snapshot.position)
        if stored is None or stored.snapshot.digest != snapshot.digest:
            raise StorageError(Path(snapshot.name), "opening", "it was removed or replaced")
        return _Reader(session, stored)

    def retain(self, keep: int) -> None:
        self._current()
        with self._mutex:
            for position in sorted_newest_first(self._stored)[keep:]:
                del self._stored[position]

    def close(self) -> None:
        with self._mutex:
            self._session = None

    def _current(self) -> _Session:
        session = self._session
        if session is None:
            raise trio.ClosedResourceError("the snapshot store in memory is not open")
        return session

    def _keep(self, snapshot: StoredSnapshot, data: bytes) -> None:
        with self._mutex:
            self._stored[snapshot.position] = _Stored(snapshot, data)


def _name(position: LogPosition) -> str:
    return f"{_NOWHERE} snapshot of index {position.index}, term {position.term}"


class _Writer(SnapshotWriter):
    def __init__(self, session: _Session, meta: SnapshotMeta) -> None:
        self._session: _Session | None = session
        self._encoder = SnapshotEncoder(meta)
        self._blocks: list[bytes | bytearray] = [self._encoder.header()]

    def write(self, state: bytes) -> None:
        _check(self._session)
        self._blocks += self._encoder.add(state)

    def finish(self) -> StoredSnapshot:
        session, encoder = _check(self._session), self._encoder
        self._blocks += encoder.end()
        snapshot = StoredSnapshot(encoder.meta, encoder.size, encoder.digest, _name(encoder.meta.position))
        session.keep(snapshot, b"".join(self._blocks))
        self.abort()
        return snapshot

    def abort(self) -> None:
        self._session = None
        self._blocks.clear()


class _Receiver(SnapshotReceiver):
    def __init__(self, session: _Session, *, size: int, digest: str) -> None:
        self._session: _Session | None = session
        self._size = size
        self._digest = digest
        self._data = bytearray()

    @property
    def received(self) -> int:
        return len(self._data)

    @property
    def position(self) -> LogPosition | None:
        meta = self.received_meta()
        return meta.position if meta else None

    def received_meta(self) -> SnapshotMeta | None:
        parser = SnapshotParser(hashed=False)
        with suppress(BadSnapshot, NewerSnapshot):  # ``finish`` raises them.
            parser.feed(bytes(self._data))
        return parser.meta

    def write(self, data: bytes) -> None:
        _check(self._session)
        self._data += data

    def received_state(self) -> Iterator[bytes]:
        yield from _Reader(_check(self._session), self._whole()).state()

    def finish(self) -> StoredSnapshot:
        stored = self._whole()
        _check(self._session).keep(stored.snapshot, stored.data)
        self.abort()
        return stored.snapshot

    def _whole(self) -> _Stored:
        """Verify and return the received snapshot.  Raises unless it has the size and digest that were announced."""
        session, parser, data = _check(self._session), SnapshotParser(), bytes(self._data)
        with snapshot_errors(_NOWHERE):
            parser.feed(data)
            found = stored_snapshot(parser, _NOWHERE)
        require_cluster(_NOWHERE, found.meta, session.cluster_id)
        if found.size != self._size or found.digest != self._digest:
            raise SnapshotCorrupt(_NOWHERE, offset=found.size, problem=not_announced(found, self._size, self._digest))
        return _Stored(attrs.evolve(found, name=_name(found.position)), data)

    def abort(self) -> None:
        self._session = None


class _Reader(SnapshotReader):
    def __init__(self, session: _Session, stored: _Stored) -> None:
        self._session: _Session | None = session
        self._stored = stored

    def read(self, offset: int, size: int) -> bytes:
        _check(self._session)
        return self._stored.data[offset : offset + size]

    def state(self) -> Iterator[bytes]:
        _check(self._session)
        parser = SnapshotParser(keep_state=True, hashed=False)
        with snapshot_errors(_NOWHERE):
            states = parser.feed(self._stored.data)
            parser.check_end()
        yield from states

    def close(self) -> None:
        self._session = None


def _check(session: _Session | None) -> _Session:
    if session is None:
        raise trio.ClosedResourceError("this snapshot was finished, aborted or closed")
    session.check()
    return session
