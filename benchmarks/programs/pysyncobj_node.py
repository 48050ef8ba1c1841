"""A node of PySyncObj for ``compare.py replicated``, with its journal file and the table of ``replicated_node.py``."""

import argparse
import itertools
import json
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any

import pysyncobj  # type: ignore[import-not-found]

from node_program import (
    KEY_BYTES,
    Answer,
    Request,
    RequestFailed,
    distinct_commands,
    serve_plain_requests,
    summary,
    tune_garbage_collector,
    write_in_loop,
)

POLL_SECONDS = 0.01
LAST_WRITE_SECONDS = 20.0


class Table(pysyncobj.SyncObj):  # type: ignore[misc]
    """The table."""

    def __init__(self, address: str, others: list[str], settings: dict[str, Any]) -> None:
        super().__init__(address, others, pysyncobj.SyncObjConf(**settings))
        self.values: dict[str, bytes] = {}

    @pysyncobj.replicated  # type: ignore[untyped-decorator]
    def put(self, key: str, value: bytes) -> int:
        """Returns the number of keys."""
        self.values[key] = value
        return len(self.values)


def handle(table: Any, names: dict[str, str], request: Request) -> Answer:
    """Answer one request. ``names``: those of the members, by their addresses."""

    def write(data: bytes) -> None:
        table.put(data[:KEY_BYTES].decode(), data[KEY_BYTES:], sync=True, timeout=LAST_WRITE_SECONDS)

    match request["do"]:
        case "leader":
            return {"leader": names[wait_leader(table)]}
        case "usage":
            return {"term": table.raftCurrentTerm}
        case "propose":
            return write_in_loop(write, seconds=request["seconds"], command_bytes=request["command_bytes"])
        case "submit":
            return submit_in_window(table, request["callers"], request["seconds"], request["command_bytes"])
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


def wait_leader(table: Any) -> str:
    """Wait for a leader and for both other members, and return the leader's address."""
    while True:
        leader = table.getStatus()["leader"]
        if leader is not None and all(map(table.isNodeConnected, table.otherNodes)):
            return str(leader.id)
        time.sleep(POLL_SECONDS)


def submit_in_window(table: Any, in_flight: int, seconds: float, command_bytes: int) -> Answer:
    """Keep so many writes in flight. Each callback makes the next one in PySyncObj's thread, which costs the least."""
    commands, now = itertools.cycle(distinct_commands(command_bytes)), time.perf_counter
    latencies: list[float] = []
    failures: list[int] = []
    ended = threading.Semaphore(0)
    began = now()

    def submit() -> None:
        data = next(commands)
        table.put(data[:KEY_BYTES].decode(), data[KEY_BYTES:], callback=partial(settled, now()))

    def settled(sent_at: float, _result: object, failure: int) -> None:
        done_at = now()
        latencies.append(done_at - sent_at)
        if failure:
            failures.append(failure)
        if done_at < began + seconds:
            submit()
        else:
            ended.release()

    for _ in range(in_flight):
        submit()
    if not all(ended.acquire(timeout=seconds + LAST_WRITE_SECONDS) for _ in range(in_flight)):
        raise RequestFailed("a write did not end in time")
    if failures:
        raise RequestFailed(f"{len(failures)} writes failed, the first with the reason {failures[0]}")
    return summary(latencies, now() - began)


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("settings", type=json.loads, help="arguments of SyncObjConf, as JSON")
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="the data directory of this node")
    arguments = parser.parse_args()
    addresses = dict(member.split("=", 1) for member in arguments.members)
    names = {address: name for name, address in addresses.items()}
    arguments.directory.mkdir()
    files = {"journalFile": str(arguments.directory / "journal"), "fullDumpFile": str(arguments.directory / "dump")}
    tune_garbage_collector()
    own = addresses.pop(arguments.node_id)
    # By default, a member that starts late is dialled again only after five seconds.
    table = Table(own, list(addresses.values()), {**files, "connectionRetryTime": 0.1, **arguments.settings})
    serve_plain_requests(partial(handle, table, names))


if __name__ == "__main__":
    main()
