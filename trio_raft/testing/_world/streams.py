"""The connections of the simulated network: two pipes, one for each direction.

A ``Pipe`` holds the data in flight as chunks in order, each with its time of arrival.  There are no background tasks: a
receiver sleeps until the first chunk is due.  Whatever changes this time (a new chunk, a cut, a pause) moves the
receiver's deadline.  All pipes from one host to another share a ``Link``, which has the latency and the faults.  A
``Host`` is the machine at its end.

A connection ends in one of three ways.  Closed: the other end receives all data, then the end of the stream.  Reset:
both ends fail at once.  Half open: one end is gone without notice, for example after a power failure.  Then the other
end learns it only when it sends something and gets a reset back.

One send usually arrives in one chunk.  On a *narrow* link, which has limited bandwidth, and sometimes on a link with
tail latency, it arrives in several.  So a reader must not expect that chunks end where messages end.

A narrow link carries one segment after the other.  Its connections take turns, so that a long send delays the others
only by a segment, and a sender waits for its turn.  This is what real senders see: Trio sets ``TCP_NOTSENT_LOWAT``, and
routers queue fairly.

Between two hosts there may be a middlebox, such as a firewall, that forgets connections which were idle for too long.
Whatever is sent on them later vanishes, in both directions, and no end is notified.

House rule: the same calls in the same order give the same run.  Random choices use the generator of the network.
"""

import math
import operator
from collections import deque
from collections.abc import Callable
from random import Random

import attrs
import trio

from trio_raft.testing._world.determinism import Latency

SEGMENT_BYTES = 1460
"""The most bytes that arrive together on a link with limited bandwidth."""

QUEUE_SECONDS = 0.02
"""The most data that may be queued on a link with limited bandwidth before senders wait, in seconds of sending."""

BUFFER_BYTES = 256 << 10
"""Bytes that one direction can hold, sent but not received; after that the sender waits."""

READ_DELAY = 0.00001
"""Seconds between the end of a pause and the first read: a process that continues handles its expired timers first."""


@attrs.define(eq=False)
class Host:
    """The simulated computer on which a node runs."""

    name: str
    paused: bool = False
    """Whether the node's process is suspended.  The host still receives data."""
    frozen: bool = False
    """Whether the host has lost power: nothing is sent or received, and peers are not notified."""
    reads_from: float = 0.0
    """When the process can read again after a pause."""
    changed: trio.lowlevel.ParkingLot = attrs.Factory(trio.lowlevel.ParkingLot)


@attrs.define(eq=False)
class Link:
    """The link from one host to another, in one direction."""

    source: Host
    target: Host
    latency: Latency
    random: Random
    count: Callable[[str], None]
    """Counts an injected fault."""
    bandwidth: float = math.inf
    """The link's bandwidth in bytes per second."""
    cut: bool = False
    clogged_until: float = 0.0
    tears: int = 0
    """How many more sends will be torn: a part arrives, then the connection is reset."""
    free_at: float = 0.0
    """When the link will have transmitted all data queued so far, if the bandwidth is limited."""
    turns: trio.StrictFIFOLock = attrs.Factory(trio.StrictFIFOLock)
    """Held by the connection that sends the next segment, if the bandwidth is limited."""
    idle_timeout: float = math.inf
    """The idle time in seconds after which a simulated middlebox, such as a firewall, silently drops a connection."""

    def draw(self) -> float:
        """Draw the latency of one small message, in seconds."""
        seconds = self.latency.draw(self.random)
        if self.latency.is_slow(seconds):
            self.count("slow delivery")
        return seconds

    def arrival(self, size: int) -> float:
        """The time at which data of this size arrives if it is sent now."""
        leaves = trio.current_time()
        if self.bandwidth != math.inf:
            leaves = self.free_at = max(leaves, self.free_at) + size / self.bandwidth
        return leaves + self.draw()

    def draw_piece_size(self, size: int) -> int:
        """How many of ``size`` bytes arrive together.  A stream may split data anywhere."""
        if self.bandwidth != math.inf:
            return min(size, SEGMENT_BYTES)
        # A send is split as often as a delivery is slow.  A link with constant latency never splits data.
        if size > 1 and self.latency.tail and self.random.random() < self.latency.tail:
            self.count("parted send")
            return self.random.randrange(1, size)
        return size

    def readable_from(self) -> float:
        """The earliest time at which the target can read data that has arrived; infinity if this is unknown."""
        if self.cut or self.target.paused or self.target.frozen:
            return math.inf
        return max(self.clogged_until, self.target.reads_from)


