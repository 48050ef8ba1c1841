"""A power cut before every single operation of the log store, which loses any part of the unsynced data that it may
lose.  House rule: the recovered log is compared with a plain list, opened again, and opened once more after a second
power cut that loses everything that the recovery did not sync.
"""

import errno
from collections import defaultdict
from collections.abc import Iterator, Sequence

import attrs
import pytest

from tests.storage.support import (
    DIRECTORY,
    ENOUGH_MEMORY,
    N1,
    N2,
    Image,
    append,
    bootstrap,
    commands,
    entry,
    files_on,
    identity,
    keep_up,
    lose_everything,
    make_store,
    position,
    power_cuts,
    recover,
    save,
    vote,
)
from tests.support.extent import extent
from trio_raft._errors import StorageError
from trio_raft._storage.log_segments import segment_numbers
from trio_raft._storage.log_store import FileLogStore
from trio_raft._types.entry import EntryKind, LogIndex
from trio_raft._types.messages import Incarnation
from trio_raft.abc import Compact, JournalItem, LogPosition, SaveBootstrap, SaveSnapshot
from trio_raft.testing._world.disk import PowerCut, SimDisk

SEGMENT_BYTES = 4096

Script = Sequence[Sequence[JournalItem] | LogPosition]
"""Batches, one after the other; an empty one stands for upkeep, a position for a snapshot that becomes durable."""

START: Script = [[vote(1, N1), bootstrap(done=True)]]

APPEND: Script = [
    *START,
    [commands(1, 3, term=1)],
    [commands(4, 4, term=1, data=bytes(1500))],
    [vote(2), commands(5, 6, term=2, data=b"\x01" * 600)],
]

SUPERSEDE: Script = [
    *START,
    [commands(1, 6, term=1, data=b"old" * 100)],
    [vote(3, N2), append(entry(4, 3, b"new"), entry(5, 3, b"new"))],
    [commands(2, 2, term=4)],
    [append(entry(2, 5, kind=EntryKind.NO_OP, data=b""), entry(3, 5)), commands(3, 7, term=6)],
]

PREPARE: Script = [*START, [], [commands(1, 2, term=1)]]

ROTATE: Script = [
    *START,
    [append(entry(1, 1, b"members", EntryKind.CONFIGURATION))],
    [commands(2, 2, term=1, data=b"\x07" * 1400)],
    [],
    [vote(2, N2), commands(3, 3, term=2, data=b"\x08" * 1400)],
    [commands(3, 4, term=3, data=b"\x09" * 500)],
    [commands(1, 1, term=4, data=b"\x0a" * 3000)],
]

ALLOCATE: Script = [
    *START,
    [commands(1, 1, term=1, data=b"\x01" * 3000)],
    [commands(2, 2, term=1, data=b"\x02" * 3000)],
    [],
    [commands(3, 3, term=1, data=b"\x03" * 3000)],
    [commands(4, 4, term=2, data=b"\x04" * 3000)],
]
"""Batches so large that segments are allocated instead of filled."""

HALF = b"\x0b" * 1300
"""Of these, two commands fit into a segment."""

COMPACT: Script = [
    *START,
    *([commands(index, index, term=1, data=HALF)] for index in range(1, 7)),
    position(5, 1),
    [],
    [Compact(LogIndex(4)), vote(2)],
    [],
    [commands(7, 7, term=2, data=HALF)],
    position(7, 2),
    [commands(8, 8, term=2, data=HALF), Compact(LogIndex(7))],
    [],
    [Compact(LogIndex(7))],
]

COMPACT_ALL: Script = [
    *START,
    [commands(1, 1, term=1, data=b"\x0c" * 2900)],
    [],
    position(1, 1),
    [vote(2), SaveBootstrap({N1: Incarnation("aa" * 500)}, done=True), Compact(LogIndex(1))],
    [],
    [commands(2, 2, term=2)],
]

COMPACT_BELOW: Script = [
    *START,
    *([commands(index, index, term=1, data=HALF)] for index in range(1, 5)),
    [],
    [append(entry(2, 2, HALF, EntryKind.CONFIGURATION)), commands(3, 3, term=2)],
    position(2, 2),
    [Compact(LogIndex(1))],
    [],
    [commands(4, 4, term=2, data=b"\x0d" * 2900)],
    position(4, 2),
    [Compact(LogIndex(2))],
    [],
]

MARKERS: Script = [
    *START,
    [commands(1, 6, term=1, data=b"\x0e" * 200)],
    position(4, 1),
    [SaveSnapshot(position(4, 1), keep=True)],
    [],
    [commands(7, 7, term=1, data=b"\x0e" * 2900)],
    position(20, 3),
    [vote(3), SaveSnapshot(position(20, 3), keep=False), commands(21, 22, term=3, data=b"\x0f" * 1200)],
    [],
    [commands(22, 23, term=4, data=b"\x10" * 1200)],
    position(22, 4),
    [Compact(LogIndex(22))],
    [],
]

