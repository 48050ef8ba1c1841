"""A server's record of its snapshots: how far to compact the log, and which snapshot is the newest."""

import attrs
import pytest

from tests.tasks.parts import N1, N2, N3, commands, lead_term, make_config, make_server, record, store_of
from tests.tasks.saving import SnapshotsUnderControl, opened_store, save
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.core.snapshot_state import SnapshotTransfer
from trio_raft._settings.config import Snapshots
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Compact, SaveSnapshot
from trio_raft.events import LogShortened, SnapshotInstalled

pytestmark = pytest.mark.real_clock

SETTINGS = Snapshots(trailing_entries=3, pinned_entries=20)


async def following(
    *, applied: int, committed: int, last: int = 30, settings: Snapshots = SETTINGS
) -> tuple[Server, SnapshotsUnderControl]:
    """A follower with this many entries of term 1."""
    store = opened_store()
    config = make_config(N1, snapshots=settings)
    server = await make_server(terms=[1] * last, term=1, config=config, snapshots=store)
    server.state.raise_commit(LogIndex(committed))
    server.state.last_applied = LogIndex(applied)
    return server, store


def queued(server: Server) -> list[object]:
    """The items in the journal's queue, without terms and votes."""
    return [item for item in server.journal._queue if isinstance(item, Compact | SaveSnapshot)]


async def test_note_taken_compacts_the_log() -> None:
    """After a snapshot the log is compacted in memory and in the journal, except the trailing entries (S7, N7)."""
    server, store = await following(applied=20, committed=20)
    recorder = record(server)
    server.snapshots.note_taken(save(store, 20, 1), 0.5)
    assert server.state.log.base_index == 17
    assert queued(server) == [Compact(LogIndex(17))]
    assert recorder.of(LogShortened) == [LogShortened(LogIndex(18))]


@pytest.mark.parametrize(
    ("pins", "base"),
    [({}, 17), ({N2: 12}, 12), ({N2: 12, N3: 15}, 12), ({N2: 40}, 17), ({N2: 2}, 10)],
    ids=["none", "one", "two", "ahead", "too far behind"],
)
async def test_compact_keeps_pinned_entries(pins: dict[object, int], base: int) -> None:
    """Entries after a snapshot that is being sent stay in the log, but not more than ``pinned_entries`` (N7)."""
    server, store = await following(applied=20, committed=20)
    for follower, index in pins.items():
        server.snapshots.pin(follower, LogIndex(index))  # type: ignore[arg-type]
    server.snapshots.note_taken(save(store, 20, 1), 0.5)
    assert server.state.log.base_index == base


def apply(server: Server, entries: int, *, mebibytes: int) -> None:
    """As if so many entries of this size were applied, one by one."""
    for _ in range(entries):
        server.snapshots.note_applied(1, mebibytes << 20, 0.0)
        server.state.last_applied = LogIndex(server.state.last_applied + 1)


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({}, 16),
        ({"threshold_bytes": "128MiB"}, 32),
        ({"threshold_bytes": 0}, 16),
        ({"threshold_bytes": 1}, 4),
        ({"trailing_entries": 3}, 3),
        ({"trailing_entries": 9000}, 16),
        ({"trailing_entries": 30_000}, 48),
    ],
)
async def test_trailing_entries_are_bounded_in_bytes(settings, kept) -> None:
    """They take at most ``threshold_bytes``, or more in proportion if more entries were asked for (N7)."""
    server, store = await following(applied=0, committed=100, last=100, settings=Snapshots(**settings))
    apply(server, 100, mebibytes=4)
    server.snapshots.note_taken(save(store, 90, 1), 0.5)
    assert server.state.log.base_index == 90 - kept


