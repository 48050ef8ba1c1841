"""A large state at a close: its memory, slow and hung disks, a program's own log store, and a kill at each step."""

import errno
import itertools
import math
import shutil
import sqlite3
import threading
import tracemalloc
from collections import Counter
from contextlib import closing as closed_after

import pytest
import trio

import trio_raft
from tests.replicated.conftest import until_released
from tests.support.extent import extent
from trio_raft._runtime.environment import Worker
from trio_raft._server.snapshots import capturing, closing
from trio_raft._storage.files import OsFiles
from trio_raft.testing import ClusterSettings
from trio_raft.testing._world import member

MIB = 1 << 20
STALL_SECONDS = trio_raft.Timeouts().replication_stall_timeout
CLOSE_SECONDS = trio_raft.Timeouts().close_timeout
ALONE = ClusterSettings(size=1, snapshots=trio_raft.Snapshots())
"""The default thresholds, so that no regular snapshot takes the place of the close's."""


def till(size, *, chunk=MIB):
    """A machine that adds up its commands.  Its snapshot is padded by ``size`` bytes."""
    padding = bytes(chunk)

    class Till(trio_raft.StateMachine[int, int]):
        total = 0

        def apply(self, entry):
            self.total += entry.command
            return self.total

        def snapshot(self):
            return [self.total.to_bytes(8, "big"), *[padding] * (size // chunk)]

        def restore(self, state):
            head, length = b"", 0
            for piece in state:
                head += piece[: 8 - len(head)]
                length += len(piece)
            assert length == 8 + size
            self.total = int.from_bytes(head, "big")

        def state_digest(self):
            return self.total

    return Till


# ------------------------------------------------------------------------------------ slow and hung disks


def slow_down(cluster, monkeypatch, *, bytes_per_second):
    """As on a real disk, writes are free, and a sync takes the time for all that was written before it."""
    disk, workers = cluster.disks["n1"], cluster.workers["n1"]
    write, sync = disk.write, disk.sync
    unsynced = Counter()

    def counting_write(descriptor, data, *, offset):
        unsynced[descriptor] += len(data)
        write(descriptor, data, offset=offset)

    def slow_sync(descriptor):
        workers.stall(unsynced.pop(descriptor, 0) / bytes_per_second, Worker.SNAPSHOT)
        sync(descriptor)

    monkeypatch.setattr(disk, "write", counting_write)
    monkeypatch.setattr(disk, "sync", slow_sync)


def closing_files(cluster):
    return [path.name for path in cluster.disks["n1"].paths() if path.name.startswith("closing")]


def events_of(node, kind):
    return [event for _, event in node.recent_events() if isinstance(event, kind)]


async def with_five(cluster):
    node = await cluster.wait_leader()
    await node.propose(5)
    return node


async def close(cluster, node):
    """Close the node.  Returns the seconds that it took, and the reasons that it gave for a missing snapshot."""
    began = trio.current_time()
    await node.aclose()
    await cluster.until(lambda: cluster.members["n1"].life is None, "the node has ended")
    failures = [event.reason for event in events_of(node, trio_raft.SnapshotFailed)]
    return trio.current_time() - began, failures


async def total_after_restart(cluster):
    await cluster.kill("n1")
    await cluster.start("n1")
    return await (await cluster.wait_leader()).propose(0)


async def draft_begun(cluster):
    while "closing-1.notes.new" not in closing_files(cluster):  # noqa: ASYNC110  # The disk tells nobody.
        await trio.sleep(0.01)


class OwnStore(trio_raft.FileLogStore):
    def write_notes(self, name, data, *, append, sync):
        super().write_notes(name, data, append=append, sync=sync)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "size", "bytes_per_second"),
    [(trio_raft.FileLogStore, 4 * MIB, MIB / 5), (OwnStore, 12 * MIB, MIB)],
    ids=["built-in", "own"],
)
async def test_a_slow_disk_gets_its_time(raft_cluster, monkeypatch, store, size, bytes_per_second):
    """So the next start replays nothing (V2)."""
    monkeypatch.setattr(member, "FileLogStore", store)
    async with raft_cluster(till(size), ALONE) as cluster:
        node = await with_five(cluster)
        slow_down(cluster, monkeypatch, bytes_per_second=bytes_per_second)
        seconds, failures = await close(cluster, node)
        assert seconds > STALL_SECONDS
        assert (failures, closing_files(cluster)) == ([], ["closing-1.notes"])
        assert await total_after_restart(cluster) == 5
        assert events_of(cluster.nodes["n1"], trio_raft.StateRestored)


