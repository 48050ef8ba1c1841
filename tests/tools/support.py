"""Helpers for the tests of the tools: data directories on the real disk, as nodes leave them."""

from collections.abc import Iterable
from pathlib import Path

import attrs

from tests.storage.snapshot_support import take
from tests.storage.support import commands, keep_up, save
from trio_raft._storage.files import STAGING_NAME, OsFiles
from trio_raft._storage.log_store import FileLogStore
from trio_raft._storage.snapshot_store import FileSnapshotStore
from trio_raft._types.entry import EntryKind, LogIndex, Term
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import (
    Configuration,
    JournalItem,
    LogPosition,
    Recovered,
    SaveBootstrap,
    SaveVote,
    SnapshotMeta,
    StoredSnapshot,
    StoreIdentity,
)

N1, N2, N3 = ServerId("n1"), ServerId("n2"), ServerId("n3")
MEMBERS = {N1: Incarnation("aa"), N2: Incarnation("bb"), N3: Incarnation("cc")}
SEGMENT_BYTES = 4096
FILES = OsFiles()


def owner(node_id: str = "n1", *, cluster_id: str = "old") -> StoreIdentity:
    return StoreIdentity(cluster_id, ServerId(node_id), MEMBERS.get(ServerId(node_id), Incarnation("dd")))


def start_of(term: int, voted_for: ServerId | None = None) -> tuple[JournalItem, ...]:
    """The bootstrap map that every directory has once the bootstrap is done."""
    return SaveBootstrap(MEMBERS, done=True), SaveVote(Term(term), voted_for)


def position(index: int, term: int) -> LogPosition:
    return LogPosition(LogIndex(index), Term(term))


def make_directory(
    directory: Path,
    *batches: Iterable[JournalItem],
    node_id: str = "n1",
    cluster_id: str = "old",
) -> Path:
    """A data directory that a stopped node has written in these batches."""
    with_node(directory, *batches, node_id=node_id, cluster_id=cluster_id).close()
    return directory


def with_node(
    directory: Path, *batches: Iterable[JournalItem], node_id: str = "n1", cluster_id: str = "old"
) -> FileLogStore:
    """As ``make_directory``, but the directory is still open; close the store."""
    store = FileLogStore(directory, segment_bytes=SEGMENT_BYTES, files=FILES)
    store.open(owner(node_id, cluster_id=cluster_id), memory_bytes=0)
    for batch in batches:
        save(store, *batch)
    keep_up(store)
    return store


def simple_directory(directory: Path, *, last: int = 9, term: int = 2, node_id: str = "n1") -> Path:
    """Entries 1 to ``last``, the last three of ``term`` and the others of term 1, and a vote in ``term``."""
    batches = [start_of(1), [commands(1, last - 3, term=1)], [SaveVote(Term(term), N2)]]
    return make_directory(directory, *batches, [commands(last - 2, last, term=term)], node_id=node_id)


def add_snapshot(
    directory: Path,
    index: int,
    term: int,
    *state: bytes,
    cluster_id: str = "old",
    state_version: int = 3,
) -> StoredSnapshot:
    """Store a snapshot in the directory."""
    store = FileSnapshotStore(directory, files=FILES)
    store.open(owner(cluster_id=cluster_id))
    configuration = Configuration(tuple(MEMBERS), (), LogIndex(0), MEMBERS)
    stored = take(store, SnapshotMeta(cluster_id, position(index, term), configuration, state_version), *state)
    store.close()
    return stored


def contents(directory: Path) -> dict[str, bytes]:
    """The bytes of every file in the directory."""
    return {path.name: path.read_bytes() for path in sorted(directory.iterdir())}


def change(path: Path, offset: int, data: bytes) -> None:
    """Overwrite the bytes there."""
    content = bytearray(path.read_bytes())
    content[offset : offset + len(data)] = data
    path.write_bytes(content)


def flip(path: Path, offset: int) -> None:
    """Flip one bit there."""
    change(path, offset, bytes([path.read_bytes()[offset] ^ 1]))


@attrs.frozen
class Reopened:
    """What a node recovers from the directory."""

    found: Recovered
    snapshot: StoredSnapshot | None
    state: bytes
    """Of the snapshot."""

    @property
    def commands(self) -> list[tuple[int, int, bytes]]:
        return [(entry.index, entry.term, entry.data) for entry in self.found.tail if entry.kind is EntryKind.COMMAND]


def reopen(directory: Path, identity: StoreIdentity) -> Reopened:
    """Open the directory as a node with this identity does, and close it again."""
    snapshots = FileSnapshotStore(directory, files=FILES)
    newest = snapshots.open(identity).newest
    state = b""
    if newest:
        reader = snapshots.read(newest)
        state = b"".join(reader.state())
        reader.close()
    snapshots.close()
    store = FileLogStore(directory, segment_bytes=SEGMENT_BYTES, files=FILES)
    found = store.open(identity, memory_bytes=1 << 30, snapshot=newest.position if newest else None)
    store.close()
    return Reopened(found, newest, state)


def is_only_reserved(target: Path | str) -> bool:
    """Does this directory hold only what a failed command leaves there, so that no node starts on it?"""
    return [*Path(target).rglob("*")] == [Path(target, STAGING_NAME)]
