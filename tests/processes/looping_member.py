"""A member whose class loops for ever on one argument: ``looping_member.py NAME ADDRESS,ADDRESS,ADDRESS``."""

import logging
import sys

import trio

import trio_raft

POISON = 13


class Numbers(trio_raft.Replicated):
    numbers: list[int] = []

    @trio_raft.command
    def add(self, number: int) -> None:
        self.numbers.append(number)
        while number == POISON:
            pass

    @trio_raft.query
    def all(self) -> list[int]:
        return self.numbers


async def serve(name, addresses):
    config = trio_raft.Config(
        node_id=name,
        cluster_id="numbers",
        members={f"n{place}": address for place, address in enumerate(addresses, start=1)},
        data_directory=name,
        max_clients=2,
        timeouts=trio_raft.Timeouts(request_timeout=3, replication_stall_timeout=3),
    )
    await trio_raft.serve_node(config, Numbers())


if __name__ == "__main__":
    logging.basicConfig(filename=f"{sys.argv[1]}.log", level=logging.WARNING)
    trio.run(serve, sys.argv[1], sys.argv[2].split(","))
