"""A member that runs a class of docs/deploying-versions.md.

Its arguments are the file of the class, its id, the port of n1, a key of ``SNAPSHOTS``, and its role:
"idle", "writer", or "store" for an idle class beside the store.
"""

import logging
import runpy
import secrets
import signal
import sys
import types
from contextlib import suppress
from pathlib import Path

import trio

import trio_raft
from trio_raft.store import StoreMachine

NODES = ("n1", "n2", "n3")

SNAPSHOTS = {
    "automatic": trio_raft.Snapshots(),
    "off": trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0),
    "rare": trio_raft.Snapshots(threshold_entries=10**12, threshold_bytes=0),
}


def members(port):
    return {name: f"127.0.0.1:{port + place}" for place, name in enumerate(NODES)}


def load(path):
    return runpy.run_path(str(path), {"trio_raft": trio_raft})["Points"]


def load_as_module(path):
    """A node hashes only a class whose module it can find, so only then does it refuse an edit."""
    module = sys.modules["app"] = types.ModuleType("app")
    vars(module).update(__file__=path, trio_raft=trio_raft)
    exec(compile(Path(path).read_text(encoding="utf-8"), path, "exec"), vars(module))
    return module.Points


async def write(node, points, writer):
    """Each amount identifies its write, also across restarts."""
    while True:
        await trio.sleep(0.05)
        euros = secrets.randbits(44)
        await node.propose(points.earn(euros))
        note_acknowledged(writer, euros)


def note_acknowledged(writer, euros):
    with Path(f"{writer}.acknowledged").open("a") as file:
        file.write(f"{euros}\n")


async def write_through_outages(node, points, writer):
    while True:
        with suppress(trio_raft.RaftError):
            await write(node, points, writer)


async def serve(path, name, port, snapshots, role, accept_code=""):
    logging.basicConfig(handlers=[logging.StreamHandler(), logging.FileHandler(f"{name}.log")])
    points = load_as_module(path) if role == "store" else load(path)
    machine = points(f"{name}.db") if issubclass(points, trio_raft.ReplicatedSQLite) else points()
    if role == "store":
        machine = StoreMachine(machine)
    config = trio_raft.Config(
        node_id=name,
        cluster_id="points",
        members=members(int(port)),
        data_directory=name,
        snapshots=SNAPSHOTS[snapshots],
        max_clients=10,
        accept_code=accept_code,
    )
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with trio_raft.open_node(config, machine) as node, trio.open_nursery() as nursery:
            if role == "writer":
                nursery.start_soon(write_through_outages, node, points, name)
                nursery.start_soon(node.run_while_leading, lambda _: write(node, points, "job"))
            print("started", flush=True)  # noqa: T201
            await anext(signals)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(serve, *sys.argv[1:])