CONFLICT: Script = [
    *START,
    [commands(1, 6, term=1, data=b"\x0e" * 200)],
    position(4, 2),
    [SaveSnapshot(position(4, 2), keep=False), commands(5, 5, term=2, data=b"\x0f" * 2900)],
    [],
]


@attrs.define
class Life:
    """How far a store got before the power cut."""

    opened: bool = False
    snapshot: LogPosition | None = None
    """The newest durable one."""
    promised: Image = attrs.Factory(Image)
    attempted: Image = attrs.Factory(Image)


def live(disk: SimDisk, script: Script, life: Life) -> FileLogStore:
    """Run the script; ``life`` records what was acknowledged, and what was being written."""
    store = make_store(disk, segment_bytes=SEGMENT_BYTES)
    store.open(identity(), memory_bytes=ENOUGH_MEMORY)
    life.opened = True
    for batch in script:
        if isinstance(batch, LogPosition):
            life.snapshot = batch
            continue
        life.attempted = life.promised.after(batch)
        if batch:
            save(store, *batch)
        else:
            keep_up(store)
        life.promised = life.attempted
    return store


def lives(script: Script) -> Iterator[tuple[SimDisk, Life]]:
    """Run the script with a power cut before each operation, and after the last."""
    whole = SimDisk()
    live(whole, script, Life())
    for number in range(len(whole.operations) + 1):
        disk, life = SimDisk(), Life()
        disk.power_cut_before(number)
        try:
            live(disk, script, life)
        except PowerCut:
            pass
        else:
            assert number == len(whole.operations)
        yield disk, life


def crashes(script: Script, *, at_most: int = 256) -> Iterator[tuple[SimDisk, Life]]:
    """What a power cut anywhere may leave.  Many cuts leave the same files with the same promises; those come once."""
    seen: dict[object, list[Life]] = defaultdict(list)
    for disk, life in lives(script):
        for after in power_cuts(disk, at_most=at_most):
            earlier = seen[files_on(after)]
            # Without files, the directory may or may not exist.
            if life not in earlier or not after.paths():
                earlier.append(life)
                yield after, life


def check_recovery(disk: SimDisk, allowed: Sequence[Image], *, snapshot: LogPosition | None = None) -> Image:
    """Open twice, cut the power, and open again: the result is always the same, and is one of the allowed ones."""
    once = recover(disk, snapshot=snapshot)
    found = Image.of(once)
    assert found in [each.beside(snapshot).above(found.base) for each in allowed]
    assert (once.last_index, once.term_runs) == (found.last_index, found.term_runs)
    again = recover(disk, snapshot=snapshot)
    assert (Image.of(again), again.cut_bytes) == (found, 0)
    assert Image.of(recover(disk.after_power_cut(lose_everything), snapshot=snapshot)) == found
    return found


@pytest.mark.parametrize(
    "script",
    [APPEND, SUPERSEDE, PREPARE, ROTATE, ALLOCATE],
    ids=["append", "supersede", "prepare", "rotate", "allocate"],
)
def test_power_cut_anywhere_keeps_what_was_synced(script: Script) -> None:
    """After a power cut at any point of append, truncation, preparation and rotation, everything synced is recovered
    (S1, S6).
    """
    for after, life in crashes(script, at_most=512):
        check_recovery(after, [life.promised, life.attempted])


WITH_SNAPSHOTS = {
    "compact": COMPACT,
    "compact-all": COMPACT_ALL,
    "compact-below": COMPACT_BELOW,
    "markers": MARKERS,
    "conflict": CONFLICT,
}


@pytest.mark.parametrize("script", WITH_SNAPSHOTS.values(), ids=WITH_SNAPSHOTS)
def test_power_cut_anywhere_beside_a_snapshot(script: Script) -> None:
    """After a power cut at any point of a marker, a removal of segments, or a rotation with both, everything synced is
    recovered that the newest snapshot does not replace (S6, N1, N8).
    """
    for after, life in crashes(script, at_most=64):
        check_recovery(after, [life.promised, life.attempted], snapshot=life.snapshot)


@pytest.mark.parametrize("name", extent(["compact-all", "markers", "conflict"], [*WITH_SNAPSHOTS]))
def test_power_cut_anywhere_beside_a_snapshot_lets_the_log_go_on(name: str) -> None:
    """After any crash the log continues above the snapshot or the remaining entries, and the next start finds the new
    entries (S6, N1).
    """
    for after, life in crashes(WITH_SNAPSHOTS[name], at_most=4):
        store = make_store(after, segment_bytes=SEGMENT_BYTES)
        found = store.open(identity(), memory_bytes=ENOUGH_MEMORY, snapshot=life.snapshot)
        image = Image.of(found)
        last = found.last_index
        marker = [SaveSnapshot(found.base, keep=False)] if found.superseded else []
        batches: list[list[JournalItem]] = [
            [*marker, vote(9, N1), commands(last + 1, last + 1, term=9, data=b"\x11" * 1900)],
            [commands(last + 2, last + 3, term=9, data=b"\x12" * 900)],
            [Compact(found.base.index)],
        ]
        for batch in batches:
            save(store, *batch)
            image = image.after(batch)
        keep_up(store)
        check_recovery(after.after_power_cut(lose_everything), [image], snapshot=life.snapshot)


