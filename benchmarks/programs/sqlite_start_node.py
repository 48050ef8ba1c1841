"""This program is a cluster of one for ``sqlite_start.py``. Its arguments are a directory, a load and its writes.

It generates a log, applies it, and prints a line. Each line of its input then ends with a number of starts. It answers
with the CPU seconds of one, until ``open_node`` returns.
"""

import gc
import struct
import sys
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import trio

import trio_raft
from sqlite_cpu_node import free_address
from trio_raft._storage.files import OsFiles
from trio_raft._storage.log_store import FileLogStore
from trio_raft._types.entry import Entry, EntryKind, LogIndex
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import Append, JournalItem, Recovered, SaveVote, StoreIdentity

IDENTITY = StoreIdentity("start", ServerId("n1"), Incarnation("generated"))
WRITES_IN_BATCH = {"sparse": 1, "sequential": 1, "batched": 64}
VALUE = "v" * 100


class Notes(trio_raft.ReplicatedSQLite):
    """A database that stays small, so that the log decides the time of a start."""

    migrations = ("create table notes (value text)",)
    logs_arguments = True  # So that the log has the value in each checkout.

    @trio_raft.command
    def note(self, value: str) -> None:
        """Do nothing, so that the generated log is quickly applied."""


class UnsyncedFiles(OsFiles):
    """Real files whose writes do not wait for the disk."""

    def bypass_cache(self, descriptor: int) -> None:
        """Keep the page cache."""

    def write_durably(self, descriptor: int, data: memoryview, *, offset: int) -> None:
        """Write without a sync."""
        self.write(descriptor, bytes(data), offset=offset)


def copy_at(entry: Entry, index: int, newest: Entry) -> Entry:
    """Return the entry with another index, and the time of ``newest``. It has a call or effects, by the checkout."""
    record = entry.record
    body = record[4:8] + struct.pack("<Q", index) + record[16:26] + newest.record[26:32] + record[32:]
    return Entry(LogIndex(index), entry.term, entry.kind, struct.pack("<I", zlib.crc32(body)) + body)


def batches(found: Recovered, load: str, writes: int) -> Iterator[list[JournalItem]]:
    """Yield batches that repeat the last command of a log."""
    last = next(entry for entry in reversed(found.tail) if entry.kind is EntryKind.COMMAND)
    end = found.last_index + 1 + writes
    for first in range(found.last_index + 1, end, WRITES_IN_BATCH[load]):
        indexes = range(first, min(first + WRITES_IN_BATCH[load], end))
        entries = [copy_at(last, index, found.tail[-1]) for index in indexes]
        yield [Append(entries, entries[-1].index, len(entries) * len(last.record))]
        if load == "sparse":
            yield [SaveVote(found.term, found.voted_for, entries[-1].index)]


def extend_log(directory: Path, limits: trio_raft.Limits, load: str, writes: int) -> None:
    """Append so many writes to the log of a closed node."""
    store = FileLogStore(directory, segment_bytes=limits.segment_bytes, files=UnsyncedFiles())
    found = store.open(IDENTITY, memory_bytes=limits.log_memory_bytes)
    for batch in batches(found, load, writes):
        while (plan := store.plan(batch)) is None:
            upkeep = store.plan_upkeep()
            assert upkeep is not None
            store.execute_upkeep(upkeep)
            store.done_upkeep(upkeep)
        store.execute(plan)
        store.done(plan)
    store.close()


async def time_start(config: trio_raft.Config, database: Path) -> float:
    """Return the CPU seconds of one start."""
    gc.collect()
    began = time.process_time()
    async with trio_raft.open_node(config, Notes(database)):
        return time.process_time() - began


async def serve(directory: Path, load: str, writes: int) -> None:
    """Answer until the input ends."""
    database = directory / "n1.db"
    config = trio_raft.Config(
        node_id=IDENTITY.node_id,
        cluster_id=IDENTITY.cluster_id,
        members={"n1": free_address()},
        data_directory=directory / "n1",
        # Each start must find the whole log.
        snapshots=trio_raft.Snapshots(trailing_entries=2 * writes, threshold_bytes=1 << 40),
    )
    async with trio_raft.open_node(config, Notes(database)) as node:
        await node.propose(Notes.note(VALUE))
    extend_log(directory / "n1", config.limits, load, writes)
    async with trio_raft.open_node(config, Notes(database)) as node:
        await node.wait_applied(LogIndex(writes))
        await node.barrier()
        await node.snapshot()
    print("ready", flush=True)
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        seconds = [await time_start(config, database) for _ in range(int(line.split()[-1]))]
        print(sum(seconds) / len(seconds), flush=True)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
