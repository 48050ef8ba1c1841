"""This module holds the state of a connection to the leader, with its waiting calls.  ``forwarding.py`` has its tasks.

A command takes these steps::

    submit_if_possible     it gets a number and a ticket, and leaves with all others of this turn of the event loop
    note_reply             the leader has appended it: now its index and term are known
    note_applied           this server has applied the entry with this index and term: its result is the caller's

So the result needs no way back: this server computes it too.  Results may have any type, and ``Rejected`` arrives with
all its fields.  And a caller never gets a result that this server's own state does not reflect yet, unless it holds
a lease, and this server is late (``late_commands.py``).

The entry may overtake the leader's reply, which comes over another connection.  So while a reply is due, the newest
results are kept.

A link belongs to one leadership of the other server.  When this server sees that it has ended, the link is *retired*:
it takes no more calls, and stays open for a while, because the leader still tells which commands it never appended.
Those *return*, and go to the next leader before any new command of this server does (T3).

House rule: everything here is synchronous, except the waits of callers.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Callable
from operator import attrgetter
from typing import Any, cast

import attrs
import trio

from trio_raft._calls.leader_calls import LeaderCall, ReadIndex, encode_call
from trio_raft._calls.leader_outcomes import Result, decode_outcome
from trio_raft._calls.tickets import ADMITTED_AT_ONCE, EndedCalls, Ticket, WaitingCommands, wait_for_room
from trio_raft._errors import LeadershipLost, NotLeader, OutcomeUnknown, ProtocolError
from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._server.members.features import MemberFeatures
from trio_raft._server.members.member_limits import too_large_for
from trio_raft._server.pacing.distance import Distance
from trio_raft._server.pacing.pace import Pace
from trio_raft._server.raft.core.confirmations import READ_GAP
from trio_raft._settings.config import Limits
from trio_raft._transport.frames import MAX_FORWARDED_COMMANDS, MAX_HEADER_BYTES, encode_frame
from trio_raft._types.entry import EntryKind, LogIndex, Term, record_size
from trio_raft._types.messages import CommandsReply, ForwardedCall, ForwardedCommands, ServerId

MOST_UNANSWERED = 4 * MAX_FORWARDED_COMMANDS
"""Commands that the leader has not answered, at most; urgent ones may add a frame.  It keeps those without room."""

MOST_HELD = MOST_UNANSWERED + MAX_FORWARDED_COMMANDS
"""Commands of one member that the leader's backlog holds.  For each further one, the oldest enters the log."""

MOST_EXTRA = MOST_HELD + MOST_UNANSWERED
"""Commands of ``submit_nowait`` that may come on top of ``MOST_UNANSWERED``.  So held ones leave it a whole window."""

MOST_CALLS = 32
"""Calls other than commands, at most, that one member has under way at the leader.  Further ones wait.  One request for
reads comes on top.  The leader ends a connection with more, also that of an earlier release."""

CALLS_KEPT_FROM_READS = MOST_CALLS // 4
"""Further requests for reads count as calls, but leave so many to the others."""

RESULTS_KEPT = 16 * MAX_FORWARDED_COMMANDS
"""Results that are kept while the leader's reply is due.  The entry overtakes the reply by some milliseconds; after a
lost packet, by some tenths of a second."""

_NOWHERE = LogIndex(0), Term(0)


@attrs.define(eq=False)
class ForwardedTicket(Ticket[Any]):
    """This ticket stands for a command that another server appends.  Its index and term are 0 until then."""

    data: bytes = b""
    """The encoded command, until the other server has appended it."""
    kind: EntryKind = EntryKind.COMMAND
    size: int = 0
    """Bytes of its record in the log."""
    number: int = 0
    """Its place among the commands of its link."""
    is_urgent: bool = False
    is_watched: bool = False
    """May its outcome come from the leader (``late_commands.py``)?"""
    is_extra: bool = False
    """Is it outside the window of unanswered commands?"""