@attrs.define(eq=False)
class _Piece:
    due: float
    """Time of arrival."""
    data: bytes | None
    """The bytes to deliver.  Empty if the sender closed the stream; None for a connection reset."""


class Pipe:
    """One direction of a connection."""

    def __init__(self, link: Link, capacity: int, *, forget: Callable[["Pipe"], None]) -> None:
        self.link = link
        self.reverse = self
        """The pipe of the other direction."""
        self._capacity = capacity
        self._forget = forget
        self._pieces: deque[_Piece] = deque()
        self._held = 0
        self._room = trio.lowlevel.ParkingLot()
        self._arrived = trio.lowlevel.ParkingLot()
        self._arrival: trio.CancelScope | None = None
        self._sender_broken = False
        self._receiver_broken = False
        self._sender_closed = False
        self._receiver_closed = False
        self._receiver_gone = False
        """Whether the receiver has disappeared without the sender being notified."""
        self._sending = False
        self._receiving = False
        self.used_at = trio.current_time()
        """When something was last sent."""
        self.forgotten = False
        """Whether a middlebox has dropped this idle connection, so that whatever is sent vanishes."""

    # ------------------------------------------------------------------------------------ the sender's end

    async def send(self, data: bytes) -> None:
        """Send all data, and wait for space in the buffer as needed."""
        await self._enter_send()
        try:
            offset = 0
            while offset < len(data):
                await self._wait_room()
                await self._wait_turn()
                piece = data[offset : offset + self._capacity - self._held]
                if self.link.tears:
                    self._tear(piece)
                    return
                piece = piece[: self.link.draw_piece_size(len(piece))]
                self._put(piece)
                offset += len(piece)
        finally:
            self._sending = False

    def send_nowait(self, data: bytes) -> int:
        """Send at most what fits into the buffer, without waiting, and return the number of bytes sent."""
        if self._sending:
            raise trio.BusyResourceError("another task is sending")
        if self.link.source.paused:
            return 0
        self._check_sendable()
        piece = data[: self._capacity - self._held]
        if not piece:
            return 0
        if self.link.tears:
            self._tear(piece)
            return len(data)
        piece = piece[: self.link.draw_piece_size(len(piece))]
        self._put(piece)
        return len(piece)

    async def wait_room(self) -> None:
        """Wait until the buffer has space."""
        await self._enter_send()
        try:
            await self._wait_room()
        finally:
            self._sending = False

    def close_sender(self) -> None:
        """Close the sending end.  The receiver learns it after all data, unless the sender's host has no power."""
        if not self._sender_closed:
            self._sender_closed = True
            if not self._sender_broken:
                self._put(b"")
            self._room.unpark_all()
            self._forget_if_over()

    async def _enter_send(self) -> None:
        if self._sending:
            raise trio.BusyResourceError("another task is sending")
        self._sending = True
        try:
            await trio.lowlevel.checkpoint()
            while self.link.source.paused:
                await self.link.source.changed.park()
            self._check_sendable()
        except BaseException:
            self._sending = False
            raise

    def _check_sendable(self) -> None:
        if self._sender_closed:
            raise trio.ClosedResourceError("this end was closed")
        if self.reverse.has_reset_arrived():
            self.break_both()
        if self._sender_broken:
            raise trio.BrokenResourceError("connection reset")
        # The notice of the close travels in the opposite direction, so a cut there holds it up.
        hidden = self._receiver_gone or self.forgotten or self.link.cut or self.reverse.link.cut
        if self._receiver_closed and not hidden:
            raise trio.BrokenResourceError("the other end was closed")

    async def _wait_room(self) -> None:
        while self._held >= self._capacity:
            await self._room.park()
            self._check_sendable()

    async def _wait_turn(self) -> None:
        """If the link's bandwidth is limited, wait until it accepts another segment."""
        link = self.link
        if link.bandwidth != math.inf:
            async with link.turns:
                while (turn := link.free_at - QUEUE_SECONDS) > trio.current_time():
                    with trio.move_on_at(turn):
                        await self._room.park()
                    self._check_sendable()
            self._check_sendable()

    def _is_forgotten(self) -> bool:
        """Whether a middlebox forgot this connection, now or earlier."""
        idle = trio.current_time() - max(self.used_at, self.reverse.used_at)
        if not self.forgotten and idle > min(self.link.idle_timeout, self.reverse.link.idle_timeout):
            self.forgotten = self.reverse.forgotten = True
            self.link.count("forgotten connection")
        return self.forgotten

    def _put(self, data: bytes | None) -> None:
        link = self.link
        if link.source.frozen:
            return
        if self._is_forgotten():
            self._held += len(data or b"")
            return
        self.used_at = trio.current_time()
        if self._receiver_gone and not link.target.frozen:
            # The receiving machine does not know this connection. It answers data with a reset, but not a reset.
            if data is not None:
                self.reverse.send_reset()
            return
        # Each chunk arrives after the one before it: a stream never reorders data.
        self._pieces.append(_Piece(link.arrival(len(data or b"")), data))
        self._held += len(data or b"")
        if len(self._pieces) == 1:
            self.update_deadline()

    def send_reset(self) -> None:
        """Tell the receiver that the other end does not know this connection."""
        self._put(None)

    def _tear(self, data: bytes) -> None:
        """Deliver a part of the data, then reset the connection."""
        self.link.tears -= 1
        self.link.count("torn frame")
        if len(data) > 1:
            self._put(data[: self.link.random.randrange(1, len(data))])
        self._put(None)

    # ------------------------------------------------------------------------------------ the receiver's end

    async def receive(self, max_bytes: int) -> bytes:
        """Wait for data and return what has arrived; empty at the end of the stream."""
        if self._receiving:
            raise trio.BusyResourceError("another task is receiving")
        self._receiving = True
        try:
            # Waiting is a checkpoint anyway.
            if self._has_arrived():
                await trio.lowlevel.checkpoint()
            while not self._has_arrived():
                with trio.CancelScope(deadline=self._next_due()) as self._arrival:
                    await self._arrived.park()
                self._arrival = None
            return self._take(max_bytes)
        finally:
            self._arrival = None
            self._receiving = False

    def close_receiver(self) -> None:
        """Close the receiving end.  The sender learns it when it sends, unless a link is cut.

        If the receiver's host has no power, the sender learns it only after that host is on again.
        """
        self._receiver_closed = True
        self._receiver_gone = self._receiver_gone or self.link.target.frozen
        self._room.unpark_all()
        self._arrived.unpark_all()
        self._forget_if_over()

    def _has_arrived(self) -> bool:
        if self._receiver_closed:
            raise trio.ClosedResourceError("this end was closed")
        if self._receiver_broken:
            raise trio.BrokenResourceError("connection reset")
        return bool(self._pieces) and self._next_due() <= trio.current_time()

    def _next_due(self) -> float:
        return max(self._pieces[0].due, self.link.readable_from()) if self._pieces else math.inf

    def has_reset_arrived(self) -> bool:
        """Whether the only thing left to read is a reset, and it has arrived."""
        return bool(self._pieces) and self._pieces[0].data is None and self._next_due() <= trio.current_time()

    def _take(self, max_bytes: int) -> bytes:
        """Remove and return up to ``max_bytes`` of the data that has arrived.  The end-of-stream mark stays queued."""
        taken: list[bytes] = []
        room, now, pieces = max_bytes, trio.current_time(), self._pieces
        while room and pieces and pieces[0].data and pieces[0].due <= now:
            data = pieces[0].data
            taken.append(data[:room])
            room -= len(taken[-1])
            pieces[0].data = data[len(taken[-1]) :]
            if not pieces[0].data:
                pieces.popleft()
        if not taken and pieces[0].data is None:
            self.break_both()
            raise trio.BrokenResourceError("connection reset")
        self._held -= max_bytes - room
        self._room.unpark_all()
        return b"".join(taken)

    # ------------------------------------------------------------------------------------ faults

    def update_deadline(self) -> None:
        """Recompute when a waiting receiver wakes up, because the next chunk can now be read earlier or later."""
        if self._arrival is not None:
            self._arrival.deadline = self._next_due()

    def wake(self) -> None:
        """Let waiting senders and receivers check their condition again, because a link or a host has changed."""
        self._room.unpark_all()
        self.update_deadline()

    def resend(self) -> None:
        """Reschedule the data that a cut link has held up, as if it were sent now."""
        earliest = trio.current_time() + self.link.draw()
        for piece in self._pieces:
            piece.due = max(piece.due, earliest)
        self.update_deadline()

    def break_both(self) -> None:
        """Reset the connection: both ends fail from now on, and data in flight is lost."""
        for pipe in (self, self.reverse):
            pipe.break_ends(sender=True, receiver=True)
            self._forget(pipe)

    def lose_receiver(self) -> None:
        """Make the connection half open: the receiving host loses it, and the sender is not notified."""
        self._receiver_gone = True
        self.break_ends(sender=False, receiver=True)
        self.reverse.break_ends(sender=True, receiver=False)

    def answer_with_reset(self) -> None:
        """Answer pending data with a reset if the receiving host, which has power again, has lost this connection."""
        if self._receiver_gone and self._pieces:
            self._pieces.clear()
            self._held = 0
            self._room.unpark_all()
            self.reverse.send_reset()

    def break_ends(self, *, sender: bool, receiver: bool) -> None:
        """Make the sending end, the receiving end or both fail from now on; data in flight is lost."""
        self._sender_broken = self._sender_broken or sender
        self._receiver_broken = self._receiver_broken or receiver
        self._pieces.clear()
        self._held = 0
        self._room.unpark_all()
        self._arrived.unpark_all()

    def _forget_if_over(self) -> None:
        if self._sender_closed and self._receiver_closed:
            self._forget(self)