@pytest.mark.parametrize("worker", [Worker.PREPARE, Worker.SNAPSHOT])
async def test_an_earlier_large_write_does_not_cost_the_snapshot(raft_cluster, worker):
    """The close finds the disk busy with a new log file, or with a regular snapshot."""
    async with raft_cluster(till(0), ALONE) as cluster:
        node = await with_five(cluster)
        cluster.workers["n1"].stall(2 * CLOSE_SECONDS, worker)
        _, failures = await close(cluster, node)
        assert (failures, closing_files(cluster)) == ([], ["closing-1.notes"])
        assert await total_after_restart(cluster) == 5


@pytest.mark.parametrize(
    ("store", "allowed"), [(trio_raft.FileLogStore, STALL_SECONDS), (OwnStore, 1.5 * STALL_SECONDS)]
)
async def test_a_write_that_hangs_ends_the_close(raft_cluster, monkeypatch, caplog, store, allowed):
    """The program learns of it, in the log and by an event (X2)."""
    monkeypatch.setattr(member, "FileLogStore", store)
    async with raft_cluster(till(4 * MIB), ALONE) as cluster:
        node = await with_five(cluster)
        disk, workers = cluster.disks["n1"], cluster.workers["n1"]
        write = disk.write

        def hanging_write(descriptor, data, *, offset):
            if len(data) >= MIB:
                workers.stall(math.inf, Worker.SNAPSHOT)
            write(descriptor, data, offset=offset)

        with monkeypatch.context() as patch:
            patch.setattr(disk, "write", hanging_write)
            seconds, [reason] = await close(cluster, node)
        assert allowed < seconds < allowed + 1
        assert "made no progress" in reason
        assert "closes without a snapshot" in caplog.text
        assert "closing-1.notes.new" not in closing_files(cluster)
        assert await total_after_restart(cluster) == 5


@pytest.mark.parametrize("hung_for", [0, 5])
async def test_a_hung_log_ends_the_close_after_close_timeout(raft_cluster, hung_for):
    """The missing snapshot is reported then too (X2)."""
    async with raft_cluster(till(0), ALONE) as cluster:
        node = await with_five(cluster)
        cluster.workers["n1"].stall(math.inf)
        node.submit_nowait(0)
        await trio.sleep(hung_for)
        seconds, [reason] = await close(cluster, node)
        assert seconds < CLOSE_SECONDS + 1
        assert "made no progress" in reason
        assert await total_after_restart(cluster) == 5


@pytest.mark.slow
@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize("seconds", [0.89 * CLOSE_SECONDS, 1.2 * STALL_SECONDS])
async def test_a_stall_of_the_process_at_any_step_of_a_close_keeps_the_snapshot(
    raft_cluster, monkeypatch, in_thread, seconds
):
    """The stall begins with each call of a worker in turn.  The last command is still on its way to the disk (K2)."""
    machine = type("Till", (till(0),), {"runs_in_thread": in_thread})
    async with raft_cluster(machine, ALONE) as cluster:
        for step in itertools.count():
            node = await with_five(cluster)
            with monkeypatch.context() as patch:
                async with trio.open_nursery() as nursery:
                    calls = stall_at_call(cluster, nursery, patch, step, seconds)
                    node.submit_nowait(1)
                    _, failures = await close(cluster, node)
            assert failures == [], step
            last_index = node.statistics().last_index
            assert await total_after_restart(cluster) == 6 * (step + 1)
            assert events_of(cluster.nodes["n1"], trio_raft.StateRestored)[0].index == last_index, step
            if next(calls) <= step:
                break
    assert step > 5


