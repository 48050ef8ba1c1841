"""In place of the cluster: one state machine, which applies each command at once unless there is an outage.

There is no node, because its heartbeats would make an hour take 36,000 steps.
"""

import math
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import trio

from trio_raft import Committed, ConfigurationError, Rejected, StateMachine, StateMachineError, Timeouts
from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._client.outage import Outage
from trio_raft._runtime.environment import TrioClock, unix_time
from trio_raft._runtime.topics import applying, listeners
from trio_raft._server.machine.hooks import expire_of
from trio_raft._server.machine.host import host_of
from trio_raft._server.machine.lifetime import machine_failure
from trio_raft._types.entry import LogIndex, Term
from trio_raft._values.annotations import signature_of
from trio_raft.store import StoreMachine
from trio_raft.store._background.process import Process
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._format.own import OwnMachineCommand, OwnMachineQuery
from trio_raft.store._machine.leases import Leases


class Connected(Protocol):
    """What is needed of a connection to skip time."""

    holding: HeldLeases
    process: Process
    mirror_waits: dict[trio.CancelScope, float]


class Server:
    """The machine, its log time, and the queries that wait."""

    def __init__(self) -> None:
        self.machine = StoreMachine()
        self._whole: Any = self.machine
        """The store together with the application's own machine, once there is one."""
        self.leases: Leases = self.machine._state.leases  # noqa: SLF001
        self.connections: list[Connected] = []
        self.outages = 0
        """Those that last now."""
        self.outage = Outage(TrioClock(), 0.0, lambda: self.why_no_leader)
        """Each is known at once, as one is that has lasted."""
        self.outage_began = 0.0
        """On Trio's clock."""
        self.failure: StateMachineError | None = None
        """What would have stopped every member.  It begins an outage that never ends."""
        self.began: float = unix_time()
        """The log time at 0 on Trio's clock."""
        self._index, self._term = 0, 1
        self._version = FIRST_VERSION
        """As in a new cluster, that of the own machine is in force before its first command."""
        self._expire, self._not_before = expire_of(self._whole), -math.inf
        self._waiting: dict[trio.Event, tuple[Hashable, ...]] = {}
        listeners[id(self.machine)] = self._notify

    def close(self) -> None:
        for machine in (self.machine, getattr(self._whole, "own", None)):
            listeners.pop(id(machine), None)
        self._whole.node_closed()

    def add_machine(self, own: StateMachine[Any, Any]) -> None:
        """The store may have state and waiters by now, so its own calls go on to use the first machine."""
        whole = StoreMachine(own)
        self._version = host_of(whole).code().announced
        self._whole = whole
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

    @property
    def why_no_leader(self) -> str:
        if self.failure is not None:
            return f"every member has stopped, because the state machine has raised {self.failure.__cause__!r}"
        return "the test plays an outage" if self.outages else ""

    def seconds_until(self, time: float) -> float:
        """Until this log time.  Before the first command, nothing has seen the clock, so it is set instead."""
        if not self._index:
            self.began = time - trio.current_time()
        return time - self._log_time()

    def apply(self, command: Any) -> Any:
        """Raises Rejected, StateMachineError, and whatever ``check`` raises."""
        machine = self._machine_for(command)
        machine.check(command)
        self._index += 1
        result = None
        try:
            index, term = LogIndex(self._index), Term(self._term)
            with self._applying():
                result = machine.apply(Committed(index, term, command, self._log_time(), self._version))
        except Rejected:
            raise
        except Exception as error:
            self._stop(error, "entry")
        finally:
            self.expire()
        if self.failure is not None:
            raise self.failure
        return result

    def query(self, question: Any) -> Any:
        return self._machine_for(question).query(question)

    def next_expiry(self) -> float:
        """On Trio's clock.  Without a leader, nothing expires."""
        try:
            return math.inf if self.outages else max(self._whole.next_expiry(), self._not_before) - self.began
        except Exception as error:
            self._stop(error, "expiry at entry")
            return math.inf

    def expire(self) -> None:
        if self.next_expiry() > (time := self._log_time()) - self.began:
            return
        try:
            if self.machine.next_expiry() <= time:
                self.machine.expire(time, self._term)
            with self._applying():
                self._expire(time, LogIndex(self._index), Term(self._term))
            if self._whole.next_expiry() <= time:
                self._not_before = time + Timeouts().heartbeat_interval  # As a node does, or an advance would not end.
        except Exception as error:
            self._stop(error, "expiry at entry")

    @contextmanager
    def _applying(self) -> Iterator[None]:
        """As in a node's apply task.  Only there may a replicated class change."""
        token = applying.set(self._notify)
        try:
            yield
        finally:
            applying.reset(token)

    def _stop(self, error: Exception, doing: str) -> None:
        self.failure = machine_failure(error, self._index, self._term, doing)
        self.count_outage(1)

    def count_outage(self, change: int) -> None:
        """An outage begins, or ends with an election."""
        if not self.outages:
            self.outage_began = trio.current_time()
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
        return self.began + trio.current_time()