class MemoryStream(trio.abc.Stream):
    """One end of a connection."""

    def __init__(self, *, outgoing: Pipe, incoming: Pipe) -> None:
        self._outgoing = outgoing
        self._incoming = incoming

    @property
    def peer(self) -> str:
        """The name of the other end's host."""
        return self._incoming.link.source.name

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send ``data``.  Returns when all of it is in the buffer, not when it has arrived."""
        await self._outgoing.send(bytes(data))

    def send_nowait(self, data: bytes | memoryview) -> int:
        """Send without waiting.  Returns how many bytes were taken: perhaps none, perhaps a part of a frame."""
        return self._outgoing.send_nowait(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the buffer has space."""
        await self._outgoing.wait_room()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data and return what has arrived; empty at the end of the stream."""
        most = BUFFER_BYTES if max_bytes is None else operator.index(max_bytes)
        if most < 1:
            raise ValueError(f"max_bytes must be at least 1, not {most}")
        return await self._incoming.receive(most)

    async def aclose(self) -> None:
        """Close the stream.  The peer gets all data that was sent, then EOF.  Data not yet received here is lost."""
        self._outgoing.close_sender()
        self._incoming.close_receiver()
        await trio.lowlevel.checkpoint()

    def break_now(self) -> None:
        """Reset the connection.  If this host has no power, it just disappears, and the peer is not notified."""
        if self._outgoing.link.source.frozen:
            self._outgoing.close_sender()
            self._incoming.close_receiver()
        else:
            self._outgoing.break_both()