def test_power_cut_anywhere_leaves_no_gap() -> None:
    """Segments are removed from the oldest on, each durably before the next, so that no crash leaves a gap (S6)."""
    removed = 0
    for script in WITH_SNAPSHOTS.values():
        for after, _ in crashes(script, at_most=64):
            numbers = segment_numbers(after, DIRECTORY)
            assert numbers == list(range(numbers[0], numbers[-1] + 1)) if numbers else True
            removed = max(removed, numbers[0] - 1 if numbers else 0)
    assert removed == 3


def test_power_cut_anywhere_lets_the_log_go_on() -> None:
    """After any crash new entries can be written where a torn write was removed, and the next start finds them
    (S4, S6).
    """
    for after, _ in crashes(ROTATE, at_most=32):
        store = make_store(after, segment_bytes=SEGMENT_BYTES)
        found = Image.of(store.open(identity(), memory_bytes=ENOUGH_MEMORY))
        batch: Sequence[JournalItem] = [
            vote(9, N1),
            commands(len(found.entries) + 1, len(found.entries) + 2, term=9),
        ]
        save(store, *batch)
        expected = found.after(batch)
        check_recovery(after.after_power_cut(lose_everything), [expected])


def test_power_cut_during_recovery() -> None:
    """A crash at any point of a recovery, also while a torn write is removed, does not change its result (S4, S6)."""
    disk, life = SimDisk(), Life()
    store = live(disk, [*START, [], [commands(1, 2, term=1, data=b"\x05" * 400)]], life)
    batch = [commands(3, 5, term=1, data=b"\x06" * 400)]
    disk.power_cut_before(len(disk.operations) + 1)
    with pytest.raises(PowerCut):
        save(store, *batch)
    outcomes: set[int] = set()
    for torn in power_cuts(disk):
        calm = torn.after_power_cut(lose_everything)
        outcome = Image.of(recover(calm))
        assert outcome in (life.promised, life.promised.after(batch))
        outcomes.add(len(outcome.entries))
        for number in range(len(calm.operations)):
            interrupted = torn.after_power_cut(lose_everything)
            interrupted.power_cut_before(number)
            with pytest.raises(PowerCut):
                recover(interrupted)
            for after in power_cuts(interrupted, at_most=16):
                check_recovery(after, [outcome])
    assert outcomes == {2, 5}


def test_vote_is_there_whole_or_not_at_all() -> None:
    """After a crash, term and vote are either both the old ones or both the new ones (E1)."""
    script: Script = [[vote(1, N1)], [vote(2)], [vote(2, N2)], [vote(3, N1)]]
    pairs: set[tuple[int, str | None]] = set()
    for after, life in crashes(script):
        found = check_recovery(after, [life.promised, life.attempted])
        pairs.add((found.term, found.voted_for))
    assert pairs == {(0, None), (1, "n1"), (2, None), (2, "n2"), (3, "n1")}


def test_incarnation_survives_once_it_was_told() -> None:
    """After any crashes a directory has the incarnation that its first opening returned (S1)."""
    for disk, life in lives(APPEND):
        if life.opened:
            for after in power_cuts(disk, at_most=16):
                store = make_store(after)
                found = store.open(identity(incarnation="other"), memory_bytes=ENOUGH_MEMORY)
                assert found.incarnation == "aa"
                store.close()


def test_process_kill_leaves_nothing_for_a_later_power_cut() -> None:
    """Everything that a start recovers is durable afterwards, even if the process before it crashed between write and
    sync (S1, S6).
    """
    for disk, life in lives(ROTATE):
        disk.kill_process()
        found = Image.of(recover(disk))
        assert found in (life.promised, life.attempted)
        check_recovery(disk.after_power_cut(lose_everything), [found])


def test_failed_sync_leaves_nothing_for_a_later_power_cut() -> None:
    """After a failed sync, the system's cache may hold data that is not on disk: recovery writes it again (S2, S6)."""
    disk, life = SimDisk(), Life()
    store = live(disk, APPEND, life)
    disk.fail("sync", errno.EIO)
    with pytest.raises(StorageError):
        save(store, commands(7, 9, term=2))
    disk.kill_process()
    found = Image.of(recover(disk))
    assert found == life.promised.after([commands(7, 9, term=2)])
    check_recovery(disk.after_power_cut(lose_everything), [found])
