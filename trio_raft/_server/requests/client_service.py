"""Serving clients: programs outside the cluster that propose commands and make queries (``open_client``).

To the cluster, a client's call is a call of the program on this member.  So a client may use any member: one that does
not lead forwards the call to the leader, and computes the result itself (``forwarding.py``).

A connection has a few tasks, however many calls it carries::

    receive    submits commands at once, and queues queries
    commands   waits for the oldest command, and replies to all that have an outcome
    urgent     does the same for urgent commands, whose replies must not wait for those of others
    queries    gets one read index for all that are queued, and answers them
    woken      answers waiting queries again after their topic was notified
    watch      ends the connection of a client that is gone

A client is trusted less than a member.  It can propose any command, but nothing that it sends ends the node, or enters
the log without being a command of this state machine: that would stop every server.

House rules: whatever goes wrong with a call is told to its client; only a client that breaks the protocol loses its
connection.  A task makes more replies only when the connection has taken its last ones, so none collect here (A2).
"""

import math
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Literal, Protocol, TypeVar

import attrs
import trio

from trio_raft._calls.command_encoder import QUICK_BYTES
from trio_raft._calls.leader_calls import encode_error
from trio_raft._calls.machine_types import MOST_CLIENT_CALLS, MOST_WAITING_QUERIES, CallCodecs
from trio_raft._calls.tickets import Ticket
from trio_raft._errors import (
    IncarnationRefused,
    NoLeader,
    NotLeader,
    NotYet,
    ProposalDropped,
    ProtocolError,
    Rejected,
    StorageFull,
    error_text,
)
from trio_raft._runtime.environment import sleep_until_due
from trio_raft._server.core.server import Server
from trio_raft._server.core.statistics import why_no_leader
from trio_raft._server.core.waiters import Waiter
from trio_raft._server.requests.bounds import Bounds, Share
from trio_raft._server.requests.forwarding import submit, wait_until_current
from trio_raft._transport.channel import Channel, ChannelBroken
from trio_raft._transport.frames import BATCH_ITEM_BYTES, CLIENT_BATCH_BYTES, MAX_CLIENT_BATCH, Frame, encode_frame
from trio_raft._types.entry import COMMAND_ID_BYTES, EntryKind, LogIndex, Term, sequence_of, split_session_command
from trio_raft._types.messages import (
    BATCHED_ASKS,
    DONE,
    FAILED,
    WAITS,
    ClientAsks,
    ClientCall,
    ClientCalls,
    ClientReplies,
    ClientReply,
    Feature,
    Reply,
    ServerId,
)

T = TypeVar("T")

_NOT_HERE = (NotLeader, NoLeader, ProposalDropped, StorageFull, IncarnationRefused, trio.ClosedResourceError)
"""This member cannot serve the call, and has not done so.  Another one may."""

ANSWERING_SECONDS = 0.005
"""Other tasks run after queries have been answered for this long."""

MOST_TOPICS = 4 * MOST_WAITING_QUERIES
"""Of the waiting queries of one client together.  A few bytes of a query may name a topic, which takes hundreds."""

SESSION_ID_BYTES = 16
"""The index and the term with which the id of a command begins."""

_KIND, _COMMAND = EntryKind.SESSION_COMMAND, ClientAsks.COMMAND
_NOWHERE = LogIndex(0), Term(0)


class NodeRead(Protocol):
    """``Node.read``."""

    async def __call__(self, function: Callable[[Any], T], *, consistency: Literal["stale"]) -> T:
        """See there."""
        ...


