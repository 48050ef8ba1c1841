"""A child process of these tests: it runs one or more nodes, writes all the time, and reports what happens.

    python member.py IDS PORTS DIRECTORY [--writes N]

It runs the nodes IDS (``n2``, or ``n1,n2,n3``) of a cluster with one node for each of PORTS. It prints one JSON object
for each event: ``ready``, ``role``, ``lost``, ``resumed``, ``ack``, ``applied``; ``wrote`` after N writes; and
``interrupted`` after Ctrl-C. It ends when its standard input ends, so it never outlives the test.
"""

import itertools
import json
import os
import random
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import trio

import trio_raft
from trio_raft import Committed, Config, Node, Timeouts

WRITERS = 8

PAUSE_SECONDS = 0.04
"""The longest pause of a writer."""

TIMEOUTS = Timeouts(
    heartbeat_timeout=0.3,
    election_timeout=0.3,
    leader_lease_timeout=0.3,
    commit_timeout=0.02,
    retry_backoff_cap=0.1,
)


class Machine(trio_raft.StateMachine[bytes, int]):
    """A state machine whose state is the list of all commands."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, entry: Committed[bytes]) -> int:
        self.commands.append(entry.command)
        return len(self.commands)


def make_config(node_id: str, ports: list[int], directory: Path) -> Config:
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
    return Config(
        node_id=node_id,
        cluster_id="processes",
        members=members,
        data_directory=directory / node_id,
        timeouts=TIMEOUTS,
    )


def say(event: str, **details: object) -> None:
    # One system call for the whole line: print() writes in pieces, and Ctrl-C may arrive between them.
    os.write(sys.stdout.fileno(), json.dumps({"event": event, **details}).encode() + b"\n")


async def report(node: Node[Machine]) -> None:
    with node.events() as events:
        async for event in events:
            match event:
                case trio_raft.RoleChanged():
                    say("role", role=event.role, term=event.term)
                case trio_raft.ContactLost():
                    say("lost", peer=event.peer)
                case trio_raft.ContactResumed():
                    say("resumed", peer=event.peer)
                case _:
                    pass


async def report_applied(node: Node[Machine], machine: Machine) -> None:
    while True:
        seen = node.last_applied
        say("applied", count=len(machine.commands))
        await node.wait_for(lambda node: node.last_applied > seen)  # noqa: B023  # awaited before the next turn
        await trio.sleep(0.02)


async def write(node: Node[Machine], numbers: "itertools.count[int]") -> None:
    """Write while this node is the leader. Every command is new and is proposed only once."""
    while True:
        await trio.sleep(random.uniform(0, PAUSE_SECONDS))
        await node.wait_for(lambda node: node.role == "leader")
        command = f"{node.node_id}-{os.getpid()}-{next(numbers)}"
        try:
            await node.propose(command.encode())
        except (trio_raft.NotLeader, trio_raft.NoLeader, trio_raft.OutcomeUnknown):
            continue
        say("ack", command=command)


async def write_some(node: Node[Machine], count: int) -> None:
    """Make the writes one after the other, then print the number of batches."""
    await node.wait_leader()
    # The first write may or may not join the batch of the leader's own first entry.
    await node.barrier()
    for number in range(count):
        await node.propose(b"%d" % number)
    say("wrote", batches=node.statistics().journal.batches)


async def until_input_ends() -> None:
    async with trio.lowlevel.FdStream(os.dup(0)) as stream:
        while await stream.receive_some():
            pass


async def main(ids: list[str], ports: list[int], directory: Path, writes: int) -> None:
    async with AsyncExitStack() as nodes:
        opened: list[tuple[Node[Machine], Machine]] = []
        for node_id in ids:
            machine = Machine()
            config = make_config(node_id, ports, directory)
            opened.append((await nodes.enter_async_context(trio_raft.open_node(config, machine)), machine))
        async with trio.open_nursery() as nursery:
            for node, machine in opened:
                nursery.start_soon(report, node)
                numbers = itertools.count()
                if writes:
                    nursery.start_soon(write_some, node, writes)
                    continue
                nursery.start_soon(report_applied, node, machine)
                for _ in range(WRITERS):
                    nursery.start_soon(write, node, numbers)
            say("ready")
            await until_input_ends()
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    writes = int(sys.argv[5]) if sys.argv[4:5] == ["--writes"] else 0
    arguments = (sys.argv[1].split(","), [int(port) for port in sys.argv[2].split(",")], Path(sys.argv[3]), writes)
    try:
        trio.run(main, *arguments)
    except* KeyboardInterrupt:
        say("interrupted")
