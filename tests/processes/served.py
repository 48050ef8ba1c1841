"""A child process of the tests of clients: one node of a cluster that serves them.

    python served.py ID DIRECTORY PORT PORT PORT

It prints ``leads`` whenever it begins to lead.
"""

import os
import sys
from pathlib import Path

import trio

import trio_raft


class Journal(trio_raft.StateMachine[str, int]):
    """Keeps all commands, in order."""

    def __init__(self) -> None:
        self.commands: list[str] = []

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        if entry.command == "refused":
            raise trio_raft.Rejected("it is refused")
        self.commands.append(entry.command)
        return len(self.commands)

    def query(self, first: int) -> list[str]:
        """The commands from a position on."""
        return self.commands[first:]


def members_at(ports: list[int]) -> dict[str, str]:
    """The members, with one port for each."""
    return {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}


async def main(node_id: str, directory: Path, ports: list[int]) -> None:
    config = trio_raft.Config(
        node_id=node_id,
        cluster_id="served",
        members=members_at(ports),
        data_directory=directory / node_id,
        max_clients=10,
    )
    async with trio_raft.open_node(config, Journal()) as node:
        with node.events() as events:
            async for event in events:
                if isinstance(event, trio_raft.RoleChanged) and event.role == "leader":
                    os.write(sys.stdout.fileno(), b"leads\n")


if __name__ == "__main__":
    trio.run(main, sys.argv[1], Path(sys.argv[2]), list(map(int, sys.argv[3:])))
