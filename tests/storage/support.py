"""Helpers for the tests of the log stores: make items, store them, and compute what a store must contain."""

import itertools
import os
import random
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from tests.support.extent import extent
from trio_raft._storage.files import Files, OsFiles
from trio_raft._storage.log_index import Locations
from trio_raft._storage.log_store import FileLogStore
from trio_raft._types.entry import LOG_START, Entry, EntryKind, LogIndex, Term, make_entry
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import (
    Append,
    Compact,
    JournalItem,
    LogPosition,
    Recovered,
    SaveBootstrap,
    SaveSnapshot,
    SaveVote,
    StoreIdentity,
)
from trio_raft.testing._world.disk import SimDisk, Unit

DIRECTORY = Path("/data")
"""Where the log is on simulated disks."""

N1 = ServerId("n1")
N2 = ServerId("n2")

ENOUGH_MEMORY = 1 << 30


def identity(node_id: str = "n1", *, cluster_id: str = "demo", incarnation: str = "aa") -> StoreIdentity:
    return StoreIdentity(cluster_id, ServerId(node_id), Incarnation(incarnation))


def entry(index: int, term: int, data: bytes = b"command", kind: EntryKind = EntryKind.COMMAND) -> Entry:
    return make_entry(index=LogIndex(index), term=Term(term), kind=kind, data=data)


def append(*entries: Entry) -> Append:
    return Append(list(entries), entries[-1].index, sum(len(each.record) for each in entries))


def commands(first: int, last: int, *, term: int, data: bytes = b"command") -> Append:
    return append(*(entry(index, term, data) for index in range(first, last + 1)))


def vote(term: int, voted_for: ServerId | None = None) -> SaveVote:
    return SaveVote(Term(term), voted_for)


def position(index: int, term: int) -> LogPosition:
    return LogPosition(LogIndex(index), Term(term))


def bootstrap(*, done: bool) -> SaveBootstrap:
    return SaveBootstrap({N1: Incarnation("aa"), N2: Incarnation("bb")}, done)


def make_store(
    files: Files,
    *,
    directory: Path = DIRECTORY,
    segment_bytes: int = 4096,
    longest_batch: int | None = None,
) -> FileLogStore:
    return FileLogStore(directory, segment_bytes=segment_bytes, longest_batch=longest_batch, files=files)


def open_store(
    files: Files,
    *,
    directory: Path = DIRECTORY,
    segment_bytes: int = 4096,
    longest_batch: int | None = None,
    snapshot: LogPosition | None = None,
) -> FileLogStore:
    """An open store."""
    store = make_store(files, directory=directory, segment_bytes=segment_bytes, longest_batch=longest_batch)
    store.open(identity(), memory_bytes=ENOUGH_MEMORY, snapshot=snapshot)
    return store


def recover(
    files: Files, *, directory: Path = DIRECTORY, segment_bytes: int = 4096, snapshot: LogPosition | None = None
) -> Recovered:
    """Open the store, close it, and return what it recovered."""
    store = make_store(files, directory=directory, segment_bytes=segment_bytes)
    found = store.open(identity(), memory_bytes=ENOUGH_MEMORY, snapshot=snapshot)
    store.close()
    return found


def keep_up(store: FileLogStore) -> None:
    """Do all upkeep."""
    while (upkeep := store.plan_upkeep()) is not None:
        store.execute_upkeep(upkeep)
        store.done_upkeep(upkeep)


def save(store: FileLogStore, *items: JournalItem) -> None:
    """Make the items durable.  Prepares a segment first if necessary."""
    while (plan := store.plan(items)) is None:
        keep_up(store)
    store.execute(plan)
    store.done(plan)


