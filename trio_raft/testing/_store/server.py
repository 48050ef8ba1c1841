"""The fake cluster of a ``MemoryStore``: one state machine, which applies each command at once except in an outage.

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
from trio_raft._server.machine.hooks import expire_of, run_check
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
    """The attributes of a connection that the store needs in order to fast-forward its clock."""

    holding: HeldLeases
    process: Process
    mirror_waits: dict[trio.CancelScope, float]


class Server:
    """Stands in for a whole cluster: holds the store's state machine, its clock, and the waiting queries."""

    def __init__(self) -> None:
        self.machine = StoreMachine()
        self._whole: Any = self.machine
        """The store together with the application's own machine, once there is one."""
        self.leases: Leases = self.machine._state.leases  # noqa: SLF001
        self.connections: list[Connected] = []
        self.outages = 0
        """The number of simulated outages in progress."""
        self.outage = Outage(TrioClock(), 0.0, lambda: self.why_no_leader)
        """The outage detector of all connections.  It reports an outage at once, without a real client's delay."""
        self.outage_began = 0.0
        """When the latest outage began, on Trio's clock."""
        self.failure: StateMachineError | None = None
        """The state machine's error that would have stopped every member, if any.  It begins an endless outage."""
        self.began: float = unix_time()
        """The store's Unix time at the moment when Trio's clock showed 0."""
        self._index, self._term = 0, 1
        self._version = FIRST_VERSION
        """The state version with which commands are applied.

        As in a new cluster, the version of the application's own machine is in force before its first command.
        """
        self._expire, self._not_before = expire_of(self._whole), -math.inf
        self._waiting: dict[trio.Event, tuple[Hashable, ...]] = {}
        listeners[id(self.machine)] = self._notify

    def close(self) -> None:
        for machine in (self.machine, getattr(self._whole, "own", None)):
            listeners.pop(id(machine), None)
        self._whole.node_closed()

    def add_machine(self, own: StateMachine[Any, Any]) -> None:
        """Add the application's own state machine beside the store.

        The store may have state and waiting queries by now, so its own calls go on using the original ``machine``.
        """
        whole = StoreMachine(own)
        self._version = host_of(whole).code().announced
        self._whole = whole
        self._whole._state = self.machine._state  # noqa: SLF001
        self._expire = expire_of(self._whole)
        listeners[id(own)] = self._notify

    def require_machine(self, kind: type[StateMachine[Any, Any]]) -> None:
        """Ensure that the application's state machine is of class ``kind``, and make one if there is none yet."""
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
        """The seconds until the store's clock shows ``time``.

        Before the first command nothing has seen the clock, so it is set to ``time``, and the result is 0.
        """
        if not self._index:
            self.began = time - trio.current_time()
        return time - self._log_time()

    def apply(self, command: Any) -> Any:
        """Check and apply a command.  Raises Rejected, StateMachineError, and whatever ``check`` raises."""
        machine = self._machine_for(command)
        run_check(machine, command)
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
        """When the next expiry is due, on Trio's clock; infinite in an outage, as nothing expires without a leader."""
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
        """Mark the block as applying a log entry, as a node does.  Only then may a replicated class change."""
        token = applying.set(self._notify)
        try:
            yield
        finally:
            applying.reset(token)

    def _stop(self, error: Exception, doing: str) -> None:
        self.failure = machine_failure(error, self._index, self._term, doing)
        self.count_outage(1)

    def count_outage(self, change: int) -> None:
        """Begin (``change=1``) or end (``change=-1``) a simulated outage.

        The end of the last one begins a new term.
        """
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
