"""The node program of ``snapshots.py``, controlled over standard input and output.

Requests and answers are JSON objects, one per line; each request is answered before the next one is read.  The node
ends when its standard input ends.  The state machine does almost nothing, so that the benchmark measures the library:
it makes the bytes of its state only for a snapshot.

Times are seconds on the system's monotonic clock, which all processes of a machine share.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

import attrs
import trio

import trio_raft
from node_program import Answer, Request, RequestFailed, serve_requests, tune_garbage_collector

BLOCK = os.urandom(1 << 20)
"""A part of the state.  Random, because the system can store zeros more cheaply than real data."""
COMMAND = os.urandom(100)
LOOP_PROBE_SECONDS = 0.005


class SizedState(trio_raft.StateMachine[bytes, None]):
    """A state machine with a state of a given size."""

    def __init__(self, state_bytes: int) -> None:
        self.state_bytes = state_bytes

    def apply(self, entry: trio_raft.Committed[bytes]) -> None:
        pass

    def snapshot(self) -> Iterator[bytes]:
        blocks, rest = divmod(self.state_bytes, len(BLOCK))
        return iter([BLOCK] * blocks + [BLOCK[:rest]] * (rest > 0))

    def restore(self, state: trio_raft.SavedState) -> None:
        self.state_bytes = sum(map(len, state))


# ------------------------------------------------------------------------------------------- observations


@attrs.define
class Watch:
    """Observations since the last request for them."""

    events: dict[str, list[float]] = attrs.Factory(dict)
    """The times of the events, by the name of the event."""
    heartbeat_gap: float = 0.0
    """The longest time in seconds between two heartbeats on one connection."""
    loop_late: float = 0.0
    """The longest delay in seconds with which the event loop ran a task."""

    def note_event(self, name: str) -> None:
        self.events.setdefault(name, []).append(time.monotonic())

    def take(self) -> dict[str, Any]:
        """Return the observations, and start again."""
        seen = attrs.asdict(self)
        self.events, self.heartbeat_gap, self.loop_late = {}, 0.0, 0.0
        return seen

    async def follow_events(self, receiver: trio_raft.EventReceiver) -> None:
        async for event in receiver:
            self.note_event(type(event).__name__)

    async def probe_loop(self) -> None:
        while True:
            due = trio.current_time() + LOOP_PROBE_SECONDS
            await trio.sleep_until(due)
            self.loop_late = max(self.loop_late, trio.current_time() - due)


class WatchedStream(trio.abc.Stream):
    """A connection that a peer opened. If it carries heartbeats, it records when they arrive."""

    def __init__(self, stream: trio.abc.Stream, watch: Watch) -> None:
        self._stream = stream
        self._watch = watch
        self._hello_seen = False
        self._heard_at: float | None = None
        self._is_for_heartbeats = False

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        data = await self._stream.receive_some(max_bytes)
        if self._is_for_heartbeats:
            now = time.monotonic()
            if self._heard_at is not None:
                self._watch.heartbeat_gap = max(self._watch.heartbeat_gap, now - self._heard_at)
            self._heard_at = now
        elif not self._hello_seen:
            # The first message contains the purpose of the connection.
            self._hello_seen, self._is_for_heartbeats = True, b"control" in data
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


@attrs.frozen
class WatchedListener(trio.abc.Listener[trio.abc.Stream]):
    """A listener that returns watched streams."""

    listener: trio.abc.Listener[trio.abc.Stream]
    watch: Watch

    async def accept(self) -> trio.abc.Stream:
        return WatchedStream(await self.listener.accept(), self.watch)

    async def aclose(self) -> None:
        await self.listener.aclose()


class WatchedTransport(trio_raft.TCPTransport):
    """The TCP transport with watched streams."""

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        return [WatchedListener(listener, self._watch) for listener in await super().listen(address)]


# ------------------------------------------------------------------------------------------- the node


class Session:
    """A node and the requests to it."""

    def __init__(self, node: "trio_raft.Node[SizedState]", watch: Watch) -> None:
        self.node = node
        self.watch = watch

    async def handle(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer one request."""
        match request["do"]:
            case "leader":
                return {"leader": await self.node.wait_leader()}
            case "state":
                return self.state()
            case "watch":
                return self.watch.take()
            case "fill":
                return await self.fill(request["entries"])
            case "snapshot":
                await self.node.snapshot()
                return {}
            case "propose":
                return await self.propose(**request["how"])
            case unknown:
                raise ValueError(f"unknown request {unknown!r}")

    def state(self) -> dict[str, Any]:
        """The state of the node now."""
        now = self.node.statistics()
        receiving = now.snapshots.receiving
        return {
            "term": now.term,
            "first_index": now.first_index,
            "received": receiving.done if receiving else None,
            "installed": now.snapshots.installed,
            "match": {peer: found.match_index for peer, found in now.peers.items()},
        }

    async def fill(self, entries: int) -> dict[str, Any]:
        """Write this many commands at once."""
        for ticket in [await self.node.submit(COMMAND) for _ in range(entries)]:
            await ticket.wait()
        return {"last_index": self.node.statistics().last_index}

    async def propose(
        self, *, callers: int, pause: float, seconds: float | None = None, peer: str = "", index: int = 0
    ) -> dict[str, Any]:
        """Let callers propose, each with a pause after an answer, for ``seconds`` or until a peer has ``index``."""
        latencies: list[float] = []
        done = False

        async def caller(number: int) -> None:
            await trio.sleep(pause * number / callers)
            while True:
                began = time.monotonic()
                await self.node.propose(COMMAND)
                latencies.append(time.monotonic() - began)
                if done:
                    # After the write, so that there is at least one.
                    return
                await trio.sleep(pause)

        async with trio.open_nursery() as nursery:
            for number in range(callers):
                nursery.start_soon(caller, number)
            if seconds is None:
                await self._wait_for_match(peer, index)
            else:
                await trio.sleep(seconds)
            done = True
        latencies.sort()
        return {"p99": latencies[len(latencies) * 99 // 100]}

    async def _wait_for_match(self, peer: str, index: int) -> None:
        """Wait until the peer has this entry.  Raises NotLeader when this node is no longer the leader."""
        while self.node.role == "leader":
            if self.node.statistics().peers[trio_raft.ServerId(peer)].match_index >= index:
                return
            await trio.sleep(LOOP_PROBE_SECONDS)
        raise trio_raft.NotLeader(self.node.node_id, self.node.leader, self.node.leader_address)


async def serve(config: trio_raft.Config, machine: SizedState) -> None:
    """Run the node, and answer requests until standard input ends."""
    watch = Watch()
    async with (
        trio_raft.open_node(config, machine, transport=WatchedTransport(watch)) as node,
        trio.open_nursery() as nursery,
    ):
        session = Session(node, watch)

        async def handle(request: Request) -> Answer:
            try:
                return await session.handle(request)
            except* trio_raft.RaftError as errors:
                problem = errors
            raise RequestFailed(str(problem.exceptions[0]))

        with node.events() as events:
            nursery.start_soon(watch.follow_events, events)
            nursery.start_soon(watch.probe_loop)
            await serve_requests(handle)
            nursery.cancel_scope.cancel()


def main() -> None:
    """Read the arguments and run the node. An error at the start is printed as one line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("settings", help="the settings of the node, as JSON")
    parser.add_argument("--state-bytes", type=int, required=True, help="the size of the state")
    arguments = parser.parse_args()
    config = trio_raft.Config.from_mapping(json.loads(arguments.settings))
    try:
        tune_garbage_collector()
        trio.run(serve, config, SizedState(arguments.state_bytes))
    except (trio_raft.RaftError, OSError, trio.BrokenResourceError) as error:
        sys.exit(f"{config.node_id}: {error}")


if __name__ == "__main__":
    main()