@attrs.frozen
class Image:
    """The expected contents of a log, as a plain list."""

    term: int = 0
    voted_for: ServerId | None = None
    bootstrap: SaveBootstrap | None = None
    entries: tuple[Entry, ...] = ()
    """Those above the base."""
    base: LogPosition = LOG_START

    def after(self, items: Sequence[JournalItem]) -> "Image":
        """The image after these items were stored too.  ``Compact`` changes nothing here, since a store decides when to
        remove entries.
        """
        image = self
        for item in items:
            match item:
                case Append():
                    kept = (each for each in image.entries if each.index < item.entries[0].index)
                    image = attrs.evolve(image, entries=(*kept, *item.entries))
                case SaveVote():
                    image = attrs.evolve(image, term=item.term, voted_for=item.voted_for)
                case SaveBootstrap():
                    image = attrs.evolve(image, bootstrap=item)
                case SaveSnapshot(at, keep):
                    image = image.above(at) if keep else attrs.evolve(image, entries=(), base=at)
                case Compact():
                    pass
        return image

    def above(self, base: LogPosition) -> "Image":
        """The image with this base, or unchanged if it has no such entry."""
        if self.term_at(base.index) != base.term:
            return self
        return attrs.evolve(self, base=base, entries=tuple(each for each in self.entries if each.index > base.index))

    def beside(self, snapshot: LogPosition | None) -> "Image":
        """What remains of the image beside that snapshot (N1)."""
        if snapshot is None or self.term_at(snapshot.index) == snapshot.term:
            return self
        return attrs.evolve(self, entries=(), base=snapshot)

    def term_at(self, index: int) -> int | None:
        """The term of an entry or of the base; None outside."""
        terms = {each.index: each.term for each in self.entries} | {self.base.index: self.base.term}
        return terms.get(LogIndex(index))

    @property
    def last_index(self) -> int:
        return self.base.index + len(self.entries)

    @classmethod
    def of(cls, found: Recovered) -> "Image":
        return cls(found.term, found.voted_for, found.bootstrap, found.tail, found.base)

    @property
    def term_runs(self) -> tuple[tuple[int, int], ...]:
        runs: list[tuple[int, int]] = []
        for each in self.entries:
            if not runs or runs[-1][1] != each.term:
                runs.append((each.index, each.term))
        return tuple(runs)


def places_in(row: Locations, first: int, behind: int) -> list[tuple[int, int]]:
    """(segment, offset) of the records in these slots."""
    offsets, segments = row.between(first, behind)
    starts = [start for start, _ in segments]
    assert starts == sorted(set(starts))
    assert not offsets or starts[0] == 0
    ends = [*starts[1:], len(offsets)]
    found = zip(segments, ends, strict=False)
    return [(number, offset) for (start, number), end in found for offset in offsets[start:end]]


def power_cuts(disk: SimDisk, *, at_most: int = 256) -> Iterator[SimDisk]:
    """The disks that a power cut may leave now: all of them if they are few, else a selection."""
    units = disk.unsynced()
    if 1 << len(units) <= extent(min(at_most, 16), at_most):
        choices: Iterator[tuple[bool, ...]] = itertools.product((False, True), repeat=len(units))
    else:
        choices = _some_choices(len(units), extent(2, at_most))
    seen: set[tuple[tuple[Path, bytes], ...]] = set()
    for choice in choices:
        kept = {id(unit) for unit, keep in zip(units, choice, strict=True) if keep}

        def keep(unit: Unit, kept: set[int] = kept) -> bool:
            return id(unit) in kept

        after = disk.after_power_cut(keep)
        image = files_on(after)
        if image not in seen:
            seen.add(image)
            yield after


def files_on(disk: SimDisk) -> tuple[tuple[Path, bytes], ...]:
    return tuple((path, disk.contents(path)) for path in disk.paths())


def _some_choices(count: int, at_most: int) -> Iterator[tuple[bool, ...]]:
    """Nothing kept, everything, each beginning, each single one kept or lost, and random choices."""
    for cut in range(count + 1):
        yield tuple(position < cut for position in range(count))
    for single in range(count):
        yield tuple(position == single for position in range(count))
        yield tuple(position != single for position in range(count))
    generator = random.Random(count)
    for _ in range(at_most):
        yield tuple(generator.random() < 0.5 for _ in range(count))


def lose_everything(_: Unit) -> bool:
    return False


class HangingFiles(OsFiles):
    """Real files.  While ``hangs`` is true, no sync and no durable write returns until ``release`` is set."""

    def __init__(self) -> None:
        self.hangs = False
        self.arrived = threading.Event()
        self.release = threading.Event()

    def sync(self, descriptor: int) -> None:
        self._hang()
        super().sync(descriptor)

    def write_durably(self, descriptor: int, data: memoryview, *, offset: int) -> None:
        self._hang()
        super().write_durably(descriptor, data, offset=offset)

    def _hang(self) -> None:
        if self.hangs:
            self.arrived.set()
            assert self.release.wait(60)


def open_descriptors(directory: Path) -> list[str]:
    """What this process has open in the directory."""
    links = (Path("/proc/self/fd") / name for name in os.listdir("/proc/self/fd"))
    targets = [os.readlink(link) for link in links if link.is_symlink()]
    return sorted(target for target in targets if target.startswith(str(directory)))
