"""The ring writes durably, one write after the other, and an abandoned write keeps what it needs.

A full pipe takes the place of a disk that hangs.
"""

import contextlib
import ctypes
import errno
import os
import threading
import types
from collections.abc import Generator, Iterator
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

from tests.storage.support import ENOUGH_MEMORY, N1, identity, make_store, open_descriptors, open_store, recover, vote
from tests.tasks.leftovers import descriptors_now
from trio_raft._environment import DurableWrite
from trio_raft._errors import DirectoryInUse, StorageError
from trio_raft._storage import uring
from trio_raft._storage.files import OsFiles, aligned_copy
from trio_raft._storage.log_store import FileLogStore
from trio_raft._storage.uring import Ring

FILES = OsFiles()

PATIENCE = 60.0
"""Upper bound in seconds for the work of the kernel or of a thread."""

Writes = Generator[DurableWrite, None, None]


@pytest.fixture
def ring() -> Iterator[Ring]:
    try:
        ring = Ring()
    except OSError as error:
        pytest.skip(f"this system offers no io_uring: {error}")
    yield ring
    ring.close()


class FullPipe:
    """A write into it ends when somebody reads."""

    def __init__(self) -> None:
        # O_DIRECT as for the log: then the ring does not leave the write to a thread of the kernel.
        self.reader, self.writer = os.pipe2(os.O_CLOEXEC | os.O_DIRECT)
        self.size = 0
        os.set_blocking(self.writer, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                self.size += os.write(self.writer, bytes(4096))
        os.set_blocking(self.writer, True)

    def drain(self) -> None:
        for _ in range(self.size // 4096):
            os.read(self.reader, 4096)

    def close(self) -> None:
        os.close(self.reader)
        os.close(self.writer)


@pytest.fixture
def pipe() -> Iterator[FullPipe]:
    pipe = FullPipe()
    yield pipe
    pipe.close()


def writes_to(descriptor: int, *parts: bytes, offset: int = 0) -> Writes:
    for part in parts:
        yield DurableWrite(descriptor, aligned_copy(part), offset)
        offset += len(part)


def open_file(directory: Path, *, size: int) -> int:
    """A file of zeros, as a prepared segment is."""
    descriptor = FILES.create(directory / "file")
    FILES.write(descriptor, bytes(size), offset=0)
    FILES.sync(descriptor)
    FILES.bypass_cache(descriptor)
    return descriptor


def wait_for_abandoned() -> None:
    """Return when every abandoned write has ended."""
    for thread in threading.enumerate():
        if thread.name == "trio_raft abandoned write":
            thread.join(PATIENCE)
    assert not uring._abandoned


# ------------------------------------------------------------------------------------ writes


async def test_ring_writes_in_order(ring: Ring, tmp_path: Path) -> None:
    """More writes than the ring has places end one after the other, and their data is in the file."""
    parts = [bytes([number]) * 512 * (1 + number % 3) for number in range(1, 11)]
    descriptor = open_file(tmp_path, size=16384)
    await ring(writes_to(descriptor, *parts))
    FILES.close(descriptor)
    assert (tmp_path / "file").read_bytes() == b"".join(parts).ljust(16384, b"\0")


async def test_ring_stores_a_log(ring: Ring, tmp_path: Path) -> None:
    """What the ring wrote is found by the next start, also after a change of the segment (S1)."""
    directory = tmp_path / "data"
    store = open_store(FILES, directory=directory)
    for term in range(1, 13):
        while (plan := store.plan([vote(term, N1)])) is None:
            upkeep = store.plan_upkeep()
            assert upkeep is not None
            store.execute_upkeep(upkeep)
            store.done_upkeep(upkeep)
        writes = store.writes(plan)
        assert writes is not None
        await ring(writes)
        store.done(plan)
    store.close()
    assert recover(FILES, directory=directory).term == 12


async def test_ring_goes_on_after_a_short_write(ring: Ring, pipe: FullPipe) -> None:
    """If the kernel writes only a part of the data, the rest follows."""
    os.read(pipe.reader, 4096)  # Now there is room for half of the write.
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ring, writes_to(pipe.writer, b"a" * 4096 + b"b" * 4096))
        found = bytearray()
        with trio.fail_after(PATIENCE):
            while len(found) < pipe.size + 4096:
                await trio.lowlevel.wait_readable(pipe.reader)
                found += os.read(pipe.reader, 4096)
    assert found.lstrip(b"\0") == b"a" * 4096 + b"b" * 4096


async def test_ring_repeats_what_the_kernel_did_not_begin(
    ring: Ring, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the disk's queue is full, a thread of the kernel does the write; that is no failure of the disk (S2)."""
    wait, submit = Ring._wait, Ring._submit
    kinds: list[int] = []

    async def full_at_first(self: Ring, writes: Writes, data: memoryview) -> int:
        result = await wait(self, writes, data)
        return result if kinds[-1] else -errno.EAGAIN

    def note(self: Ring, descriptor: int, data: memoryview, offset: int, flags: int) -> None:
        kinds.append(flags)
        submit(self, descriptor, data, offset, flags)

    monkeypatch.setattr(Ring, "_wait", full_at_first)
    monkeypatch.setattr(Ring, "_submit", note)
    reader, writer = os.pipe2(os.O_CLOEXEC | os.O_DIRECT)
    await ring(writes_to(writer, b"a" * 512))
    assert kinds == [0, uring._IN_THREAD]
    assert [os.read(reader, 4096), os.read(reader, 4096)] == [b"a" * 512] * 2
    os.close(reader)
    os.close(writer)


async def test_ring_reports_an_error_to_the_writes(ring: Ring, tmp_path: Path) -> None:
    """The error of a write arrives where the write came from, and no other write follows (S2)."""
    descriptor = open_file(tmp_path, size=4096)
    read_only = FILES.open(tmp_path / "file", write=False)
    asked: list[int] = []

    def writes() -> Writes:
        for each in (descriptor, read_only, descriptor):
            asked.append(each)
            try:
                yield DurableWrite(each, aligned_copy(b"a" * 512), 0)
            except OSError as error:
                raise StorageError(tmp_path, "writing", str(error)) from error

    with pytest.raises(StorageError) as caught:
        await ring(writes())
    assert isinstance(caught.value.__cause__, OSError)
    assert caught.value.__cause__.errno == errno.EBADF
    assert asked == [descriptor, read_only]
    for each in (descriptor, read_only):
        FILES.close(each)


# ------------------------------------------------------------------------------------ cancellation


def into_pipe(store: FileLogStore, pipe: FullPipe) -> Writes:
    """The writes of a vote for the store's log, which arrive in the pipe instead."""
    plan = store.plan([vote(7, N1)])
    assert plan is not None
    writes = store.writes(plan)
    assert writes is not None
    with contextlib.closing(writes):
        for write in writes:
            yield attrs.evolve(write, descriptor=pipe.writer)


@pytest.mark.parametrize("threads", ["a thread", "no thread"])
async def test_abandoned_write_keeps_the_directory(
    threads: str, ring: Ring, pipe: FullPipe, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write that hangs locks the directory until it has ended, although nobody waits for it (S10).

    If the system allows no further thread, it stays locked until the process ends.
    """
    directory = tmp_path / "data"
    store = open_store(FILES, directory=directory)
    if threads == "no thread":

        def refuse(_: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        monkeypatch.setattr(threading.Thread, "start", refuse)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ring, into_pipe(store, pipe))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    store.close()
    ring.close()
    for _ in range(2):
        with pytest.raises(DirectoryInUse, match="a write of the previous node in this process has not returned"):
            make_store(FILES, directory=directory).open(identity(), memory_bytes=ENOUGH_MEMORY)
    monkeypatch.undo()
    pipe.drain()
    if threads == "no thread":
        assert ring in uring._abandoned
        ring._wait_in_thread()  # So that this test leaves nothing behind.
    wait_for_abandoned()
    assert open_descriptors(directory) == []
    assert recover(FILES, directory=directory).term == 0


async def test_cancelled_before_the_first_write(ring: Ring, pipe: FullPipe) -> None:
    """A task that is already cancelled writes nothing."""
    with trio.CancelScope() as scope:
        scope.cancel()
        await ring(writes_to(pipe.writer, b"a" * 512))
    assert scope.cancelled_caught
    assert not uring._abandoned


# ------------------------------------------------------------------------------------ the system


def test_ring_refused_by_the_system(monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the system has no io_uring, or forbids it, the constructor raises OSError and leaves nothing open."""
    before = descriptors_now()
    monkeypatch.setattr(uring, "_SET_UP", 100_000)  # No system call has this number.
    with pytest.raises(OSError, match=os.strerror(errno.ENOSYS)):
        Ring()
    assert descriptors_now() == before


def test_ring_leaves_no_descriptor() -> None:
    """``close`` gives up every descriptor of the ring, and may be called twice."""
    try:
        ring = Ring()
    except OSError as error:
        pytest.skip(f"this system offers no io_uring: {error}")
    opened = [number for number, name in descriptors_now().items() if "io_uring" in name]
    assert opened
    ring.close()
    ring.close()
    assert not [number for number, name in descriptors_now().items() if "io_uring" in name]


# ------------------------------------------------------------------------------------ rare cases


def test_ring_on_another_system(monkeypatch: pytest.MonkeyPatch) -> None:
    """Outside Linux, there is no ring."""
    monkeypatch.setattr(uring, "sys", types.SimpleNamespace(platform="darwin"))
    with pytest.raises(OSError, match="only Linux has io_uring"):
        Ring()


@pytest.mark.usefixtures("ring")
def test_ring_of_an_old_kernel(monkeypatch: pytest.MonkeyPatch) -> None:
    """A ring that lacks a needed feature is refused, and its descriptor is closed."""
    descriptor = os.open(os.devnull, os.O_RDONLY)
    monkeypatch.setattr(Ring, "_set_up", staticmethod(lambda: (descriptor, (0,) * 30)))
    with pytest.raises(OSError, match="too old"):
        Ring()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


async def test_ring_submission_is_refused(ring: Ring, monkeypatch: pytest.MonkeyPatch) -> None:
    """A submission that the kernel refuses fails its write, and no later write takes its place."""

    def refuse(*_: object) -> int:
        ctypes.set_errno(errno.ENOMEM)
        return -1

    monkeypatch.setattr(ring, "_system_call", refuse)
    with pytest.raises(OSError, match=os.strerror(errno.ENOMEM)):
        await ring(writes_to(0, bytes(512)))
    with pytest.raises(AssertionError, match="a write is still in the ring"):
        await ring(writes_to(0, bytes(512)))


async def test_ring_is_woken_too_early(ring: Ring, pipe: FullPipe, monkeypatch: pytest.MonkeyPatch) -> None:
    """A ring that is readable before the write has ended goes on waiting (S1)."""
    wait_readable, waits = trio.lowlevel.wait_readable, list[int]()

    async def wake_early_twice(descriptor: int) -> None:
        waits.append(descriptor)
        if len(waits) == 3:
            pipe.drain()
        if len(waits) >= 3:
            await wait_readable(descriptor)

    monkeypatch.setattr(trio.lowlevel, "wait_readable", wake_early_twice)
    await ring(writes_to(pipe.writer, b"x" * 512))
    assert os.read(pipe.reader, 4096) == b"x" * 512
