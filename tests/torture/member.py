"""The command line and the settings of ``store_member`` and ``bank_member``."""

import argparse
import logging
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import attrs
import trio

import trio_raft
from cluster_demo.node import small_limits

TIMEOUTS = trio_raft.Timeouts(heartbeat_timeout=0.5, election_timeout=0.5, leader_lease_timeout=0.25)

# Small, so that log files begin and end all the time, and snapshots are taken and sent.
SNAPSHOTS = trio_raft.Snapshots(threshold_entries=300, trailing_entries=50)
LIMITS = attrs.evolve(small_limits(segment_bytes=256 << 10), max_frame_body=128 << 10)
"""A frame has room for the longest answers, which have a thousand jobs or changes."""


def main(serve: Callable[[trio_raft.Config], Awaitable[None]], cluster_id: str, description: str) -> None:
    """An error that stops the node is the last line of its log."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT")
    parser.add_argument("--directory", type=Path, required=True)
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id=cluster_id,
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory,
        timeouts=TIMEOUTS,
        snapshots=SNAPSHOTS,
        limits=LIMITS,
        max_clients=16,
    )
    try:
        trio.run(serve, config)
    except trio_raft.RaftError as error:
        sys.exit(f"{arguments.node_id}: {type(error).__name__}: {error}")
