"""Configurations in the log of one server: in force, truncated, covered by a snapshot, and after a restart."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.tasks.parts import CLUSTER, N1, N2, N3, THREE, commands, idle_host, incarnation, make_config
from trio_raft import FileLogStore, LogCorrupt, MemoryLogStore
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._server.machine.lifetime import MachineInfo
from trio_raft._server.raft.core.server import Server
from trio_raft._server.startup import recover
from trio_raft._server.stores import Stores, open_stores
from trio_raft._storage.memory import MemorySnapshotStore
from trio_raft._types.configuration import Configuration, encode_configuration
from trio_raft._types.entry import Entry, EntryKind, LogIndex, Term, make_entry
from trio_raft._types.messages import AppendEntries, ServerId
from trio_raft.abc import Append, Compact, LogPosition, LogStore, SaveBootstrap, SnapshotMeta, StoreIdentity
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork

IDENTITY = StoreIdentity(CLUSTER, N1, incarnation(N1))
MakeStore = Callable[[], LogStore[Any, Any, Any]]


@pytest.fixture(params=["file", "memory"])
def make_store(request: pytest.FixtureRequest, tmp_path: Path) -> MakeStore:
    """Returns a store on the same storage at each call: a restart."""
    if request.param == "file":
        return lambda: FileLogStore(tmp_path, segment_bytes=1 << 16)
    store = MemoryLogStore()
    return lambda: store


def with_members(index: int, *voters: ServerId, term: int = 1) -> Entry:
    """A configuration entry."""
    configuration = Configuration(voters, index=LogIndex(index))
    data = encode_configuration(configuration)
    return make_entry(index=LogIndex(index), term=Term(term), kind=EntryKind.CONFIGURATION, data=data)


def appended(entries: list[Entry]) -> Append:
    return Append(entries, entries[-1].index, sum(len(entry.record) for entry in entries))


def save(make_store: MakeStore, *items: Any) -> None:
    """Store these items while the server is down."""
    store = make_store()
    store.open(IDENTITY, memory_bytes=0)
    while (plan := store.plan(items)) is None:
        upkeep = store.plan_upkeep()
        store.execute_upkeep(upkeep)
        store.done_upkeep(upkeep)
    store.execute(plan)
    store.done(plan)
    store.close()


@asynccontextmanager
async def running(make_store: MakeStore, snapshots: MemorySnapshotStore) -> AsyncIterator[Server]:
    """The server from its start to a crash after its last write."""
    stores = Stores(make_store(), snapshots)
    transport = MemoryNetwork().transport(N1)
    try:
        config, machine, environment = make_config(), MachineInfo(idle_host(), True, None), test_environment(1)
        opened = await open_stores(config, stores, machine, environment, CommandCodec(bytes))
        server = await recover(config, stores, opened, machine, transport, environment, CommandCodec(bytes))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.journal.run, server)
            yield server
            await server.journal.wait_durable(server.journal.position)
            nursery.cancel_scope.cancel()
    finally:
        stores.close()


def append(server: Server, entries: Sequence[Entry], *, term: int, by: ServerId) -> None:
    """A leader sends these entries."""
    previous = LogIndex(entries[0].index - 1)
    request = AppendEntries(Term(term), by, previous, server.state.log.term_at(previous), LogIndex(0), list(entries))
    assert server.answer_append(request)[0].success


def in_force(server: Server) -> tuple[int, tuple[ServerId, ...]]:
    return server.state.configuration.index, server.state.configuration.voters


@pytest.mark.parametrize("in_snapshot", [False, True])
async def test_truncated_configuration(autojump_clock: object, make_store: MakeStore, in_snapshot: bool) -> None:
    """A configuration is in force when it is appended, and if it is truncated, the one before it (M2, M3, N6).

    That one may be in the log, or only in the snapshot.  Restarts change nothing.
    """
    snapshots = MemorySnapshotStore()
    first = SaveBootstrap({member: incarnation(member) for member in THREE}, done=True)
    entries = [*commands(1, [1]), with_members(2, N1, N2), *commands(3, [1, 1])]
    save(make_store, first, appended(entries))
    if in_snapshot:
        snapshots.open(IDENTITY)
        at = LogPosition(LogIndex(3), Term(1))
        snapshots.begin(SnapshotMeta(CLUSTER, at, Configuration((N1, N2), index=LogIndex(2)), 0)).finish()
        save(make_store, Compact(LogIndex(3)))
    found = []
    async with running(make_store, snapshots) as server:
        found.append(in_force(server))
        append(server, [with_members(5, N1, N3), with_members(6, N1), *commands(7, [1])], term=1, by=N2)
        found.append(in_force(server))
    async with running(make_store, snapshots) as server:
        found.append(in_force(server))
        append(server, commands(6, [2]), term=2, by=N3)
        found.append(in_force(server))
        append(server, commands(5, [3]), term=3, by=N2)
        found.append(in_force(server))
    async with running(make_store, snapshots) as server:
        found.append(in_force(server))
    assert found == [(2, (N1, N2)), (6, (N1,)), (6, (N1,)), (5, (N1, N3)), (2, (N1, N2)), (2, (N1, N2))]


async def test_truncated_to_the_first_configuration(autojump_clock: object, make_store: MakeStore) -> None:
    """Without any configuration in the log, the one of the first start is in force (M3, O1)."""
    snapshots = MemorySnapshotStore()
    save(make_store, SaveBootstrap({member: incarnation(member) for member in THREE}, done=True))
    async with running(make_store, snapshots) as server:
        append(server, [with_members(1, N1, N2)], term=1, by=N2)
        assert in_force(server) == (1, (N1, N2))
    async with running(make_store, snapshots) as server:
        append(server, commands(1, [2]), term=2, by=N3)
        assert in_force(server) == (0, THREE)
    async with running(make_store, snapshots) as server:
        assert in_force(server) == (0, THREE)
        assert server.state.configuration.incarnations[N3] == incarnation(N3)


async def test_snapshot_of_a_joint_configuration(autojump_clock: object, make_store: MakeStore) -> None:
    """A snapshot that was taken in the middle of a change holds both sets of voters, and the plan (M5, N6)."""
    save(
        make_store,
        SaveBootstrap({member: incarnation(member) for member in THREE}, done=True),
        appended(commands(1, [1])),
    )
    snapshots = MemorySnapshotStore()
    snapshots.open(IDENTITY)
    n4, n5 = ServerId("n4"), ServerId("n5")
    joint = Configuration(
        (N1, N2, n4),
        (n5,),
        LogIndex(1),
        {n4: incarnation(n4)},
        {n4: "n4:1"},
        old_voters=THREE,
        planned_voters=(N1, n4, n5),
    )
    snapshots.begin(SnapshotMeta(CLUSTER, LogPosition(LogIndex(1), Term(1)), joint, 0)).finish()
    async with running(make_store, snapshots) as server:
        assert server.state.configuration == server.committed_configuration == joint
        assert not server.state.configuration.is_quorum((N1, n4))
        assert server.addresses.of(n4) == "n4:1"


async def test_committed_configuration_behind_a_newer_one(autojump_clock: object, make_store: MakeStore) -> None:
    """A follower knows that a configuration is committed, although a newer one is in force already (M1, M2)."""
    save(make_store, SaveBootstrap({member: incarnation(member) for member in THREE}, done=True))
    async with running(make_store, MemorySnapshotStore()) as server:
        append(server, [with_members(1, N1, N2), with_members(2, N1, N2, N3)], term=1, by=N2)
        assert server.committed_configuration.index == 0
        server.answer_append(AppendEntries(Term(1), N2, LogIndex(2), Term(1), LogIndex(1)))
        assert (server.committed_configuration.index, server.state.configuration.index) == (1, 2)


async def test_removal_that_is_not_committed(autojump_clock: object, make_store: MakeStore) -> None:
    """A server is not removed when it learns that the configuration before its removal is committed (M6)."""
    save(make_store, SaveBootstrap({member: incarnation(member) for member in THREE}, done=True))
    async with running(make_store, MemorySnapshotStore()) as server:
        append(server, [with_members(1, N1, N2), with_members(2, N2)], term=1, by=N2)
        removed = []
        for committed in (1, 2):
            server.answer_append(AppendEntries(Term(1), N2, LogIndex(2), Term(1), LogIndex(committed)))
            removed.append(server.standing.bootstrap.removed)
        assert removed == [False, True]


async def test_unreadable_configuration_at_the_start(autojump_clock: object, make_store: MakeStore) -> None:
    """A configuration entry that cannot be understood makes the start fail with LogCorrupt, not the node later."""
    kind = EntryKind.CONFIGURATION
    entry = make_entry(index=LogIndex(1), term=Term(1), kind=kind, data=b"later version")
    save(make_store, appended([entry]))
    with pytest.raises(LogCorrupt, match="entry 1 holds no valid configuration"):
        async with running(make_store, MemorySnapshotStore()):
            pass
