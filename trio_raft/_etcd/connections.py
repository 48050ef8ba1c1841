"""Shares file descriptors and memory among the etcd gateway's HTTP connections, and enforces their timeouts.

One task looks at all connections a few times a second, for those that are late or whose client has gone.  So a request
needs neither a timer nor a second task.

House rule: when a resource runs short, the namespace that uses the most of it loses a connection.

The member ends a connection when its certificate expires.  A client whose certificate was renewed must not notice::

    before the end            what happens                        why
    -----------------------   ---------------------------------   ---------------------------------------------
    ``LAST_REUSE_SECONDS``    a response closes the connection    no request can cross the close on its way
    ``LAST_IDLE_SECONDS``     an idle connection is closed        a request that begins in time can still finish
    0                         a watch ends, without an error      the client watches again
"""

import enum
import logging
import math
import select
import socket
from collections import Counter
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Protocol

import trio

from trio_raft._types.places import RESERVE_DIVISOR, Places

logger = logging.getLogger("trio_raft.etcd")

POLL_SECONDS = 0.25
HALF_CLOSED_SECONDS = 1.0
"""Seconds before a request is abandoned if its client has closed its side.  That client may still read, like ``nc``."""

UNREAD_BYTES = 64 << 20
"""The most bytes of responses that may wait for slow clients to read them.

Beyond that, the namespace with the most unread bytes loses the connection with its oldest response.
"""

LAST_REUSE_SECONDS = 60.0
LAST_IDLE_SECONDS = 10.0

LOG_SECONDS = 60.0
"""The shortest interval between two logged warnings of the same kind."""

_HUNG_UP = getattr(select, "POLLRDHUP", select.POLLHUP)


class Stream(Protocol):
    """A connection of the node's transport, with or without TLS."""

    socket: socket.socket

    @property
    def peer_name(self) -> str: ...
    def send_nowait(self, data: bytes | memoryview) -> int: ...
    async def send_all(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive_some(self, max_bytes: int | None = None) -> bytes: ...
    async def aclose(self) -> None: ...


class Phase(enum.Enum):
    """What a connection waits for, and for how many seconds at most."""

    HANDSHAKE = "the handshake", 10.0
    IDLE = "the next request", 600.0
    REQUEST = "the rest of a request", 30.0
    ANSWER = "the store", math.inf
    READER = "the client to read", 30.0
    CLOSE = "the client to close", 5.0


class Connection:
    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.scope = trio.CancelScope()
        self.phase = Phase.HANDSHAKE
        self.since = trio.current_time()
        """When the connection entered its current ``phase``, on Trio's clock."""
        self.namespace: str | None = None
        """The namespace to which the client is limited, or "" if it has all rights.  None until it is admitted."""
        self.expires_at = math.inf
        """When the client's certificate expires, on Trio's clock."""
        self.is_watching = False

    def enter(self, phase: Phase) -> None:
        self.phase = phase
        self.since = trio.current_time()

    def expires_within(self, seconds: float) -> bool:
        return self.expires_at - trio.current_time() < seconds


class Connections:
    """Tracks the gateway's open connections, of which all clients together may have ``limit``.

    A reserve of an eighth comes on top, so that no namespace can lock the others out.
    """

    def __init__(self, limit: int) -> None:
        self.places = Places(limit, most_reserve=limit // RESERVE_DIVISOR)
        """Counts each namespace's admitted connections against the shared limit."""
        self.open: set[Connection] = set()
        self._unread: dict[Connection, int] = {}
        """The size in bytes of each response that waits for its client to read it, by connection, oldest first."""

    def close(self, connection: Connection) -> None:
        if connection in self.open and connection.namespace is not None:
            self.places.give_back(connection.namespace)
        self.open.discard(connection)
        self._unread.pop(connection, None)
        connection.scope.cancel()

    def make_room(self) -> bool:
        """Find a slot for a new connection whose namespace is not known yet, closing another if needed.

        Returns False if no slot can be freed.
        """
        limit = self.places.limit
        if len(self.open) < limit:
            return True
        # Unauthenticated connections may displace others only up to a quarter of the limit.
        if len(self.open) - self.places.used > limit // 4:
            return self._close_one_of(None)
        if self._close_one_of(self._largest()) or len(self.open) < limit + self.places.reserve:
            return True
        return any(map(self._close_one_of, [None, *self.places.held]))

    def admit(self, connection: Connection, namespace: str) -> bool:
        """Count ``connection`` towards ``namespace``, closing other connections if that is needed to free a slot.

        Returns False if the namespace gets no slot, or the connection was closed meanwhile.
        """
        if connection not in self.open:
            return False
        while not self.places.has_room(namespace):
            if not (self._close_one_of(self._largest()) or self._close_one_of(namespace)):
                return False
        self.places.take(namespace)
        connection.namespace = namespace
        return True

    def _largest(self) -> str | None:
        held = self.places.held
        return max(held, key=held.__getitem__, default=None)

    def _close_one_of(self, namespace: str | None) -> bool:
        """Close the connection of ``namespace`` that has waited longest for its client.  False if none is waiting."""
        waiting = [each for each in self.open if each.namespace == namespace and each.phase is not Phase.ANSWER]
        if waiting:
            self.close(min(waiting, key=lambda each: each.since))
        return bool(waiting)

    @contextmanager
    def unread(self, connection: Connection, size: int) -> Iterator[None]:
        """Account for ``size`` bytes that wait for a slow client.  Over the limit, disconnects other slow clients."""
        while self._unread and sum(self._unread.values()) + size > UNREAD_BYTES:
            self._close_a_reader()
        before = connection.phase
        self._unread[connection] = size
        connection.enter(Phase.READER)
        try:
            yield
        finally:
            self._unread.pop(connection, None)
            connection.enter(before)

    def _close_a_reader(self) -> None:
        sizes = Counter[str | None]()
        for each, size in self._unread.items():
            sizes[each.namespace] += size
        [(largest, _)] = sizes.most_common(1)
        self.close(next(each for each in self._unread if each.namespace == largest))

    async def close_late_and_abandoned(self) -> None:
        """Periodically close connections that have timed out, or whose client has hung up.  Never returns."""
        while True:
            await trio.sleep(POLL_SECONDS)
            now, poll, waiting = trio.current_time(), select.poll(), dict[int, Connection]()
            for each in list(self.open):
                if now - each.since > each.phase.value[1]:
                    logger.debug("closing a connection that waited too long for %s", each.phase.value[0])
                    self.close(each)
                elif each.phase is Phase.IDLE and each.expires_within(LAST_IDLE_SECONDS):
                    self.close(each)
                elif each.phase is Phase.ANSWER and now - each.since > HALF_CLOSED_SECONDS:
                    waiting[each.stream.socket.fileno()] = each
                    poll.register(each.stream.socket, _HUNG_UP)
            for descriptor, _ in poll.poll(0):
                self.close(waiting[descriptor])


class SparseLog:
    """Logs each kind of warning at most once a minute, because clients could otherwise flood the log."""

    def __init__(self) -> None:
        self._next: dict[tuple[str, Hashable], float] = {}

    def warn(self, template: str, *values: object, kind: Hashable = None) -> None:
        """Log a warning, unless one with the same ``template`` and ``kind`` was logged in the last minute.

        ``kind`` keeps a frequent warning from hiding a rare one.  Use only a few different kinds.
        """
        if (now := trio.current_time()) >= self._next.get((template, kind), -math.inf):
            self._next[template, kind] = now + LOG_SECONDS
            logger.warning(template, *(ascii(str(each)[:400])[1:-1] for each in values))
