"""Add to the counter of counter.py from a program without Trio: a script, a web application, or a notebook.

Start the three nodes first, as counter.py says. Then::

    python examples/sync_client.py 5
"""

import argparse

import trio_raft
from counter import NODES, Counter


def main(amount: int, port: int) -> None:
    """Add to the counter, and print what it says."""
    members = {node: f"127.0.0.1:{port + place}" for place, node in enumerate(NODES)}
    with trio_raft.SyncClient(members, "counter", Counter) as client:
        print("the counter was", client.query(Counter.get()))
        print(f"added {amount}: the counter is", client.propose(Counter.add(amount)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("amount", type=int, help="what to add")
    parser.add_argument("--port", type=int, default=7101, help="the port of n1, as for counter.py (default: 7101)")
    arguments = parser.parse_args()
    main(arguments.amount, arguments.port)
