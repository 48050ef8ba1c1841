"""The conformance tests accept this package's own stores and transports, and reject faulty ones."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from tests.support.ports import held_ports
from tests.support.tls import Authority, MemoryTLS, TLSTransport
from trio_raft import FileLogStore, LogCorrupt, MemoryLogStore, TCPTransport
from trio_raft._storage.log_recovery import Reconciliation
from trio_raft._storage.memory import MemoryPlan
from trio_raft._types.entry import LogIndex
from trio_raft.abc import (
    Append,
    JournalItem,
    LogPosition,
    LogStore,
    Recovered,
    SaveSnapshot,
    SaveVote,
    StoreIdentity,
    Transport,
)
from trio_raft.testing import LogStoreConformance, NotConforming, TransportConformance
from trio_raft.testing._conformance import transport as transport_suite
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.network import MemoryNetwork

MakeStore = Callable[[], LogStore[Any, Any, Any]]


class TestFileLogStore(LogStoreConformance):
    """The file log store on real files, with small segments so that every test needs several."""

    @pytest.fixture
    def make_store(self, tmp_path: Path) -> MakeStore:
        return lambda: FileLogStore(tmp_path / "log", segment_bytes=256 << 10)


class TestFileLogStoreOnSimDisk(LogStoreConformance):
    """The file log store on the simulated disk."""

    @pytest.fixture
    def make_store(self) -> MakeStore:
        disk = SimDisk()
        return lambda: FileLogStore("/log", segment_bytes=256 << 10, files=disk)


class TestMemoryLogStore(LogStoreConformance):
    """The memory log store."""

    exclusive = False

    @pytest.fixture
    def make_store(self) -> MakeStore:
        store = MemoryLogStore()
        return lambda: store


@pytest.mark.real_clock
class TestTCPTransport(TransportConformance):
    """Real sockets."""

    @pytest.fixture
    def transport(self) -> Transport:
        return TCPTransport()

    @pytest.fixture
    def address(self) -> Iterator[str]:
        with held_ports() as [port]:
            yield f"127.0.0.1:{port}"


class TestTLSTransport(TestTCPTransport):
    """A transport with a handshake of its own, which the accepting side does when the stream is first used."""

    @pytest.fixture
    def transport(self) -> Transport:
        return TLSTransport()


class TestBuiltInTLS(TestTCPTransport):
    """The transport that a node uses if its settings have certificates."""

    @pytest.fixture
    def transport(self, tmp_path: Path) -> Transport:
        return Authority(tmp_path).transport("n1")


@pytest.mark.real_clock
class TestTLSOverMemory(TransportConformance):
    """A transport of a user's own that proves who its peers are, over the simulated network."""

    @pytest.fixture
    def transport(self, tmp_path: Path) -> Transport:
        return MemoryTLS(Authority(tmp_path), MemoryNetwork(), "n1")

    @pytest.fixture
    def address(self) -> str:
        return "n1:1"


@pytest.mark.real_clock
class TestMemoryNetwork(TransportConformance):
    """The simulated network."""

    @pytest.fixture
    def transport(self) -> Transport:
        return MemoryNetwork().transport("n1")

    @pytest.fixture
    def address(self) -> str:
        return "n1:1"


# ------------------------------------------------------------------------------------ the suites can fail


class ForgetsVotes(MemoryLogStore):
    """Forgets the vote at each start."""

    def open(self, identity: StoreIdentity, *, memory_bytes: int, snapshot: LogPosition | None = None) -> Recovered:
        self._vote = SaveVote(self._vote.term, None)
        return super().open(identity, memory_bytes=memory_bytes, snapshot=snapshot)


class KnowsRecentMembers(MemoryLogStore):
    """Finds only the configurations that it loads into memory."""

    def open(self, identity: StoreIdentity, *, memory_bytes: int, snapshot: LogPosition | None = None) -> Recovered:
        found = super().open(identity, memory_bytes=memory_bytes, snapshot=snapshot)
        return attrs.evolve(found, configurations=tuple(set(found.configurations) & set(found.tail)))


class StoresWhatIsPlanned(MemoryLogStore):
    """Stores items when they are planned."""

    def plan(self, batch: Sequence[JournalItem]) -> MemoryPlan | None:
        plan = super().plan(batch)
        if plan is not None:
            super().execute(plan)
        return plan

    def execute(self, plan: MemoryPlan) -> None:
        pass


class KeepsSuperseded(MemoryLogStore):
    """Overwrites entries without removing the later ones."""

    def _append(self, entries: Sequence[Any]) -> None:
        rest = self._entries[entries[-1].index :]
        super()._append(entries)
        self._entries += rest


class GivesUpTooMuch(MemoryLogStore):
    """Removes one entry too many at a compaction."""

    def _compact(self, index: LogIndex) -> None:
        super()._compact(LogIndex(index + 1))


class NeverDiscards(MemoryLogStore):
    """Keeps its log although a snapshot replaces it."""

    def _apply_marker(self, marker: SaveSnapshot) -> None:
        if self._term_at(marker.position.index) is None:
            super()._apply_marker(marker)


class NeverSuperseded(MemoryLogStore):
    """Ignores the snapshot at a start."""

    def _reconcile(self, snapshot: LogPosition | None) -> Reconciliation:
        return Reconciliation(self._base, superseded=False)


class NeverHasRoom(MemoryLogStore):
    """Has no room, and no upkeep to make some."""

    def plan(self, batch: Sequence[JournalItem]) -> MemoryPlan | None:
        return None if any(isinstance(item, Append) for item in batch) else super().plan(batch)


