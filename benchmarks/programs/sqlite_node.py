"""A node with a ``ReplicatedSQLite``, for ``compare.py sqlite``, ``embedded`` and ``costs``.

``comparison/sqlite.py`` describes the requests.
"""

import argparse
import inspect
import itertools
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

import trio_raft
import trio_raft.sync
from node_program import (
    DISTINCT_KEYS,
    Answer,
    Request,
    RequestFailed,
    compute,
    given_settings,
    propose_in_loops,
    serve_plain_requests,
    serve_requests,
    summary,
    tune_garbage_collector,
    write_in_loop,
)

CLUSTER_ID = "sqlite"

ROWS_PER_COMMAND = 100
LOADERS = 4

HAS_QUICK_QUERIES = "quick" in inspect.signature(trio_raft.query).parameters
"""Release 0.6.0 may be the baseline. It has none, and its ``query`` takes no consistency."""

LONG_QUERY = """
    with recursive steps (step) as (select 1 union all select step + 1 from steps where step < ?)
    select sum((select length(value) from items where id = step % ? + 1)) from steps
"""


class Items(trio_raft.ReplicatedSQLite):
    """The table and the statements of ``peers/dqlite/main.go``."""

    migrations = ["create table items (id integer primary key, value blob not null)"]

    @trio_raft.command
    def insert(self, value: bytes) -> None:
        """Add one row."""
        self.db.execute("insert into items (value) values (?)", (value,))

    @trio_raft.command
    def compute_and_insert(self, steps: int, value: bytes) -> None:
        """Add one row, after so many steps of Python."""
        compute(steps)
        self.db.execute("insert into items (value) values (?)", (value,))

    @trio_raft.command
    def insert_many(self, values: list[bytes]) -> None:
        """Add one row for each value."""
        self.db.executemany("insert into items (value) values (?)", [(value,) for value in values])

    @trio_raft.query
    def get(self, number: int) -> bytes:
        """The value of a row."""
        value: bytes = self.db.execute("select value from items where id = ?", (number,)).fetchone()[0]
        return value

    if TYPE_CHECKING or HAS_QUICK_QUERIES:

        @trio_raft.query(quick=True)
        def get_quickly(self, number: int) -> bytes:
            """The same, declared quick."""
            value: bytes = self.db.execute("select value from items where id = ?", (number,)).fetchone()[0]
            return value

    @trio_raft.query
    def last_id(self) -> int:
        """The number of rows, without a scan."""
        return int(self.db.execute("select coalesce(max(id), 0) from items").fetchone()[0])

    @trio_raft.query
    def look_up(self, steps: int) -> int:
        """Read so many rows in one statement."""
        return int(self.db.execute(LONG_QUERY, (steps, DISTINCT_KEYS)).fetchone()[0])


ItemsNode = trio_raft.Node[Items]


async def serve(config: trio_raft.Config, path: Path) -> None:
    """Run the node, and answer requests until standard input ends."""
    async with trio_raft.open_node(config, Items(path)) as node:

        async def handle_request(request: Request) -> Answer:
            if request["do"] == "clients":
                return {"address": config.members[config.node_id]}
            try:
                return await handle(node, request)
            except* trio_raft.RaftError as errors:
                problem = errors
            raise RequestFailed(str(problem.exceptions[0]))

        await serve_requests(handle_request)


async def handle(node: ItemsNode, request: Request) -> Answer:
    """Answer one request."""
    match request["do"]:
        case "leader":
            return {"leader": await node.wait_leader()}
        case "usage":
            return usage(node)
        case "fill":
            await fill(node, rows=request["count"], value_bytes=request["command_bytes"])
            return {}
        case "insert" | "propose":
            load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
            return await propose_in_loops(lambda value: node.propose(Items.insert(value)), **load)
        case "call":
            load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
            steps = request["steps"]
            return await propose_in_loops(lambda value: node.propose(Items.compute_and_insert(steps, value)), **load)
        case "insert in session":
            load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
            async with node.session() as session:
                return await propose_in_loops(lambda value: session.propose(Items.insert(value)), **load)
        case "read":
            load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
            return await propose_in_loops(point_read(node, request), **load)
        case "features":
            return {"quick": HAS_QUICK_QUERIES}
        case "long query":
            return await insert_beside_query(node, steps=request["count"], value_bytes=request["command_bytes"])
        case "catch up":
            await node.wait_applied(request["index"])
            return {"rows": await node.read(lambda items: items.last_id(), consistency="stale")}
        case "verify":
            verification = await node.verify()
            return {"diverged": verification.diverged, "missing": verification.missing}
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


