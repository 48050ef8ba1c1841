"""Taking snapshots: the triggers, the captured state, shared requests, failures and cancels."""

import errno
import itertools
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tasks.cancelling import every_cut
from tests.tasks.parts import (
    N1,
    Recorder,
    idle_host,
    lead_term,
    make_config,
    make_server,
    record,
    settle,
    until,
    workers,
)
from tests.tasks.saving import Saving, SnapshotsUnderControl, make_snapshot
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._errors import RaftInternalError, SnapshotUnavailable, StorageError, StorageFull
from trio_raft._rules.state import Role
from trio_raft._runtime.environment import Worker
from trio_raft._server.applying.apply import Applier
from trio_raft._server.machine.host import host_of
from trio_raft._server.machine.lifetime import MachineInfo
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.snapshots.taking import STEP_BYTES, SnapshotTaker
from trio_raft._settings.config import Snapshots
from trio_raft._types.entry import LogIndex
from trio_raft.abc import StoredSnapshot
from trio_raft.events import LogShortened, LoopBlocked, SnapshotFailed, SnapshotTaken

NEVER = Snapshots(threshold_entries=0, threshold_bytes=0, trailing_entries=0)
"""No automatic snapshots."""


class Setup:
    """A single server that leads, applies and takes snapshots."""

    def __init__(self, server: Server, store: SnapshotsUnderControl) -> None:
        self.server = server
        self.store = store
        self.machine = Saving()
        server.host = host_of(self.machine)
        server.host.newest_format = 1  # So the no-op has no bytes that count towards a threshold.
        self.applier = Applier(server, server.host, CommandCodec[bytes](bytes))
        self.snapshotter = SnapshotTaker(server, self.machine)
        self.recorder: Recorder = record(server)

    async def write(self, *commands: bytes) -> None:
        tickets = [self.server.proposals.submit_nowait(command) for command in commands]
        for ticket in tickets:
            await ticket.wait()

    @property
    def failures(self) -> list[str]:
        return [event.reason for event in self.recorder.of(SnapshotFailed)]

    @property
    def newest(self) -> int:
        newest = self.server.snapshots.newest
        return newest.position.index if newest else 0


async def set_up(nursery: trio.Nursery, settings: Snapshots = NEVER, *, supported: bool = True) -> Setup:
    """Start a single server as leader.  Its no-op is entry 1."""
    store = SnapshotsUnderControl()
    config = make_config(members=(N1,), snapshots=settings)
    abilities = MachineInfo(idle_host(), snapshots=supported, applied_index=None)
    setup = Setup(await make_server(config=config, snapshots=store, machine=abilities), store)
    nursery.start_soon(setup.server.journal.run, setup.server)
    lead_term(setup.server, 1)
    nursery.start_soon(setup.applier.run)
    nursery.start_soon(setup.snapshotter.run)
    return setup


# ------------------------------------------------------------------------------------------- when


