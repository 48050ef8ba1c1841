"""What all HTTP connections share: descriptors, memory and the event loop, which also runs the node.

One task looks at all connections a few times a second, for those that are late or whose client has gone.  So a request
needs neither a timer nor a second task.
"""

import enum
import logging
import math
import select
import socket
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

import trio

logger = logging.getLogger("trio_raft.etcd")

LOOK_SECONDS = 0.25
HALF_CLOSED_SECONDS = 1.0
"""A client that has closed its side may still read, as ``nc`` does.  Its request gets so long."""

UNREAD_BYTES = 64 << 20
"""Of all responses that wait for their readers.  Beyond it, the connection that has waited longest is closed."""

WORK_PER_TURN = 64 << 10
"""Bytes that all connections may begin to work on in one turn of the event loop."""

LOG_SECONDS = 60.0
"""Between two lines of one kind."""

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
        self.stream, self.scope = stream, trio.CancelScope()
        self.phase, self.since = Phase.HANDSHAKE, trio.current_time()

    def enter(self, phase: Phase) -> None:
        self.phase, self.since = phase, trio.current_time()


class Connections:
    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.open: set[Connection] = set()
        self._unread: dict[Connection, int] = {}
        """Bytes.  The oldest comes first."""

    def close(self, connection: Connection) -> None:
        self.open.discard(connection)
        self._unread.pop(connection, None)
        connection.scope.cancel()

    def make_room(self) -> bool:
        """At the limit, close the connection that has waited longest for its client.  False if none does."""
        if len(self.open) < self.limit:
            return True
        strangers = [each for each in self.open if each.phase is Phase.HANDSHAKE]
        # Without a certificate, one can displace only a quarter.
        if len(strangers) > self.limit // 4:
            waiting = strangers
        else:
            waiting = [each for each in self.open if each.phase is not Phase.ANSWER]
        if waiting:
            self.close(min(waiting, key=lambda each: each.since))
        return bool(waiting)

    @contextmanager
    def unread(self, connection: Connection, size: int) -> Iterator[None]:
        """Hold so many bytes for a slow reader."""
        while self._unread and sum(self._unread.values()) + size > UNREAD_BYTES:
            self.close(next(iter(self._unread)))
        before, self._unread[connection] = connection.phase, size
        connection.enter(Phase.READER)
        try:
            yield
        finally:
            self._unread.pop(connection, None)
            connection.enter(before)

    async def close_late_and_abandoned(self) -> None:
        """Never returns."""
        while True:
            await trio.sleep(LOOK_SECONDS)
            now, poll, waiting = trio.current_time(), select.poll(), dict[int, Connection]()
            for each in list(self.open):
                if now - each.since > each.phase.value[1]:
                    logger.debug("closing a connection that waited too long for %s", each.phase.value[0])
                    self.close(each)
                elif each.phase is Phase.ANSWER and now - each.since > HALF_CLOSED_SECONDS:
                    waiting[each.stream.socket.fileno()] = each
                    poll.register(each.stream.socket, _HUNG_UP)
            for descriptor, _ in poll.poll(0):
                self.close(waiting[descriptor])


class Turns:
    """Spreads the work of many connections over turns of the event loop, so that the node runs in between."""

    def __init__(self) -> None:
        self._left = WORK_PER_TURN
        self._join, self._queue = trio.open_memory_channel[tuple[int, trio.Event]](math.inf)

    async def wait(self, work: int) -> None:
        """This is a checkpoint only if the present share is used up."""
        if self._left > 0:
            self._left -= work
        else:
            self._join.send_nowait((work, turn := trio.Event()))
            await turn.wait()

    async def run(self) -> None:
        async for first in self._queue:
            self._left, (work, turn) = WORK_PER_TURN, first
            with suppress(trio.WouldBlock):
                while True:
                    self._left -= work
                    turn.set()
                    if self._left <= 0:
                        break
                    work, turn = self._queue.receive_nowait()


class SparseLog:
    """Clients decide how often these lines would come."""

    def __init__(self) -> None:
        self._next: dict[tuple[str, Hashable], float] = {}

    def warn(self, template: str, *values: object, kind: Hashable = None) -> None:
        """Each ``kind`` of a template has its own line, so that a frequent one hides no other.  Use only a few."""
        if (now := trio.current_time()) >= self._next.get((template, kind), -math.inf):
            self._next[template, kind] = now + LOG_SECONDS
            logger.warning(template, *(ascii(str(each)[:400])[1:-1] for each in values))
