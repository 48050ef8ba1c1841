"""A *loan*: a client's connection while non-Trio threads borrow it.  They take *turns* of one blocking call each.

A thread only sends a small call, and takes the plain reply to it.  Anything else it leaves to the client, together with
the bytes that it has read (``direct.py``).

    a call is   shown by               until
    sending     ``at_socket`` is held  its frame is sent: *waiting*
    waiting     ``at_socket`` is free  data arrives: *reading*; or the client takes the lock, and finishes the call
    reading     ``at_socket`` is held  the data is its reply: *answered*; or it is something else: *waiting*, for good
    answered    its turn is ``OVER``   -

A call that stays in *sending* or *reading* may have moved a part of a frame.  Then the connection is of no more use.

House rule: a thread may stop between any two steps, for any time.  So the client never depends on a thread, and each
decision between them is one atomic step: ``dict.setdefault`` for a turn, and a lock that nobody waits for.
"""

import enum
import select
import ssl
import threading

import attrs
import trio

from trio_raft._bridge.thread import BridgedCall
from trio_raft._calls.session import Reservation
from trio_raft._client.lendable import LendableStream
from trio_raft._client.link import Link, PendingCall
from trio_raft._client.members import COMMAND
from trio_raft._errors import ProtocolError
from trio_raft._transport.frames import Frame, FrameDecoder, encode_frame
from trio_raft._transport.tls import RECORD_BYTES
from trio_raft._types.entry import COMMAND_ID_BYTES, encode_command_id
from trio_raft._types.messages import DONE, ClientCalls, ClientReplies

MAX_TURNS = 1000
"""The most calls that threads may make during one loan of the client's socket.

Each has a sequence number of the session, which may not get more than ``MAX_IN_FLIGHT`` ahead.
"""

MAX_CALL_BYTES = 8 << 10
"""The most bytes of a call that a thread sends directly.  An empty socket buffer accepts that many at once."""


class Turn(enum.Enum):
    """Marks a turn at the lent socket that holds no call: its call was answered, or no more calls are allowed."""

    OVER = "over"
    CLOSED = "closed"


@attrs.define(eq=False)
class DirectCall:
    """One call that a non-Trio thread makes directly on the client's socket."""

    asks: int
    data: bytes
    rest: BridgedCall
    """The task with which the client finishes the call in Trio's thread, if the caller does not get the reply."""
    timeout: float | None
    began: float
    """When the call began, on ``Clock.stopwatch``."""
    turn: int = 0
    at_socket: threading.Lock = attrs.field(factory=threading.Lock)
    unread: bytes = b""


class Loan:
    """A client's connection while it is lent to non-Trio threads, which make one blocking call on it at a time."""

    def __init__(self, link: Link, stream: LendableStream, ticket: PendingCall, numbers: Reservation | None) -> None:
        """Begin a loan.  ``ticket`` stands in ``link`` for all calls that the borrowing threads make.

        ``numbers`` are the sequence numbers reserved for commands.  Without them, only queries may be sent.
        """
        self.link = link
        self.stream = stream
        self.ticket = ticket
        self.numbers = numbers
        self.next_turn = 0
        self._turns: dict[int, DirectCall | Turn] = {MAX_TURNS: Turn.CLOSED}
        self._socket = stream.inner.socket
        self._descriptor = self._socket.fileno()
        self._largest = min(MAX_CALL_BYTES, link.largest_batched - COMMAND_ID_BYTES)
        self._decoder = FrameDecoder(peer=link.member, max_body=RECORD_BYTES)

    # ------------------------------------------------------------------------------------ for plain threads

    def take_turn(self, call: DirectCall) -> bool:
        """Claim the socket for a call, which only ``exchange`` or the client may then make.  False if unavailable."""
        if len(call.data) > self._largest or (call.asks == COMMAND and self.numbers is None):
            return False
        if self.link.misreading(call.asks, call.data):
            return False  # The usual way raises the error.
        # Unread data may say that the member is gone.  An unsent call is certainly not applied.
        if self.link.problem or self.has_data():
            return False
        call.turn = self.next_turn
        call.at_socket.acquire()
        return self._turns.setdefault(call.turn, call) is call

    def exchange(self, call: DirectCall, seconds: float) -> bytes | None:
        """Send the call, and return the data of its reply.  None if the client must finish the call."""
        calls = ClientCalls(self.ticket.number, bytes((call.asks,)), (), (self.sent_data(call),))
        frame = encode_frame(calls, request_id=0)
        try:
            if self.stream.inner.send_nowait(frame) < len(frame):
                return None
            call.at_socket.release()
            if not self.has_data(seconds) or not call.at_socket.acquire(blocking=False):
                return None
            call.unread = self._socket.recv(RECORD_BYTES)
        except (BlockingIOError, ssl.SSLWantReadError):
            pass  # Only a part of a TLS record has arrived.
        except (OSError, ValueError, trio.BrokenResourceError, trio.ClosedResourceError):
            return None
        reply = self._reply_in(call.unread)
        if reply is None:
            call.at_socket.release()
            return None
        self._turns[call.turn] = Turn.OVER
        self.next_turn = call.turn + 1
        return reply

    def _reply_in(self, data: bytes) -> bytes | None:
        """Return the payload if ``data`` is exactly one reply, which says that the call is done; otherwise None."""
        self._decoder.feed(data)
        try:
            frame = self._decoder.next_frame()
        except ProtocolError:
            return None
        if type(frame) is not Frame or type(frame.message) is not ClientReplies:
            return None
        if self._decoder.mid_frame or len(frame.message.replies) != 1:
            return None
        number, status, index, _, reply = frame.message.replies[0]
        if number != self.ticket.number or status != DONE:
            return None
        self.link.seen = max(self.link.seen, index)  # The client reads no reply while the socket is lent.
        return reply

    # ------------------------------------------------------------------------------------ for any thread

    @property
    def is_closed(self) -> bool:
        """Has the loan of the socket ended, so that no thread may begin another call?"""
        return self._turns.get(self.next_turn) is Turn.CLOSED

    def has_data(self, seconds: float = 0) -> bool:
        """Wait up to ``seconds``, and return whether the socket has data to read or the connection has ended."""
        poll = select.poll()  # Threads cannot share a poll object.
        poll.register(self._descriptor, select.POLLIN)
        return bool(poll.poll(1000 * seconds))

    def number_of(self, call: DirectCall) -> int | None:
        """The command's sequence number in the session; None for a query."""
        return self.numbers.first + call.turn if self.numbers is not None and call.asks == COMMAND else None

    def sent_data(self, call: DirectCall) -> bytes:
        """The bytes to send for a call.  A command gets its id, which acknowledges all earlier, answered commands."""
        number = self.number_of(call)
        if number is None or self.numbers is None:
            return call.data
        return encode_command_id(*self.numbers.session, number, number - 1) + call.data

    # ------------------------------------------------------------------------------------ for the client

    def close(self) -> DirectCall | None:
        """Let no thread begin another call.  Returns the call that is not answered yet, if there is one."""
        turn = self.next_turn
        while self._turns.setdefault(turn, Turn.CLOSED) is not Turn.CLOSED:
            turn += 1
        last = self._turns.get(turn - 1)
        return last if isinstance(last, DirectCall) else None
