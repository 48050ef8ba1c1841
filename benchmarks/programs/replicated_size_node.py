"""A node with a large ``Replicated`` state, for ``compare.py replicated``. It does not tune the garbage collector."""

import argparse
import dataclasses
import gc
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

import trio_raft
from node_program import Answer, Request, RequestFailed, given_settings, serve_requests

KEYS_PER_COMMAND = 2000
WRITE_INTERVAL_SECONDS = 0.01


@dataclasses.dataclass
class Account:
    """A small record that commands change in place."""

    owner: str
    balance: int = 0
    is_open: bool = True


class Numbers(trio_raft.Replicated):
    """A state of values that cannot change."""

    entries: dict[str, int] = {}

    @trio_raft.command
    def fill(self, start: int, end: int) -> None:
        """Create these entries."""
        self.entries.update({f"{number:08d}": number for number in range(start, end)})

    @trio_raft.command
    def add(self, key: str) -> None:
        """Change one entry."""
        self.entries[key] += 1

    def size(self) -> int:
        """Count the entries."""
        return len(self.entries)


class Records(trio_raft.Replicated):
    """A state of mutable records."""

    entries: dict[str, Account] = {}

    @trio_raft.command
    def fill(self, start: int, end: int) -> None:
        """Create these entries."""
        self.entries.update({f"{number:08d}": Account(f"user {number}", number) for number in range(start, end)})

    @trio_raft.command
    def add(self, key: str) -> None:
        """Change one entry."""
        self.entries[key].balance += 1

    def size(self) -> int:
        """Count the entries."""
        return len(self.entries)


class RecordsInThread(Records):
    """The same, copied off the event loop."""

    runs_in_thread = True


class Nested(trio_raft.Replicated):
    """A state whose entries are all one level down."""

    tables: dict[str, dict[str, int]] = {"main": {}}

    @trio_raft.command
    def fill(self, start: int, end: int) -> None:
        """Create these entries."""
        self.tables["main"].update({f"{number:08d}": number for number in range(start, end)})

    @trio_raft.command
    def add(self, key: str) -> None:
        """Change one entry."""
        self.tables["main"][key] += 1

    def size(self) -> int:
        """Count the entries."""
        return len(self.tables["main"])


class Dicts(trio_raft.Replicated):
    """A state of small dicts with the same keys."""

    entries: dict[str, dict[str, Any]] = {}

    @trio_raft.command
    def fill(self, start: int, end: int) -> None:
        """Create these entries."""
        for number in range(start, end):
            self.entries[f"{number:08d}"] = {"owner": f"user {number}", "balance": number, "status": "open"}

    @trio_raft.command
    def add(self, key: str) -> None:
        """Change one entry."""
        self.entries[key]["balance"] += 1

    def size(self) -> int:
        """Count the entries."""
        return len(self.entries)


State = type[Numbers | Records | Nested | Dicts]
STATES: dict[str, State] = {
    "numbers": Numbers,
    "records": Records,
    "dicts": Dicts,
    "nested": Nested,
    "thread": RecordsInThread,
}


class LongestStep(trio.abc.Instrument):
    """Notes the CPU time of the event loop's longest step, which other programs hardly change."""

    def __init__(self) -> None:
        self._began = time.thread_time()
        self._longest = 0.0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002
        """Begin a step."""
        self._began = time.thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002
        """End it."""
        self._longest = max(self._longest, time.thread_time() - self._began)

    def take(self) -> float:
        """Return the longest since the last call, in seconds."""
        longest = self._longest
        self._longest = 0.0
        return longest


class Writer:
    """A light load that goes on through an election, and notes the longest time of a write."""

    def __init__(self, node: trio_raft.Node[Any], state: State) -> None:
        self._node = node
        self._state = state
        self._longest = 0.0
        self._written = trio.Event()

    async def run(self) -> None:
        """Write until cancelled."""
        async with self._node.session() as session:
            while True:
                # The time runs from when the write was due, because a blocked event loop also delays its start.
                due = time.perf_counter() + WRITE_INTERVAL_SECONDS
                await trio.sleep(WRITE_INTERVAL_SECONDS)
                await write(session, self._state.add(f"{0:08d}"))
                self._longest = max(self._longest, time.perf_counter() - due)
                self._written.set()

    async def take_longest(self) -> float:
        """Wait for the next write, and return the longest pause since the last call, in seconds."""
        self._written = trio.Event()
        await self._written.wait()
        longest = self._longest
        self._longest = 0.0
        return longest


async def serve(config: trio_raft.Config, state: State) -> None:
    """Run the node, and answer requests until standard input ends."""
    async with trio_raft.open_node(config, state()) as node, trio.open_nursery() as nursery:
        writer = Writer(node, state)
        steps = LongestStep()
        trio.lowlevel.add_instrument(steps)

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": await node.wait_leader()}
                case "usage":
                    return {"term": node.term, "applied": node.last_applied}
                case "fill":
                    await fill(node, state, request["keys"])
                    nursery.start_soon(writer.run)
                    return {}
                case "pause":
                    return {"seconds": await writer.take_longest()}
                case "collect":
                    gc.collect()
                    return {}
                case "step":
                    return {"seconds": steps.take()}
                case "snapshot":
                    return {"bytes": (await node.snapshot()).size}
                case "verify":
                    verification = await node.verify()
                    return {"diverged": verification.diverged, "missing": verification.missing}
                case "close":
                    began = time.perf_counter()
                    await node.aclose()
                    seconds = time.perf_counter() - began
                    return {"seconds": seconds, "has_snapshot": any(config.data_directory.glob("closing-*"))}
                case "catch up":
                    await node.wait_applied(request["index"])
                    keys = await node.read(lambda machine: machine.size(), consistency="stale")
                    return {"keys": keys, "installed": node.statistics().snapshots.installed}
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        await serve_requests(handle)
        nursery.cancel_scope.cancel()


async def fill(node: trio_raft.Node[Any], state: State, keys: int) -> None:
    """Create the entries. The session goes on through an election."""
    async with node.session() as session:
        for start in range(0, keys, KEYS_PER_COMMAND):
            await write(session, state.fill(start, min(keys, start + KEYS_PER_COMMAND)))


async def write(session: trio_raft.Session[Any, Any], command: object) -> None:
    """Wait for a leader however long that takes: a long election is a result. The parent's timeouts end the wait."""
    while True:
        with suppress(trio_raft.NoLeader):  # The command was not appended.
            await session.propose(command)
            return


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("state", choices=STATES)
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="the data directory of this node")
    arguments = parser.parse_args()
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="replicated",
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory,
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        # Few commands fill the state, so a wiped member would otherwise get them, and no snapshot.
        snapshots=trio_raft.Snapshots(trailing_entries=0),
    )
    trio.run(serve, config, STATES[arguments.state])


if __name__ == "__main__":
    main()
