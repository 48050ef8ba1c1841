"""The workload of the random runs: a small state machine, and the clients that use it.

Each written value is a number that was never written before, so a read shows which write it saw.  There are two shapes.
``lists`` only grow, so one read shows all writes in order.  ``values`` are set, swapped and removed, so a stale read
shows at once.

House rule: a client only records its calls and their results.  ``check_linearizable`` decides whether they are correct.
"""

import itertools
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Literal, Protocol

import attrs
import msgpack
import trio

from trio_raft._errors import NotYet, OutcomeUnknown, Rejected, SessionExpired
from trio_raft._node import Node
from trio_raft._runtime.environment import Clock
from trio_raft.abc import Committed, SavedState, StateMachine
from trio_raft.testing._client import NOT_TAKEN
from trio_raft.testing._linearizability.history import History
from trio_raft.testing._linearizability.models import (
    Append,
    AppendList,
    CompareAndSwap,
    Delete,
    Get,
    KeyValue,
    Model,
    Put,
    Read,
)
from trio_raft.testing._world.determinism import Random
from trio_raft.testing._world.errors import Unanswered
from trio_raft.testing._world.member import SimulatedMember

Shape = Literal["lists", "values"]

NOTHING = 0
"""Means "no value" in a ``Swap``; written numbers start at 1."""

FILLINGS = (0, 1, 255)
"""Bytes used as padding."""

LONG_SHARE = 0.7
"""The probability that a command gets padding."""

LOCAL_PAUSE_SECONDS = 0.5
"""Average pause between two reads of a ``LocalReader``."""

STALE_SHARE = 0.3
"""The probability that a ``LocalReader`` follows a linearizable or lease read with a stale read."""

LOCAL_READS = {"linearizable": "local reads", "lease": "lease reads", "stale": "stale reads"}
"""Maps each read consistency to the name under which a ``LocalReader``'s reads are counted."""

PIECE_BYTES = 1000
"""The size of the chunks of a ``KeyedStore``'s snapshot."""

PADDING_KEPT = 1000
"""How much of the last command's padding becomes part of the state, per key."""

KEY_REFUSED = "refused"
"""The state machine refuses commands on this key."""


@attrs.frozen
class Tag:
    """Append ``value`` to the list ``key``."""

    key: str
    value: int
    padding: bytes = b""
    """Makes the command longer."""


@attrs.frozen
class Set:
    """Set ``key`` to ``value``."""

    key: str
    value: int
    padding: bytes = b""


@attrs.frozen
class Swap:
    """Set ``key`` to ``value`` if it has the value ``expected``.  Returns whether it did."""

    key: str
    expected: int
    value: int


@attrs.frozen
class Remove:
    """Remove the value of ``key``."""

    key: str


@attrs.frozen
class Look:
    """A query for the content of ``key``.  With ``after``, it waits for a later write to that key.

    It is callable, so that it can also be passed to ``read``.
    """

    key: str
    shape: Shape
    after: int = -1
    """The query waits until ``key`` has been written at a log index above this one; -1 does not wait."""

    @property
    def action(self) -> Hashable:
        """The operation as which this query is recorded for the linearizability check."""
        return Read() if self.shape == "lists" else Get()

    def __call__(self, machine: "KeyedStore") -> tuple[int, ...] | int | None:
        if machine.written_at.get(self.key, 0) <= self.after:
            # Nothing notifies the second topic.  It tells the checks what a waiter waits for.
            raise NotYet(self.key, self)
        return tuple(machine.lists.get(self.key, ())) if self.shape == "lists" else machine.values.get(self.key)


