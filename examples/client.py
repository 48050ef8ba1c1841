"""Add to the counter of counter.py from outside its cluster, in a program on Trio.

Start the three nodes first, as counter.py says. Then::

    python examples/client.py 5

Stop any node meanwhile, even the leader: this program goes on, and each addition counts once.
"""

import argparse

import trio

import trio_raft
from counter import NODES, Counter


async def main(amount: int, port: int) -> None:
    """Add one, several times, and print what the counter says."""
    members = {node: f"127.0.0.1:{port + place}" for place, node in enumerate(NODES)}
    async with trio_raft.open_client(members, "counter", Counter) as client:
        print("the counter was", await client.query(Counter.get()), flush=True)
        for _ in range(amount):
            print("added 1: the counter is", await client.propose(Counter.add(1)), flush=True)
            await trio.sleep(0.5)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("amount", type=int, help="how often to add one")
    parser.add_argument("--port", type=int, default=7101, help="the port of n1, as for counter.py (default: 7101)")
    arguments = parser.parse_args()
    trio.run(main, arguments.amount, arguments.port)
