"""Starting from a snapshot and a log: where the state comes from, and which combinations are refused."""

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import CLUSTER, N1, StoreUnderControl, commands, idle_host, incarnation, make_config
from tests.tasks.saving import Saving, SnapshotsUnderControl, opened_store, save
from trio_raft import MemoryLogStore, Snapshots, open_node
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._errors import ConfigurationError, LogCorrupt, SnapshotCorrupt
from trio_raft._server.machine.lifetime import MachineInfo
from trio_raft._server.raft.core.server import Server
from trio_raft._server.startup import recover
from trio_raft._server.stores import TAIL_MEMORY_BYTES, Stores, open_stores
from trio_raft._types.entry import EntryKind, LogIndex, Term, log_time, make_entry
from trio_raft.abc import (
    Append,
    Compact,
    JournalItem,
    LogPosition,
    SaveBootstrap,
    SaveSnapshot,
    SaveVote,
    SnapshotsFound,
    StoreIdentity,
)
from trio_raft.events import SnapshotIgnored
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.real_clock


def point(index: int, term: int) -> LogPosition:
    return LogPosition(LogIndex(index), Term(term))


def prepared(*items: JournalItem) -> StoreUnderControl:
    """The log store of a server that has finished bootstrap, with these items."""
    store = StoreUnderControl()
    store.inner.open(StoreIdentity(CLUSTER, N1, incarnation(N1)), memory_bytes=0)
    plan = store.inner.plan([SaveBootstrap({N1: incarnation(N1)}, done=True), SaveVote(Term(2), None), *items])
    assert plan is not None
    store.inner.execute(plan)
    store.inner.close()
    return store


def appended(first: int, last: int, term: int = 1) -> Append:
    entries = commands(first, [term] * (last - first + 1))
    return Append(entries, LogIndex(last), 0)


CUT_AT_20 = (appended(1, 30), Compact(LogIndex(20)))


def in_memory(index: int | None = None) -> MachineInfo:
    return MachineInfo(idle_host(), snapshots=True, applied_index=None if index is None else LogIndex(index))


CONFIG = make_config(members=(N1,))


async def start(store: StoreUnderControl, snapshots: SnapshotsUnderControl, machine: MachineInfo) -> Server:
    environment = test_environment(1, latency=0.0)
    stores = Stores(store, snapshots)
    opened = await open_stores(CONFIG, stores, machine, environment, CommandCodec(bytes))
    return await recover(
        CONFIG, stores, opened, machine, MemoryNetwork().transport(N1), environment, CommandCodec(bytes)
    )


# ------------------------------------------------------------------------------------------- the source of the state


@pytest.mark.parametrize(("machine", "commit_index"), [(None, 25), (15, 25), (22, 25), (25, 25), (28, 28), (30, 30)])
async def test_start_begins_at_the_snapshot(machine: int | None, commit_index: int) -> None:
    """A start begins at the newest snapshot, which has the sessions, also if the machine stores its own state (S8).

    What the machine has applied is committed.
    """
    snapshots = opened_store()
    save(snapshots, 25, 1)
    server = await start(prepared(*CUT_AT_20), snapshots, in_memory(machine))
    state = server.state
    assert server.snapshots.restore_index == 25
    assert (state.last_applied, state.commit_index, state.log.base_index) == (0, commit_index, 20)


async def test_state_beyond_the_log_is_refused() -> None:
    """A state machine that has applied more entries than the log has is refused (S8)."""
    snapshots = opened_store()
    save(snapshots, 25, 1)
    with pytest.raises(
        ConfigurationError, match=r"has applied entry 31, but the log in /nowhere ends at 30.*Check that"
    ):
        await start(prepared(*CUT_AT_20), snapshots, in_memory(31))


async def test_snapshot_replaces_a_log_that_ends_before_it() -> None:
    """If a crash prevented the snapshot marker, the next start queues it first (N1, N8)."""
    snapshots = opened_store()
    save(snapshots, 40, 2)
    server = await start(prepared(appended(1, 30)), snapshots, in_memory())
    assert list(server.journal._queue) == [SaveSnapshot(point(40, 2), keep=False)]
    state = server.state
    assert (state.log.base_index, state.log.last_index, state.log.last_term, state.commit_index) == (40, 40, 2, 40)
    assert (server.journal.durable_index, server.snapshots.restore_index) == (40, 40)


async def test_configuration_is_from_the_snapshot() -> None:
    """The configuration comes from the newest snapshot, unless the log has a newer one (N6)."""
    snapshots = opened_store()
    save(snapshots, 25, 1)
    server = await start(prepared(*CUT_AT_20), snapshots, in_memory())
    assert server.state.configuration.voters == ("n1", "n2", "n3")


async def test_log_time_of_a_large_last_entry() -> None:
    """A server that restarts knows the time of its last entry, also if that takes more memory than others may (C2)."""
    data, time = bytes(TAIL_MEMORY_BYTES), log_time(5)
    last = make_entry(index=LogIndex(1), term=Term(1), kind=EntryKind.COMMAND, data=data, time=time)
    server = await start(prepared(Append([last], LogIndex(1), 0)), opened_store(), in_memory())
    assert server.log_clock.newest == time