class KeyedStore(StateMachine[Tag | Set | Swap | Remove, bool]):
    """A state machine with lists and values by key."""

    def __init__(self, tables: dict[str, dict[str, Any]] | None = None) -> None:
        self.tables = {} if tables is None else tables
        """The whole state."""
        self.lists: dict[str, list[int]] = self.tables.setdefault("lists", {})
        self.values: dict[str, int] = self.tables.setdefault("values", {})
        self.paddings: dict[str, bytes] = self.tables.setdefault("paddings", {})
        """Padding of the last command on each key; makes snapshots longer."""
        self.written_at: dict[str, int] = self.tables.setdefault("written at", {})
        """Index of the last command on each key."""

    def apply(self, entry: Committed[Tag | Set | Swap | Remove]) -> bool:
        command = entry.command
        if command.key == KEY_REFUSED:
            raise Rejected(f"{command} is refused on every server")
        self.written_at[command.key] = entry.index
        self.notify(command.key)
        if isinstance(command, Tag | Set):
            self.paddings[command.key] = command.padding[:PADDING_KEPT]
        match command:
            case Tag(key, value):
                self.lists.setdefault(key, []).append(value)
            case Set(key, value):
                self.values[key] = value
            case Swap(key, expected, value):
                if self.values.get(key, NOTHING) != expected:
                    return False
                self.values[key] = value
            case Remove(key):
                self.values.pop(key, None)
        return True

    def query(self, question: Look) -> tuple[int, ...] | int | None:
        return question(self)

    def snapshot(self) -> Iterator[bytes]:
        # Encode now and not in the generator, so that later commands cannot change the snapshot.
        state = msgpack.packb(self.tables)
        return (state[start : start + PIECE_BYTES] for start in range(0, len(state), PIECE_BYTES))

    def restore(self, state: SavedState) -> None:
        found: Any = msgpack.unpackb(b"".join(state))
        for name, table in self.tables.items():
            table.clear()
            table.update(found[name])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyedStore) and self.tables == other.tables

    __hash__ = None  # type: ignore[assignment]  # it changes


class SlowStore(KeyedStore):
    """A ``KeyedStore`` that runs in a worker thread."""

    runs_in_thread = True


@attrs.frozen(kw_only=True)
class Workload:
    """The workload of one run."""

    shape: Shape = "lists"
    clients: int = 4
    """Number of clients.  Each makes one call at a time."""
    pause: float = 0.2
    """Average pause of a client between two calls, in seconds; 0: no pause."""
    delay: float = 0.0
    """Seconds before a client begins."""
    keys: int = 3
    read_share: float = 0.3
    padding: int = 0
    """Size of the padding in most commands, in bytes."""
    any_member: bool = True
    """Whether clients send their calls to any member, and not to the leader."""
    local: bool = False
    """Whether each member also has a ``LocalReader``."""
    session_lifetime: int = 0
    """The lifetime of the clients' sessions, in seconds; 0 if they use no sessions."""
    call_timeout: float = 5.0
    """Virtual seconds after which a client gives up a call."""
    leases: bool = False
    """Whether each ``LocalReader`` uses lease reads.  Not when clocks jump: a lease read may then return old values."""
    in_thread: bool = False
    """Whether the state machine runs in a thread."""
    jobs: bool = False
    """Whether each member runs a job whenever it leads."""

    @property
    def names(self) -> list[str]:
        """The names of the keys that the clients read and write."""
        return [f"k{number}" for number in range(self.keys)]

    @property
    def model(self) -> Model[Any, Any]:
        """The sequential model against which the clients' history is checked for linearizability."""
        return AppendList() if self.shape == "lists" else KeyValue()


class Caller(Protocol):
    """A client that, like ``trio_raft.testing.Client``, records its calls for the linearizability check."""

    async def propose(self, command: Any, *, key: Hashable, action: Hashable, within: float) -> object:
        """Propose ``command`` with a timeout of ``within`` seconds, and record it as ``action`` on ``key``."""
        ...

    async def read(self, function: Look, *, key: Hashable, action: Hashable, within: float) -> object:
        """Read with ``function`` and a timeout of ``within`` seconds, and record that as ``action`` on ``key``."""
        ...