class ClientService:
    """Serves the clients of one node."""

    def __init__(self, server: Server, codecs: CallCodecs, read: NodeRead) -> None:
        self._server = server
        self._codecs = codecs
        self._read = read
        self._bounds = Bounds(server)
        codecs.questions.prepare_decoding()

    async def serve(self, channel: Channel) -> None:
        """Serve one client until its connection ends."""
        connection = _Connection(self._server, channel)
        queries = _Queries(self._server, self._codecs, connection, self._read, self._bounds)
        async with trio.open_nursery() as nursery:
            make = partial(_Commands, self._server, self._codecs, connection, self._bounds, nursery)
            commands = usual, urgent = make(urgent=False), make(urgent=True)
            for task in (usual.run, urgent.run, queries.answer_new, queries.answer_woken, connection.watch):
                nursery.start_soon(task)
            try:
                while True:
                    frames, share = await connection.receive(), Share(self._server)
                    for frame in frames:
                        if share.spend(await _take(frame, connection, commands, queries, share)):
                            await share.renew()
            finally:
                for calls in (usual, urgent, queries):
                    calls.abandon()


async def _take(
    frame: Frame, connection: "_Connection", commands: Sequence["_Commands"], queries: "_Queries", share: Share
) -> int:
    """Begin the calls of one frame, and return their number.  ``commands``: the usual and the urgent ones."""
    message = frame.message
    if type(message) is ClientCalls:
        connection.count(len(message.data), size := sum(map(len, message.data)))
        for number, (asks, data) in enumerate(zip(message.asks, message.data, strict=True), message.first):
            (commands[message.urgent].take if BATCHED_ASKS[asks] is _COMMAND else queries.take)(number, data)
            if size > QUICK_BYTES and share.spend(0):
                await share.renew()
        for number in message.cancelled:
            queries.cancel(number)
        return len(message.data) + len(message.cancelled)
    if type(message) is not ClientCall:
        raise ProtocolError(connection.peer, f"it sent {type(message).__name__} as a call")
    if message.asks is ClientAsks.MEMBERS:
        await connection.tell_members(frame.request_id)
    else:
        connection.count(1, len(message.data))
        (commands[message.urgent].take if message.asks is _COMMAND else queries.take)(frame.request_id, message.data)
    return 1


class _Connection:
    """The connection of one client: its load, and the form of its replies."""

    def __init__(self, server: Server, channel: Channel) -> None:
        self._server = server
        self._channel = channel
        self._clock = server.environment.clock
        self.peer = channel.peer
        self.reads_batches = bool(channel.peer_features & Feature.CLIENT_BATCHES)
        self.reads_exact = bool(channel.peer_features & Feature.EXACT_VALUES)
        self.longest = server.config.limits.max_frame_body
        """Bytes of one reply."""
        self._batch_bytes = min(CLIENT_BATCH_BYTES, self.longest) if self.reads_batches else 0
        self._calls = self._size = 0
        """Of the calls that have no reply yet."""
        self._heard_at = self._clock.now()
        self._has_sent = False

    async def receive(self) -> list[Frame]:
        frames = await self._channel.receive_batch()
        self._heard_at, self._has_sent = self._clock.now(), True
        return frames

    def count(self, calls: int, size: int) -> None:
        """So many more calls are under way; if negative, fewer.  Raises ProtocolError."""
        self._calls += calls
        self._size += size
        if self._calls > 2 * MOST_CLIENT_CALLS or self._size > 2 * self.longest:
            raise ProtocolError(self.peer, f"it has {self._calls} calls of {self._size} bytes under way")

    async def watch(self) -> None:
        """Every client sends probes.  One whose machine is gone would keep its place in ``max_clients`` for ever."""
        channel, timeouts = self._channel, self._server.config.timeouts

        def due() -> float:
            alive_at = self._clock.now() if channel.is_receiving else max(self._heard_at, channel.send_moved_at)
            # The first probe follows the handshake.
            return alive_at + (2 * timeouts.replication_stall_timeout if self._has_sent else timeouts.request_timeout)

        await sleep_until_due(self._clock, due, interval=timeouts.heartbeat_interval)
        raise ChannelBroken(self.peer, "it is silent")

    async def tell_members(self, number: int) -> None:
        server = self._server
        known = server.configuration_with_addresses
        # A learner may be far behind, and would answer late.
        voters = {each: at for each, at in known.addresses.items() if known.is_voter(each)}
        leader, why = server.state.leader or ServerId(""), why_no_leader(server)
        if (
            leader not in ("", server.node_id)
            and server.election_timer.leader_is_silent()
            and not server.may_campaign()
        ):
            # Only a campaign makes a server forget its leader.
            leader, why = ServerId(""), f"it no longer hears the leader {leader}"
        reply = ClientReply(members=voters, leader=leader, data=why.encode(errors="replace")[: self.longest])
        await self._channel.send(reply, request_id=number)

    async def send(self, replies: Sequence[Reply]) -> None:
        """Send the replies in few frames.  One that fits into no batch has a frame of its own."""
        frames: list[bytes] = []
        batch: list[Reply] = []
        room = self._batch_bytes
        for reply in replies:
            number, status, index, term, data = reply
            size = len(data) + BATCH_ITEM_BYTES
            if size > self._batch_bytes:
                alone = ClientReply(index, term, failed=status == FAILED, data=data)
                frames.append(encode_frame(alone, request_id=number))
                continue
            if size > room:
                frames.append(encode_frame(ClientReplies(batch), request_id=0))
                batch, room = [], self._batch_bytes
            batch.append(reply)
            room -= size
        if batch:
            frames.append(encode_frame(ClientReplies(batch), request_id=0))
        await self._channel.send_frames(b"".join(frames))

    def failure(self, number: int, error: Exception, position: tuple[LogIndex, Term] = _NOWHERE) -> Reply:
        """With the position, the client can tell an outcome in the log from a refusal before it."""
        if isinstance(error, _NOT_HERE):
            error, position = NoLeader(0.0, error.why if isinstance(error, NoLeader) else error_text(error)), _NOWHERE
        return number, FAILED, *position, encode_error(error, longest=self.longest)

    def too_large(self, subject: str, data: bytes) -> TypeError:
        return TypeError(f"{subject} has {len(data)} bytes, more than limits.max_frame_body")