@protected_from_ctrl_c
class LeaderLink:
    """Tracks the calls forwarded to one leadership, and matches each command with the result that is applied here."""

    def __init__(
        self,
        leader: ServerId,
        limits: Limits,
        pace: Pace,
        features: MemberFeatures | None = None,
        max_frame_body: int = 0,
        check: Callable[[ServerId, bytes, EntryKind], None] | None = None,
        awaits_snapshot: Callable[[], bool] = lambda: False,
        read_call: Callable[[], LeaderCall] = ReadIndex,
        now: Callable[[], float] = lambda: 0.0,
        distance: Distance | None = None,
        leader_holds: bool = False,
    ) -> None:
        """``max_frame_body``: that of the leader; by default, this server's.  ``check`` may refuse a command.

        While this server ``awaits_snapshot``, there is no room for a command without a session.

        ``read_call`` makes the request for reads, at the moment from which no more can join it (Q4).

        ``leader_holds``: it has ``Feature.HELD_COMMANDS``, and so takes extra commands.
        """
        self._read_call = read_call
        self._now = now
        self._distance = distance or Distance(math.inf)
        self._check = check
        self._awaits_snapshot = awaits_snapshot
        self._max_frame_body = max_frame_body or limits.max_frame_body
        self._features = features
        self._error_chunks = bytearray()
        """The beginning of an error that is too long for one reply."""
        self.leader = leader
        self._limits = limits
        self._pace = pace
        self.retired = trio.Event()
        """Set when the leadership has ended, as far as this server knows."""
        self.is_over = False
        """Has the leader said that it no longer leads?"""
        self.is_silent = False
        """Had nothing been heard of the leader for long when the leadership ended?"""
        self.tickets: dict[LogIndex, ForwardedTicket] = {}
        """The commands that the leader has appended, and this server has not applied yet."""
        self.pending_bytes = 0
        """Size of all commands that have no outcome yet."""
        self.waiting = WaitingCommands()
        self._most_extra = MOST_EXTRA if leader_holds else 0
        self._extra = 0
        """How many of the unanswered commands are extra."""
        self._count_since_reply = 0
        self._bytes_since_reply = 0
        """Of the commands that had not left yet at the leader's last reply."""
        self.work_lot = trio.lowlevel.ParkingLot()
        """Where the sending task waits while there is nothing to send."""
        self.returned: list[ForwardedTicket] = []
        """Commands that the leader has not appended, and never will.  They must go to the next one."""
        self._unanswered: dict[int, ForwardedTicket] = {}
        """The commands that the leader has not answered, by number."""
        self._unanswered_bytes = 0
        """Without the extra ones."""
        self._unsent: deque[ForwardedTicket] = deque()
        """The newest of them, which have not left yet."""
        self._unsent_bytes = 0
        self._asks_whether_alive = False
        self._last_number = 0
        self._results: OrderedDict[LogIndex, tuple[Term, Any, Exception | None]] = OrderedDict()
        """What this server applied while a reply was due: term, result and error."""
        self._calls: dict[int, Ticket[Result]] = {}
        """The other calls under way, by request id."""
        self._unsent_calls: deque[bytes] = deque()
        """Their frames that have not left yet."""
        self._last_call = 0
        self._calls_allowed = trio.CapacityLimiter(MOST_CALLS)
        self._reads: dict[Ticket[Result], float] = {}
        """The reads that share each request under way, and when it left.  Oldest first."""
        self._free_read: Ticket[Result] | None = None
        """The one of them that has not borrowed from ``_calls_allowed``."""
        self._next_read: Ticket[Result] | None = None
        """The reads that came since: the leader confirms its leadership only for those that it knows (Q4)."""

    @property
    def has_commands(self) -> bool:
        """Does any command wait for its outcome?"""
        return bool(self._unanswered) or bool(self.tickets)

    @property
    def has_unanswered(self) -> bool:
        """Does any command wait for the leader's reply?"""
        return bool(self._unanswered)

    @property
    def may_return_more(self) -> bool:
        """Has the leadership ended, and the leader not yet said of every command whether it has appended it?"""
        return self.retired.is_set() and bool(self._unanswered)

    # ------------------------------------------------------------------------------------ commands

    def submit_if_possible(self, data: bytes, kind: EntryKind, urgent: bool = False) -> Ticket[Any] | None:
        """Pass on an encoded command.  None if there is no room."""
        if self.waiting.has_before(urgent=urgent) or not self._has_room(kind, urgent=urgent):
            return None
        return self._submit(data, kind, urgent)

    @property
    def has_room_for_extra(self) -> bool:
        """May ``submit_extra`` be called?  Each reply allows one window, so a silent leader stops the caller."""
        return (
            self._extra < self._most_extra
            and self.pending_bytes < self._limits.pending_bytes
            and self._count_since_reply < MOST_UNANSWERED
            and self._bytes_since_reply < self._limits.pipeline_bytes
            and not self._awaits_snapshot()
        )

    def submit_extra(self, data: bytes) -> Ticket[Any]:
        """Pass on a command whose caller cannot wait, although the leader's backlog holds a window of earlier ones.

        It must not wait here: a job may submit its commands and exit.
        """
        ticket = self._submit(data, EntryKind.COMMAND, urgent=False)
        ticket.is_extra = True
        self._extra += 1
        self._unanswered_bytes -= ticket.size
        return ticket

    async def wait_for_room(self, data: bytes, kind: EntryKind, *, urgent: bool = False) -> Ticket[Any] | None:
        """As ``Leadership.wait_for_room``."""
        return await wait_for_room(self.waiting, data, kind, urgent=urgent)

    def admit_waiting(self) -> None:
        """Pass on commands that wait, as many as there is room for, up to ``ADMITTED_AT_ONCE``."""
        for _ in range(min(len(self.waiting), ADMITTED_AT_ONCE)):
            command = self.waiting.first
            if not self._has_room(command.kind, urgent=command.is_urgent):
                return
            self.waiting.discard(command)
            try:
                command.admit(self._submit(command.data, command.kind, command.is_urgent))
            except ValueError as error:
                command.admit(None, error)

    def _has_room(self, kind: EntryKind, *, urgent: bool) -> bool:
        if urgent:  # It must not wait for the answers to other commands (X15).
            return (
                self.pending_bytes < 2 * self._limits.pending_bytes
                and self._unanswered_bytes < 2 * self._limits.pipeline_bytes
                and len(self._unanswered) - self._extra < MOST_UNANSWERED + MAX_FORWARDED_COMMANDS
            )
        if kind is EntryKind.COMMAND and self._awaits_snapshot():
            return False
        return (
            self.pending_bytes < self._limits.pending_bytes
            and self._unanswered_bytes < self._limits.pipeline_bytes
            and len(self._unanswered) - self._extra < MOST_UNANSWERED
            and (kind is EntryKind.COMMAND or self._pace.has_room(self._unanswered_bytes))
        )

    def _submit(self, data: bytes, kind: EntryKind, urgent: bool) -> ForwardedTicket:
        if self._check is not None:
            self._check(self.leader, data, kind)
        if self._features is not None:
            # A leader of an earlier version would append what it cannot read.
            data = self._features.readable((self.leader,), data, kind)
        size = record_size(len(data))
        if size > self._max_frame_body:
            raise too_large_for(self.leader, size, self._max_frame_body)
        self._count_since_reply += 1
        self._bytes_since_reply += size
        self._last_number += 1
        ticket = ForwardedTicket(*_NOWHERE, data=data, kind=kind, size=size, number=self._last_number, is_urgent=urgent)
        self._unanswered[self._last_number] = ticket
        self._unsent.append(ticket)
        self._unsent_bytes += size
        self._unanswered_bytes += size
        self.pending_bytes += size
        self._wake()
        return ticket

    def note_reply(self, reply: CommandsReply, *, last_applied: LogIndex) -> None:
        """The leader has appended these commands, or never will.  Raises ProtocolError."""
        self._count_since_reply = len(self._unsent)
        self._bytes_since_reply = self._unsent_bytes
        error = None
        if reply.error:
            self._error_chunks += reply.error
            if len(self._error_chunks) > max(self._limits.max_frame_body, MAX_HEADER_BYTES):
                raise ProtocolError(self.leader, "it sent an error that is longer than limits.max_frame_body")
            if reply.count:
                error = decode_outcome(bytes(self._error_chunks))
                self._error_chunks.clear()
        self.is_over |= reply.count > 0 and not reply.index and error is None
        unanswered_before = self._unanswered_bytes
        for number in range(reply.first, reply.first + reply.count):
            ticket = self._unanswered.pop(number, None)
            if ticket is None:
                raise ProtocolError(self.leader, f"it answered command {number}, which is not under way")
            self._free_place(ticket)
            if reply.index:
                ticket.index, ticket.term = LogIndex(reply.index + number - reply.first), reply.term
                self._note_appended(ticket, last_applied)
            else:
                self.pending_bytes -= ticket.size
                if isinstance(error, Exception):
                    ticket.fail(error)
                else:
                    self.returned.append(ticket)
        self._pace.note_passed(unanswered_before - self._unanswered_bytes)
        if not self._unanswered:
            self._results.clear()

    def _free_place(self, ticket: ForwardedTicket) -> None:
        if ticket.is_extra:
            self._extra -= 1
        else:
            self._unanswered_bytes -= ticket.size

    def _note_appended(self, ticket: ForwardedTicket, last_applied: LogIndex) -> None:
        ticket.data = b""
        found = self._take_result(ticket.index)
        if found is not None:
            self._settle(ticket, *found)
        elif ticket.index <= last_applied:
            self._lose(ticket, f"{self.leader} answered too late, or a snapshot replaced the entry")
        else:
            self.tickets[ticket.index] = ticket

    def _take_result(self, index: LogIndex) -> tuple[Term, Any, Exception | None] | None:
        """The result of this entry, if it is kept.  Forgets earlier ones: the entries of later commands are later."""
        results = self._results
        while results and next(iter(results)) <= index:
            applied, found = results.popitem(last=False)
            if applied == index:
                return found
        return None

    def note_applied(self, index: LogIndex, term: Term, result: object, error: Exception | None = None) -> None:
        """This server has applied a command.  Called for each of them."""
        ticket = self.tickets.pop(index, None)
        if ticket is not None:
            self._settle(ticket, term, result, error)
        elif self._unanswered:
            self._results[index] = term, result, error
            if len(self._results) > RESULTS_KEPT:
                self._results.popitem(last=False)

    def note_restored(self, index: LogIndex) -> None:
        """A snapshot has replaced the entries up to ``index``, so this server does not compute their results."""
        for covered in [each for each in self.tickets if each <= index]:
            self._lose(self.tickets.pop(covered), "a snapshot replaced the entry on this server")

    def _settle(self, ticket: ForwardedTicket, term: Term, result: object, error: Exception | None) -> None:
        self.pending_bytes -= ticket.size
        if ticket.term != term:
            # Another leader's command has its index (X1).
            ticket.fail(LeadershipLost(ticket.term, f"{self.leader} no longer leads"))
        elif error is not None:
            ticket.fail(error)
        else:
            ticket.resolve(result)

    def _lose(self, ticket: ForwardedTicket, reason: str) -> None:
        self.pending_bytes -= ticket.size
        ticket.fail(OutcomeUnknown(reason))

    # ------------------------------------------------------------------------------------ other calls

    async def read_index(self) -> LogIndex:
        """The leader's answer to ``ReadIndex``.  Reads that come together share a request.  Raises as ``ask``."""
        return LogIndex(cast("int", await self.join_read().wait()))

    def join_read(self) -> Ticket[Result]:
        """The ticket of the next request for reads.  Raises NotLeader."""
        if self.retired.is_set():
            raise self._not_leader()
        if self._next_read is None:
            self._next_read = Ticket(*_NOWHERE)
        self._wake_for_reads()
        return self._next_read

    def _wake_for_reads(self) -> None:
        if self._next_read is not None and self.work_lot and self._may_send_read():
            self._wake()

    def _may_send_read(self) -> bool:
        """No timer watches ``READ_GAP``: each new read and each answer looks."""
        if not self._reads:
            return True
        now, left_at = self._now(), self._reads.values()
        if self._distance.is_late(now - next(iter(left_at))):
            return False
        if self._free_read is None:
            return True
        return self._calls_allowed.available_tokens > CALLS_KEPT_FROM_READS and now >= max(left_at) + READ_GAP

    def _send_read(self, ticket: Ticket[Result]) -> None:
        if self._free_read is None:
            self._free_read = ticket
        else:
            self._calls_allowed.acquire_on_behalf_of_nowait(ticket)
        self._reads[ticket] = self._now()
        self._next_read = None
        self._begin_call(encode_call(self._read_call()), ticket)

    def _end_read(self, ticket: Ticket[Result]) -> None:
        if ticket not in self._reads:
            return
        self._distance.note_round_trip(self._now() - self._reads.pop(ticket))
        if ticket is self._free_read:
            self._free_read = None
        else:
            self._calls_allowed.release_on_behalf_of(ticket)

    async def ask(self, call: LeaderCall) -> Result:
        """Let the leader carry out a call.  Returns its result, or raises its error.

        Raises NotLeader if the leadership ended first: the call may have had its effect.  Raises ValueError if the call
        is too long for a message.  Cancelled: it may have had its effect, too.
        """
        async with self._calls_allowed:
            ticket: Ticket[Result] = Ticket(*_NOWHERE)
            number = self._begin_call(encode_call(call), ticket)
            try:
                return await ticket.wait()
            finally:
                self._end_call(number)

    def _begin_call(self, call: bytes, ticket: Ticket[Result]) -> int:
        if self.retired.is_set():
            raise self._not_leader()
        # Its caller must know if it is too long, and not the task that sends it with those of others.
        frame = encode_frame(ForwardedCall(call), request_id=self._last_call + 1)
        self._last_call += 1
        self._calls[self._last_call] = ticket
        self._unsent_calls.append(frame)
        self._wake()
        return self._last_call

    def _end_call(self, number: int) -> None:
        if self._calls.pop(number, None) is not None:
            # The caller has given up, so the leader need not go on.
            self._unsent_calls.append(encode_frame(ForwardedCall(b""), request_id=number))
            self._wake()

    def note_result(self, number: int, result: bytes) -> None:
        """The leader has answered a call.  Raises ValueError if the answer is malformed."""
        outcome = decode_outcome(result) if result else self._not_leader()
        self.is_over |= not result
        ticket = self._calls.pop(number, None)
        if ticket is None:
            return  # The caller has given up.
        self._end_read(ticket)
        self._wake_for_reads()
        if isinstance(outcome, Exception):
            ticket.fail(outcome)
        else:
            ticket.resolve(outcome)

    def _not_leader(self) -> NotLeader:
        return NotLeader(self.leader, None, None)

    # ------------------------------------------------------------------------------------ for the tasks

    def next_frames(self) -> bytes:
        """The frames to send now; empty if there are none."""
        if self._next_read is not None and self._may_send_read():
            self._send_read(self._next_read)
        frames = [*self._unsent_calls]
        self._unsent_calls.clear()
        if self._unsent or self._asks_whether_alive:
            self._asks_whether_alive = False
            first = self._last_number - len(self._unsent) + 1
            frames.append(encode_frame(self._next_commands(first), request_id=first))
        return b"".join(frames)

    def _next_commands(self, first: int) -> ForwardedCommands:
        """As many commands as fit into a frame that the leader accepts."""
        tickets: list[ForwardedTicket] = []
        room = min(self._limits.largest_batch, self._max_frame_body)
        while self._unsent and len(tickets) < MAX_FORWARDED_COMMANDS:
            size = self._unsent[0].size
            room -= size
            if room < 0:
                break
            tickets.append(self._unsent.popleft())
            self._unsent_bytes -= size
        kinds = bytes([ticket.kind for ticket in tickets])
        urgent = bytes([ticket.is_urgent for ticket in tickets]).rstrip(b"\0")
        return ForwardedCommands(first, kinds, [ticket.data for ticket in tickets], urgent)

    def ask_whether_alive(self) -> None:
        """Send a request without commands, which the leader answers at once."""
        self._asks_whether_alive = True
        self._wake()

    def _wake(self) -> None:
        if self.work_lot:
            self.work_lot.unpark_all()

    def retire(self) -> None:
        """The leadership has ended.  Commands that were never sent return.

        The other calls can be repeated, so their callers need not wait for this leader.
        """
        self.retired.set()
        calls, self._calls = self._calls, {}
        for ticket in [*calls.values(), *([self._next_read] if self._next_read else [])]:
            self._end_read(ticket)
            ticket.fail(self._not_leader())
        self._next_read = None
        self._unsent_calls.clear()
        for ticket in self._unsent:
            del self._unanswered[ticket.number]
            self._free_place(ticket)
            self.pending_bytes -= ticket.size
        self.returned += self._unsent
        self._unsent.clear()
        self._unsent_bytes = 0

    def end(self) -> list[ForwardedTicket]:
        """The connection has ended.  Returns the tickets of commands whose outcome stays unknown."""
        unknown = [*self.tickets.values(), *self._unanswered.values()]
        self.tickets, self._unanswered = {}, {}
        self._results.clear()
        self.pending_bytes = self._unanswered_bytes = 0
        return unknown


