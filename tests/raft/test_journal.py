"""The journal: order, group commit, the durable index, and disks that are slow, full or broken."""

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import cast

import attrs
import pytest
import trio
from trio.testing import MockClock

from tests.tasks.parts import N1, N2, StoreUnderControl, about, command, commands, settle, workers
from trio_raft._errors import StorageError, StorageFull
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._runtime.event_hub import EventHub
from trio_raft._server.raft.core.journal import Journal
from trio_raft._settings.config import KIBIBYTE, Limits, Timeouts
from trio_raft._types.entry import Entry, LogIndex, Term
from trio_raft._types.messages import Incarnation
from trio_raft.abc import Append, Compact, LogPosition, LogStore, SaveBootstrap, SaveSnapshot, SaveVote, StoreIdentity
from trio_raft.events import DiskFull, DiskHasRoom, DiskRecovered, DiskStalled, Event
from trio_raft.testing._world.environment import test_environment

LATENCY = 0.01


@attrs.define(eq=False)
class Owner:
    """The journal's owner: in a node that is the server, here it records what the journal reports."""

    store: StoreUnderControl
    environment: Environment
    journal: Journal
    events: list[Event]
    troubles: list[str]
    """Why the owner was told to step down."""
    closed: bool = False
    on_durable: Callable[[], object] = bool
    """Called whenever the owner learns that a write is durable."""

    def write_starts(self) -> None:
        pass

    def write_ended(self) -> None:
        pass

    def note_removal_ended(self) -> None:
        pass

    def note_slow_write(self) -> None:
        pass

    def note_durable(self) -> None:
        self.on_durable()

    def step_down(self, reason: str) -> None:
        self.troubles.append(reason)

    def hand_over(self, reason: str, *, urgent: bool) -> None:
        assert urgent
        self.troubles.append(reason)


def make_owner(
    *, entries: list[Entry] | None = None, timeouts: Timeouts | None = None, limits: Limits | None = None
) -> Owner:
    """An owner with a journal whose store has these entries."""
    store, environment = StoreUnderControl(), test_environment(1, latency=LATENCY)
    store.inner.open(StoreIdentity("tests", N1, Incarnation("disk")), memory_bytes=0)
    if entries:
        plan = store.inner.plan([Append(entries, entries[-1].index, 0)])
        assert plan is not None
        store.inner.execute(plan)
    events: list[Event] = []
    hub = EventHub(N1, stopwatch=environment.clock.stopwatch, blocked_threshold=1.0)
    hub.publish = events.append  # type: ignore[method-assign, assignment]
    journal = Journal(
        cast("LogStore[object, object, object]", store),
        environment,
        timeouts=timeouts or Timeouts(),
        limits=limits or Limits(),
        events=hub,
        last_index=LogIndex(len(entries or [])),
    )
    return Owner(store, environment, journal, events, [])


async def until_writing(owner: Owner) -> None:
    """Wait until a write is in progress."""
    while not owner.journal._batch_in_progress:
        await trio.lowlevel.checkpoint()


# ------------------------------------------------------------------------------------------- order and grouping