def stall_at_call(cluster, nursery, monkeypatch, step, seconds):
    """Pause the node's process when it makes that call of a worker.  Returns the counter of the calls."""
    calls = itertools.count()
    workers = cluster.workers["n1"]
    run_blocking = type(workers).__call__

    async def stall():
        cluster.pause("n1")
        await trio.sleep(seconds)
        cluster.resume("n1")

    async def counting(self, *arguments):
        if next(calls) == step:
            nursery.start_soon(stall)
        return await run_blocking(self, *arguments)

    monkeypatch.setattr(type(workers), "__call__", counting)
    return calls


async def test_a_command_that_hangs_in_its_thread_ends_the_close(raft_cluster):
    async with raft_cluster(type("Till", (till(0),), {"runs_in_thread": True}), ALONE) as cluster:
        node = await with_five(cluster)
        cluster.workers["n1"].stall(math.inf, Worker.MACHINE)
        node.submit_nowait(0)
        seconds, [reason] = await close(cluster, node)
        assert seconds < CLOSE_SECONDS + 1
        assert "made no progress" in reason
        assert await total_after_restart(cluster) == 5


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename"])
async def test_a_full_disk_keeps_the_earlier_snapshot_and_gets_its_space_back(raft_cluster, operation):
    async with raft_cluster(till(2 * MIB), ALONE) as cluster:
        await close(cluster, await with_five(cluster))
        await total_after_restart(cluster)
        node = await with_five(cluster)
        disk = cluster.disks["n1"]
        earlier = disk.contents(member.DIRECTORY / "closing-1.notes")
        disk.fail(operation, errno.ENOSPC, part=0.5, prefix="closing")
        _, [reason] = await close(cluster, node)
        assert "The snapshot failed" in reason
        assert closing_files(cluster) == ["closing-1.notes"]
        assert disk.contents(member.DIRECTORY / "closing-1.notes") == earlier
        assert await total_after_restart(cluster) == 10


@pytest.mark.parametrize("recovers", [False, True])
async def test_a_close_that_is_cancelled_midway_leaves_no_part_of_a_snapshot(
    raft_cluster, monkeypatch, caplog, recovers
):
    """After the cancel the node tries once more, briefly.  That must begin a new file."""
    async with raft_cluster(till(3 * MIB), ALONE) as cluster:
        node = await with_five(cluster)
        with monkeypatch.context() as patch:
            slow_down(cluster, patch, bytes_per_second=MIB)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(node.aclose)
                await draft_begun(cluster)
                nursery.cancel_scope.cancel()
        if recovers:
            cluster.workers["n1"].mend()
        _, failures = await close(cluster, node)
        assert len(failures) == (0 if recovers else 1)
        assert closing_files(cluster) == (["closing-1.notes"] if recovers else [])
        assert await total_after_restart(cluster) == 5
        assert "skips the snapshot" not in caplog.text


# ------------------------------------------------------------------------------------ real files


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("chunk", [1 << 16, 24 * MIB])
async def test_neither_a_close_nor_a_start_holds_a_copy_of_the_state(one_node, chunk):
    machine = till(24 * MIB, chunk=chunk)
    tracemalloc.start()
    try:
        for expected in 5, 10:
            async with one_node(machine()) as node:
                assert await node.propose(5) == expected
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 12 * MIB


class Blobs(trio_raft.Replicated):
    blobs: list[bytes] = []

    @trio_raft.command
    def add(self, count: int) -> int:
        self.blobs += [bytes([number]) * 100_000 for number in range(count)]
        return len(self.blobs)