class ForgetsItsUpkeep(MemoryLogStore):
    """Returns another step of upkeep at each call."""

    asked = 0
    due = True

    def plan(self, batch: Sequence[JournalItem]) -> MemoryPlan | None:
        return None if self.due else super().plan(batch)

    def plan_upkeep(self) -> int | None:  # type: ignore[override]
        self.asked += 1
        return self.asked if self.due else None

    def execute_upkeep(self, upkeep: object) -> None:
        pass

    def done_upkeep(self, upkeep: object) -> None:
        self.due = False


def complaints(store: MemoryLogStore) -> list[str]:
    """The conformance tests that such a store fails."""
    suite = type("Suite", (LogStoreConformance,), {"exclusive": False})()
    failed: list[str] = []
    for name in [name for name in dir(suite) if name.startswith("test_")]:
        fresh = type(store)()
        try:
            getattr(suite, name)(lambda fresh=fresh: fresh)
        except (AssertionError, LogCorrupt):  # a broken store may raise others than NotConforming, too
            failed.append(name)
    return failed


@pytest.mark.parametrize(
    ("store", "test"),
    [
        (ForgetsVotes(), "test_executed_items_are_found"),
        (KnowsRecentMembers(), "test_configurations_are_found"),
        (StoresWhatIsPlanned(), "test_planned_is_not_stored"),
        (KeepsSuperseded(), "test_append_removes_what_follows"),
        (NeverHasRoom(), "test_executed_items_are_found"),
        (ForgetsItsUpkeep(), "test_executed_items_are_found"),
        (GivesUpTooMuch(), "test_compact_keeps_what_is_above"),
        (NeverDiscards(), "test_snapshot_discards"),
        (NeverSuperseded(), "test_snapshot_supersedes"),
        (NeverSuperseded(), "test_missing_entries_are_refused"),
        (NeverSuperseded(), "test_snapshot_without_a_log_is_refused"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_log_store_suite_complains(store: MemoryLogStore, test: str) -> None:
    """A faulty log store fails the test of the broken sentence."""
    assert test in complaints(store)


def test_log_store_suite_lets_pass() -> None:
    """A correct store passes with the same helper."""
    assert complaints(MemoryLogStore()) == []


class Echo(Transport):
    """A transport whose dials always succeed, and that returns what was sent."""

    async def dial(self, address: str) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        return trio.testing.memory_stream_pair()[0]

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        await trio.lowlevel.checkpoint()
        return []


async def test_transport_suite_complains(autojump_clock: MockClock) -> None:
    """A transport that connects to an address without a listener fails this test."""
    with pytest.raises(NotConforming, match="without a listener succeeded"):
        await TransportConformance().test_dial_without_listener(Echo(), "n1:1")
    with pytest.raises(NotConforming, match="expected OSError"):
        await TransportConformance().test_listen_at_used_address(Deaf(), "n1:1")


class Deaf(Echo):
    """A transport that allows several listeners at one address and connects to none."""

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        await trio.lowlevel.checkpoint()
        return [MemoryNetwork().listen("n1", address)]


async def test_transport_suite_bounds_waiting(autojump_clock: MockClock) -> None:
    """A transport that never delivers anything fails the tests within their time limit."""
    with pytest.raises(NotConforming, match="no connection to"):
        await TransportConformance().test_bytes_arrive_both_ways(Deaf(), "n1:1")


@attrs.frozen
class ShakesHandsInAccept(trio.abc.Listener[trio.abc.Stream]):
    """Waits for each peer before it accepts the next one."""

    inner: trio.abc.Listener[trio.abc.Stream]

    async def accept(self) -> trio.abc.Stream:
        stream = await self.inner.accept()
        assert isinstance(stream, trio.SSLStream)
        try:
            await stream.do_handshake()
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream

    async def aclose(self) -> None:
        await self.inner.aclose()


class OneAfterTheOther(TLSTransport):
    """Listens with ``ShakesHandsInAccept``."""

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        return [ShakesHandsInAccept(listener) for listener in await super().listen(address)]


@pytest.mark.real_clock
async def test_transport_suite_finds_a_handshake_in_accept(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transport whose ``accept`` waits for the peer fails the test with a silent connection, and only that."""
    monkeypatch.setattr(transport_suite, "TIMEOUT_SECONDS", 1.0)
    suite = TransportConformance()
    with held_ports() as [port]:
        await suite.test_bytes_arrive_both_ways(OneAfterTheOther(), f"127.0.0.1:{port}")
        with pytest.raises(NotConforming, match="while some peers say nothing, no other can connect"):
            await suite.test_silent_connection(OneAfterTheOther(), f"127.0.0.1:{port}")


@pytest.mark.real_clock
async def test_transport_suite_finds_names_at_one_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transport that knows only the side that listens would let anybody dial."""

    class KnowsListeners(TCPTransport):
        def __init__(self) -> None:
            super().__init__()
            self.dialled: list[trio.abc.Stream] = []

        async def dial(self, address: str) -> trio.abc.Stream:
            self.dialled.append(await super().dial(address))
            return self.dialled[-1]

        def proven_names(self, stream: trio.abc.Stream) -> list[str] | None:
            return ["n1"] if stream in self.dialled else None

    with held_ports() as [port], pytest.raises(NotConforming, match="must return names at both ends"):
        await TransportConformance().test_proven_names(KnowsListeners(), f"127.0.0.1:{port}")
