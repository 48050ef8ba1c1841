"""Conformance tests for a snapshot store of your own.

Derive a test class, and add a fixture that makes the store::

    class TestMyStore(SnapshotStoreConformance):
        @pytest.fixture
        def make_snapshot_store(self, tmp_path):
            return lambda: MyStore(tmp_path)

The fixture returns a function.  Each of its calls must return a new, unopened store on the same storage, because it
simulates a restart of the process.  Each test checks one sentence of the contract in ``trio_raft.abc.SnapshotStore``.

House rule: the tests use only this contract, and nothing else of a store.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress

import trio

from trio_raft._errors import DirectoryMismatch, SnapshotCorrupt, StorageError
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import (
    Configuration,
    LogPosition,
    SnapshotMeta,
    SnapshotsFound,
    SnapshotStore,
    StoredSnapshot,
    StoreIdentity,
)
from trio_raft.testing._conformance.expectations import NotConforming, expect
from trio_raft.testing._world.determinism import divide

MakeSnapshotStore = Callable[[], SnapshotStore]

CLUSTER = "conformance"


class SnapshotStoreConformance:
    """A base class with pytest tests that check your own snapshot store against the contract of ``SnapshotStore``.

    Derive a class with a name like ``TestMyStore``, and give it a fixture ``make_snapshot_store``.  The fixture returns
    a function that makes a new, unopened store on the same storage in each call.
    """

    largest_state = 3 << 20
    """The largest state that the tests use, in bytes."""

    def test_open_new(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """A new store is empty."""
        store, found = _open(make_snapshot_store)
        store.tidy()
        store.close()
        expect("what is found", found, SnapshotsFound(None))

    def test_finished_is_found(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """The next ``open`` finds a finished snapshot with its header, size, digest and state (S7)."""
        store, _ = _open(make_snapshot_store)
        taken = _take(store, _meta(7, 3, version=5), [b"some ", b"", b"state"])
        store.close()
        for _ in range(2):
            store, found = _open(make_snapshot_store)
            expect("newest", found.newest, taken)
            expect("header", taken.meta, _meta(7, 3, version=5))
            expect("state", _state(store, taken), b"some state")
            store.close()

    def test_any_state_comes_back(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """A state of any size, written in chunks of any size, comes back unchanged."""
        draws = divide(1, CLUSTER)
        whole = draws.randbytes(self.largest_state)
        store, _ = _open(make_snapshot_store)
        for index, size in enumerate((0, 1, 511, 512, 513, 65536, self.largest_state), start=1):
            for longest in (size // 40 + 1, size + 1):
                pieces: list[bytes] = []
                rest = memoryview(whole)[:size]
                while rest:
                    length = draws.randint(0, longest)
                    pieces.append(bytes(rest[:length]))
                    rest = rest[length:]
                taken = _take(store, _meta(index, 1), pieces)
                expect(f"state of {size} bytes", _state(store, taken) == whole[:size], True)
        store.close()

    def test_newest_by_term_then_index(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """The newest snapshot has the highest (term, index), compared as numbers, whenever it was taken (N4)."""
        store, _ = _open(make_snapshot_store)
        newest = _meta(9, 10)
        for meta in (_meta(8, 10), newest, _meta(1000, 9), _meta(10**17, 2)):
            _take(store, meta, [b"state"])
        store.close()
        found = _found(make_snapshot_store)
        expect("newest", found.newest and found.newest.meta, newest)

    def test_unfinished_is_not_found(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """``open`` never selects an unfinished snapshot, though it may list it; ``tidy`` removes it (S7)."""
        store, _ = _open(make_snapshot_store)
        data = _bytes(store, _take(store, _meta(5, 1), [b"older"]))
        store.begin(_meta(9, 1)).write(bytes(2 << 20))
        store.receive(size=len(data), digest="00").write(data)
        store.close()
        store, found = _open(make_snapshot_store)
        expect("newest", found.newest and found.newest.meta, _meta(5, 1))
        store.tidy()
        store.close()
        found = _found(make_snapshot_store)
        expect("newest, damaged", (found.newest and found.newest.meta, found.damaged), (_meta(5, 1), ()))
        expect("unfinished", found.unfinished, ())

    def test_abort(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """``abort`` leaves nothing behind.  A second call has no effect, and neither has a call after ``finish``."""
        store, _ = _open(make_snapshot_store)
        writer = store.begin(_meta(5, 1))
        writer.write(b"state")
        taken = writer.finish()
        writer.abort()
        for giving_up in (store.begin(_meta(9, 1)), store.receive(size=10, digest="00")):
            giving_up.write(b"state")
            giving_up.abort()
            giving_up.abort()
        store.close()
        found = _found(make_snapshot_store)
        expect("what is found", found, SnapshotsFound(taken))

    def test_bytes_travel(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """Copying a snapshot's bytes from ``read`` to ``receive``, in any chunks, gives an identical snapshot (N5)."""
        draws = divide(2, CLUSTER)
        store, _ = _open(make_snapshot_store)
        taken = _take(store, _meta(5, 1), [draws.randbytes(self.largest_state)])
        data = _bytes(store, taken)
        _take(store, _meta(6, 1), [b"newer"])
        store.retain(1)
        receiver = store.receive(size=taken.size, digest=taken.digest)
        while receiver.received < taken.size:
            receiver.write(data[receiver.received :][: draws.choice((1, 100, 70_000, 1 << 20))])
        received = receiver.finish()
        expect("header, size, digest", _outline(received), _outline(taken))
        expect("bytes", _bytes(store, received) == data, True)
        store.close()

    def test_received_state(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """``received_state`` returns the whole state or None, and never a state whose digest is wrong."""
        state = divide(3, CLUSTER).randbytes(self.largest_state)
        store, _ = _open(make_snapshot_store)
        taken = _take(store, _meta(5, 1), [state])
        data = _bytes(store, taken)
        receiver = store.receive(size=taken.size, digest=taken.digest)
        receiver.write(data)
        pieces = receiver.received_state()
        expect("state", pieces is None or b"".join(pieces) == state, True)
        expect("header, size, digest", _outline(receiver.finish()), _outline(taken))
        other = store.receive(size=taken.size, digest="00" * 32)
        with suppress(SnapshotCorrupt):
            other.write(data)
            expect("a chunk of another snapshot", next(other.received_state() or iter(()), None) is None, True)
        other.abort()
        store.close()

    def test_receive_refuses_other_bytes(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """Received bytes that are incomplete, damaged, too many or unexpected are refused, and not found later (N5)."""
        store, _ = _open(make_snapshot_store)
        taken = _take(store, _meta(5, 1), [b"state" * 100])
        data = _bytes(store, taken)
        _take(store, _meta(6, 1), [b"newer"])
        store.retain(1)
        flipped = bytearray(data)
        flipped[len(data) // 2] ^= 1
        cases = {
            "cut": (data[:-1], taken.size, taken.digest),
            "cut, with the right size": (data[:-1], taken.size - 1, taken.digest),
            "damaged": (bytes(flipped), taken.size, taken.digest),
            "too long": (data + b"x", taken.size, taken.digest),
            "another": (data, taken.size, "00" * 32),
        }
        for case, (received, size, digest) in cases.items():
            _expect_refusal(store, received, size, digest, SnapshotCorrupt, case)
        store.close()
        found = _found(make_snapshot_store)
        expect("newest, damaged", (found.newest and found.newest.meta, found.damaged), (_meta(6, 1), ()))

    def test_belongs_to_one_cluster(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """A snapshot of another cluster is refused by ``open`` and by a receiver."""
        store, _ = _open(make_snapshot_store)
        other = _take(store, _meta(5, 1, cluster_id="another"), [b"state"])
        data = _bytes(store, other)
        _expect_refusal(store, data, other.size, other.digest, DirectoryMismatch, "another cluster's")
        store.close()
        store = make_snapshot_store()
        try:
            store.open(_identity())
        except DirectoryMismatch:
            store.close()
        else:
            raise NotConforming("a store with a snapshot of another cluster was opened; expected DirectoryMismatch")

    def test_retain(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """``retain`` keeps only the newest snapshots, by (term, index); the others can no longer be read (N4)."""
        store, _ = _open(make_snapshot_store)
        metas = [_meta(1000, 9), _meta(8, 10), _meta(9, 10), _meta(10, 10)]
        taken = [_take(store, meta, [b"state"]) for meta in metas]
        for keep in (4, 3, 3, 1):
            store.retain(keep)
            readable = [snapshot.meta for snapshot in taken if _is_readable(store, snapshot)]
            expect(f"the newest {keep}", readable, metas[-keep:])
        store.close()
        found = _found(make_snapshot_store)
        expect("newest", found.newest, taken[-1])

    def test_reader_keeps_what_is_removed(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """A reader can finish reading a snapshot that is removed meanwhile (N7)."""
        store, _ = _open(make_snapshot_store)
        reader = store.read(_take(store, _meta(5, 1), [b"state"]))
        begun = reader.read(0, 10)
        _take(store, _meta(6, 1), [b"newer"])
        store.retain(1)
        expect("its beginning", reader.read(0, 10), begun)
        expect("its state", b"".join(reader.state()), b"state")
        reader.close()
        reader.close()
        store.close()

    def test_close(self, make_snapshot_store: MakeSnapshotStore) -> None:
        """After ``close`` everything raises ClosedResourceError, except ``abort`` and further calls of ``close``."""
        store, _ = _open(make_snapshot_store)
        taken = _take(store, _meta(5, 1), [b"state"])
        writer, receiver = store.begin(_meta(6, 1)), store.receive(size=taken.size, digest=taken.digest)
        reader = store.read(taken)
        store.close()
        store.close()
        attempts: dict[str, Callable[[], object]] = {
            "begin": lambda: store.begin(_meta(7, 1)),
            "receive": lambda: store.receive(size=1, digest=""),
            "read": lambda: store.read(taken),
            "retain": lambda: store.retain(1),
            "tidy": store.tidy,
            "finish": writer.finish,
            "write": lambda: receiver.write(b"tRsn"),
            "read on": lambda: reader.read(0, 1),
        }
        for name, attempt in attempts.items():
            try:
                attempt()
            except trio.ClosedResourceError:
                continue
            raise NotConforming(f"{name} succeeded after close; expected ClosedResourceError")
        writer.abort()
        receiver.abort()
        reader.close()


# ------------------------------------------------------------------------------------ helpers


def _identity() -> StoreIdentity:
    return StoreIdentity(CLUSTER, ServerId("n1"), Incarnation("first"))


def _meta(index: int, term: int, *, cluster_id: str = CLUSTER, version: int = 1) -> SnapshotMeta:
    members = (ServerId("n1"), ServerId("n2"))
    incarnations = {ServerId("n1"): Incarnation("first"), ServerId("n2"): Incarnation("x")}
    configuration = Configuration(members, (ServerId("n3"),), LogIndex(2), incarnations)
    return SnapshotMeta(cluster_id, LogPosition(LogIndex(index), Term(term)), configuration, version)


def _found(make_store: MakeSnapshotStore) -> SnapshotsFound:
    store, found = _open(make_store)
    store.close()
    return found


def _open(make_snapshot_store: MakeSnapshotStore) -> tuple[SnapshotStore, SnapshotsFound]:
    store = make_snapshot_store()
    return store, store.open(_identity())


def _take(store: SnapshotStore, meta: SnapshotMeta, pieces: Iterable[bytes]) -> StoredSnapshot:
    writer = store.begin(meta)
    for piece in pieces:
        writer.write(piece)
    return writer.finish()


def _state(store: SnapshotStore, snapshot: StoredSnapshot) -> bytes:
    reader = store.read(snapshot)
    state = b"".join(reader.state())
    reader.close()
    return state


def _bytes(store: SnapshotStore, snapshot: StoredSnapshot) -> bytes:
    """Read all bytes of a stored snapshot, in the form in which they are sent to a follower."""
    reader = store.read(snapshot)
    data = reader.read(0, 1000)
    while len(data) < snapshot.size:
        data += reader.read(len(data), 1 << 20)
    expect("bytes after the end", reader.read(len(data), 10), b"")
    reader.close()
    return data


def _is_readable(store: SnapshotStore, snapshot: StoredSnapshot) -> bool:
    try:
        store.read(snapshot).close()
    except StorageError:
        return False
    return True


def _outline(snapshot: StoredSnapshot) -> tuple[SnapshotMeta, int, str]:
    return snapshot.meta, snapshot.size, snapshot.digest


def _expect_refusal(
    store: SnapshotStore, data: bytes, size: int, digest: str, error: type[Exception], case: str
) -> None:
    receiver = store.receive(size=size, digest=digest)
    receiver.write(data)
    try:
        receiver.finish()
    except error:
        receiver.abort()
    else:
        raise NotConforming(f"{case}: the receiver accepted the bytes; expected {error.__name__}")