# ---------------------------------------------------------------------------------------------- commands


class _Commands:
    """The usual or the urgent commands of one client.  Each belongs to a session."""

    def __init__(
        self,
        server: Server,
        codecs: CallCodecs,
        connection: _Connection,
        bounds: Bounds,
        nursery: trio.Nursery,
        *,
        urgent: bool,
    ) -> None:
        self._server = server
        self._urgent = urgent
        self._codec, self._results = codecs.commands, codecs.results
        self._connection = connection
        self._bounds = bounds
        self._nursery = nursery
        self._submitted: deque[tuple[int, int, bool, Ticket[Any]]] = deque()
        """Number, size, whether it has a result, and ticket; in the order of the log."""
        self._quick_bytes = math.inf if self._codec.is_identity else COMMAND_ID_BYTES + QUICK_BYTES
        self._in_line: dict[bytes, deque[tuple[int, bytes]]] = {}
        """By session: the number and data of the commands behind a large one."""
        self._later: deque[tuple[int, int, bool, bytes]] = deque()
        """Commands that must wait, until their tasks begin.  Tasks begin in any order, so each takes the first."""
        self._idle: trio.lowlevel.Task | None = None
        """The task ``run``, while there is no ticket for it to wait for."""

    def take(self, number: int, data: bytes) -> None:
        """Submit a command.  Only one that must wait for a leader, for the log or for its turn gets a task."""
        if self._in_line and (line := self._in_line.get(data[:SESSION_ID_BYTES])) is not None:
            line.append((number, data))
        elif len(data) > self._quick_bytes:
            self._in_line[session := data[:SESSION_ID_BYTES]] = deque([(number, data)])
            self._nursery.start_soon(self._take_in_line, session)
        else:
            self._submit(number, data)

    async def _take_in_line(self, session: bytes) -> None:
        """A large command is decoded in its turn.  Its caller may have given up, and written again behind it."""
        line, share = self._in_line[session], Share(self._server)
        while line:
            number, data = line.popleft()
            if len(data) > self._quick_bytes and (refusal := await self._refusal_of_large(data)):
                self._add(number, len(data), True, _failed(refusal))
            else:
                self._submit(number, data)
            if share.spend():
                await share.renew()
        del self._in_line[session]

    async def _refusal_of_large(self, data: bytes) -> Exception | None:
        try:
            command_id, command = split_session_command(data)
            if command_id.sequence and not self._server.sessions.was_applied(command_id):
                await self._bounds.decode_command(self._codec, self._fit(command))
        except Exception as error:
            return error
        return None

    def _submit(self, number: int, data: bytes) -> None:
        size, has_result = len(data), False
        try:
            # What opens or closes a session has none.
            has_result, command = bool(sequence_of(data)), data[COMMAND_ID_BYTES:]
            if len(command) > self._server.config.limits.max_command_bytes:
                command = self._fit(command)
                data = data[:COMMAND_ID_BYTES] + command
            if has_result and self._results.problem:
                raise TypeError(self._results.problem)
            if has_result and not self._codec.is_identity and size <= self._quick_bytes:
                try:
                    self._codec.decode(command)  # Raises ValueError for what ``apply`` could not handle.
                except ValueError as error:
                    self._refuse_undecodable(data, error)
            proposals = self._server.proposals
            ticket = None if self._later else proposals.submit_if_possible(data, _KIND, False, self._urgent)
        except Exception as error:
            ticket = _failed(error)
        if ticket is None:
            self._later.append((number, size, has_result, data))
            self._nursery.start_soon(self._submit_later)
        else:
            self._add(number, size, has_result, ticket)

    def _refuse_undecodable(self, data: bytes, error: ValueError) -> None:
        """Raise unless it is a copy of an applied command, which no server decodes (C1)."""
        server = self._server
        if not server.sessions.was_applied(split_session_command(data)[0]):
            raise ValueError(f"{server.node_id} cannot decode the command: {error}") from None

    @trio.lowlevel.enable_ki_protection
    def _add(self, number: int, size: int, has_result: bool, ticket: Ticket[Any]) -> None:
        self._submitted.append((number, size, has_result, ticket))
        if (task := self._idle) is not None:
            self._idle = None
            # Without waking the task only to let it wait for the ticket.
            trio.lowlevel.reschedule(task) if ticket.settled else ticket.begin_wait(task)

    def _stop_waiting(self, _: object) -> trio.lowlevel.Abort:
        self._idle = None
        return self._submitted[0][3].abandon(None) if self._submitted else trio.lowlevel.Abort.SUCCEEDED

    def _fit(self, command: bytes) -> bytes:
        limit = self._server.config.limits.max_command_bytes
        if len(command := self._codec.fit(command, limit)) > limit:
            raise ValueError(f"the command has {len(command)} bytes, more than limits.max_command_bytes")
        return command

    async def _submit_later(self) -> None:
        number, size, has_result, data = self._later.popleft()
        try:
            ticket = await submit(self._server, data, _KIND, urgent=self._urgent)
        except Exception as error:
            ticket = _failed(error)
        self._add(number, size, has_result, ticket)

    # Protected: see ``Ticket.begin_wait``.
    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        submitted = self._submitted
        while True:
            if submitted and submitted[0][3].settled:
                await trio.lowlevel.checkpoint()
            else:
                if submitted:
                    submitted[0][3].begin_wait()
                else:
                    self._idle = trio.lowlevel.current_task()
                await trio.lowlevel.wait_task_rescheduled(self._stop_waiting)
            replies: list[Reply] = []
            room, sizes = CLIENT_BATCH_BYTES, 0
            while submitted and submitted[0][3].settled and room > 0:
                number, size, has_result, ticket = submitted.popleft()
                replies.append(reply := self._reply(number, has_result, ticket))
                room -= len(reply[4]) + BATCH_ITEM_BYTES
                sizes += size
            self._connection.count(-len(replies), -sizes)
            await self._connection.send(replies)

    def _reply(self, number: int, has_result: bool, ticket: Ticket[Any]) -> Reply:
        connection, results = self._connection, self._results
        try:
            result = ticket.outcome()
            data = results.encode(result) if has_result else b""
            if len(data) > connection.longest:
                raise connection.too_large(results.subject, data)
        except Exception as error:
            return connection.failure(number, error, (ticket.index, ticket.term))
        return number, DONE, ticket.index, ticket.term, data if connection.reads_exact else results.for_old_client(data)

    def abandon(self) -> None:
        """The connection has ended.  A command that its leader returns goes to no other one."""
        for _, _, _, ticket in self._submitted:
            ticket.is_abandoned = True


