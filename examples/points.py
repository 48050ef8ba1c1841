"""A rolling upgrade from points_v1.py to points_v2.py, while a client of the first version keeps writing.

Run it in four terminals::

    python examples/points.py n1
    python examples/points.py n2
    python examples/points.py n3
    python examples/points.py client

Stop one node after the other with Ctrl-C, and start it again with ``--version 2``. After the last one, the client
earns ten points for a euro. Until then, a node can go back to ``--version 1``.
"""

import argparse
import signal
import sys
import tempfile
from pathlib import Path

import trio

import points_v1
import points_v2
import trio_raft

NODES = ("n1", "n2", "n3")

VERSIONS: dict[int, type[trio_raft.Replicated]] = {1: points_v1.Points, 2: points_v2.Points}


async def serve(config: trio_raft.Config, version: int) -> None:
    """Run a node until Ctrl-C or SIGTERM. Then close it, so that a leader hands over."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio_raft.open_node(config, VERSIONS[version]()):
            print(f"{config.node_id} runs version {version}", flush=True)
            await anext(signals)


async def earn(members: dict[str, str]) -> None:
    """Earn points for one euro, five times a second. This client is never upgraded."""
    async with trio_raft.open_client(members, "points", points_v1.Points) as client:
        while True:
            points = await client.propose(points_v1.Points.earn(euros=1))
            print(points, "points", flush=True)
            await trio.sleep(0.2)


def main() -> None:
    """Read the arguments, and run a node or the client. An error is printed as one line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=(*NODES, "client"))
    parser.add_argument("--version", type=int, choices=VERSIONS, default=1, help="of a node's class (default: 1)")
    parser.add_argument(
        "--port", type=int, default=7101, help="the port of n1; n2 and n3 use the next two (default: 7101)"
    )
    parser.add_argument(
        "--directory",
        type=Path,
        default=Path(tempfile.gettempdir()) / "trio_raft-points",
        help="the data of all nodes (default: %(default)s); remove it to start again",
    )
    arguments = parser.parse_args()
    members = {node: f"127.0.0.1:{arguments.port + place}" for place, node in enumerate(NODES)}
    problem: BaseException | None = None
    try:
        if arguments.name == "client":
            trio.run(earn, members)
        else:
            arguments.directory.mkdir(parents=True, exist_ok=True)
            config = trio_raft.Config(
                node_id=arguments.name,
                cluster_id="points",
                members=members,
                data_directory=arguments.directory / arguments.name,
                snapshots=trio_raft.Snapshots(threshold_entries=10),  # often, so that a short run has some
                max_clients=10,
            )
            trio.run(serve, config, arguments.version)
    except* KeyboardInterrupt:
        pass
    except* (trio_raft.RaftError, OSError) as errors:
        # Exit later: before Python 3.11.4, an exception raised in an except* block leaves it in a group.
        problem = errors.exceptions[0]
    if problem is not None:
        sys.exit(f"{arguments.name}: {problem}")


if __name__ == "__main__":
    main()
