"""A node for ``compare.py subscribers``: a class or a database whose writes publish, and subscribers in its process.

``comparison/subscribers.py`` describes the requests.
"""

import argparse
import dataclasses
import itertools
import statistics
import time
from pathlib import Path
from typing import Any

import trio

import trio_raft
from node_program import (
    Answer,
    Request,
    RequestFailed,
    given_settings,
    propose_in_loops,
    serve_requests,
    tune_garbage_collector,
)

TOPICS = [f"room/{number}" for number in range(100)]

CATCH_UP_SECONDS = 10.0


@dataclasses.dataclass(frozen=True)
class Frozen:
    """A message that the subscribers on a node can share.  Those of a topic are numbered from 1 on."""

    number: int
    text: bytes


@dataclasses.dataclass
class Mutable:
    """The same, but each subscriber needs a copy."""

    number: int
    text: bytes


MESSAGES: dict[str, type[Frozen | Mutable]] = {"frozen": Frozen, "mutable": Mutable}


class Rooms(trio_raft.Replicated):
    """Keeps the last post of each topic."""

    message_type = Frozen | Mutable

    counts: dict[str, int] = {}
    texts: dict[str, bytes] = {}

    @trio_raft.command
    def post(self, topic: str, text: bytes, message: str) -> int:
        """Returns the number of the message."""
        number = self.counts[topic] = self.counts.get(topic, 0) + 1
        self.texts[topic] = text
        self.publish(topic, MESSAGES[message](number, text))
        return number

    @trio_raft.query
    def count(self, topic: str) -> int:
        """The number of the topic's last message."""
        return self.counts.get(topic, 0)


class RoomsDatabase(trio_raft.ReplicatedSQLite):
    """Keeps all posts."""

    message_type = Frozen | Mutable

    migrations = ["create table posts (topic text, number integer, text blob, primary key (topic, number))"]

    @trio_raft.command
    def post(self, topic: str, text: bytes, message: str) -> int:
        """Returns the number of the message."""
        number = self.count(topic) + 1
        self.db.execute("insert into posts values (?, ?, ?)", (topic, number, text))
        self.publish(topic, MESSAGES[message](number, text))
        return number

    @trio_raft.query(quick=True)
    def count(self, topic: str) -> int:
        """The number of the topic's last message."""
        return int(
            self.db.execute("select coalesce(max(number), 0) from posts where topic = ?", (topic,)).fetchone()[0]
        )


@dataclasses.dataclass
class Subscriber:
    """Checks that the messages of one topic come in order and once."""

    topic: str
    number: int = 0
    """Of its last message."""
    gaps: int = 0
    wrong: int = 0
    arrivals: list[tuple[int, float]] | None = None
    """The number and the time of each message, in a turn that measures delays."""

    async def follow(self, node: Any, query: object, *, task_status: trio.TaskStatus[None]) -> None:
        """Has started when it has the first state."""
        async with node.subscribe(query, self.topic) as updates:
            self.number = (await anext(updates)).value
            task_status.started()
            async for update in updates:
                if isinstance(update, trio_raft.State):
                    self.number = update.value
                    self.gaps += 1
                    continue
                self.number += 1
                if update.value.number != self.number:
                    self.wrong += 1
                if self.arrivals is not None:
                    self.arrivals.append((self.number, time.perf_counter()))


class Program:
    """The callers and the subscribers of one node."""

    def __init__(self, node: Any, machine: type[Rooms | RoomsDatabase], nursery: trio.Nursery) -> None:
        self._node = node
        self._machine = machine
        self._nursery = nursery
        self._subscribers: list[Subscriber] = []
        self._subscribed: trio.Nursery | None = None
        self._topics = itertools.cycle(TOPICS)

    async def handle(self, request: Request) -> Answer:
        """Answer one request."""
        match request["do"]:
            case "leader":
                return {"leader": await self._node.wait_leader()}
            case "usage":
                return {"term": self._node.term}
            case "subscribe":
                await self._replace_subscribers(request["count"])
                return {}
            case "propose":
                return await self._write(request)
            case unknown:
                raise RequestFailed(f"unknown request {unknown!r}")

    async def _replace_subscribers(self, count: int) -> None:
        if self._subscribed is not None:
            self._subscribed.cancel_scope.cancel()
            while self._subscribed.child_tasks:
                await trio.lowlevel.checkpoint()
        self._subscribers = [Subscriber(TOPICS[number % len(TOPICS)]) for number in range(count)]
        await self._nursery.start(self._run_subscribers)

    async def _run_subscribers(self, *, task_status: trio.TaskStatus[None]) -> None:
        async with trio.open_nursery() as self._subscribed:
            async with trio.open_nursery() as starting:
                for each in self._subscribers:
                    starting.start_soon(
                        self._subscribed.start, each.follow, self._node, self._machine.count(each.topic)
                    )
            task_status.started()

    async def _write(self, request: Request) -> Answer:
        """The time includes the subscribers' catching up.  Otherwise a short turn would gain by their lag."""
        message = request.get("message", "frozen")
        is_timed = request.get("timed", False)
        last_numbers: dict[str, int] = {}
        result_times: dict[tuple[str, int], float] = {}
        for each in self._subscribers:
            each.gaps = 0
            each.arrivals = [] if is_timed else None

        async def post(text: bytes) -> None:
            topic = next(self._topics)
            number = await self._node.propose(self._machine.post(topic, text, message))
            last_numbers[topic] = max(number, last_numbers.get(topic, 0))
            if is_timed:
                result_times[topic, number] = time.perf_counter()

        began = time.perf_counter()
        answer = await propose_in_loops(
            post, **{name: request[name] for name in ("callers", "seconds", "command_bytes")}
        )
        await self._wait_for_subscribers(last_numbers)
        answer |= {"seconds": time.perf_counter() - began, "gaps": sum(each.gaps for each in self._subscribers)}
        if is_timed:
            answer["delay_ms"] = 1000 * statistics.median(
                arrived_at - result_times[each.topic, number]
                for each in self._subscribers
                for number, arrived_at in each.arrivals or ()
            )
        return answer

    async def _wait_for_subscribers(self, last_numbers: dict[str, int]) -> None:
        """Raises RequestFailed unless each has got every message, or a state in its place."""
        deadline = trio.current_time() + CATCH_UP_SECONDS
        for each in self._subscribers:
            while each.number < last_numbers.get(each.topic, 0):
                if trio.current_time() > deadline:
                    raise RequestFailed(f"a subscriber of {each.topic} lacks messages after {CATCH_UP_SECONDS:g} s")
                await trio.lowlevel.checkpoint()
            if each.wrong:
                raise RequestFailed(f"a subscriber of {each.topic} has got {each.wrong} messages out of turn")


async def serve(config: trio_raft.Config, machine: Rooms | RoomsDatabase) -> None:
    """Run the node, and answer requests until standard input ends."""
    async with trio_raft.open_node(config, machine) as node, trio.open_nursery() as nursery:
        await serve_requests(Program(node, type(machine), nursery).handle)
        nursery.cancel_scope.cancel()


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("machine", choices=("class", "database"))
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="for the database and the data directory")
    arguments = parser.parse_args()
    arguments.directory.mkdir(exist_ok=True)
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="subscribers",
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory / "raft",
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
    )
    machine = Rooms() if arguments.machine == "class" else RoomsDatabase(arguments.directory / "rooms.db")
    tune_garbage_collector()
    trio.run(serve, config, machine)


if __name__ == "__main__":
    main()
