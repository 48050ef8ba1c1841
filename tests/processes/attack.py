"""Attacks on a running cluster: by strangers, with the certificate of another member, and by a member that floods.

    python -m tests.processes.attack --connections 1000 --frames 1000000

Three nodes run in a process of their own and write all the time.  This process attacks them over real sockets.  At the
end it prints what the attacks have cost: memory, lines of the log, and the longest pause between two writes.
"""

import argparse
import json
import logging
import os
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs
import trio

import trio_raft
from tests.support.ports import held_ports
from tests.support.tls import Authority
from trio_raft._transport.frames import Frame, FrameDecoder, encode_frame
from trio_raft._types.messages import AppendEntries, Heartbeat, Hello, HelloReply, Incarnation, RequestVote
from trio_raft._types.releases import FEATURES, RELEASE

NODES = ("n1", "n2", "n3")
CLUSTER = "attacked"

# ------------------------------------------------------------------------------------------- the nodes


class Numbers(trio_raft.StateMachine[int, int]):
    """Keeps all numbers."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        self.numbers.append(entry.command)
        return len(self.numbers)


class Nodes:
    """Three nodes, a client that writes all the time, and what it sees."""

    def __init__(self, directory: Path, members: dict[str, str]) -> None:
        self.directory = directory
        self.members = members
        self.machines = {node_id: Numbers() for node_id in NODES}
        self.nodes: dict[str, trio_raft.Node[Numbers]] = {}
        self.written: list[int] = []
        self.longest_pause = 0.0
        self.most_memory = 0

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            for node_id in NODES:
                config = trio_raft.Config(
                    node_id=node_id,
                    cluster_id=CLUSTER,
                    members=self.members,
                    data_directory=self.directory / node_id,
                    tls=trio_raft.TLS(
                        certificate=self.directory / f"{node_id}.pem",
                        key=self.directory / f"{node_id}.key",
                        authority=self.directory / "authority.pem",
                    ),
                )
                self.nodes[node_id] = await nursery.start(trio_raft.serve_node, config, self.machines[node_id])
            nursery.start_soon(self._write)
            nursery.start_soon(self._watch_memory)
            while len(self.written) < 10:  # noqa: ASYNC110  # there is no event to wait for
                await trio.sleep(0.05)
            self.longest_pause, self.most_memory = 0.0, memory()
            leader = await self.nodes["n1"].wait_leader()
            incarnations = {name: node._server.state.incarnation for name, node in self.nodes.items()}
            report(leader=leader, incarnations=incarnations, memory=self.most_memory, lines=self._lines())
            await trio.to_thread.run_sync(sys.stdin.readline)
            nursery.cancel_scope.cancel()
        equal = all(machine.numbers[: len(self.written)] == self.written for machine in self.machines.values())
        report(
            memory=self.most_memory,
            lines=self._lines(),
            writes=len(self.written),
            longest_pause=round(self.longest_pause, 3),
            data_is_intact=equal,
        )

    async def _write(self) -> None:
        last, number = trio.current_time(), 0
        while True:
            leader = self.nodes[await self.nodes["n1"].wait_leader()]
            number += 1
            try:
                await leader.propose(number)
            except (trio_raft.NotLeader, trio_raft.ProposalDropped):
                continue
            for node in self.nodes.values():
                await node.wait_applied(leader.last_applied)
            self.written.append(number)
            self.longest_pause, last = max(self.longest_pause, trio.current_time() - last), trio.current_time()
            await trio.sleep(0.005)

    async def _watch_memory(self) -> None:
        while True:
            self.most_memory = max(self.most_memory, memory())
            await trio.sleep(0.05)

    def _lines(self) -> int:
        return (self.directory / "log").read_text().count("\n")


def memory() -> int:
    """Bytes of this process that are in memory."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def report(**values: object) -> None:
    print(json.dumps(values), flush=True)  # noqa: T201  # read by the other process


# ------------------------------------------------------------------------------------------- the attacks


