"""In place of the cluster: one state machine, which applies each command at once unless there is an outage.

There is no node, because its heartbeats would make an hour take 36,000 steps.
"""

import functools
import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any

import trio

from trio_raft import Client, Committed, ConfigurationError, NoLeader, NotYet, StateMachine, Timeouts
from trio_raft._calls.arguments import Encoded
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.command_encoder import CommandEncoder
from trio_raft._calls.machine_types import CallCodecs
from trio_raft._client.client import LARGEST_COMMAND
from trio_raft._client.outage import Outage
from trio_raft._runtime.environment import TrioClock, unix_time
from trio_raft._runtime.topics import listeners
from trio_raft._server.machine.expiry import expire_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft._values.annotations import signature_of
from trio_raft.store import StoreMachine
from trio_raft.store._background.mirror import CONFIRM_SECONDS
from trio_raft.store._background.process import Process
from trio_raft.store._client.renewal import Holding
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.own import OwnMachineCommand, OwnMachineQuery
from trio_raft.store._machine.leases import Leases
from trio_raft.store._machine.machine import class_for_clients

WHY = "the test plays an outage"


class Server:
    """The machine, its log time, and the queries that wait."""

    def __init__(self) -> None:
        self.machine = StoreMachine()
        self._whole: Any = self.machine
        """The store together with the application's own machine, once there is one."""
        self.leases: Leases = self.machine._state.leases  # noqa: SLF001
        self.connections: list[Connection] = []
        self.outages = 0
        """Those that last now."""
        self.outage = Outage(TrioClock(), 0.0, lambda: WHY if self.outages else "")
        self._began = unix_time()
        self._index, self._term = 0, 1
        self._expire, self._not_before = expire_of(self._whole), -math.inf
        self._waiting: dict[trio.Event, tuple[Hashable, ...]] = {}
        listeners[id(self.machine)] = self._notify

    def close(self) -> None:
        for machine in (self.machine, getattr(self._whole, "own", None)):
            listeners.pop(id(machine), None)
        self._whole.node_closed()

    def add_machine(self, own: StateMachine[Any, Any]) -> None:
        """The store may have state and waiters by now, so its own calls go on to use the first machine."""
        self._whole = StoreMachine(own)
        self._whole._state = self.machine._state  # noqa: SLF001
        self._expire = expire_of(self._whole)
        listeners[id(own)] = self._notify

    def require_machine(self, kind: type[StateMachine[Any, Any]]) -> None:
        """The first connection that names a class adds a machine of it."""
        if self._whole is self.machine:
            try:
                signature_of(kind).bind()
            except TypeError:
                advice = "Make a fixture that yields trio_raft.testing.MemoryStore(machine=...) from a with block"
                raise ConfigurationError("machine", f"{kind.__name__}() needs arguments. {advice}") from None
            self.add_machine(kind())
        elif not isinstance(own := self._whole.own, kind):
            raise ConfigurationError("machine", f"this store runs a {type(own).__name__}, not a {kind.__name__}")

    def apply(self, command: Any) -> Any:
        machine = self._machine_for(command)
        machine.check(command)
        self._index += 1
        try:
            return machine.apply(Committed(LogIndex(self._index), Term(self._term), command, self._log_time()))
        finally:
            self.expire()

    def query(self, question: Any) -> Any:
        return self._machine_for(question).query(question)

    def next_expiry(self) -> float:
        """On Trio's clock.  Without a leader, nothing expires."""
        return math.inf if self.outages else max(self._whole.next_expiry(), self._not_before) - self._began

    def expire(self) -> None:
        if self.next_expiry() <= (time := self._log_time()) - self._began:
            if self.machine.next_expiry() <= time:
                self.machine.expire(time, self._term)
            self._expire(time, LogIndex(self._index), Term(self._term))
            if self._whole.next_expiry() <= time:
                self._not_before = time + Timeouts().heartbeat_interval  # As a node does, or an advance would not end.

    def count_outage(self, change: int) -> None:
        """An outage begins, or ends with an election."""
        self.outages += change
        self.outage.look()
        self._term += not self.outages
        self.expire()
        self.wake_all()

    async def wait(self, *topics: Hashable) -> None:
        """Wait until the machine notifies one of the topics, or for ``wake_all``."""
        self._waiting[woken := trio.Event()] = topics
        try:
            await woken.wait()
        finally:
            del self._waiting[woken]

    def wake_all(self) -> None:
        for woken in self._waiting:
            woken.set()

    def _machine_for(self, call: object) -> Any:
        return self._whole if isinstance(call, OwnMachineCommand | OwnMachineQuery) else self.machine

    def _notify(self, topic: Hashable) -> None:
        for woken, topics in self._waiting.items():
            if topic in topics:
                woken.set()

    def _log_time(self) -> float:
        return self._began + trio.current_time()


class Connection(Client[Any]):
    """What one ``connect_store`` gets in place of a client."""

    holding: Holding
    process: Process

    def __init__(self, server: Server, timeouts: Timeouts, machine: Any) -> None:
        self._server, self._codecs, self._outage = server, _codecs_of(machine), server.outage
        self._encoder = CommandEncoder(self._codecs.commands, TrioClock(), timeouts, most_bytes=LARGEST_COMMAND)
        if machine is not None:
            server.require_machine(machine)
        self.is_closed = False
        self.mirror_waits: dict[trio.CancelScope, float] = {}
        """A scope around each query that a mirror cancels to confirm that it is current, and when it will."""

    @property
    def why_not_connected(self) -> str:
        return WHY if self._server.outages else ""

    @contextmanager
    def _on_restore(self, callback: Callable[[], None]) -> Iterator[None]:  # noqa: ARG002
        yield  # This store is never restored.

    async def propose(self, command: Any, **_: Any) -> Any:
        await trio.lowlevel.checkpoint()
        await self._wait_for_leader(has_waited=False)
        return self._server.apply(_decoded(command, self._codecs.commands))

    async def query(self, question: Any) -> Any:
        await trio.lowlevel.checkpoint()
        question = _decoded(question, self._codecs.questions)
        has_waited, deadline = False, trio.current_effective_deadline()
        is_mirror = isinstance(question, v1.StoreWatchV1) and deadline == trio.current_time() + CONFIRM_SECONDS
        while True:
            await self._wait_for_leader(has_waited=has_waited)
            try:
                return self._server.query(question)
            except NotYet as not_yet:
                topics, has_waited = not_yet.topics, True
            with trio.CancelScope() as scope:
                self.mirror_waits |= {scope: deadline} if is_mirror else {}
                try:
                    await self._server.wait(*topics)
                finally:
                    self.mirror_waits.pop(scope, None)

    async def _wait_for_leader(self, *, has_waited: bool) -> None:
        """In an outage, an application's new call fails at once: the test that makes it cannot advance the time."""
        calls = self.holding.calls
        if self._server.outages and (has_waited or trio.lowlevel.current_task().parent_nursery is calls.nursery):
            with trio.move_on_after(calls.patience):
                while self._server.outages and not self.is_closed:
                    await self._server.wait()
        if self.is_closed:
            raise trio.ClosedResourceError("the store is closed")
        if self._server.outages:
            raise NoLeader(calls.patience, WHY)


@functools.cache
def _codecs_of(machine: Any) -> CallCodecs:
    return CallCodecs.of(StoreMachine if machine is None else class_for_clients(machine))


def _decoded(call: Any, codec: CommandCodec[Any]) -> Any:
    """The calls of the application's own machine are encoded, so a test finds what cannot be sent."""
    return codec.decode(call.data) if isinstance(call, Encoded) else call
