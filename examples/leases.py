"""Leases that end on every node at the same moment, without a clock in the program.

Run it::

    python examples/leases.py

It runs a cluster of three nodes in one process. A worker takes a lease of two seconds and never comes back. When the
lease ends, all three nodes remove it at the same entry of the log, and the next worker gets it.

This example shows expiry in your own replicated class. ``trio_raft.store`` has ready-made leases.
"""

import argparse
import math
import sys
import tempfile
from contextlib import AsyncExitStack

try:
    import attrs
    import trio

    import trio_raft
except (ImportError, AttributeError) as error:  # missing, or too old
    print(f"{sys.argv[0]}: {error}; run `make demo` once, then .venv/bin/python {sys.argv[0]} …", file=sys.stderr)
    sys.exit(2)


@attrs.frozen
class Held(trio_raft.Rejected):
    """Another worker has the lease."""

    worker: str


@attrs.frozen
class Lease:
    worker: str
    ends: float
    """Log time: seconds since 1970, the same on every node."""


class Leases(trio_raft.Replicated):
    """The leases by name."""

    leases: dict[str, Lease] = {}

    @trio_raft.command
    def take(self, name: str, worker: str, seconds: float) -> float:
        """Take or renew a lease. Returns the log time at which it ends.

        The worker may rely on it for ``0.9 * seconds - 0.5``, counted from before it sends this command.
        """
        held = self.leases.get(name)
        if held is not None and held.worker != worker:
            raise Held(held.worker)
        # ``self.entry.time`` is the only clock that every node reads in the same way.
        self.leases[name] = Lease(worker, ends=self.entry.time + seconds)
        return self.leases[name].ends

    def next_expiry(self) -> float:
        return min((lease.ends for lease in self.leases.values()), default=math.inf)

    def expire(self, time: float) -> None:
        self.leases = {name: lease for name, lease in self.leases.items() if lease.ends > time}


async def show(node: trio_raft.Node[Leases]) -> None:
    """Print the holder of the lease on this node whenever it changes."""
    shown: list[str | None] = [None]
    while True:
        await node.wait_for(lambda node: holder(node.machine) != shown[-1])
        shown.append(holder(node.machine))
        print(f"{node.node_id}: {shown[-1] or 'nobody'} has the lease since entry {node.last_applied}", flush=True)


def holder(machine: Leases) -> str | None:
    """The worker that has the lease."""
    lease = machine.leases.get("printer")
    return None if lease is None else lease.worker


async def wait_for_all(nodes: list[trio_raft.Node[Leases]], worker: str | None) -> None:
    """Otherwise a node might apply the next entry in the same step, and show that one."""
    for node in nodes:
        await node.wait_for(lambda node: holder(node.machine) == worker)


async def main(port: int, directory: str) -> None:
    """Run the three nodes until the second worker has the lease."""
    members = {f"n{number}": f"127.0.0.1:{port - 1 + number}" for number in range(1, 4)}
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(
                trio_raft.open_node(
                    trio_raft.Config(
                        node_id=node_id, cluster_id="leases", members=members, data_directory=f"{directory}/{node_id}"
                    ),
                    Leases(),
                )
            )
            for node_id in members
        ]
        any_node = nodes[0]
        await any_node.wait_leader()
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(show, node)
            await any_node.propose(Leases.take("printer", "worker 1", seconds=2))
            await wait_for_all(nodes, "worker 1")
            while True:
                try:
                    await any_node.propose(Leases.take("printer", "worker 2", seconds=2))
                    break
                except Held:
                    await wait_for_all(nodes, None)
            await trio.sleep(0.5)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=7201, help="the first of three ports (default: %(default)s)")
    with tempfile.TemporaryDirectory() as scratch:
        trio.run(main, parser.parse_args().port, scratch)