@pytest.mark.parametrize(
    ("snapshot_size", "pinned_entries", "kept"), [(1, 10**6, 64), (80 << 20, 10**6, 80), (1, 1_250_000, 80)]
)
@pytest.mark.parametrize("holder", ["transfer", "slow follower"])
async def test_pinned_entries_are_bounded_in_bytes(holder, snapshot_size, pinned_entries, kept) -> None:
    """The bound grows with the snapshot, whose transfer the log must outlast (N7)."""
    settings = Snapshots(pinned_entries=pinned_entries)
    server, store = await following(applied=0, committed=100, last=100, settings=settings)
    if holder == "transfer":
        server.snapshots.pin(N2, LogIndex(2))
    else:
        server.snapshots.log_readers = lambda: [LogIndex(2)]
    apply(server, 100, mebibytes=4)
    server.snapshots.note_taken(attrs.evolve(save(store, 100, 1), size=snapshot_size), 0.5)
    assert server.state.log.base_index == 100 - kept


async def test_entries_from_before_the_start_are_bounded_too() -> None:
    """Otherwise the log would grow without bound in a node that restarts often (N7)."""
    server, store = await following(applied=80, committed=100, last=100, settings=Snapshots())
    server.snapshots.note_taken(save(store, 80, 1), 0.5)
    apply(server, 2, mebibytes=4)
    server.snapshots.compact()
    assert server.state.log.base_index == 0
    server.snapshots.note_taken(save(store, 82, 1), 0.5)
    assert server.state.log.base_index == 82 - 16


async def test_small_entries_stay_after_large_ones() -> None:
    """Each entry counts with its own size, also after the log was compacted."""
    server, store = await following(applied=0, committed=100, last=100, settings=Snapshots())
    apply(server, 40, mebibytes=4)
    server.snapshots.note_taken(save(store, 40, 1), 0.5)
    apply(server, 60, mebibytes=1)
    server.snapshots.note_taken(save(store, 100, 1), 0.5)
    assert server.state.log.base_index == 39


async def test_unpin_compacts_the_log() -> None:
    """Removing the last pin compacts the log at once; removing it again does nothing (N7)."""
    server, store = await following(applied=20, committed=20)
    server.snapshots.pin(N2, LogIndex(12))
    server.snapshots.note_taken(save(store, 20, 1), 0.5)
    server.snapshots.unpin(N2)
    server.snapshots.unpin(N2)
    assert server.state.log.base_index == 17
    assert queued(server) == [Compact(LogIndex(12)), Compact(LogIndex(17))]


async def test_install_queues_the_marker() -> None:
    """An install replaces the log in memory and queues its marker in one step (N1, N8)."""
    for term, kept, last in ((1, True, 30), (2, False, 25)):
        server, store = await following(applied=10, committed=10)
        server.state.current_term = Term(2)
        recorder = record(server)
        snapshot = save(store, 25, term)
        server.snapshots.install(snapshot)
        assert queued(server) == [SaveSnapshot(snapshot.position, keep=kept)]
        assert server.snapshots.marker_position == server.journal.position
        log = server.state.log
        assert (log.base_index, log.last_index, server.state.commit_index) == (25, last, 25)
        assert (server.snapshots.restore_due, server.snapshots.newest) == (True, snapshot)
        assert recorder.of(SnapshotInstalled) == [
            SnapshotInstalled(LogIndex(25), Term(term), snapshot.size, kept_log=kept)
        ]


async def test_install_at_or_below_the_commit_index() -> None:
    """A snapshot at or below the commit index keeps the log, but is recorded as the newest in the store (N2)."""
    server, store = await following(applied=25, committed=25)
    old = save(store, 5, 1)
    server.snapshots.note_taken(old, 0.1)
    late = save(store, 20, 1)
    server.snapshots.install(late)
    assert server.snapshots.newest is late
    assert (server.snapshots.installed, server.snapshots.restore_due) == (0, False)
    assert SaveSnapshot not in [type(item) for item in queued(server)]
    store.retain(1)
    store.read(late).close()


