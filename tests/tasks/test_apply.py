"""The applier: committed entries are applied in order and in bounded batches, and results go to the proposers."""

import math
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import (
    N1,
    about,
    command,
    lead_term,
    make_config,
    make_server,
    record,
    settle,
    store_of,
    until,
    workers,
)
from tests.tasks.saving import Saving, SnapshotsUnderControl, opened_store, save
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.machine_types import command_type
from trio_raft._calls.tickets import Ticket
from trio_raft._errors import (
    ConfigurationError,
    IncompatibleVersion,
    RaftInternalError,
    Rejected,
    StateMachineError,
    StorageError,
)
from trio_raft._runtime.environment import Worker
from trio_raft._server.applying.apply import Applier
from trio_raft._server.applying.on_loop import TURN_SECONDS
from trio_raft._server.machine.host import host_of, takes_snapshots
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import Limits
from trio_raft._types.entry import NO_TIME, Entry, LogIndex, Term, log_time, seconds_of
from trio_raft.abc import Committed, StateMachine, StoredSnapshot
from trio_raft.events import LoopBlocked, StateRestored
from trio_raft.testing._world.environment import EPOCH


class Recording(StateMachine[bytes, int]):
    """A state machine that records its commands, rejects ``no``, fails on ``bad`` and ends the program on ``exit``."""

    def __init__(self) -> None:
        self.applied: list[tuple[int, int, bytes]] = []
        self.now = 0.0
        self.takes = 0.0

    def apply(self, entry: Committed[bytes]) -> int:
        self.now += self.takes
        if entry.command == b"no":
            raise Rejected("the machine says no")
        if entry.command == b"bad":
            raise ZeroDivisionError("a bug")
        if entry.command == b"exit":
            raise SystemExit
        self.applied.append((entry.index, entry.term, entry.command))
        return len(self.applied)


class Deadlines(Recording):
    """Each command is the time at which it expires, in seconds since 1970."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[float] = []

    def apply(self, entry: Committed[bytes]) -> int:
        self.open.append(float(entry.command))
        return super().apply(entry)

    def next_expiry(self) -> float:
        return min(self.open, default=math.inf)

    def expire(self, time: float) -> None:
        self.open = [end for end in self.open if end > time]


class Setup:
    """A single server that leads, and its state machine."""

    def __init__(self, server: Server, machine: Recording | None = None) -> None:
        self.server = server
        self.machine = machine or Recording()
        self.applier = Applier(server, host_of(self.machine), CommandCodec[bytes](bytes))
        self.applier._on_loop._stopwatch = lambda: self.machine.now

    async def applied(self, index: int) -> None:
        await until(lambda: self.server.state.last_applied >= index)


async def set_up(
    nursery: trio.Nursery, *, entries: int = 0, limits: Limits | None = None, applies: bool = True
) -> Setup:
    """Start the server as leader.  Its log has ``entries`` entries, followed by the no-op."""
    config = make_config(members=(N1,), limits=limits)
    server = await make_server(terms=[1] * entries, term=1, config=config)
    setup = Setup(server)
    nursery.start_soon(server.journal.run, server)
    lead_term(server, 2)
    if applies:
        nursery.start_soon(setup.applier.run)
    return setup


async def test_run_applies_in_order_and_resolves(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Every committed command is applied once, in order, and its ticket gets its result."""
    setup = await set_up(nursery, entries=3)
    tickets = [setup.server.proposals.submit_nowait(b"%d" % number) for number in range(3)]
    assert [await ticket.wait() for ticket in tickets] == [4, 5, 6]
    assert setup.machine.applied == [
        *[(index, 1, b"x") for index in (1, 2, 3)],
        *[(index, 2, b"%d" % (index - 5)) for index in (5, 6, 7)],
    ]
    assert (
        setup.server.state.last_applied,
        setup.server.require_leadership().pending_bytes,
        setup.server.require_leadership().tickets,
    ) == (7, 0, {})