def _failed(error: Exception) -> Ticket[Any]:
    ticket = Ticket[Any](*_NOWHERE)
    ticket.fail(error)
    return ticket


# ---------------------------------------------------------------------------------------------- queries


@attrs.define(eq=False)
class _Query:
    number: int
    data: bytes
    """Decoded each time it is asked, so that a waiting query takes no more memory than its client has sent."""
    waiter: Waiter | None = None
    """Set once the client knows that it waits."""
    problem: Exception | None = None
    """Why this member cannot answer it."""


class _Queries:
    """The queries of one client."""

    def __init__(
        self, server: Server, codecs: CallCodecs, connection: _Connection, read: NodeRead, bounds: Bounds
    ) -> None:
        self._server = server
        self._codec, self._answers = codecs.questions, codecs.answers
        self._connection = connection
        self._read = read
        self._bounds = bounds
        self._quick_bytes = math.inf if self._codec.is_identity else QUICK_BYTES
        self._new: list[_Query] = []
        self._new_lot = trio.lowlevel.ParkingLot()
        self._waiting: dict[int, _Query] = {}
        """By number, until they are answered or cancelled."""
        self._waiting_bytes = self._topics = 0
        self._woken: dict[_Query, None] = {}
        self._woken_lot = trio.lowlevel.ParkingLot()

    def take(self, number: int, data: bytes) -> None:
        self._new.append(_Query(number, data))
        if self._new_lot:
            self._new_lot.unpark_all()

    def cancel(self, number: int) -> None:
        """Forget a waiting query."""
        if (query := self._waiting.pop(number, None)) is not None and query.waiter is not None:
            self._waiting_bytes -= len(query.data)
            self._topics -= len(query.waiter.topics)
            self._server.waiters.remove(query.waiter)
            self._woken.pop(query, None)

    def abandon(self) -> None:
        """The connection has ended."""
        for number in list(self._waiting):
            self.cancel(number)

    async def answer_new(self) -> None:
        while True:
            while not self._new:
                await self._new_lot.park()
            # Those that come later need a later read index (Q4).
            queries, self._new = self._new, []
            try:
                await wait_until_current(self._server)
            except _NOT_HERE as error:
                for query in queries:
                    query.problem = error
            while queries:
                del queries[: await self._answer_some(queries[:MAX_CLIENT_BATCH])]

    async def answer_woken(self) -> None:
        """They need no new read index: this server's state only moves forward."""
        while True:
            while not self._woken:
                await self._woken_lot.park()
            await self._answer_some(list(islice(self._woken, MAX_CLIENT_BATCH)))

    def _wake(self, query: _Query, problem: Exception | None) -> None:
        query.problem = problem
        self._woken[query] = None
        self._woken_lot.unpark_all()

    async def _answer_some(self, queries: list[_Query]) -> int:
        """Answer the first of these queries, and return how many."""
        outcomes: Sequence[Reply | Exception]
        try:
            if queries[0].problem is not None:
                await trio.lowlevel.checkpoint()
                outcomes = [queries[0].problem]
            elif len(queries[0].data) > self._quick_bytes:
                outcomes = await self._ask_large(queries[0])
            else:
                outcomes = await self._read(
                    partial(self._ask_machine, queries, self._codec.decode), consistency="stale"
                )
        except _NOT_HERE as error:
            outcomes = [error] * len(queries)
        # No await until those that must wait are waiters.
        replies = [reply for pair in zip(queries, outcomes, strict=False) if (reply := self._reply(*pair))]
        if replies:
            await self._connection.send(replies)
        return len(outcomes)

    async def _ask_large(self, query: _Query) -> Sequence[Reply | Exception]:
        try:
            question = await self._bounds.decode_query(self._codec, query.data)
        except ValueError as error:
            return [error]
        return await self._read(partial(self._ask_machine, [query], lambda _: question), consistency="stale")

    def _ask_machine(self, queries: list[_Query], decode: Callable[[bytes], Any], machine: Any) -> list[Reply | NotYet]:
        """The outcomes of the first queries, up to the next large one.  Runs where the machine is called."""
        outcomes: list[Reply | NotYet] = []
        connection, answers = self._connection, self._answers
        stopwatch, room = self._server.environment.clock.stopwatch, CLIENT_BATCH_BYTES
        ends = stopwatch() + ANSWERING_SECONDS
        for query in queries:
            if outcomes and len(query.data) > self._quick_bytes:
                break
            outcome: Reply | NotYet
            try:
                data = answers.encode(machine.query(decode(query.data)))
                data = data if connection.reads_exact else answers.for_old_client(data)
            except NotYet as wait:
                outcome = wait
            except (Rejected, *_NOT_HERE) as error:
                # Encoded here, because only its bytes tell its size, and its fields may be a part of the state.
                outcome = connection.failure(query.number, error)
            except Exception as error:
                problem = f"{self._server.node_id} cannot answer the query: {error_text(error)}"
                outcome = connection.failure(query.number, ValueError(problem))
            else:
                outcome = query.number, DONE, *_NOWHERE, data
                if len(data) > connection.longest:
                    outcome = connection.failure(query.number, connection.too_large(answers.subject, data))
            outcomes.append(outcome)
            if not isinstance(outcome, NotYet):
                room -= len(outcome[4])
            if room < 0 or stopwatch() > ends:
                break
        return outcomes

    def _reply(self, query: _Query, outcome: Reply | Exception) -> Reply | None:
        """None if the query goes on waiting, or was cancelled."""
        connection, number, has_waited = self._connection, query.number, query.waiter is not None
        if not has_waited:
            connection.count(-1, -len(query.data))
        elif self._waiting.get(number) is query:
            self.cancel(number)
        else:
            return None
        if isinstance(outcome, NotYet):
            problem = query.problem or self._begin_wait(query, outcome.topics)
            if problem is None:
                return None if has_waited else (number, WAITS, *_NOWHERE, b"")
            outcome = problem
        return connection.failure(number, outcome) if isinstance(outcome, Exception) else outcome

    def _begin_wait(self, query: _Query, topics: tuple[Hashable, ...]) -> Exception | None:
        """Let the query wait, or return why it cannot.  Raises ProtocolError."""
        if not self._connection.reads_batches:
            return ValueError("this client's version of trio_raft does not support waiting queries. Upgrade it")
        if query.number in self._waiting:
            raise ProtocolError(self._connection.peer, f"it used the number {query.number} for two calls")
        count, size = len(self._waiting), self._waiting_bytes + len(query.data)
        all_topics = self._topics + len(topics)
        if count >= MOST_WAITING_QUERIES or size > self._connection.longest or all_topics > MOST_TOPICS:
            return ValueError(
                f"this client has {count} waiting queries, with {size} bytes and {all_topics} topics; the limits are "
                f"{MOST_WAITING_QUERIES}, limits.max_frame_body and {MOST_TOPICS}. Cancel some, or open another client"
            )
        query.waiter = Waiter(topics, partial(self._wake, query))
        self._waiting[query.number], self._waiting_bytes, self._topics = query, size, all_topics
        self._server.waiters.add(query.waiter)
        return None