async def test_install_keeps_entries_that_are_not_applied() -> None:
    """Entries that are committed but not applied stay in the log, though a snapshot covers them (N2, S8)."""
    server, store = await following(applied=10, committed=25)
    server.snapshots.install(save(store, 20, 1))
    assert server.state.log.base_index == 7
    server.state.last_applied = LogIndex(25)
    server.snapshots.compact()
    assert server.state.log.base_index == 17


async def test_newest_replaced_at_the_same_position() -> None:
    """A snapshot that replaced another one at the same position is recorded, since the old file is gone."""
    server, store = await following(applied=20, committed=20)
    own = save(store, 20, 1, b"own")
    server.snapshots.note_taken(own, 0.1)
    leaders = save(store, 20, 1, b"the", b"leader's")
    assert own.digest != leaders.digest
    server.snapshots.install(leaders)
    assert server.snapshots.newest is leaders
    store.read(leaders).close()


async def test_newest_never_goes_back() -> None:
    """A server's own snapshot that ends after a newer one was installed is not recorded as the newest (N3)."""
    server, store = await following(applied=10, committed=10)
    newer, older = save(store, 25, 1), save(store, 10, 1)
    server.snapshots.install(newer)
    server.snapshots.note_taken(older, 0.1)
    assert server.snapshots.newest is newer
    assert server.snapshots.restore_index == 25


async def test_newest_is_kept_while_another_is_finished() -> None:
    """The newest recorded snapshot is kept while the store finishes another one."""
    server, store = await following(applied=10, committed=10, settings=Snapshots(keep=1, trailing_entries=0))
    server.snapshots.note_taken(save(store, 10, 1), 0.1)
    server.snapshots.is_installing = True
    save(store, 25, 1)
    await server.snapshots.retain()
    assert store.points == [(10, 1), (25, 1)]
    server.snapshots.is_installing = False
    await server.snapshots.retain()
    assert store.points == [(25, 1)]


async def test_install_never_as_leader() -> None:
    """A leader never installs a snapshot above its commit index."""
    server, store = await following(applied=20, committed=20)
    lead_term(server, 2)
    with pytest.raises(AssertionError, match="must not install"):
        server.snapshots.install(save(store, 31, 2))
    server.snapshots.install(save(store, 20, 1))
    assert server.state.log.last_index == 31


async def test_install_makes_its_entries_durable() -> None:
    """The entries of an installed snapshot are durable at once, and earlier writes do not count for later ones (S5)."""
    server, store = await following(applied=10, committed=10)
    server.state.current_term = Term(2)
    server.journal.supersede(commands(31, [1] * 5))
    server.state.log.extend(commands(31, [1] * 5))
    server.snapshots.install(save(store, 50, 2))
    assert server.journal.durable_index == 50
    server.journal.supersede(commands(51, [2]))
    batch = server.journal._take_batch()
    plan = store_of(server).plan(batch)
    assert plan is not None
    server.journal._note_durable(batch[:2], server)
    assert server.journal.durable_index == 50
    server.journal._note_durable(batch[2:], server)
    assert server.journal.durable_index == 51


def test_transfer_rate() -> None:
    """The rate counts only the bytes of this transfer, and is unknown at its beginning."""
    transfer = SnapshotTransfer(LogIndex(7), total=1000, done=400, began=10.0)
    assert (transfer.bytes_per_second(10.0), transfer.seconds_left(10.0)) == (0.0, None)
    transfer.done = 600
    assert (transfer.bytes_per_second(12.0), transfer.seconds_left(12.0)) == (100.0, 4.0)


def test_transfer_reports_every_second() -> None:
    """Progress is reported about once a second, for any number of chunks."""
    transfer = SnapshotTransfer(LogIndex(7), total=1000, done=0, began=10.0)
    assert [now for now in (10.1, 10.9, 11.0, 11.5, 12.2, 12.3) if transfer.report_due(now)] == [11.0, 12.2]