def serve_plain(config: trio_raft.Config, path: Path) -> None:
    """Run the node without async. It has one caller, and answers only the requests for rates."""
    with trio_raft.sync.open_node(config, Items(path)) as node:

        def handle_request(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": node.wait_leader()}
                case "usage":
                    return {"term": node.term}
                case "fill":
                    for values in random_values(rows=request["count"], value_bytes=request["command_bytes"]):
                        node.propose(Items.insert_many(values))
                    return {}
                case "insert":
                    load = {name: request[name] for name in ("seconds", "command_bytes")}
                    return write_in_loop(lambda value: node.propose(Items.insert(value)), **load)
                case "read":
                    load = {name: request[name] for name in ("seconds", "command_bytes")}
                    with ThreadPoolExecutor(1) as pool:  # The main thread would leave its reads to the node.
                        return pool.submit(write_in_loop, point_read(node, request), **load).result()
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        serve_plain_requests(handle_request)


def usage(node: ItemsNode) -> Answer:
    """The node's counters."""
    statistics = node.statistics()
    return {
        "term": statistics.term,
        "applied": statistics.last_applied,
        "entries": statistics.journal.entries,
        "batches": statistics.journal.batches,
        "taken": statistics.snapshots.taken,
        "installed": statistics.snapshots.installed,
    }


async def fill(node: ItemsNode, *, rows: int, value_bytes: int) -> None:
    """Add rows of random bytes. The sessions go on through an election."""
    batches = random_values(rows=rows, value_bytes=value_bytes)

    async def load() -> None:
        async with node.session() as session:
            for values in batches:
                await session.propose(Items.insert_many(values))

    async with trio.open_nursery() as nursery:
        for _ in range(LOADERS):
            nursery.start_soon(load)


def random_values(*, rows: int, value_bytes: int) -> Iterator[list[bytes]]:
    """The values of so many rows, in a list for each command."""
    for start in range(0, rows, ROWS_PER_COMMAND):
        yield [os.urandom(value_bytes) for _ in range(min(ROWS_PER_COMMAND, rows - start))]


def point_read(node: ItemsNode | trio_raft.sync.Node[Items], request: Request) -> Callable[[bytes], Any]:
    """A call that reads the next of the first rows. On Trio, its result is awaited."""
    if request["quick"] and not HAS_QUICK_QUERIES:
        raise RequestFailed("this version of trio_raft has no quick queries")
    numbers = itertools.cycle(range(1, DISTINCT_KEYS + 1))
    get = Items.get_quickly if request["quick"] else Items.get
    consistency = request["consistency"]
    if consistency == "linearizable":
        return lambda _: node.query(get(next(numbers)))
    if HAS_QUICK_QUERIES:
        return lambda _: node.query(get(next(numbers)), consistency=consistency)
    return lambda _: node.read(lambda items: items.get(next(numbers)), consistency=consistency)


async def insert_beside_query(node: ItemsNode, *, steps: int, value_bytes: int) -> Answer:
    """Let one caller insert for as long as a query runs."""
    latencies: list[float] = []
    ended = trio.Event()

    async def insert() -> None:
        # From the end of the last write, because a blocked event loop also delays the start of the next one.
        sent_at = began
        while not ended.is_set() or not latencies:
            await node.propose(Items.insert(bytes(value_bytes)))
            done_at = time.perf_counter()
            latencies.append(done_at - sent_at)
            sent_at = done_at

    began = time.perf_counter()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(insert)
        await node.query(Items.look_up(steps))
        elapsed = time.perf_counter() - began
        ended.set()
    return summary(latencies, elapsed)


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="for the database and the data directory")
    parser.add_argument("--plain", action="store_true", help="use trio_raft.sync")
    parser.add_argument("--max-clients", type=int, default=0, metavar="N", help="serve so many clients (default: 0)")
    arguments = parser.parse_args()
    arguments.directory.mkdir(exist_ok=True)
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id=CLUSTER_ID,
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory / "raft",
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        max_clients=arguments.max_clients,
    )
    tune_garbage_collector()
    if arguments.plain:
        serve_plain(config, arguments.directory / "items.db")
    else:
        trio.run(serve, config, arguments.directory / "items.db")


if __name__ == "__main__":
    main()
