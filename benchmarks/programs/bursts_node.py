"""A node for ``compare.py bursts``: a chat at which many subscribers arrive, or a database with slow commands.

``comparison/bursts.py`` describes the requests.
"""

import argparse
import dataclasses
import datetime
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import trio

import trio_raft
from node_program import (
    Answer,
    Request,
    RequestFailed,
    all_on_trio,
    given_settings,
    propose_in_loops,
    serve_requests,
    tune_garbage_collector,
)
from overload import overload, read_for

LINES = 200
COMMAND_SECONDS = 0.005


@dataclasses.dataclass(frozen=True)
class Line:
    """Of a chat."""

    number: int
    author: str
    text: str
    time: datetime.datetime


class Chat(trio_raft.Replicated):
    """One room."""

    lines: list[Line] = []

    @trio_raft.command
    def fill(self) -> None:
        """Replace the lines."""
        now = datetime.datetime.fromtimestamp(self.entry.time, datetime.UTC)
        self.lines = [Line(number, "author", f"line {number}", now) for number in range(LINES)]

    @trio_raft.query
    def history(self) -> list[Line]:
        """All lines."""
        return self.lines

    @trio_raft.query
    def count(self) -> int:
        """The number of lines."""
        return len(self.lines)


class Orders(trio_raft.ReplicatedSQLite):
    """A database whose commands limit its rate."""

    migrations = ["create table orders (id integer primary key)"]

    @trio_raft.command
    def add(self) -> None:
        """The sleep stands for heavy SQL. So the members are equally fast, although they share the cores."""
        time.sleep(COMMAND_SECONDS)
        self.db.execute("insert into orders default values")

    @trio_raft.query
    def count(self) -> int:
        """The number of rows, without a scan."""
        return int(self.db.execute("select coalesce(max(id), 0) from orders").fetchone()[0])


class LongestTurn(trio.abc.Instrument):
    """Times the turns of the event loop."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._began = time.perf_counter()

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        self._began = time.perf_counter()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        self.seconds = max(self.seconds, time.perf_counter() - self._began)


async def succeeds(call: Callable[[Any], Awaitable[object]], argument: object) -> bool:
    """A burst may depose the leader. That is a result, and no failure of the measurement."""
    try:
        await call(argument)
    except trio_raft.RaftError:
        return False
    return True


async def arrive(node: Any, count: int, heartbeat_timeout: float) -> Answer:
    """So many subscribers begin at once, and read their first state."""
    outcomes: list[bool] = []

    async def read_state(topic: str) -> None:
        async with node.subscribe(Chat.history(), topic) as updates:
            await anext(updates)

    async def subscriber(_number: int) -> None:
        outcomes.append(await succeeds(read_state, "room"))

    await node.propose(Chat.fill())
    longest = LongestTurn()
    trio.lowlevel.add_instrument(longest)
    began = time.perf_counter()
    await all_on_trio(subscriber, count)
    trio.lowlevel.remove_instrument(longest)
    return {
        "longest_turn": longest.seconds / heartbeat_timeout,
        "states_per_second": outcomes.count(True) / (time.perf_counter() - began),
    }


async def handle(node: Any, config: trio_raft.Config, request: Request) -> Answer:
    """Answer one request."""
    load = {name: request[name] for name in ("callers", "seconds", "command_bytes") if name in request}
    read = partial(succeeds, node.query, Orders.count())
    match request["do"]:
        case "leader":
            return {"leader": await node.wait_leader()}
        case "usage":
            return {"term": node.term}
        case "arrive":
            return await arrive(node, request["count"], config.timeouts.heartbeat_timeout)
        case "read":
            return await propose_in_loops(lambda _: node.query(Chat.count()), **load)
        case "capacity":
            return await propose_in_loops(lambda _: node.propose(Orders.add()), **load)
        case "overload" if request["member"] == config.node_id:
            write = partial(succeeds, node.propose, Orders.add())
            return await overload(write, [read], rate=request["rate"], seconds=request["seconds"])
        case "overload":
            return {"members": [await read_for(read, request["seconds"])]}
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


async def serve(config: trio_raft.Config, machine: Chat | Orders) -> None:
    """Run the node, and answer requests until standard input ends."""
    async with trio_raft.open_node(config, machine) as node:
        await serve_requests(partial(handle, node, config))


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("machine", choices=("class", "database"))
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="for the database and the data directory")
    arguments = parser.parse_args()
    arguments.directory.mkdir(exist_ok=True)
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="bursts",
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory / "raft",
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
    )
    machine = Chat() if arguments.machine == "class" else Orders(arguments.directory / "orders.db")
    tune_garbage_collector()
    trio.run(serve, config, machine)


if __name__ == "__main__":
    main()