@attrs.define(slots=False)
class Attacker:
    """What all attacks know: the addresses, and, as a member would, who is who."""

    members: dict[str, str]
    authority: Authority
    leader: str
    incarnations: dict[str, str]
    connections: int
    frames: int
    accepted: int = 0
    """Connections that were accepted although they should not have been."""

    def __attrs_post_init__(self) -> None:
        self.thief, self.victim = [name for name in NODES if name != self.leader]
        self.transport = self.authority.transport(self.thief)

    async def at_once(self, attack: Callable[[int], Awaitable[None]]) -> None:
        """Open all connections at the same time."""

        async def one(number: int) -> None:
            with suppress(OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                await attack(number)

        async with trio.open_nursery() as nursery:
            for number in range(self.connections):
                nursery.start_soon(one, number)
                if number % 50 == 49:
                    await trio.sleep(0.01)  # The system's queue for new connections is short.

    async def without_certificate(self, number: int) -> None:
        """Say nothing, or something else than TLS, or only a part of it."""
        words = (b"", b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x02\x00\x01", b"\xabRft" * 1000)[number % 4]
        stream = await trio_raft.TCPTransport().dial(self.members[NODES[number % 3]])
        async with stream:
            await stream.send_all(words)
            await stream.receive_some()

    async def as_another_member(self, number: int) -> None:
        """Show the valid certificate of one member, and say that this is another one."""
        target = self.victim if number % 2 else self.leader
        claimed = self.leader if number % 2 else self.victim
        async with await self.transport.dial(self.members[target]) as stream:
            await stream.send_all(encode_frame(self.hello(claimed, target, "control"), request_id=1) + b"junk" * 100)
            self.accepted += await is_accepted(stream)

    def hello(self, sender: str, receiver: str, purpose: str) -> Hello:
        """What the claimed member would say."""
        return Hello(
            lowest_version=1,
            highest_version=1,
            cluster_id=CLUSTER,
            bootstrap_digest="",
            bootstrap_done=True,
            sender=trio_raft.ServerId(sender),
            receiver=trio_raft.ServerId(receiver),
            incarnation=Incarnation(self.incarnations[sender]),
            boot_id="of the attacker",
            purpose=purpose,
            max_frame_body=1 << 30,
            features=FEATURES,
            release=RELEASE,
        )

    async def flood(self) -> None:
        """As a member, send as many frames as the victim takes: old terms, absurd terms, and half of a large frame."""
        me = trio_raft.ServerId(self.thief)
        old = AppendEntries(trio_raft.Term(0), me, trio_raft.LogIndex(0), trio_raft.Term(0), trio_raft.LogIndex(0))
        vote = RequestVote(trio_raft.Term(1), me, trio_raft.LogIndex(9), trio_raft.Term(0), pre_vote=True)
        absurd = Heartbeat(trio_raft.Term((1 << 63) - 1), me, 0)
        floods = {"replication": encode_frame(old, request_id=1), "control": encode_frame(vote, request_id=1)}
        left = self.frames
        while left > 0:
            for purpose, frame in floods.items():
                several = min(left, 20_000)
                left -= several
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    async with await self.transport.dial(self.members[self.victim]) as stream:
                        await stream.send_all(encode_frame(self.hello(me, self.victim, purpose), request_id=1))
                        if not await is_accepted(stream):
                            raise RuntimeError(f"{self.victim} refuses {me}, so that nothing is measured")
                        async with trio.open_nursery() as nursery:
                            nursery.start_soon(drain, stream)
                            for start in range(0, several, 1000):
                                await stream.send_all(frame * min(several - start, 1000))
                            await stream.send_all(encode_frame(absurd, request_id=1))
                            nursery.cancel_scope.cancel()


async def is_accepted(stream: trio.abc.Stream) -> bool:
    decoder = FrameDecoder(peer="the node", max_body=0)
    while (frame := decoder.next_frame()) is None:
        data = await stream.receive_some()
        if not data:
            return False
        decoder.feed(data)
    return isinstance(frame, Frame) and isinstance(frame.message, HelloReply) and frame.message.accepted


async def drain(stream: trio.abc.Stream) -> None:
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        while await stream.receive_some(1 << 20):
            pass


# ------------------------------------------------------------------------------------------- both


async def attack(directory: Path, *, connections: int, frames: int) -> dict[str, Any]:
    """Attack a new cluster in this directory.  Returns what it has cost the nodes."""
    authority = Authority(directory)
    for node_id in NODES:
        authority.issue(node_id)
    with held_ports(3) as ports:
        members = {name: f"127.0.0.1:{port}" for name, port in zip(NODES, ports, strict=True)}
        command = [sys.executable, "-m", "tests.processes.attack", "--nodes", str(directory), json.dumps(members)]
        process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert process.stdin is not None
        assert process.stdout is not None
        async with process.stdin, process.stdout:
            before = await read_report(process.stdout)
            attacker = Attacker(
                members, authority, before["leader"], before["incarnations"], connections=connections, frames=frames
            )
            await attacker.at_once(attacker.without_certificate)
            await attacker.at_once(attacker.as_another_member)
            await attacker.flood()
            await process.stdin.send_all(b"\n")
            after = await read_report(process.stdout)
            await process.wait()
    return {
        "connections": 2 * connections,
        "frames": frames,
        "accepted connections": attacker.accepted,
        "memory in MB": round((after["memory"] - before["memory"]) / 1e6, 1),
        "lines of the log": after["lines"] - before["lines"],
        "writes": after["writes"],
        "longest pause in s": after["longest_pause"],
        "data is intact": after["data_is_intact"],
    }


async def read_report(stream: trio.abc.ReceiveStream) -> dict[str, Any]:
    data = b""
    while not data.endswith(b"\n"):
        more = await stream.receive_some()
        if not more:
            raise RuntimeError("the nodes have ended")
        data += more
    found: dict[str, Any] = json.loads(data)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--connections", type=int, default=1000, help="so many at the same time, for each attack")
    parser.add_argument("--frames", type=int, default=1_000_000)
    parser.add_argument("--nodes", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.nodes:
        directory, members = Path(arguments.nodes[0]), json.loads(arguments.nodes[1])
        logging.basicConfig(filename=directory / "log", level=logging.INFO)
        trio.run(Nodes(directory, members).run)
        return
    with tempfile.TemporaryDirectory() as temporary:

        async def run() -> dict[str, Any]:
            return await attack(Path(temporary), connections=arguments.connections, frames=arguments.frames)

        for name, value in trio.run(run).items():
            print(f"{name:<22} {value}")  # noqa: T201


if __name__ == "__main__":
    main()
