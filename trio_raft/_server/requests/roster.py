"""This module lists one member's clients, also the gateway's: who they are, what they use, and when they must go.

A connection ends when its namespace is blocked, or its certificate has expired (A8).  One task looks at all of them, so
a connection needs no timer, and a step of the wall clock counts at once.

A client's namespace is that of its certificate.  It is the empty string if the client has all rights.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import attrs
import trio

from trio_raft._runtime.environment import Clock
from trio_raft._runtime.platform import open_file_limit
from trio_raft._types.clients import ASK_TO_LIFT, LISTED_NAMESPACES, ClientConnection, ClientUsage
from trio_raft._types.places import Places

NATIVE = "native"

POLL_SECONDS = 0.25

ENDED_PER_TURN = 16
"""The most blocked or expired connections that are closed in one turn of the event loop (X5).

Many may be due at once, because a whole fleet may share one certificate.
"""

RESERVE_FILES_DIVISOR = 16
"""The reserve of client connections is at most the open-file limit divided by this number.

The reserve admits clients of other namespaces when ``max_clients`` is reached.  Its descriptors come out of the quarter
that is set aside for unauthenticated connections, which keep most of that quarter.
"""


@attrs.define(eq=False)
class RosterEntry:
    """This is the roster's entry for one connection, with the means to end it."""

    namespace: str
    address: str
    protocol: str
    began: float
    expires: float
    """When the client's certificate expires, in seconds since 1970."""
    end: Callable[[], object]
    watches: Callable[[], int] = int
    """Returns the connection's current number of watches.  Whoever serves the connection may set this."""


class ClientRoster:
    """Admits and lists the clients of one member, and ends the connections that may no longer be served."""

    def __init__(
        self, node_id: str, clock: Clock, is_blocked: Callable[[str], bool], most_clients: Callable[[], int]
    ) -> None:
        self.is_blocked = is_blocked
        self._node_id = node_id
        self._clock = clock
        self._most_clients = most_clients
        self._places = Places(0, most_reserve=open_file_limit() // RESERVE_FILES_DIVISOR)
        self._gateway_limits: dict[str, Places] = {}
        self._entries: dict[RosterEntry, None] = {}
        """All client connections that are being served, oldest first."""
        self._watched: dict[RosterEntry, None] = {}
        """The connections to check regularly, as their namespace may be blocked or their certificate may expire."""
        self._first_lot = trio.lowlevel.ParkingLot()

    # ------------------------------------------------------------------------------------ admission

    @property
    def native_count(self) -> int:
        return self._places.used

    @property
    def places(self) -> Places:
        """The connection slots for clients that use trio_raft's own protocol, and not the etcd gateway."""
        self._places.limit = self._most_clients()  # The program may have raised its limit of open files.
        return self._places

    def has_room(self, namespace: str) -> bool:
        return self.places.has_room(namespace)

    def admits(self, namespace: str, expires: float) -> bool:
        """May a client connect now?  Its certificate must be valid, its namespace not blocked, and a slot free."""
        if expires <= self._clock.wall_time() or self.is_blocked(namespace):
            return False
        return self.has_room(namespace)

    def why_blocked(self, namespace: str) -> str:
        """The message that tells a client that its namespace is blocked; empty if it is not."""
        if self.is_blocked(namespace):
            return f"the namespace {namespace!r} is blocked. {ASK_TO_LIFT}"
        return ""

    def largest_user(self) -> str:
        """A phrase that names the namespace with the most connections, for this member's log and never for a client.

        Empty unless a client that is limited to a namespace is connected.
        """
        held = self._places.held
        if not any(namespace for namespace in held):
            return ""
        [(namespace, _)] = held.most_common(1)
        who = f"the namespace {namespace!r} has" if namespace else "clients with all rights have"
        # Without the number: repeated refusals are recognised by equal texts.
        return f"{who} the most connections; see trio-raft clients"

    @contextmanager
    def listed(
        self, namespace: str, address: str, *, protocol: str, expires: float = math.inf, end: Callable[[], object]
    ) -> Iterator[RosterEntry]:
        """Keep a client's connection in this member's list of clients for the duration of a ``with`` block.

        ``end`` is called to close the connection, at most once, and must not block.
        """
        entry = RosterEntry(namespace, address, protocol, self._clock.now(), expires, end)
        self._entries[entry] = None
        if namespace or expires < math.inf:
            self._watched[entry] = None
            self._first_lot.unpark_all()
        try:
            yield entry
        finally:
            del self._entries[entry]
            self._watched.pop(entry, None)

    # ------------------------------------------------------------------------------------ ending

    async def run(self) -> None:
        """End the connections that are blocked or have expired.  Runs until cancelled."""
        while True:
            while not self._watched:
                await self._first_lot.park()
            await self._clock.sleep(POLL_SECONDS)
            now = self._clock.wall_time()
            due = [each for each in self._watched if each.expires <= now or self.is_blocked(each.namespace)]
            for number, entry in enumerate(due, start=1):
                if entry in self._watched:
                    del self._watched[entry]
                    entry.end()
                if number % ENDED_PER_TURN == 0:
                    await trio.lowlevel.checkpoint()

    # ------------------------------------------------------------------------------------ for the operator

    def add_limit(self, name: str, places: Places) -> None:
        """Include one of the etcd gateway's limits in ``usage`` from now on."""
        self._gateway_limits[name] = places

    def usage(self) -> tuple[ClientUsage, ...]:
        """How many connections, watches and gateway resources the clients use.  See ``Statistics.usage``."""
        gateway = [_usage(name, each.held, each.limit) for name, each in self._gateway_limits.items()]
        places = self.places
        if not places.limit:
            return tuple(gateway)
        watches = Counter[str]()
        for each in self._entries:
            if each.protocol == NATIVE and (count := each.watches()):
                watches[each.namespace] += count
        return _usage("connections", places.held, places.limit), _usage("watches", watches, None), *gateway

    def connections(self) -> list[ClientConnection]:
        """Describe each client connection of this member, oldest first."""
        now = self._clock.now()
        return [
            ClientConnection(
                self._node_id, each.namespace, each.address, now - each.began, each.protocol, each.watches()
            )
            for each in self._entries
        ]


def _usage(name: str, held: Counter[str], limit: int | None) -> ClientUsage:
    return ClientUsage(name, held.total(), limit, dict(held.most_common(LISTED_NAMESPACES)))