class KilledAtEachStep(OsFiles):
    """Real files.  Once ``images`` is a list, it gets a copy of the directory before each change, as after a kill."""

    def __init__(self, directory):
        self.images = None
        self._directory = directory
        self._mutex = threading.RLock()
        for name in "create", "write_durably", "sync", "rename", "remove", "truncate", "sync_directory":
            setattr(self, name, self._as_step(getattr(super(), name)))

    def write(self, descriptor, data, *, offset):
        half = len(data) // 2
        write = self._as_step(super().write)
        write(descriptor, data[:half], offset=offset)
        write(descriptor, data[half:], offset=offset + half)

    def _as_step(self, change):
        def step(*arguments, **options):
            with self._mutex:
                if self.images is not None:
                    image = self._directory.with_name(f"killed-{len(self.images)}")
                    self.images.append(shutil.copytree(self._directory, image, ignore=shutil.ignore_patterns("*.sock")))
                return change(*arguments, **options)

        return step


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "adding"), [(till(MIB, chunk=MIB // 8), int), (Blobs, Blobs.add)], ids=["hand-written", "class"]
)
async def test_a_kill_at_each_step_of_a_close_loses_nothing(config, one_node, monkeypatch, caplog, machine, adding):
    """The next start finds the snapshot of this close or of the one before, whole, and removes the rest."""
    for module in closing, capturing:
        monkeypatch.setattr(module, "STEP_BYTES", extent(400_000, 100_000))
    directory = config.data_directory
    async with one_node(machine()) as node:
        await node.propose(adding(5))
    earlier = (directory / "closing-1.notes").read_bytes()

    files = KilledAtEachStep(directory)
    log = trio_raft.FileLogStore(directory, segment_bytes=config.limits.segment_bytes, files=files)
    snapshots = trio_raft.FileSnapshotStore(directory, log_store=log)
    async with trio_raft.open_node(config, machine(), log_store=log, snapshot_store=snapshots) as node:
        await node.wait_leader()
        await node.propose(adding(5))
        files.images = []
    await until_released(config)
    later = (directory / "closing-1.notes").read_bytes()

    assert {(image / "closing-1.notes").read_bytes() for image in files.images} == {earlier, later}
    drafts = [image / "closing-1.notes.new" for image in files.images]
    assert len({draft.stat().st_size for draft in drafts if draft.exists()}) > 3
    for image in files.images:
        shutil.rmtree(directory)
        image.rename(directory)
        async with one_node(machine()) as node:
            assert not (directory / "closing-1.notes.new").exists()
            assert await node.propose(adding(0)) == 10
    assert "skips the snapshot" not in caplog.text


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_removed_command_needs_a_regular_snapshot_even_on_a_single_node(one_node):
    class Renamed(trio_raft.Replicated):
        blobs: list[bytes] = []

        @trio_raft.command
        def append(self, count: int) -> int:
            return len(self.blobs) + count

    async with one_node(Blobs()) as node:
        await node.propose(Blobs.add(2))
    with pytest.raises(trio_raft.ConfigurationError, match="Removing or renaming a command"):
        async with one_node(Renamed()):
            pass
    async with one_node(Blobs()) as node:
        await node.barrier()
        await node.snapshot()
    async with one_node(Renamed()) as node:
        assert await node.propose(Renamed.append(0)) == 2


# ------------------------------------------------------------------------------------ a machine's own thread


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_close_reads_chunks_that_only_the_thread_of_the_machine_may_read(tmp_path):
    def rows_of(db, total):
        with closed_after(db):
            yield from (chunk for (chunk,) in db.execute("select ?", [total.to_bytes(8, "big")]))

    class InSQLite(till(0)):
        runs_in_thread = True

        def snapshot(self):
            return rows_of(sqlite3.connect(":memory:"), self.total)

    members = {"n1": "127.0.0.1:7101"}
    config = trio_raft.Config(
        node_id="n1", cluster_id="c", members=members, listen="127.0.0.1:0", data_directory=tmp_path
    )
    for total in 5, 10:
        async with trio_raft.open_node(config, InSQLite()) as node:
            await node.wait_leader()
            assert await node.propose(5) == total
        await until_released(config)
        assert not events_of(node, trio_raft.SnapshotFailed)
    assert events_of(node, trio_raft.StateRestored)