async def test_ignored_files_are_reported() -> None:
    """Damaged and unfinished snapshot files are reported in events, each with its reason (S7)."""

    class Damaged(SnapshotsUnderControl):
        def open(self, identity: StoreIdentity) -> SnapshotsFound:
            found = super().open(identity)
            damage = SnapshotCorrupt(Path("/data/s9"), offset=7, problem="a wrong checksum")
            return SnapshotsFound(found.newest, (damage,), ("/data/s8.partial",))

    server = await start(prepared(), Damaged(), in_memory())
    with server.events.subscribe(10) as events:
        assert [events.receive_nowait() for _ in range(2)] == [
            SnapshotIgnored("/data/s9", "a wrong checksum"),
            SnapshotIgnored("/data/s8.partial", "it was never finished"),
        ]
    with server.events.subscribe(10) as events, pytest.raises(trio.WouldBlock):
        events.receive_nowait()


# ------------------------------------------------------------------------------------------- refusals


async def test_snapshot_without_a_restore_is_refused() -> None:
    """A state machine without ``restore`` is refused if there is a snapshot, before anything is changed."""
    snapshots, store = opened_store(), prepared(*CUT_AT_20)
    save(snapshots, 25, 1)
    steps: list[str] = []
    snapshots.tidy = lambda: steps.append("tidied")  # type: ignore[method-assign]
    store.inner.open = lambda *_, **__: steps.append("opened the log")  # type: ignore[assignment, method-assign]
    machine = MachineInfo(idle_host(), snapshots=False, applied_index=None)
    with pytest.raises(ConfigurationError, match="machine defines no restore"):
        await start(store, snapshots, machine)
    assert steps == []


async def test_refused_start_keeps_unfinished_files() -> None:
    """A start that is refused does not remove unfinished files."""
    snapshots, store = opened_store(), prepared(*CUT_AT_20)
    save(snapshots, 25, 1)
    steps: list[str] = []
    snapshots.tidy = lambda: steps.append("tidied")  # type: ignore[method-assign]
    with pytest.raises(ConfigurationError):
        await start(store, snapshots, in_memory(31))
    assert steps == []
    await start(store, snapshots, in_memory(30))
    assert steps == ["tidied"]


async def test_damaged_snapshot_is_named() -> None:
    """If the log needs a damaged snapshot, the error names the snapshot (N4)."""

    class Damaged(SnapshotsUnderControl):
        def open(self, identity: StoreIdentity) -> SnapshotsFound:
            super().open(identity)
            return SnapshotsFound(None, (SnapshotCorrupt(Path("/data/s9"), offset=7, problem="a wrong checksum"),))

    with pytest.raises(SnapshotCorrupt, match="/data/s9 is damaged at byte 7") as caught:
        await start(prepared(*CUT_AT_20), Damaged(), in_memory())
    assert isinstance(caught.value.__cause__, LogCorrupt)


# ------------------------------------------------------------------------------------------- whole nodes


async def test_open_restores_before_anything_is_applied(autojump_clock: MockClock) -> None:
    """A node that starts from a snapshot restores it, and then applies each later entry once (S8)."""
    store, snapshots = MemoryLogStore(), SnapshotsUnderControl()
    network = MemoryNetwork()
    config = make_config(members=(N1,), snapshots=Snapshots(trailing_entries=0))
    histories: list[list[bytes]] = []
    for life in range(3):
        machine = Saving()
        async with open_node(
            config,
            machine,
            log_store=store,
            snapshot_store=snapshots,
            transport=network.transport(N1),
            environment=test_environment(life),
        ) as node:
            await node.wait_leader()
            await node.propose(b"before %d" % life)
            assert len(machine.restored) == (1 if life else 0)
            await node.snapshot()
            await node.propose(b"after %d" % life)
            histories.append(list(machine.commands))
    expected = [b"%s %d" % (word, life) for life in range(3) for word in (b"before", b"after")]
    assert histories == [expected[:2], expected[:4], expected]


class OwnDisk(Saving):
    """Has stored the entries up to an index itself."""

    stored_through = 0

    def applied_index(self) -> LogIndex:
        return LogIndex(self.stored_through)


@pytest.mark.parametrize(
    ("stored_through", "restored", "applied"),
    [
        (3, [(4, 1)], [b"1", b"2", b"3", b"4", b"5"]),
        (4, [], [b"4", b"5"]),
        (5, [], [b"5"]),
        (6, [], []),
    ],
    ids=["older than the snapshot", "equal", "newer", "the whole log"],
)
async def test_machine_with_its_own_disk(
    autojump_clock: MockClock, stored_through: int, restored: list[tuple[int, int]], applied: list[bytes]
) -> None:
    """A state machine that stores its state itself gets only what it lacks, and an older state is restored (S8)."""
    store, snapshots, network = MemoryLogStore(), SnapshotsUnderControl(), MemoryNetwork()
    machine = OwnDisk()
    for life in range(2):
        async with open_node(
            make_config(members=(N1,)),
            machine,
            log_store=store,
            snapshot_store=snapshots,
            transport=network.transport(N1),
            environment=test_environment(life),
        ) as node:
            await node.wait_leader()
            if life == 0:
                for command in (b"1", b"2", b"3", b"4", b"5"):
                    await node.propose(command)
                    if command == b"3":
                        await node.snapshot()
            await node.barrier()
        if life == 0:
            machine = OwnDisk()
            machine.stored_through = stored_through
    assert (machine.restored, machine.commands) == (restored, applied)
