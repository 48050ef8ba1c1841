"""The node program of ``throughput.py`` and ``compare.py``, controlled over standard input and output."""

import argparse
import itertools
import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

import trio_raft
from node_program import (
    KEY_BYTES,
    Answer,
    Request,
    RequestFailed,
    add_settings_option,
    call_at_random,
    distinct_commands,
    given_settings,
    propose_in_loops,
    serve_requests,
    summary,
    tune_garbage_collector,
)

CLUSTER_ID = "throughput"

POLL_SECONDS = 0.001


class Table(trio_raft.StateMachine[bytes, None]):
    """A key-value table of bytes: the first eight are the key."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def apply(self, entry: trio_raft.Committed[bytes]) -> None:
        command = entry.command
        self.values[command[:KEY_BYTES]] = command[KEY_BYTES:]


class PublicTable(Table):
    """The table for clients: a query reads a key, and waits until it exists."""

    def __init__(self) -> None:
        super().__init__()
        self.put_off = 0
        """How often a query had to wait."""

    def apply(self, entry: trio_raft.Committed[bytes]) -> None:
        command = entry.command
        key = command[:KEY_BYTES]
        self.values[key] = command[KEY_BYTES:]
        self.notify(key)

    def query(self, key: bytes) -> bytes:
        if key not in self.values:
            self.put_off += 1
            raise trio_raft.NotYet(key)
        return self.values[key]


BenchmarkNode = trio_raft.Node[Table]


async def serve(config: trio_raft.Config) -> None:
    """Run the node, and answer requests until standard input ends."""
    table = PublicTable() if config.max_clients else Table()
    async with trio_raft.open_node(config, table) as node, trio.open_nursery() as nursery:

        async def handle_request(request: Request) -> Answer:
            if request["do"] == "monitor":
                return {"port": await nursery.start(monitor, node)}
            if request["do"] == "clients" and isinstance(table, PublicTable):
                return {"address": config.members[config.node_id], "put_off": table.put_off}
            try:
                return await handle(node, request)
            except* trio_raft.RaftError as errors:
                problem = errors
            raise RequestFailed(str(problem.exceptions[0]))

        await serve_requests(handle_request)
        nursery.cancel_scope.cancel()


async def monitor(node: BenchmarkNode, *, task_status: trio.TaskStatus[int]) -> None:
    """Serve the metrics on a free port, as ``trio-raft serve --http`` does."""
    from trio_raft._cli.serve.http import serve_http  # noqa: PLC0415  # needs the extra monitoring
    from trio_raft._cli.serve.sockets import listening  # noqa: PLC0415

    with listening("127.0.0.1:0", "http") as sockets:
        task_status.started(sockets[0].getsockname()[1])
        await serve_http(node, "127.0.0.1:0", sockets)


async def handle(node: BenchmarkNode, request: Request) -> Answer:
    """Answer one request."""
    match request["do"]:
        case "leader":
            return {"leader": await node.wait_leader()}
        case "usage":
            journal = node.statistics().journal
            return {"entries": journal.entries, "batches": journal.batches, "term": node.term}
        case "propose":
            return await propose_in_loops(
                node.propose,
                callers=request["callers"],
                seconds=request["seconds"],
                command_bytes=request["command_bytes"],
            )
        case "call at random":
            command = bytes(request["command_bytes"])
            calls = {"read": lambda: node.read(lambda table: len(table.values)), "write": lambda: node.propose(command)}
            return await call_at_random(calls[request["call"]], rate=request["rate"], seconds=request["seconds"])
        case "submit":
            return await submit_in_window(node, request, bytes)
        case "write":
            return await write_when_possible(node, request["seconds"])
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


async def submit_in_window(node: trio_raft.Node[Any], request: Request, command_for: Callable[[bytes], Any]) -> Answer:
    """Keep as many writes in flight from one task as the request has callers."""
    in_flight, seconds = request["callers"], request["seconds"]
    commands, now = map(command_for, itertools.cycle(distinct_commands(request["command_bytes"]))), time.perf_counter
    window = deque[tuple[trio_raft.Ticket[None], float]]()
    latencies: list[float] = []
    began = now()
    while (is_running := now() < began + seconds or not latencies) or window:
        while is_running and len(window) < in_flight:
            command = next(commands)
            try:
                window.append((node.submit_nowait(command), now()))
            except trio.WouldBlock:
                window.append((await node.submit(command), now()))
        ticket, sent_at = window.popleft()
        # Tickets settle in batches, and a wait for each of them would cost a task switch.
        if not ticket.settled or ticket.failed:
            await ticket.wait()
        latencies.append(now() - sent_at)
    return summary(latencies, now() - began)


async def write_when_possible(node: BenchmarkNode, seconds: float) -> Answer:
    """Try until this node accepts a write. Raises RequestFailed if that takes too long."""
    with trio.move_on_after(seconds):
        while True:
            try:
                await node.propose(b"failover")
            except trio_raft.RaftError:
                await trio.sleep(POLL_SECONDS)
            else:
                return {}
    raise RequestFailed("no write was accepted in time")


def main() -> None:
    """Read the arguments and run the node. An error at the start is printed as one line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="the data directory of this node")
    parser.add_argument("--max-clients", type=int, default=0, metavar="N", help="serve so many clients (default: 0)")
    add_settings_option(parser)
    arguments = parser.parse_args()
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id=CLUSTER_ID,
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory,
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        max_clients=arguments.max_clients,
        **arguments.settings,
    )
    try:
        tune_garbage_collector()
        trio.run(serve, config)
    except (trio_raft.RaftError, OSError, trio.BrokenResourceError) as error:
        sys.exit(f"{arguments.node_id}: {error}")


if __name__ == "__main__":
    main()
