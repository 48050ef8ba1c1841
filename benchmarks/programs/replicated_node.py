"""A node for ``compare.py replicated`` and ``embedded``: one table, as a ``Replicated`` class or written by hand."""

import argparse
import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, cast

import attrs
import msgpack
import trio

import trio_raft
import trio_raft.aio
import trio_raft.sync
from client_program import ASYNCIO
from node_program import (
    KEY_BYTES,
    Answer,
    Request,
    RequestFailed,
    add_settings_option,
    given_settings,
    propose_in_loops,
    serve_plain_requests,
    serve_requests,
    serve_requests_in_thread,
    tune_garbage_collector,
    write_at_rate,
    write_in_loop,
)
from throughput_node import submit_in_window
from trio_raft.abc import SavedState


class Table(trio_raft.Replicated):
    """The table with decorated methods."""

    values: dict[str, bytes] = {}

    @trio_raft.command
    def put(self, key: str, value: bytes) -> int:
        """Returns the number of keys."""
        self.values[key] = value
        return len(self.values)

    @trio_raft.command
    def delete(self, key: str) -> int:
        """Returns the number of keys."""
        self.values.pop(key, None)
        return len(self.values)


@attrs.frozen
class Put:
    """As ``Table.put``."""

    key: str
    value: bytes


@attrs.frozen
class Delete:
    """As ``Table.delete``."""

    key: str


class HandWrittenTable(trio_raft.StateMachine[Put | Delete, int]):
    """The same table on the level below."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}

    def apply(self, entry: trio_raft.Committed[Put | Delete]) -> int:
        command = entry.command
        if isinstance(command, Put):
            self.values[command.key] = command.value
        else:
            self.values.pop(command.key, None)
        return len(self.values)

    def snapshot(self) -> Iterable[bytes]:
        return [msgpack.packb(self.values)]

    def restore(self, state: SavedState) -> None:
        self.values = cast("dict[str, bytes]", msgpack.unpackb(b"".join(state)))


async def serve(config: trio_raft.Config, machine: Any, put: Callable[[str, bytes], object]) -> None:
    """Run the node, and answer requests until standard input ends."""

    def command_for(data: bytes) -> object:
        return put(data[:KEY_BYTES].decode(), data[KEY_BYTES:])

    async with trio_raft.open_node(config, machine) as node:

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": await node.wait_leader()}
                case "usage":
                    return {"term": node.term}
                case "propose":
                    load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
                    return await propose_in_loops(lambda data: node.propose(command_for(data)), **load)
                case "submit":
                    return await submit_in_window(node, request, command_for)
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        await serve_requests(handle)


async def serve_asyncio(config: trio_raft.Config) -> None:
    """The same on asyncio."""
    async with trio_raft.aio.open_node(config, Table()) as node:

        async def write(data: bytes) -> None:
            await node.propose(Table.put(data[:KEY_BYTES].decode(), data[KEY_BYTES:]))

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": await node.wait_leader()}
                case "usage":
                    return {"term": node.term}
                case "propose":
                    load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
                    return await propose_in_loops(write, run_all=ASYNCIO.run_all, **load)
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        await serve_requests_in_thread(handle, ASYNCIO.in_thread)


def serve_plain(config: trio_raft.Config) -> None:
    """The same without async, and with one caller."""
    with trio_raft.sync.open_node(config, Table()) as node:

        def write(data: bytes) -> None:
            node.propose(Table.put(data[:KEY_BYTES].decode(), data[KEY_BYTES:]))

        def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": node.wait_leader()}
                case "usage":
                    return {"term": node.term}
                case "propose":
                    return write_in_loop(write, seconds=request["seconds"], command_bytes=request["command_bytes"])
                case "pace":
                    load = {name: request[name] for name in ("rate", "seconds", "command_bytes")}
                    return write_at_rate(write, **load)
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        serve_plain_requests(handle)


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("style", choices=("methods", "asyncio", "plain", "hand-written"))
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="the data directory of this node")
    add_settings_option(parser)
    arguments = parser.parse_args()
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="replicated",
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory,
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        **arguments.settings,
    )
    tune_garbage_collector()
    if arguments.style == "plain":
        serve_plain(config)
    elif arguments.style == "asyncio":
        asyncio.run(serve_asyncio(config))
    elif arguments.style == "methods":
        trio.run(serve, config, Table(), Table.put)
    else:
        trio.run(serve, config, HandWrittenTable(), Put)


if __name__ == "__main__":
    main()