async def test_run_at_the_threshold_of_entries(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot is taken when ``threshold_entries`` entries were applied since the last one."""
    setup = await set_up(nursery, Snapshots(threshold_entries=5, threshold_bytes=0, trailing_entries=0))
    await setup.write(b"a", b"b", b"c")
    await settle()
    assert setup.recorder.of(SnapshotTaken) == []
    await setup.write(b"d")
    await until(lambda: setup.newest == 5)
    await setup.write(b"e", b"f", b"g", b"h", b"i")
    await until(lambda: setup.newest == 10)
    assert [event.index for event in setup.recorder.of(SnapshotTaken)] == [5, 10]
    assert setup.server.snapshots.taken == 2


async def test_run_at_the_threshold_of_bytes(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot is taken when ``threshold_bytes`` bytes of entries were applied since the last one."""
    setup = await set_up(nursery, Snapshots(threshold_entries=0, threshold_bytes=1000, trailing_entries=0))
    await setup.write(b"x" * 900)
    await settle()
    assert setup.newest == 0
    await setup.write(b"x" * 100)
    await until(lambda: setup.newest == 3)


async def test_run_by_interval_if_anything_was_applied(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot is taken ``interval`` seconds after the last one, if an entry was applied since."""
    setup = await set_up(nursery, Snapshots(threshold_entries=0, threshold_bytes=0, interval=60.0, trailing_entries=0))
    await setup.write(b"a")
    await trio.sleep(59)
    assert setup.newest == 0
    await trio.sleep(2)
    assert setup.newest == 2
    await trio.sleep(600)
    assert setup.server.snapshots.taken == 1
    await setup.write(b"b")
    await trio.sleep(61)
    assert setup.newest == 3


async def test_run_by_interval_soon_after_an_idle_time(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Once the interval has ended, the next entry makes a snapshot due."""
    setup = await set_up(nursery, Snapshots(threshold_entries=0, threshold_bytes=0, interval=60.0))
    await trio.sleep(130)
    await setup.write(b"a")
    await trio.sleep(1)
    assert setup.newest == 2


async def test_run_when_the_wanted_entry_is_the_last(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot that is wanted before its entry is applied needs no further entry."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    setup.server.snapshots.want(LogIndex(3))
    await settle()
    await setup.write(b"b")
    await trio.sleep(1)
    assert setup.newest == 3


async def test_run_without_triggers(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """No snapshot is taken if all triggers are off or the state machine defines no ``snapshot``."""
    setup = await set_up(nursery)
    eager = Snapshots(threshold_entries=1, interval=1.0)
    other = await set_up(nursery, eager, supported=False)
    for quiet in (setup, other):
        await quiet.write(*[b"x"] * 100)
    await trio.sleep(100)
    assert [quiet.server.snapshots.taken for quiet in (setup, other)] == [0, 0]
    with pytest.raises(SnapshotUnavailable, match="Saving defines no snapshot"):
        await other.snapshotter.take()


async def test_take_without_anything_applied(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot before any entry was applied raises, without an event."""
    setup = Setup(await make_server(config=make_config(members=(N1,), snapshots=NEVER)), SnapshotsUnderControl())
    nursery.start_soon(setup.snapshotter.run)
    with pytest.raises(SnapshotUnavailable, match="no entry was applied yet"):
        await setup.snapshotter.take()
    assert setup.failures == []


# ------------------------------------------------------------------------------------------- of which moment


async def test_take_has_the_state_at_its_index(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot has the state at its index, and commands are applied while it is written (S8, K1)."""
    setup = await set_up(nursery)
    await setup.write(b"a", b"b")
    workers(setup.server.environment).stall(Worker.SNAPSHOT)
    taken: list[StoredSnapshot] = []

    async def take() -> None:
        taken.append(await setup.snapshotter.take())

    nursery.start_soon(take)
    await until(lambda: setup.machine.captured == [2])
    await setup.write(b"c", b"d")
    assert setup.server.state.last_applied == 5
    workers(setup.server.environment).resume()
    await until(lambda: taken)
    assert taken[0].position.index == 3
    assert setup.store.state_of(taken[0]) == [b"a", b"b"]
    assert taken[0].meta.configuration.voters == (N1,)


async def test_take_then_compacts_the_log(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The log is compacted only after the snapshot is visible, and the trailing entries stay (S7, N7)."""
    setup = await set_up(nursery, Snapshots(threshold_entries=0, threshold_bytes=0, trailing_entries=2))
    await setup.write(*[b"x"] * 9)
    bases: list[int] = []
    setup.store.hooks["finish"] = lambda: bases.append(setup.server.state.log.base_index)
    await setup.snapshotter.take()
    await until(lambda: setup.server.journal.durable_position == setup.server.journal.position)
    assert bases == [0]
    assert (setup.newest, setup.server.state.log.base_index) == (10, 8)
    assert setup.recorder.of(LogShortened) == [LogShortened(LogIndex(9))]
    kinds = [type(event) for event in setup.recorder.events]
    assert kinds.index(SnapshotTaken) < kinds.index(LogShortened)


async def test_take_again_without_new_entries(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If nothing was applied since the newest snapshot, that one is returned."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    first = await setup.snapshotter.take()
    assert await setup.snapshotter.take() is first
    assert setup.server.snapshots.taken == 1


async def test_take_is_shared(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A request during the writing of a snapshot gets the next one, and all such requests share it."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    found: dict[str, int] = {}

    async def take(name: str) -> None:
        found[name] = (await setup.snapshotter.take()).position.index

    nursery.start_soon(take, "one")
    nursery.start_soon(take, "two")
    workers(setup.server.environment).stall(Worker.SNAPSHOT)
    await until(lambda: setup.machine.captured)
    await setup.write(b"b")
    nursery.start_soon(take, "late")
    await settle()
    workers(setup.server.environment).resume()
    await until(lambda: len(found) == 3)
    assert found == {"one": 2, "two": 2, "late": 3}
    assert setup.server.snapshots.taken == 2


async def test_take_waits_for_a_restore(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A snapshot waits until a restore has ended."""
    store = SnapshotsUnderControl()
    config = make_config(members=(N1,), snapshots=NEVER)
    setup = Setup(await make_server(terms=[1] * 5, term=1, config=config, snapshots=store), store)
    setup.server.state.raise_commit(LogIndex(5))
    setup.server.snapshots.restore_index = LogIndex(5)
    nursery.start_soon(setup.snapshotter.run)
    nursery.start_soon(setup.snapshotter.take)
    await settle()
    assert setup.machine.captured == []
    setup.server.note_restored(LogIndex(5))
    await until(lambda: setup.newest == 5)


async def test_take_reports_a_slow_capture(
    autojump_clock: MockClock, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A capture that blocks the event loop is reported (K1)."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    monkeypatch.setattr(type(setup.server.environment.clock), "stopwatch", lambda _: 0.3 * len(setup.machine.captured))
    await setup.snapshotter.take()
    assert setup.recorder.of(LoopBlocked) == [LoopBlocked("Saving.snapshot", 0.3)]


async def test_take_many_pieces_in_steps(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A large state is written in steps of about one mebibyte, with other work of the thread in between (K1)."""
    setup = await set_up(nursery)
    await setup.write(b"x")
    setup.machine.pieces = lambda _: [bytes(STEP_BYTES // 4)] * 20
    order: list[str] = []
    setup.store.hooks["write"] = lambda: order.append("piece")

    async def other() -> None:
        await until(lambda: order)
        await setup.server.environment.run_blocking(Worker.SNAPSHOT, order.append, "other")

    nursery.start_soon(other)
    await setup.snapshotter.take()
    assert "other" in order
    assert order.index("other") % 4 == 0
    assert order.index("other") < 20


# ------------------------------------------------------------------------------------------- failures

MACHINE_FAILURES = {
    "capture": ("capture_failure", ValueError("no"), "ValueError: no"),
    "an assertion of the machine's": ("capture_failure", AssertionError("mine"), "AssertionError: mine"),
    "piece": ("piece_failure", KeyError("no"), "KeyError: 'no'"),
    "no bytes": ("pieces", lambda _: ["text"], r"snapshot\(\) gave str, not bytes"),
    "None is no end": ("pieces", lambda _: [b"a", None, b"b"], r"snapshot\(\) gave NoneType, not bytes"),
    "not iterable": ("pieces", lambda _: 7, "TypeError: 'int' object is not iterable"),
}


@pytest.mark.parametrize("case", MACHINE_FAILURES)
async def test_take_the_machine_fails(case: str, autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """An error of the state machine fails only this snapshot, and leaves nothing behind."""
    attribute, value, reason = MACHINE_FAILURES[case]
    setup = await set_up(nursery)
    await setup.write(b"a", b"b")
    usual = getattr(setup.machine, attribute)
    setattr(setup.machine, attribute, value)
    with pytest.raises(SnapshotUnavailable, match=reason):
        await setup.snapshotter.take()
    await until(lambda: not setup.store.unfinished)
    assert len(setup.failures) == 1
    setattr(setup.machine, attribute, usual)
    assert (await setup.snapshotter.take()).position.index == 3
    assert setup.server.state.role is Role.LEADER


@pytest.mark.parametrize("step", ["begin", "write", "finish"])
@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (StorageFull(Path("/data"), 7), "the file system of /data has no free space or inodes for another 7 bytes"),
        (
            StorageError(Path("/data/s"), "writing", "input/output error"),
            "writing of /data/s failed: input/output error",
        ),
        (OSError(errno.EIO, "broken"), "work of SnapshotsUnderControl failed: OSError: [Errno 5] broken"),
        (ZeroDivisionError("theirs"), "work of SnapshotsUnderControl failed: ZeroDivisionError: theirs"),
    ],
)
async def test_take_the_store_fails(
    step: str, failure: Exception, reason: str, autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """An error of the snapshot store fails only this snapshot; the old one stays and the node continues (S7)."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    old = await setup.snapshotter.take()
    await setup.write(b"b")
    setup.store.failures[step] = failure
    with pytest.raises(SnapshotUnavailable) as caught:
        await setup.snapshotter.take()
    assert caught.value.reason == reason
    assert setup.failures == [reason]
    await until(lambda: not setup.store.unfinished)
    assert setup.server.snapshots.newest is old
    assert setup.store.points == [(2, 1)]
    setup.store.failures.clear()
    assert (await setup.snapshotter.take()).position.index == 3


async def test_take_removing_old_ones_fails(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If old snapshots cannot be removed, an event reports it, and the new snapshot is still taken."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    setup.store.failures["retain"] = StorageError(Path("/data"), "removing", "read-only")
    assert (await setup.snapshotter.take()).position.index == 2
    assert setup.failures == ["removing of /data failed: read-only"]


@pytest.mark.parametrize("bug", [AssertionError("a bug"), RaftInternalError("a bug")])
async def test_run_bug_ends_the_node(bug: Exception, autojump_clock: MockClock) -> None:
    """A bug of this package ends the node, and is not reported as a failed snapshot."""
    with pytest.raises(BaseExceptionGroup) as caught:
        async with trio.open_nursery() as nursery:
            setup = await set_up(nursery)
            await setup.write(b"a")
            setup.store.failures["finish"] = bug
            nursery.start_soon(setup.snapshotter.take)
    assert caught.group_contains(type(bug), match="a bug", depth=1)


@pytest.mark.slow
async def test_run_repeats_with_growing_pauses(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """After a failure the snapshot is repeated after 1, 2, 4, … seconds."""
    setup = await set_up(nursery, Snapshots(threshold_entries=2, threshold_bytes=0, trailing_entries=0))
    attempts: list[float] = []
    setup.store.hooks["begin"] = lambda: attempts.append(trio.current_time())
    setup.store.failures["begin"] = StorageFull(Path("/data"), 7)
    await setup.write(b"a")
    await trio.sleep(200)
    gaps = [later - earlier for earlier, later in itertools.pairwise(attempts)]
    assert [round(gap, 1) for gap in gaps] == [1, 2, 4, 8, 16, 32, 60, 60]
    setup.store.failures.clear()
    await until(lambda: setup.newest == 2)
    assert (setup.server.snapshots.timing.entries, setup.server.snapshots.due) == (0, False)


async def test_run_failure_after_another_was_installed(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Entries of a failed snapshot do not count towards the next one if an installed snapshot covers them.

    Otherwise the task would try again and again without anything to save, and block the event loop.
    """
    setup = await set_up(nursery, Snapshots(threshold_entries=2, threshold_bytes=0, trailing_entries=0))
    workers(setup.server.environment).stall(Worker.SNAPSHOT)
    await setup.write(b"a")
    await until(lambda: setup.machine.captured)
    setup.server.step_down("the test says so")
    made = make_snapshot(50, 1, b"all\n")
    setup.store._keep(made.snapshot, made.data)
    setup.server.snapshots.install(made.snapshot)
    setup.store.failures["begin"] = StorageFull(Path("/data"), 7)
    workers(setup.server.environment).resume()
    with trio.fail_after(100):
        await until(lambda: setup.failures)
        await until(lambda: setup.machine.commands == [b"all"])
        await trio.sleep(10)
    assert setup.server.snapshots.timing.entries == 0
    assert setup.newest == 50


# ------------------------------------------------------------------------------------------- cancel and close


async def test_take_cancelled_everywhere(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A cancel of the only request, at any await, aborts the snapshot and leaves nothing unfinished (X2)."""
    setup = await set_up(nursery)
    await setup.write(b"first")
    await setup.snapshotter.take()
    for cut in every_cut():
        await setup.write(b"x")
        before = setup.newest
        result = await cut.run(setup.snapshotter.take())
        assert (result is None) is cut.was_made
        await trio.sleep(1)
        assert setup.store.unfinished == []
        assert setup.newest in (before, setup.server.state.last_applied)
        assert (await setup.snapshotter.take()).position.index == setup.server.state.last_applied
    assert setup.failures == []


async def test_take_cancelled_in_the_middle(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A cancel of the only request during the writing removes everything, also what the thread writes later (X2)."""
    for delay in range(40):
        setup = await set_up(nursery)
        workers(setup.server.environment).latency = 0.01
        await setup.write(b"a", b"b")
        with trio.move_on_after(delay / 1000):
            await setup.snapshotter.take()
        await trio.sleep(1)
        assert setup.store.unfinished == []
        assert setup.server.snapshots.taken in (0, 1)
        assert (await setup.snapshotter.take()).position.index == 3


async def test_take_cancelled_while_others_wait(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A cancelled request does not abort the snapshot while others wait for it."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    workers(setup.server.environment).stall(Worker.SNAPSHOT)
    found: list[int] = []

    async def patient() -> None:
        found.append((await setup.snapshotter.take()).position.index)

    nursery.start_soon(patient)
    with trio.move_on_after(1):
        await setup.snapshotter.take()
    workers(setup.server.environment).resume()
    await until(lambda: found == [2])
    assert setup.server.snapshots.taken == 1


async def test_take_when_the_server_closes(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A request for a snapshot ends with ClosedResourceError when the node closes (X1, X3)."""
    setup = await set_up(nursery)
    await setup.write(b"a")
    workers(setup.server.environment).stall(Worker.SNAPSHOT)
    trio.lowlevel.spawn_system_task(close_later, setup.server)
    with pytest.raises(trio.ClosedResourceError):
        await setup.snapshotter.take()


async def close_later(server: Server) -> None:
    await trio.sleep(1)
    server.close(None)


# ------------------------------------------------------------------------------------------- log compaction


async def test_run_compacts_in_steps(
    autojump_clock: MockClock, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A large compaction is done in many bounded steps, and is queued for the disk once at the end (K1)."""
    monkeypatch.setattr("trio_raft._server.raft.core.snapshot_state.FREED_AT_ONCE", 7)
    setup = await set_up(nursery)
    await setup.write(*[b"x"] * 99)
    bases: list[int] = []
    log = setup.server.state.log
    compact = log.compact

    class Watched:
        def __getattr__(self, name: str) -> object:
            return getattr(log, name)

        def compact(self, up_to: LogIndex) -> None:
            bases.append(up_to)
            compact(up_to)

    setup.server.snapshots._state.log = Watched()  # type: ignore[assignment]
    await setup.snapshotter.take()
    await until(lambda: log.base_index == 100)
    assert [later - earlier for earlier, later in itertools.pairwise([0, *bases])] == [7] * 14 + [2]
    assert setup.recorder.of(LogShortened) == [LogShortened(LogIndex(101))]