@attrs.define(eq=False, repr=False)
class WorkloadClient:
    """A client that reads and writes until it is cancelled."""

    _client: Caller
    _workload: Workload
    clock: Clock
    random: Random
    numbers: "itertools.count[int]"
    write_now: trio.lowlevel.ParkingLot
    """Where clients wait between calls.  A fault unparks them to make them write at once."""
    count: Callable[[str], None]
    _last: dict[str, int] = attrs.field(init=False, factory=dict[str, int])
    """The last known value of each key, for swaps."""

    async def run(self) -> None:
        """Read and write until cancelled."""
        random, workload = self.random, self._workload
        if workload.delay:
            await self.clock.sleep(workload.delay)
        while True:
            called = await self._rest(random.expovariate(1 / workload.pause) if workload.pause else 0.0)
            key = random.choice(workload.names)
            try:
                if called:
                    await self._write(key, long=True)
                elif random.random() < workload.read_share:
                    await self.read(key, within=workload.call_timeout)
                else:
                    await self._write(key, long=random.random() < LONG_SHARE)
            except (OutcomeUnknown, SessionExpired):
                self.count("writes with unknown outcome")
            except Unanswered as error:
                self.count("writes with unknown outcome" if error.sent else "calls without an answer")

    async def _rest(self, seconds: float) -> bool:
        """Wait until the next call is due.  Returns True if it was woken to write at once."""
        with self.clock.move_on_after(seconds):
            await self.write_now.park()
            return True
        return False

    async def read(self, key: str, *, within: float) -> None:
        """Make one linearizable read."""
        look = Look(key, self._workload.shape)
        value = await self._client.read(look, key=key, action=look.action, within=within)
        if isinstance(value, int | None):
            self._last[key] = value or NOTHING
        self.count("reads")

    async def _write(self, key: str, *, long: bool) -> None:
        command, action = self._draw_write(key, long=long)
        try:
            await self._client.propose(command, key=command.key, action=action, within=self._workload.call_timeout)
        except Rejected:
            self.count("writes refused by the machine")
        else:
            self.count("writes")

    def _draw_write(self, key: str, *, long: bool) -> tuple[Tag | Set | Swap | Remove, Hashable]:
        random, value = self.random, next(self.numbers)
        # Also zeros, because a sector of zeros in the log looks like unwritten space.
        padding = bytes([random.choice(FILLINGS)]) * (self._workload.padding if long else 0)
        kind = random.random()
        if kind < 0.03:
            # The models take this for a write to a key that is never read.
            refused = Tag(KEY_REFUSED, value) if self._workload.shape == "lists" else Set(KEY_REFUSED, value)
            return refused, Append(value) if self._workload.shape == "lists" else Put(value)
        if self._workload.shape == "lists":
            return Tag(key, value, padding), Append(value)
        if kind < 0.3:
            expected = self._last.get(key, NOTHING)
            self._last[key] = value
            return Swap(key, expected, value), CompareAndSwap(expected or None, value)
        if kind < 0.4:
            self._last[key] = NOTHING
            return Remove(key), Delete()
        self._last[key] = value
        return Set(key, value, padding), Put(value)


@attrs.define(eq=False, repr=False)
class LocalReader:
    """A program that reads only from one member, whoever leads.

    So it also asks a leader that was deposed and does not know it yet.  A ``Client`` would ask another member.
    """

    _home: SimulatedMember[Any]
    _workload: Workload
    clock: Clock
    random: Random
    ways: Random
    """The random generator that chooses between ``read`` and ``query``, and whether a stale read follows."""
    history: History
    count: Callable[[str], None]
    leases: bool

    async def run(self) -> None:
        """Read until cancelled."""
        while True:
            await self.clock.sleep(self.random.expovariate(1 / LOCAL_PAUSE_SECONDS))
            life = self._home.life
            if life is not None and life.node is not None and await self._home.wait_resumed(life):
                await self._read(life.node, self.random.choice(self._workload.names))

    async def _read(self, node: Node[Any], key: str) -> None:
        look = Look(key, self._workload.shape)
        methods: list[Callable[..., Awaitable[object]]] = [node.read, node.query]
        read = self.ways.choice(methods)
        consistencies = ["lease" if self.leases else "linearizable"]
        if self.ways.random() < STALE_SHARE:
            consistencies.append("stale")
        # A member's state never goes back.  So the stale read counts as a linearizable one that began with the first.
        calls = {each: self.history.begin(f"beside {self._home.id}", key, look.action) for each in consistencies}
        with self.clock.move_on_after(self._workload.call_timeout), suppress(*NOT_TAKEN):
            for consistency in consistencies:
                answer = await read(look, consistency=consistency)
                calls.pop(consistency).complete(answer)
                self.count(LOCAL_READS[consistency])
        # Reads have no effect, so a read without an answer can be removed from the history.
        for call in calls.values():
            call.fail()


class Runs(Protocol):
    """A program that runs until it is cancelled."""

    async def run(self) -> None:
        """Run this program's workload until cancelled."""
        ...


async def run_clients(clients: Sequence[Runs]) -> None:
    """Run all clients until cancelled."""
    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(client.run)
        await trio.Event().wait()