async def test_expiry_in_the_past(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """What has expired already when a command sets it is removed at once, not at some later entry (C2)."""
    server = await make_server(config=make_config(members=(N1,)))
    machine = Deadlines()
    setup = Setup(server, machine)
    nursery.start_soon(server.journal.run, server)
    nursery.start_soon(setup.applier.run)
    lead_term(server, 1)
    for deadline in (b"5", b"1e12"):
        await server.proposals.submit_nowait(deadline).wait()
    assert machine.open == [1e12]


async def test_log_time_does_not_go_back(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """An entry without a time, which an earlier version wrote, has that of the entry before (C2)."""
    setup = await set_up(nursery)
    leadership = setup.server.require_leadership()
    times: list[float] = []
    for time in (log_time(EPOCH + 5), NO_TIME, log_time(EPOCH + 4), log_time(EPOCH + 6)):
        leadership.time = time
        await setup.server.proposals.submit_nowait(b"x").wait()
        times.append(seconds_of(setup.server.sessions.time) - EPOCH)
    assert times == [5, 5, 5, 6]


async def test_run_applies_only_durable_entries(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A committed entry is applied only after it is durable on this server (S11)."""
    server = await make_server(latency=1.0)
    setup = Setup(server)
    lead_term(server, 1)
    server.proposals.submit_nowait(b"a")
    server.state.raise_commit(LogIndex(2))
    nursery.start_soon(setup.applier.run)
    await settle()
    assert setup.machine.applied == []
    nursery.start_soon(server.journal.run, server)
    await setup.applied(2)
    assert trio.current_time() >= 1.0
    assert len(store_of(server).on_disk) == 2


async def test_run_command_is_rejected(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """``Rejected`` from the state machine is raised to the proposer, and the next command is applied (X4)."""
    setup = await set_up(nursery)
    refused, accepted = setup.server.proposals.submit_nowait(b"no"), setup.server.proposals.submit_nowait(b"yes")
    with pytest.raises(Rejected, match="the machine says no"):
        await refused.wait()
    assert await accepted.wait() == 1
    assert setup.server.require_leadership().pending_bytes == 0


async def test_run_rejected_without_a_waiter(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A rejection on a server without a waiting proposer has no effect (X4)."""
    setup = await set_up(nursery)
    setup.server.proposals.submit_nowait(b"no")
    setup.server.require_leadership().tickets.clear()
    assert await setup.server.proposals.submit_nowait(b"yes").wait() == 1


async def test_run_machine_fails(autojump_clock: MockClock) -> None:
    """Any other exception ends the task with index and term, and no later entry is applied (X4)."""
    async with trio.open_nursery() as nursery:
        setup = await set_up(nursery, applies=False)
        for data in (b"a", b"bad", b"b"):
            setup.server.proposals.submit_nowait(data)
        with pytest.raises(StateMachineError) as caught:
            await setup.applier.run()
        nursery.cancel_scope.cancel()
    assert (caught.value.index, caught.value.term) == (3, 2)
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert "ZeroDivisionError: a bug" in str(caught.value)
    assert [data for _, _, data in setup.machine.applied] == [b"a"]


@pytest.mark.parametrize(("data", "expected"), [(b"bad", StateMachineError), (b"exit", SystemExit)])
async def test_apply_now_fails(
    data: bytes, expected: type[BaseException], autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """If the machine fails in another task's step, the apply task raises that, and nothing is applied twice (X4)."""
    setup = await set_up(nursery, applies=False)
    raised: list[BaseException] = []

    async def run() -> None:
        try:
            await setup.applier.run()
        except (StateMachineError, SystemExit) as error:
            raised.append(error)

    nursery.start_soon(run)
    await setup.applied(1)
    await settle()
    for each in (b"a", data):
        setup.server.proposals.submit_nowait(each)
    await setup.server.journal.wait_durable(setup.server.journal.position)
    setup.server.apply_now()
    await until(lambda: bool(raised))
    setup.server.apply_now()
    assert type(raised[0]) is expected
    assert [applied for _, _, applied in setup.machine.applied] == [b"a"]


async def test_run_command_that_does_not_decode(autojump_clock: MockClock) -> None:
    """A command that cannot be decoded stops the node, like an exception of the state machine (X4)."""
    async with trio.open_nursery() as nursery:
        setup = await set_up(nursery, applies=False)
        setup.applier = Applier(setup.server, host_of(setup.machine), CommandCodec(int))
        setup.server.proposals.submit_nowait(b"\xc1")
        with pytest.raises(StateMachineError) as caught:
            await setup.applier.run()
        nursery.cancel_scope.cancel()
    assert caught.value.index == 2


async def test_run_refuses_a_ticket_of_another_term(autojump_clock: MockClock) -> None:
    """A ticket of another term at the index of an applied entry raises (X1)."""
    async with trio.open_nursery() as nursery:
        setup = await set_up(nursery, applies=False)
        setup.server.proposals.submit_nowait(b"a")
        stale = setup.server.require_leadership().tickets[LogIndex(2)] = Ticket(LogIndex(2), Term(1))
        with pytest.raises(RaftInternalError, match="term 1"):
            await setup.applier.run()
        nursery.cancel_scope.cancel()
    assert not stale.settled
    assert setup.machine.applied == []


async def test_run_refuses_a_gap(autojump_clock: MockClock) -> None:
    """An entry that does not follow the last applied one raises (X4)."""
    server = await make_server()
    applier = Setup(server).applier
    with pytest.raises(RaftInternalError, match="entry 2 of term 1 would be applied after entry 0;"):
        applier._on_loop.apply_batch([command(2, 1).record], Term(1))


@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("bad", [command(1, 2), command(2, 2), command(3, 2), command(4, 1)])
async def test_run_refuses_entries_that_differ_from_the_log(bad: Entry, place: int, autojump_clock: MockClock) -> None:
    """Entries from the store that differ from the log end the node, and none of them is applied (X4)."""
    server = await make_server(terms=[1, 1, 1], term=1)
    setup = Setup(server)
    records = [command(index, 1).record for index in (1, 2, 3)]
    records[place] = bad.record
    with pytest.raises(RaftInternalError, match=f"would be applied after entry {place};"):
        setup.applier._on_loop.apply_batch(records, Term(1))
    assert setup.machine.applied == []


async def test_run_applies_entries_of_several_terms(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Each command is applied with the term of its own entry."""
    server = await make_server(terms=[1, 1, 2, 4, 4], term=4, config=make_config(members=(N1,)))
    setup = Setup(server)
    nursery.start_soon(server.journal.run, server)
    lead_term(server, 5)
    nursery.start_soon(setup.applier.run)
    await setup.applied(6)
    assert [(index, term) for index, term, _ in setup.machine.applied] == [(1, 1), (2, 1), (3, 2), (4, 4), (5, 4)]


def count_turns(setup: Setup) -> list[int]:
    """A list that gets the number of commands of each batch from now on."""
    turns: list[int] = []
    step = setup.applier._apply_on_loop

    def counting(records: list[bytes], term: Term) -> None:
        before = len(setup.machine.applied)
        step(records, term)
        turns.append(len(setup.machine.applied) - before)

    setup.applier._apply_on_loop = counting  # type: ignore[method-assign]
    return turns


async def test_run_long_replay_yields_to_the_event_loop(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A long replay is applied in bounded batches, and yields to the event loop after each (K1)."""
    setup = await set_up(nursery, entries=1000, limits=Limits(apply_batch_entries=50), applies=False)
    await setup.server.journal.wait_durable(setup.server.journal.position)
    turns = count_turns(setup)
    nursery.start_soon(setup.applier.run)
    await setup.applied(1001)
    assert turns[:20] == [50] * 20


async def test_run_slow_commands_make_shorter_batches(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Slow commands make shorter batches, since a batch is bounded in time too (K1)."""
    setup = await set_up(nursery, entries=100, applies=False)
    recorder = record(setup.server)
    await setup.server.journal.wait_durable(setup.server.journal.position)
    setup.machine.takes = 0.4 * TURN_SECONDS
    turns = count_turns(setup)
    nursery.start_soon(setup.applier.run)
    await setup.applied(101)
    assert turns[:33] == [3] * 33
    assert recorder.of(LoopBlocked) == []


async def test_run_slow_command_is_reported(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A single apply that blocks the event loop is reported with its entry (K1)."""
    setup = await set_up(nursery)
    recorder = record(setup.server)
    await setup.server.proposals.submit_nowait(b"quick").wait()
    setup.machine.takes = 0.2
    await setup.server.proposals.submit_nowait(b"slow").wait()
    assert recorder.of(LoopBlocked) == [LoopBlocked("apply of entry 3", about(0.2))]


async def test_run_reads_entries_from_the_store(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Entries that are no longer in memory are read from the store and applied."""
    limits = Limits(log_memory_bytes=1, apply_batch_entries=10)
    setup = await set_up(nursery, entries=35, limits=limits)
    await setup.applied(36)
    assert [index for index, _, _ in setup.machine.applied] == list(range(1, 36))
    assert store_of(setup.server).reads


# ------------------------------------------------------------------------------------------- the type of commands


class Base(StateMachine[bytes, int]):
    def apply(self, entry: Committed[bytes]) -> int:
        return 0


class Derived(Base):
    pass


class Named(StateMachine):  # type: ignore[type-arg]
    command_type = str

    def apply(self, entry: Committed[str]) -> int:
        return 0


class Untyped(StateMachine):  # type: ignore[type-arg]
    def apply(self, entry: Committed[object]) -> int:
        return 0


def test_command_type() -> None:
    """The command type comes from ``command_type`` or from the class statement, also of a base class."""
    assert [command_type(machine) for machine in (Base(), Derived(), Named())] == [bytes, bytes, str]


def test_command_type_unknown() -> None:
    """A state machine without a command type raises before anything starts."""
    with pytest.raises(ConfigurationError, match="Untyped"):
        command_type(Untyped())


def test_command_type_of_a_class() -> None:
    """A class in place of an instance raises an error that says so."""
    with pytest.raises(ConfigurationError, match=r"pass an instance of the state machine, Named\(\), not the class"):
        command_type(Named)  # type: ignore[arg-type]


@pytest.mark.parametrize("value", [None, len, object()])
def test_command_type_of_something_else(value: Any) -> None:
    """An object of a class that is not derived from StateMachine is refused, and the error names its class."""
    with pytest.raises(ConfigurationError, match=f"StateMachine, not of {type(value).__name__}$"):
        command_type(value)


# ------------------------------------------------------------------------------------------- restoring


class Restoring:
    """A follower whose log begins after a snapshot of entry 20 that is not restored yet."""

    def __init__(self, server: Server, store: SnapshotsUnderControl) -> None:
        self.server = server
        self.store = store
        self.machine = Saving()
        self.applier = Applier(server, host_of(self.machine), CommandCodec[bytes](bytes))
        self.recorder = record(server)


async def restoring(*, state: bytes = b"a\nb\n", version: int = 1) -> Restoring:
    store = opened_store()
    server = await make_server(terms=[1] * 25, term=1, snapshots=store)
    snapshot = save(store, 20, 1, state, version=version)
    server.state.raise_commit(LogIndex(10))
    server.state.last_applied = LogIndex(10)
    server.snapshots.install(snapshot)
    server.state.raise_commit(LogIndex(25))
    return Restoring(server, store)


async def test_run_restores_before_it_applies(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The snapshot is restored first, and then each entry after it is applied once (N3, S8)."""
    setup = await restoring()
    nursery.start_soon(setup.applier.run)
    await until(lambda: setup.server.state.last_applied == 25)
    assert setup.machine.restored == [(20, 1)]
    assert setup.machine.commands == [b"a", b"b", *[b"x"] * 5]
    assert [event.index for event in setup.recorder.of(StateRestored)] == [20]
    assert setup.store.reading == []


async def test_run_applies_nothing_during_a_restore(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A restore does not block the event loop, and nothing is applied before it ends (N3, K1)."""
    setup = await restoring()
    workers(setup.server.environment).stall(Worker.RESTORE)
    nursery.start_soon(setup.applier.run)
    await trio.sleep(1000)
    assert (setup.machine.commands, setup.server.state.last_applied) == ([], 10)
    assert setup.server.snapshots.restore_due
    workers(setup.server.environment).resume()
    await until(lambda: setup.server.state.last_applied == 25)


async def test_run_drops_entries_read_before_an_install(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Entries that were read from the store while a snapshot was installed are not applied (N3)."""
    store = opened_store()
    limits = Limits(log_memory_bytes=1)
    config = make_config(limits=limits)
    server = await make_server(terms=[1] * 10, term=1, config=config, snapshots=store, latency=1.0)
    server.state.raise_commit(LogIndex(10))
    machine = Saving()
    nursery.start_soon(Applier(server, host_of(machine), CommandCodec[bytes](bytes)).run)
    await trio.sleep(0.5)
    # The first read was for the log time of the last entry.
    assert store_of(server).reads == [(10, 10), (1, 10)]
    server.snapshots.install(save(store, 20, 1, b"a\n"))
    await until(lambda: server.state.last_applied == 20)
    assert (machine.commands, machine.restored) == ([b"a"], [(20, 1)])


async def test_run_restores_the_newer_snapshot(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If a newer snapshot replaces the one whose restore begins, the newer one is restored (N3)."""
    setup = await restoring()
    newer: list[StoredSnapshot] = []

    def replace() -> None:
        if not newer:
            newer.append(save(setup.store, 40, 1, b"c\n"))
            setup.store.retain(1)
            setup.server.snapshots.install(newer[0])

    setup.store.hooks["read"] = replace
    nursery.start_soon(setup.applier.run)
    await until(lambda: setup.server.state.last_applied == 40)
    assert (setup.machine.commands, setup.machine.restored) == ([b"c"], [(40, 1)])


async def test_run_restore_fails(autojump_clock: MockClock) -> None:
    """A failed restore stops the node, with the snapshot's index and term (X4)."""
    setup = await restoring()
    setup.machine.restore_failure = ZeroDivisionError("a bug")
    with pytest.raises(
        StateMachineError, match="failed on restoring snapshot 20 of term 1: ZeroDivisionError"
    ) as caught:
        await setup.applier.run()
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert (setup.server.state.last_applied, setup.store.reading) == (10, [])


async def test_run_restore_of_a_later_version(autojump_clock: MockClock) -> None:
    """A snapshot with a higher state version is refused before the state machine gets any of it."""
    setup = await restoring(version=2)
    with pytest.raises(IncompatibleVersion, match="version 2, but this version of Saving knows only versions up to 1"):
        await setup.applier.run()
    assert setup.machine.restored == []


async def test_run_snapshot_cannot_be_read(autojump_clock: MockClock) -> None:
    """A snapshot that cannot be read stops the node, if there is no newer one."""
    setup = await restoring()
    setup.store.failures["read"] = StorageError(Path("/data/s"), "opening", "input/output error")
    with pytest.raises(StorageError, match="opening of /data/s failed"):
        await setup.applier.run()


def test_defines_snapshots_both_or_neither() -> None:
    """A state machine that defines only one of ``snapshot`` and ``restore`` is refused at start."""

    class Half(Recording):
        def snapshot(self) -> list[bytes]:
            return []

    assert (takes_snapshots(host_of(Recording())), takes_snapshots(host_of(Saving()))) == (False, True)
    with pytest.raises(ConfigurationError, match="Half defines snapshot but not restore"):
        takes_snapshots(host_of(Half()))
