"""Measures the rate and the memory of ``recovery.replay``, for a class and for a database.

A node records a log without snapshots. A new process replays it, so that all its growth is the replay's.
"""

import argparse
import json
import os
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
from comparison.machine import held_ports, resident_bytes
from comparison.program import count, writable_directory
from comparison.tables import Row, print_table

import trio_raft
from trio_raft.recovery import replay

KEYS = 4096
VALUE = bytes(100)
IN_FLIGHT = 500
COLUMNS = {"machine": "{}", "commands": "{:,d}", "per_cpu_second": "{:,.0f}", "bytes_per_command": "{:,.0f}"}


class Values(trio_raft.Replicated):
    values: dict[int, bytes] = {}

    @trio_raft.command
    def put(self, key: int, value: bytes) -> None:
        self.values[key] = value


class Rows(trio_raft.ReplicatedSQLite):
    migrations = ["create table rows (key integer primary key, value blob)"]
    logs_arguments = True

    @trio_raft.command
    def put(self, key: int, value: bytes) -> None:
        self.db.execute("replace into rows values (?, ?)", (key, value))


MACHINES: dict[str, Callable[[Path], Values | Rows]] = {"class": lambda _path: Values(), "database": Rows}


async def record(directory: Path, kind: str, commands: int) -> None:
    """Let a lone node log the commands."""
    machine = MACHINES[kind](directory / "node.db")
    with held_ports(1) as [port]:
        config = trio_raft.Config(
            node_id="n1",
            cluster_id="replay",
            members={"n1": f"127.0.0.1:{port}"},
            data_directory=directory / "n1",
            snapshots=trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0),
        )
        async with trio_raft.open_node(config, machine) as node:
            await node.wait_leader()
            for first in range(0, commands, IN_FLIGHT):
                numbers = range(first, min(first + IN_FLIGHT, commands))
                for ticket in [await node.submit(type(machine).put(number % KEYS, VALUE)) for number in numbers]:
                    await ticket.wait()


def measure(directory: Path, kind: str) -> Row:
    """Replay the log, and return the figures. The time includes the reading of the directory."""
    before = resident_bytes(os.getpid())
    began = time.process_time()
    with replay(directory / "n1", MACHINES[kind](directory / "replay.db")) as steps:
        commands = sum(1 for step in steps if step.command is not None)
        seconds = time.process_time() - began
        grown = resident_bytes(os.getpid()) - before
    return {
        "machine": kind,
        "commands": commands,
        "per_cpu_second": commands / seconds,
        "bytes_per_command": grown / commands,
    }


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commands", type=count, default=100_000, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="keep the data on the disk of this directory")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    rows: list[Row] = []
    for kind in MACHINES:
        with TemporaryDirectory(prefix="replay-", dir=arguments.directory) as name:
            trio.run(record, Path(name), kind, arguments.commands)
            with ProcessPoolExecutor(1, get_context("spawn")) as pool:
                rows.append(pool.submit(measure, Path(name), kind).result())
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


if __name__ == "__main__":
    main()