async def test_run_keeps_the_order_of_the_queue(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Items of all kinds are stored in the order in which they were queued."""
    owner = make_owner()
    owner.journal.append(command(1, 1))
    owner.journal.save_vote(Term(2), N2)
    owner.journal.append(command(2, 2))
    owner.journal.save_bootstrap({N1: Incarnation("a")}, done=True)
    owner.journal.supersede(commands(2, [3, 3]))
    nursery.start_soon(owner.journal.run, owner)
    await owner.journal.wait_durable(owner.journal.position)
    [batch] = owner.store.batches
    kinds = [type(item) for item in batch]
    assert kinds == [Append, SaveVote, Append, SaveBootstrap, Append]
    assert [entry.term for entry in owner.store.on_disk] == [1, 3, 3]


async def test_append_joins_the_queued_item(autojump_clock: MockClock) -> None:
    """Consecutive commands are one item with one position, unless another item is queued between them."""
    owner = make_owner()
    positions = []
    for entry in commands(1, [1, 1]):
        owner.journal.append(entry)
        positions.append(owner.journal.position)
    positions.append(owner.journal.save_vote(Term(1), None))
    owner.journal.append(command(3, 1))
    positions.append(owner.journal.position)
    assert positions == [1, 1, 2, 3]


async def test_run_callers_of_one_turn_share_a_write(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Callers that run in the same turn of the event loop share one write and one sync."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    await settle()
    go = trio.Event()

    async def caller(entry_index: int) -> None:
        await go.wait()
        # The callers run in random order, but the log is in index order.
        owner.journal.append(command(len(appended) + 1, 1))
        appended.append(entry_index)
        await owner.journal.wait_durable(owner.journal.position)

    appended: list[int] = []
    async with trio.open_nursery() as callers:
        for number in range(50):
            callers.start_soon(caller, number)
        await settle()
        go.set()
    assert (len(owner.store.batches), len(owner.store.on_disk)) == (1, 50)
    assert owner.journal.statistics.batches == 1


async def test_run_collects_the_next_write(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Items that arrive during a write are collected for the next write."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    owner.journal.append(command(1, 1))
    first = owner.journal.position
    await until_writing(owner)
    for index in (2, 3, 4):
        owner.journal.append(command(index, 1))
        owner.journal.save_vote(Term(index), None)
    await owner.journal.wait_durable(first)
    assert (owner.journal.durable_index, len(owner.store.batches)) == (1, 1)
    await owner.journal.wait_durable(owner.journal.position)
    assert [len(batch) for batch in owner.store.batches] == [1, 6]


async def test_take_stops_at_the_byte_limit(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A write takes items up to the byte limit; a larger item is written alone."""
    bound = 4 * KIBIBYTE
    owner = make_owner(limits=Limits(journal_batch_bytes=bound))
    large = commands(1, [1])
    for index, size in ((1, bound), (2, bound // 2), (3, bound // 2), (4, 3 * bound)):
        owner.journal.supersede([command(index, 1, bytes(size))])
    assert large
    nursery.start_soon(owner.journal.run, owner)
    await owner.journal.wait_durable(owner.journal.position)
    sizes = [[item.entries[0].index for item in batch if isinstance(item, Append)] for batch in owner.store.batches]
    assert sizes == [[1], [2], [3], [4]]


async def test_wait_durable_returns_after_the_sync(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """``wait_durable`` returns only after the write with this position was synced (S1)."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    position = owner.journal.save_vote(Term(1), N1)
    began = trio.current_time()
    await owner.journal.wait_durable(position)
    assert trio.current_time() - began == pytest.approx(LATENCY)
    assert owner.store.vote_on_disk == SaveVote(Term(1), N1)
    await owner.journal.wait_durable(0)
    assert trio.current_time() - began == pytest.approx(LATENCY)


async def test_wait_durable_cancelled(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Cancelling ``wait_durable`` does not cancel the write."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    position = owner.journal.save_vote(Term(1), N1)
    with trio.move_on_after(LATENCY / 4):
        await owner.journal.wait_durable(position)
    assert owner.journal.durable_position == 0
    await owner.journal.wait_durable(position)
    assert owner.store.vote_on_disk == SaveVote(Term(1), N1)


async def test_on_durable_is_called_in_the_same_step(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """``on_durable`` is called in the same step in which a write becomes durable."""
    owner = make_owner()
    seen: list[tuple[int, int]] = []
    owner.on_durable = lambda: seen.append((owner.journal.durable_index, owner.journal.durable_position))
    nursery.start_soon(owner.journal.run, owner)
    owner.journal.append(command(1, 1))
    await owner.journal.wait_durable(1)
    assert seen == [(1, 1)]


# ------------------------------------------------------------------------------------------- durable index


async def test_supersede_lowers_durable_index_at_once(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A truncation at i lowers ``durable_index`` to i - 1 at once; only the new entries' write raises it (S5)."""
    owner = make_owner(entries=commands(1, [1, 1, 1, 1]))
    assert owner.journal.durable_index == 4
    owner.journal.supersede(commands(3, [2, 2, 2]))
    assert owner.journal.durable_index == 2
    nursery.start_soon(owner.journal.run, owner)
    await owner.journal.wait_durable(owner.journal.position)
    assert owner.journal.durable_index == 5


async def test_supersede_during_a_write_of_the_old_entries(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """When an older write ends, it does not count for newer entries at the same index (S5)."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    owner.journal.supersede(commands(1, [1, 1, 1]))
    first = owner.journal.position
    await until_writing(owner)
    owner.journal.supersede(commands(2, [2]))
    await owner.journal.wait_durable(first)
    assert owner.journal.durable_index == 1
    await owner.journal.wait_durable(owner.journal.position)
    assert owner.journal.durable_index == 2
    assert [entry.term for entry in owner.store.on_disk] == [1, 2]


async def test_supersede_back_and_forth_at_one_index(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If A is replaced by B and then by A again at one index, only the last write makes A durable (S5)."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    positions: list[int] = []
    seen: list[tuple[int, int]] = []
    for term in (1, 2, 1):
        owner.journal.supersede([command(1, term)])
        positions.append(owner.journal.position)
        if not seen:
            await until_writing(owner)
            seen.append((0, owner.journal.durable_index))
    for position in positions:
        await owner.journal.wait_durable(position)
        seen.append((position, owner.journal.durable_index))
    # The second and the third item share a write.
    assert seen == [(0, 0), (1, 0), (2, 1), (3, 1)]
    assert [len(batch) for batch in owner.store.batches] == [1, 2]


@pytest.mark.slow
async def test_durable_index_never_runs_ahead_of_the_disk(autojump_clock: MockClock) -> None:
    """Every entry up to ``durable_index`` is on disk as it is in memory, in any order of events (S5)."""
    for seed in range(60):
        chance = random.Random(seed)
        owner = make_owner()
        memory: list[Entry] = []

        def check(owner: Owner = owner, memory: list[Entry] = memory, seed: int = seed) -> None:
            durable = owner.journal.durable_index
            assert owner.store.on_disk[:durable] == memory[:durable], f"seed {seed}"

        owner.on_durable = check
        async with trio.open_nursery() as nursery:
            nursery.start_soon(owner.journal.run, owner)
            for step in range(40):
                if chance.random() < 0.6 or not memory:
                    memory.append(command(len(memory) + 1, 1, b"%d" % step))
                    owner.journal.append(memory[-1])
                else:
                    first = chance.randint(max(1, len(memory) - 4), len(memory))
                    terms = [1] * chance.randint(1, 3)
                    newer = [command(first + offset, 1, b"%d" % step) for offset in range(len(terms))]
                    del memory[first - 1 :]
                    memory += newer
                    owner.journal.supersede(newer)
                check()
                if chance.random() < 0.4:
                    await trio.sleep(chance.choice([0, LATENCY / 3, LATENCY]))
                    check()
            owner.journal.close()
        assert owner.store.on_disk == memory, f"seed {seed}"
        assert owner.journal.durable_index == len(memory), f"seed {seed}"


# ------------------------------------------------------------------------------------------- failure


async def test_run_failed_write_ends_the_journal(autojump_clock: MockClock) -> None:
    """A failed write is never repeated: ``run`` raises, and nothing is acknowledged afterwards (S2)."""
    owner = make_owner()
    owner.store.failure = OSError(errno.EIO, "Input/output error", "/disk/log")
    waited: list[str] = []

    async def wait() -> None:
        await owner.journal.wait_durable(1)
        waited.append("durable")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        owner.journal.append(command(1, 1))
        with pytest.raises(StorageError) as caught:
            await owner.journal.run(owner)
        owner.store.failure = None
        owner.journal.append(command(2, 1))
        await trio.sleep(10)
        nursery.cancel_scope.cancel()
    assert waited == []
    assert (owner.journal.durable_position, owner.journal.durable_index) == (0, 0)
    assert (owner.store.batches, owner.store.noted) == ([], [])
    assert caught.value.path == Path("/disk/log")
    assert isinstance(caught.value.__cause__, OSError)
    assert "Input/output error" in str(caught.value)


async def test_run_storage_error_is_raised_unchanged(autojump_clock: MockClock) -> None:
    """A StorageError of the store is raised unchanged (S2)."""
    owner = make_owner()
    owner.store.failure = StorageError(Path("/disk/log"), "syncing", "Input/output error")
    owner.journal.append(command(1, 1))
    with pytest.raises(StorageError) as caught:
        await owner.journal.run(owner)
    assert caught.value is owner.store.failure


async def test_upkeep_failure_ends_the_journal(autojump_clock: MockClock) -> None:
    """A failure while log space is prepared ends the journal, as a failed write does (S2)."""
    owner = make_owner()
    owner.store.upkeep_results = [OSError(errno.EIO, "Input/output error", "/disk/next")]
    with pytest.raises(StorageError, match="/disk/next"):
        await owner.journal.upkeep(owner)
    assert owner.store.upkeep_runs == 1


# ------------------------------------------------------------------------------------------- a slow disk


async def test_watch_reports_a_stall_once(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A write that takes too long is reported once when it becomes overdue, and once when it returns (S9)."""
    stall_timeout = Timeouts().disk_stall_timeout
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    nursery.start_soon(owner.journal.watch, owner)
    await trio.sleep(0.7 * stall_timeout)
    workers(owner.environment).stall(Worker.JOURNAL)
    position, began = owner.journal.save_vote(Term(1), None), trio.current_time()
    await trio.sleep(0.99 * stall_timeout)
    assert (owner.events, owner.troubles) == ([], [])
    await trio.sleep(0.02 * stall_timeout)
    assert owner.events == [DiskStalled(about(stall_timeout))]
    assert owner.troubles == ["the disk of the log is stalled"]
    await trio.sleep(20 * stall_timeout)
    assert (len(owner.events), len(owner.troubles)) == (1, 1)
    workers(owner.environment).resume()
    await owner.journal.wait_durable(position)
    assert owner.events[1:] == [DiskRecovered(about(trio.current_time() - began))]
    workers(owner.environment).stall(Worker.JOURNAL)
    owner.journal.save_vote(Term(2), None)
    await trio.sleep(1.01 * stall_timeout)
    assert [type(event) for event in owner.events] == [DiskStalled, DiskRecovered, DiskStalled]
    workers(owner.environment).resume()


async def test_watch_does_not_report_a_slow_write(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Slow writes below ``disk_stall_timeout`` are not reported (K1)."""
    stall_timeout = Timeouts().disk_stall_timeout
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    nursery.start_soon(owner.journal.watch, owner)
    workers(owner.environment).latency = 0.9 * stall_timeout
    for term in range(1, 10):
        await owner.journal.wait_durable(owner.journal.save_vote(Term(term), None))
        assert not owner.journal.overdue(trio.current_time())
    assert (owner.events, owner.troubles) == ([], [])


@pytest.mark.parametrize("stall_timeout", [0.1, 0.3, 2.0])
async def test_watch_and_overdue_agree(stall_timeout: float, autojump_clock: MockClock) -> None:
    """A write is overdue exactly at the deadline until which ``watch`` sleeps, in spite of rounding."""
    owner = make_owner(timeouts=Timeouts(disk_stall_timeout=stall_timeout))
    chance = random.Random(5)
    for _ in range(200):
        began = chance.random()
        owner.journal._start_times = [began]
        assert owner.journal.overdue(began + stall_timeout)
        assert not owner.journal.overdue(began + 0.999 * stall_timeout)


async def test_overdue_until_the_write_returns(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """``overdue`` is true from ``disk_stall_timeout`` after the write began until it returns."""
    stall_timeout = Timeouts().disk_stall_timeout
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    assert not owner.journal.overdue(trio.current_time() + 100)
    workers(owner.environment).stall(Worker.JOURNAL)
    position, began = owner.journal.save_vote(Term(1), None), trio.current_time()
    await until_writing(owner)
    assert not owner.journal.overdue(began + 0.9 * stall_timeout)
    assert owner.journal.overdue(began + 1.1 * stall_timeout)
    workers(owner.environment).resume()
    await owner.journal.wait_durable(position)
    assert not owner.journal.overdue(began + 1.1 * stall_timeout)


# ------------------------------------------------------------------------------------------- a full disk


async def test_upkeep_full_disk(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A full disk is reported once, and the preparation is repeated until there is room (S2)."""
    owner = make_owner()
    full = StorageFull(Path("/disk"), 1000)
    owner.store.upkeep_results = [full, full, full, None]
    owner.store.has_room = False
    nursery.start_soon(owner.journal.run, owner)
    nursery.start_soon(owner.journal.upkeep, owner)
    position = owner.journal.save_vote(Term(1), None)
    await trio.sleep(0.5)
    found: list[object] = [owner.journal.full]
    assert (owner.events, owner.troubles) == ([DiskFull(str(full))], ["the disk is full"])
    # The write that was waiting for room continues by itself.
    await owner.journal.wait_durable(position)
    found.append(owner.journal.full)
    assert found == [full, None]
    assert owner.events == [DiskFull(str(full)), DiskHasRoom()]
    assert owner.troubles == ["the disk is full"]
    assert owner.store.upkeep_runs == 4


async def test_run_waits_for_room(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """A write without prepared log space starts the preparation, waits, and becomes overdue like any other."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    nursery.start_soon(owner.journal.upkeep, owner)
    await settle()
    workers(owner.environment).stall(Worker.PREPARE)
    owner.store.has_room = False
    owner.store.upkeep_results = [None]
    position = owner.journal.save_vote(Term(1), None)
    await trio.sleep(3)
    assert owner.journal.overdue(trio.current_time())
    workers(owner.environment).resume()
    await owner.journal.wait_durable(position)


# ------------------------------------------------------------------------------------------- the end


async def test_close_drains(autojump_clock: MockClock) -> None:
    """After ``close``, the journal ends as soon as everything queued is durable."""
    owner = make_owner()
    for index in range(1, 10):
        owner.journal.append(command(index, 1))
        owner.journal.save_vote(Term(index), None)
    owner.journal.close()
    await owner.journal.run(owner)
    assert owner.journal.durable_position == owner.journal.position == 18
    assert owner.journal.durable_index == 9


async def test_close_while_idle(autojump_clock: MockClock) -> None:
    """An idle journal ends at once when it is closed."""
    owner = make_owner()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(owner.journal.run, owner)
        await settle()
        owner.journal.close()
    assert owner.store.batches == []


async def test_run_cancelled_abandons_the_write(autojump_clock: MockClock) -> None:
    """A cancelled write is abandoned, and its result is ignored."""
    owner = make_owner()
    workers(owner.environment).stall(Worker.JOURNAL)
    owner.journal.append(command(1, 1))
    with trio.move_on_after(1) as scope:
        await owner.journal.run(owner)
    assert scope.cancelled_caught
    assert (owner.journal.durable_position, owner.journal.durable_index, owner.store.noted) == (0, 0, [])


async def test_statistics_count_batches_entries_and_bytes(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The statistics contain the number of writes, entries and bytes, and the last and the longest write time."""
    owner = make_owner()
    nursery.start_soon(owner.journal.run, owner)
    entries = commands(1, [1, 1, 1])
    owner.journal.supersede(entries)
    await owner.journal.wait_durable(1)
    workers(owner.environment).latency = LATENCY / 2
    owner.journal.save_vote(Term(1), None)
    await owner.journal.wait_durable(2)
    statistics = owner.journal.statistics
    assert (statistics.batches, statistics.entries) == (2, 3)
    assert statistics.bytes == sum(len(entry.record) for entry in entries)
    assert statistics.last_write_seconds == pytest.approx(LATENCY / 2)
    assert statistics.longest_write_seconds == pytest.approx(LATENCY)


def test_save_bootstrap_copies_the_map() -> None:
    """The journal copies the member map, so the caller may change its own."""
    owner = make_owner()
    incarnations = {N1: Incarnation("a")}
    owner.journal.save_bootstrap(incarnations, done=False)
    incarnations[N2] = Incarnation("b")
    assert list(owner.journal._queue) == [SaveBootstrap({N1: Incarnation("a")}, done=False)]


# ------------------------------------------------------------------------------------------- snapshots


async def test_save_snapshot_that_keeps_the_log(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The entries of a snapshot are durable at once; those after it, when their own write has returned (S5)."""
    owner = make_owner(entries=commands(1, [1] * 5))
    owner.journal.supersede(commands(6, [1] * 5))
    position = owner.journal.save_snapshot(LogPosition(LogIndex(8), Term(1)), keep=True)
    assert (owner.journal.durable_index, position) == (8, 2)
    nursery.start_soon(owner.journal.run, owner)
    await owner.journal.wait_durable(position)
    assert owner.journal.durable_index == 10
    assert [entry.index for entry in owner.store.on_disk] == [9, 10]


async def test_save_snapshot_that_discards_the_log(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """If the log is discarded, no earlier write makes an entry after the snapshot durable (S5, N1)."""
    owner = make_owner(entries=commands(1, [1] * 5))
    nursery.start_soon(owner.journal.run, owner)
    owner.journal.supersede(commands(6, [1] * 5))
    await until_writing(owner)
    owner.journal.supersede(commands(11, [1] * 5))
    owner.journal.save_snapshot(LogPosition(LogIndex(8), Term(2)), keep=False)
    assert owner.journal.durable_index == 8
    owner.journal.supersede(commands(9, [2]))
    seen: list[int] = []
    owner.on_durable = lambda: seen.append(owner.journal.durable_index)
    await owner.journal.wait_durable(owner.journal.position)
    assert (seen[0], seen[-1]) == (8, 9)
    assert [(entry.index, entry.term) for entry in owner.store.on_disk] == [(9, 2)]


async def test_compact_keeps_the_queue_order(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Compaction is carried out in queue order, and later commands do not join an item before it (S6)."""
    owner = make_owner()
    owner.journal.append(command(1, 1))
    owner.journal.append(command(2, 1))
    owner.journal.compact(LogIndex(1))
    owner.journal.append(command(3, 1))
    assert [type(item) for item in owner.journal._queue] == [Append, Compact, Append]
    nursery.start_soon(owner.journal.run, owner)
    await owner.journal.wait_durable(owner.journal.position)
    assert [entry.index for entry in owner.store.on_disk] == [2, 3]
    assert owner.journal.durable_index == 3


def test_save_snapshot_before_a_later_command() -> None:
    """A command that is queued after a snapshot marker is not written before it (N8)."""
    owner = make_owner()
    owner.journal.append(command(1, 1))
    owner.journal.save_snapshot(LogPosition(LogIndex(1), Term(1)), keep=True)
    owner.journal.append(command(2, 1))
    assert [type(item) for item in owner.journal._queue] == [Append, SaveSnapshot, Append]
