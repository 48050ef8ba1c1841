"""A member that runs a class of docs/deploying-versions.md.

Its arguments are the file of the class, its id, the port of n1, and a key of ``SNAPSHOTS``.
"""

import runpy
import signal
import sys

import trio

import trio_raft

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


async def serve(path, name, port, snapshots):
    points = load(path)
    machine = points(f"{name}.db") if issubclass(points, trio_raft.ReplicatedSQLite) else points()
    config = trio_raft.Config(
        node_id=name,
        cluster_id="points",
        members=members(int(port)),
        data_directory=name,
        snapshots=SNAPSHOTS[snapshots],
        max_clients=10,
    )
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with trio_raft.open_node(config, machine):
            print("started", flush=True)  # noqa: T201
            await anext(signals)


if __name__ == "__main__":
    trio.run(serve, *sys.argv[1:])