@protected_from_ctrl_c
class LeaderLinks:
    """Holds all links of one server, and keeps the commands that are between two leaders in their order."""

    def __init__(self, ended_calls: EndedCalls) -> None:
        self._ended_calls = ended_calls
        self.current: LeaderLink | None = None
        """The one to the leader, if callers have needed it."""
        self.open: list[LeaderLink] = []
        """That one, and those to earlier leaders on which commands still wait for their outcomes."""
        self.seekers = 0
        """Callers that wait for a leader, or for the connection to it."""
        self.is_sought = False
        """Has a caller, which may not wait, needed the connection since the last attempt to make it?"""
        self.seek_lot = trio.lowlevel.ParkingLot()
        """Where the task that connects waits while nobody needs a connection."""
        self.attempt = trio.CancelScope()
        """Scope of the attempt to make it.  A leader that has lost power would keep it busy when the next one leads."""
        self.problem = ""
        """Why the last attempt has failed."""
        self.returned: deque[ForwardedTicket] = deque()
        """Commands that a leader has not appended, and never will.  The next one gets them."""
        self.are_returning = False
        """Have commands returned, or may they still?  Then new ones wait."""
        self.returned_lot = trio.lowlevel.ParkingLot()
        """Where they wait, and also the task that gives the returned ones to the next leader."""
        self.is_stopped = False
        """Is the node about to close?  Then it passes on no more calls."""
        self._closed: OutcomeUnknown | None = None
        """Set once the node is closed: the error for commands that have no outcome."""

    def seek(self) -> None:
        """A caller needs a connection to the leader."""
        self.is_sought = True
        self.seek_lot.unpark_all()

    def add(self, link: LeaderLink) -> LeaderLink:
        """This link to the present leader is open."""
        self.open.append(link)
        self.current = link
        return link

    def retire(self, *, is_silent: bool = False) -> None:
        """The leader has changed: give its link no more calls.  ``is_silent``: see ``LeaderLink``."""
        self.attempt.cancel()
        link, self.current = self.current, None
        if link is not None:
            link.is_silent = is_silent
            link.retire()
            self.take_back(link)
            # Their callers look for the next leader.
            waiting, link.waiting = link.waiting, WaitingCommands()
            self._ended_calls.add((), OutcomeUnknown(""), waiting)

    def end(self, link: LeaderLink, reason: str) -> None:
        """This connection has ended.  The commands that the leader has taken may be committed or not (C3)."""
        if link is self.current:
            self.retire()
        self.open.remove(link)
        unknown = OutcomeUnknown(f"the connection to {link.leader} ended ({reason})")
        self._ended_calls.add(link.end(), self._closed or unknown)
        self.take_back(link)

    def take_back(self, link: LeaderLink) -> None:
        """Take the commands that this leader has certainly not appended, for the next one (C3)."""
        if not link.may_return_more:
            # In front: those that are still here have waited for this link, so they came later.
            self.returned.extendleft(sorted(link.returned, key=attrgetter("number"), reverse=True))
            link.returned.clear()
        if self._closed is not None:
            self.fail_returned(self._closed)
        self._note_returned()

    @property
    def next_returned(self) -> ForwardedTicket | None:
        """The command that goes to the next leader first.  None while an earlier one may still return."""
        return self.returned[0] if self.returned and not self._may_return_more() else None

    def forget_returned(self, ticket: ForwardedTicket) -> None:
        """The next leader has this command, or it has failed."""
        self.returned.remove(ticket)
        if not self.returned:
            self._note_returned()

    def _may_return_more(self) -> bool:
        return any(link.may_return_more for link in self.open)

    def _note_returned(self) -> None:
        self.are_returning = bool(self.returned) or self._may_return_more()
        self.returned_lot.unpark_all()

    def fail_returned(self, error: Exception) -> None:
        """The commands that have returned go to no other leader."""
        self._ended_calls.add([*self.returned], error)
        self.returned.clear()
        self._note_returned()

    def stop(self) -> None:
        """The node is about to close: pass on no more calls.  Commands that have left may still get their outcomes."""
        self.is_stopped = True
        self.retire()

    def close(self, node_id: ServerId, crash: BaseException | None) -> None:
        """The node is closing.  A command that has returned may just have been given to the next leader."""
        self._closed = OutcomeUnknown(f"{node_id} was closed")
        self._closed.__cause__ = crash
        self.retire()
        self.fail_returned(self._closed)
