"""A node or a client that reads a database or a class, in any style, for ``compare.py reads``.

``comparison/reads.py`` describes the requests.
"""

import argparse
import asyncio
import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import trio

import trio_raft
import trio_raft.aio
import trio_raft.sync
from client_program import ASYNCIO, TRIO, Loop
from node_program import (
    DISTINCT_KEYS,
    Answer,
    Request,
    RequestFailed,
    given_settings,
    propose_in_loops,
    serve_plain_requests,
    serve_requests_in_thread,
    summary,
    tune_garbage_collector,
)

CLUSTER_ID = "reads"
PAGE_ROWS = 100
CALLS_PER_WRITE = 10
ROWS = DISTINCT_KEYS + PAGE_ROWS


class Table(trio_raft.ReplicatedSQLite):
    """Rows in a database."""

    migrations = ["create table items (id integer primary key, value blob not null)"]

    @trio_raft.command
    def put(self, first: int, count: int, value: bytes) -> None:
        """Set so many rows."""
        rows = [(number, value) for number in range(first, first + count)]
        self.db.executemany("insert or replace into items values (?, ?)", rows)

    @trio_raft.query
    def row(self, number: int) -> tuple[int, bytes]:
        """One row."""
        row: tuple[int, bytes] = self.db.execute("select id, value from items where id = ?", (number,)).fetchone()
        return row

    @trio_raft.query
    def page(self, first: int) -> list[tuple[int, bytes]]:
        """A page of rows."""
        return self.db.execute("select id, value from items where id >= ? limit ?", (first, PAGE_ROWS)).fetchall()


class Dictionary(trio_raft.Replicated):
    """The same rows in a class."""

    items: dict[int, bytes] = {}

    @trio_raft.command
    def put(self, first: int, count: int, value: bytes) -> None:
        """Set so many rows."""
        self.items.update(dict.fromkeys(range(first, first + count), value))

    @trio_raft.query
    def row(self, number: int) -> tuple[int, bytes]:
        """One row."""
        return number, self.items[number]

    @trio_raft.query
    def page(self, first: int) -> list[tuple[int, bytes]]:
        """A page of rows."""
        return [(number, self.items[number]) for number in range(first, first + PAGE_ROWS)]


MACHINES: dict[str, Any] = {"sqlite": Table, "class": Dictionary}


def call_of(target: Any, machine: Any, request: Request) -> Callable[[object], Any]:
    """A function that makes the next call of a load. Unless the node or client is plain, its result is awaited."""
    numbers = itertools.cycle(range(DISTINCT_KEYS))
    value = bytes(request["command_bytes"])

    def read_or_write(_: object) -> Any:
        number = next(numbers)
        if number % CALLS_PER_WRITE == 0:
            return target.propose(machine.put(number, 1, value))
        return target.query(machine.row(number))

    match request["do"]:
        case "row":
            return lambda _: target.query(machine.row(next(numbers)))
        case "page":
            return lambda _: target.query(machine.page(next(numbers)))
        case "mixed":
            return read_or_write
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


async def serve(open_one: Callable[[], Any], machine: Any, address: str, loop: Loop) -> None:
    """Open the node or client, and answer requests until standard input ends."""
    async with open_one() as target:

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": await target.wait_leader()}
                case "usage":
                    return {"term": target.term}
                case "clients":
                    return {"address": address}
                case "fill":
                    await target.propose(machine.put(0, ROWS, bytes(request["command_bytes"])))
                    return {}
                case _:
                    load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
                    return await propose_in_loops(call_of(target, machine, request), **load, run_all=loop.run_all)

        await serve_requests_in_thread(handle, loop.in_thread)


def serve_plain(open_one: Callable[[], Any], machine: Any) -> None:
    """The same without async. Each caller is a thread."""
    with open_one() as target:

        def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": target.wait_leader()}
                case "usage":
                    return {"term": target.term}
                case "fill":
                    target.propose(machine.put(0, ROWS, bytes(request["command_bytes"])))
                    return {}
                case _:
                    return call_in_threads(call_of(target, machine, request), request["callers"], request["seconds"])

        serve_plain_requests(handle)


def call_in_threads(call: Callable[[object], object], callers: int, seconds: float) -> Answer:
    """Let threads repeat a call for some seconds."""
    latencies: list[float] = []
    began = time.perf_counter()

    def caller(_: int) -> None:
        while (sent_at := time.perf_counter()) < began + seconds or not latencies:
            call(None)
            latencies.append(time.perf_counter() - sent_at)

    with ThreadPoolExecutor(callers) as threads:
        list(threads.map(caller, range(callers)))
    return summary(latencies, time.perf_counter() - began)


def node_opener(arguments: argparse.Namespace, members: dict[str, str]) -> Callable[[], Any]:
    """A function that opens the node in the chosen style."""
    arguments.directory.mkdir(exist_ok=True)
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id=CLUSTER_ID,
        members=members,
        data_directory=arguments.directory / "raft",
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        max_clients=16,
    )
    machine = Table(arguments.directory / "items.db") if arguments.machine == "sqlite" else Dictionary()
    styles: dict[str, Any] = {"trio": trio_raft, "asyncio": trio_raft.aio, "plain": trio_raft.sync}
    return partial(styles[arguments.style].open_node, config, machine)


def main() -> None:
    """Read the arguments, and run the node or client."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("machine", choices=MACHINES)
    parser.add_argument("style", choices=("trio", "asyncio", "plain"))
    parser.add_argument("--directory", type=Path, help="for a node's files; without it, this is a client")
    parser.add_argument("node_id", help="this node, or the one to which the client connects")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT")
    arguments = parser.parse_args()
    members = dict(member.split("=", 1) for member in arguments.members)
    address = members[arguments.node_id]
    machine = MACHINES[arguments.machine]
    if arguments.directory is not None:
        open_one = node_opener(arguments, members)
    else:
        openers: dict[str, Any] = {"trio": TRIO.open_client, "asyncio": ASYNCIO.open_client}
        open_one = partial(openers.get(arguments.style, trio_raft.SyncClient), address, CLUSTER_ID, machine)
    tune_garbage_collector()
    if arguments.style == "trio":
        trio.run(serve, open_one, machine, address, TRIO)
    elif arguments.style == "asyncio":
        asyncio.run(serve(open_one, machine, address, ASYNCIO))
    else:
        serve_plain(open_one, machine)


if __name__ == "__main__":
    main()
