"""Measures the most disk that one member with a database needs, with default settings.

The rows are inserted, and then overwritten three times. At last the member restores its snapshot over the database, as
a follower does that installs one. A thread adds up the blocks of all files, also of open ones that have no name.
"""

import argparse
import os
import tempfile
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from comparison.machine import held_ports
from comparison.program import counts, writable_directory
from comparison.tables import Row, print_table

import trio_raft

ROW_BYTES = 100_000
ROUNDS = ("growing", "overwriting", "overwriting", "overwriting")
COLUMNS = {"rows_mb": "{:,d}", "phase": "{}", "peak_mb": "{:.0f}", "times_the_rows": "{:.1f}"}


class Files(trio_raft.ReplicatedSQLite):
    """A table of large values."""

    migrations = ("create table files (id integer primary key, data blob)",)

    @trio_raft.command
    def put(self, key: int, data: bytes) -> None:
        """Insert or overwrite one."""
        self.db.execute("replace into files values (?, ?)", (key, data))


def bytes_in(directory: Path) -> int:
    """Return what the files there take, and the temporary ones of this process."""
    blocks: dict[int, int] = {}
    for path in [*directory.rglob("*"), *Path("/proc/self/fd").iterdir()]:
        with suppress(OSError):
            found = path.stat()
            if path.is_relative_to(directory) or not found.st_nlink:
                blocks[found.st_ino] = found.st_blocks
    return 512 * sum(blocks.values())


class Peaks:
    """The most bytes in each phase."""

    def __init__(self) -> None:
        self.phase = ROUNDS[0]
        self.bytes: dict[str, int] = {}
        self.ended = threading.Event()

    def watch(self, directory: Path) -> None:
        """Sample until ``ended`` is set."""
        while not self.ended.wait(0.005):
            self.bytes[self.phase] = max(self.bytes.get(self.phase, 0), bytes_in(directory))


async def run_member(directory: Path, port: int, megabytes: int, peaks: Peaks) -> None:
    """Go through the phases."""
    members = {"n1": f"127.0.0.1:{port}"}
    config = trio_raft.Config(node_id="n1", cluster_id="disk", members=members, data_directory=directory / "n1")
    data = os.urandom(ROW_BYTES)
    async with trio_raft.open_node(config, Files(directory / "files.db")) as node:
        await node.wait_leader()
        for phase in ROUNDS:
            peaks.phase = phase
            for key in range(megabytes * 1_000_000 // ROW_BYTES):
                await node.propose(Files.put(key, data))
            await node.snapshot()
    await trio.to_thread.run_sync(install, directory, peaks)


def install(directory: Path, peaks: Peaks) -> None:
    """Beside the kept snapshots and the log: store a received snapshot, and restore it."""
    machine = Files(directory / "files.db")
    index = machine.applied_index()
    received = directory / "received"
    with received.open("wb") as file:
        file.writelines(machine.snapshot())
    peaks.phase = "installing"
    min((directory / "n1").glob("*.snapshot")).unlink()  # As ``keep`` does.
    with received.open("rb") as file:
        machine.restore(trio_raft.SavedState(index, trio_raft.Term(1), 2, iter(partial(file.read, 1 << 20), b"")))
    machine.node_closed()


def measure(megabytes: int, inside: Path | None) -> list[Row]:
    """Return the figures for one size."""
    peaks = Peaks()
    with tempfile.TemporaryDirectory(prefix="disk-", dir=inside) as name, held_ports(1) as [port]:
        watcher = threading.Thread(target=peaks.watch, args=[Path(name)])
        watcher.start()
        try:
            trio.run(run_member, Path(name), port, megabytes, peaks)
        finally:
            peaks.ended.set()
            watcher.join()
    figures = [(megabytes, phase, size / 1e6, size / 1e6 / megabytes) for phase, size in peaks.bytes.items()]
    return [dict(zip(COLUMNS, each, strict=True)) for each in figures]


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=counts, default="30,300", metavar="N,N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="needs room for eight times the largest size")
    arguments = parser.parse_args()
    print_table([row for each in arguments.megabytes for row in measure(each, arguments.directory)], COLUMNS)


if __name__ == "__main__":
    main()
