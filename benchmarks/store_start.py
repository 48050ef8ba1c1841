"""Measures the start of a store at the worst moment: the CPU time of a new process until it has applied its whole log.

A member with default settings takes a snapshot, and then gets one kind of write as fast as possible. It dies in the
instant before its next snapshot would count, so the start restores the old one and replays the longest log.
"""

import argparse
import itertools
import json
import os
import shutil
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import trio
from comparison.children import BenchmarkFailed, progress, run_child
from comparison.machine import description
from comparison.program import work_until_signal, writable_directory
from comparison.tables import Row, print_table, yes_or_no

from node_program import DISTINCT_KEYS, Answer, Request, serve_requests
from store_client import PUTS_IN_COMMIT, QUEUE, STRIDE, key_of
from trio_raft import Node
from trio_raft.store import Push, Put, Store, open_store, use_store

GOAL_SECONDS = 5.0
DEADLINE_SECONDS = 600.0
CALLERS = 256
DIED_AT_SNAPSHOT = 42
"""An exit status."""

COLUMNS = {
    "load": "{}",
    "keys": "{:,d}",
    "replayed_entries": "{:,d}",
    "imports_cpu_s": "{:.2f}",
    "start_cpu_s": "{:.2f}",
    "met": "{}",
}


async def lock(store: Store, key: str, _value: bytes) -> None:
    """Take a free lock, and release it."""
    async with store.lock(key):
        pass


async def job(store: Store, _key: str, value: bytes) -> None:
    """Push a job, and finish one."""
    await store.push(QUEUE, value)
    async with store.take(QUEUE):
        pass


UNBATCHED = "put, one per entry"
LONE = "lone put"
"""One caller, so each put is applied in a batch of its own, whose cost a node underestimates the most."""
LOADS: dict[str, Callable[[Store, str, bytes], Awaitable[object]]] = {
    "put": lambda store, key, value: store.put(key, value),
    UNBATCHED: lambda store, key, value: store.put(key, value),
    LONE: lambda store, key, value: store.put(key, value),
    "put with a ttl": lambda store, key, value: store.put(key, value, ttl=3600),
    "add": lambda store, key, _value: store.add(f"counter/{key}"),
    "push": lambda store, _key, value: store.push(QUEUE, value),
    "commit of 100": lambda store, key, value: store.commit([Put(key, value), *[Push(QUEUE, value)] * 99]),
    "lock": lock,
    "job": job,
}


# ---------------------------------------------------------------------------------------------- the member


def die_at_snapshot(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook. A snapshot counts once its file is renamed."""
    if event == "os.rename" and str(arguments[1]).endswith(".snapshot"):
        os._exit(DIED_AT_SNAPSHOT)


async def fill(store: Store, keys: int, value: bytes) -> None:
    """Write all keys, and enough changes to fill the history."""
    await store.set_quota(1 << 62)
    for start in range(0, max(keys, 16 * DISTINCT_KEYS), PUTS_IN_COMMIT):
        await store.commit([Put(key_of(number % keys), value) for number in range(start, start + PUTS_IN_COMMIT)])


async def write(store: Store, node: Node[Any], request: Request) -> None:
    """Write until the process dies."""
    call, numbers, value = LOADS[request["load"]], itertools.count(), bytes(request["value_bytes"])

    async def caller() -> None:
        # Only the writes of one store share an entry.
        async with use_store(node) if request["load"] == UNBATCHED else nullcontext(store) as own:
            for number in numbers:
                await call(own, key_of(number * STRIDE % request["keys"]), value)

    async with trio.open_nursery() as nursery:
        for _ in range(1 if request["load"] == LONE else CALLERS):
            nursery.start_soon(caller)


async def run_member(directory: Path) -> None:
    """Run a store of one, and answer requests until standard input ends."""
    imports = time.process_time()
    async with open_store(directory) as store:
        if (node := store.node) is None:
            raise AssertionError("a member has a node")

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "fill":
                    await fill(store, request["keys"], bytes(request["value_bytes"]))
                    await node.snapshot()
                case "write":
                    sys.addaudithook(die_at_snapshot)
                    await write(store, node, request)
                case _:
                    await store.usage()  # A read waits until all is applied.
            return {"imports": imports, "cpu": time.process_time(), "applied": node.statistics().last_applied}

        await serve_requests(handle)


# ---------------------------------------------------------------------------------------------- the measurement


async def measure(directory: Path, load: str, *, keys: int, value_bytes: int) -> Row:
    """Stage the worst moment, and start again. Raises BenchmarkFailed."""
    data, content = directory / "data", {"keys": keys, "value_bytes": value_bytes}
    start = partial(run_child, "the member", [sys.executable, __file__, f"--member={data}"], directory / "log")
    async with start() as member:
        filled = await member.ask(do="fill", within=DEADLINE_SECONDS, **content)
        try:
            await member.ask(do="write", load=load, within=DEADLINE_SECONDS, **content)
        except BenchmarkFailed:
            with trio.move_on_after(10):
                await member.process.wait()
            if member.process.returncode != DIED_AT_SNAPSHOT:
                raise
    async with start() as member:
        started = await member.ask(do="read", within=DEADLINE_SECONDS)
    shutil.rmtree(data)
    return {
        "load": load,
        "keys": keys,
        "replayed_entries": started["applied"] - filled["applied"],
        "imports_cpu_s": started["imports"],
        "start_cpu_s": started["cpu"],
        "met": yes_or_no(started["cpu"] <= GOAL_SECONDS),
    }


async def run(arguments: argparse.Namespace) -> int:
    """Measure until done or interrupted. Returns the exit status."""
    rows: list[Row] = []

    async def measure_all(directory: Path) -> None:
        progress(description(directory))
        for load in arguments.load or LOADS:
            progress(load)
            rows.append(await measure(directory, load, keys=arguments.keys, value_bytes=arguments.value_bytes))

    status = await work_until_signal(measure_all, prefix="trio-raft-start-", inside=arguments.directory)
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)
    return status


def main() -> None:
    """Read the arguments, measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--load", action="append", choices=LOADS, help="may be repeated (default: all)")
    parser.add_argument("--keys", type=int, default=DISTINCT_KEYS, metavar="N", help="(default: %(default)s)")
    parser.add_argument("--value-bytes", type=int, default=100, metavar="B", help="(default: %(default)s)")
    parser.add_argument("--directory", type=writable_directory, help="keep the data on the disk of this directory")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    parser.add_argument("--member", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.keys < 1 or arguments.value_bytes < 0:
        parser.error("--keys must be at least 1, and --value-bytes at least 0")
    if arguments.member:
        trio.run(run_member, arguments.member)
    else:
        sys.exit(trio.run(run, arguments))


if __name__ == "__main__":
    main()
