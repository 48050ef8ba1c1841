"""Serving clients: programs outside the cluster that propose commands and ask questions (``open_client``).

To the cluster, a client's call is a call of the program on this member.  So a client may use any member: one that does
not lead passes the call on to the leader, and computes the result itself (``forwarding.py``).

A client is trusted less than a member.  It can propose any command, but nothing that it sends ends the node, or enters
the log without being a command of this state machine: that would stop every server.

House rule: whatever goes wrong with a call is told to its client.  Only a client that breaks the protocol loses its
connection.
"""

from collections.abc import Callable
from typing import Any, Literal, Protocol

import attrs
import trio

from trio_raft._calls.command_encoder import QUICK_BYTES, Turns
from trio_raft._calls.leader_calls import encode_error
from trio_raft._calls.machine_types import (
    MOST_CLIENT_CALLS,
    CallCodecs,
)
from trio_raft._calls.tickets import Ticket
from trio_raft._entry import COMMAND_ID_BYTES, EntryKind, split_session_command
from trio_raft._errors import (
    IncarnationRefused,
    NoLeader,
    NotLeader,
    ProposalDropped,
    ProtocolError,
    Rejected,
    StorageFull,
    error_text,
)
from trio_raft._messages import ClientAsks, ClientCall, ClientReply, Feature
from trio_raft._server.core.server import Server
from trio_raft._server.requests.forwarding import submit, wait_until_current
from trio_raft._transport.channel import Channel

_NOT_HERE = (NotLeader, NoLeader, ProposalDropped, StorageFull, IncarnationRefused, trio.ClosedResourceError)
"""This member cannot serve the call, and has not done so.  Another one may."""


class Read(Protocol):
    """``Node.read``."""

    async def __call__(self, function: Callable[[Any], Any], *, consistency: Literal["stale"]) -> Any:
        """See there."""
        ...


class ClientService:
    """Serves the clients of one node."""

    def __init__(self, server: Server, codecs: CallCodecs, read: Read) -> None:
        self._server = server
        self._codecs = codecs
        self._read = read
        self._turns = Turns(server.environment.clock, server.config.timeouts, server.note_blocked)

    async def serve(self, channel: Channel) -> None:
        """Serve one client until its connection ends."""
        load, limit = _Load(), self._server.config.limits.max_frame_body
        async with trio.open_nursery() as nursery:
            while True:
                for frame in await channel.receive_batch():
                    if not isinstance(frame.message, ClientCall):
                        raise ProtocolError(channel.peer, f"it sent {type(frame.message).__name__} as a call")
                    load.calls += 1
                    load.size += len(frame.message.data)
                    # Twice, because a reply may have arrived there before it is known here to be sent.
                    if load.calls > 2 * MOST_CLIENT_CALLS or load.size > 2 * limit:
                        raise ProtocolError(channel.peer, f"it has {load.calls} calls of {load.size} bytes under way")
                    nursery.start_soon(self._answer, channel, frame.message, frame.request_id, load)

    async def _answer(self, channel: Channel, call: ClientCall, request_id: int, load: "_Load") -> None:
        ticket: Ticket[Any] | None = None
        problem: Exception | None = None
        try:
            if call.asks is ClientAsks.COMMAND:
                ticket = await self._submit(call.data)
                await ticket.wait_alone()
            elif call.asks is ClientAsks.QUESTION:
                await wait_until_current(self._server)
        except Exception as error:
            problem = error
        async with load.replying:
            reply = self._failure(problem, ticket) if problem is not None else await self._reply(call, ticket)
            if not reply.failed and not channel.peer_features & Feature.EXACT_VALUES.value:
                codec = self._codecs.answers if ticket is None else self._codecs.results
                reply = attrs.evolve(reply, data=codec.for_old_client(reply.data))
            await channel.send(reply, request_id=request_id)
        load.calls -= 1
        load.size -= len(call.data)

    async def _submit(self, data: bytes) -> Ticket[Any]:
        """Submit a command of a session, and return its ticket."""
        command_id, command = split_session_command(data)
        limit = self._server.config.limits.max_command_bytes
        if len(command) > limit:
            command = self._codecs.commands.fit(command, limit)
            data = data[:COMMAND_ID_BYTES] + command
        if len(command) > limit:
            raise ValueError(f"the command has {len(command)} bytes, more than limits.max_command_bytes")
        if command_id.sequence:
            if self._codecs.results.problem:
                raise TypeError(self._codecs.results.problem)
            # Decoding raises ValueError for what ``apply`` could not handle.
            codec = self._codecs.commands
            if len(command) <= QUICK_BYTES or codec.is_identity:
                codec.decode(command)
            else:
                await self._turns.run(codec.decode, command)
        return await submit(self._server, data, EntryKind.SESSION_COMMAND)

    async def _reply(self, call: ClientCall, ticket: Ticket[Any] | None) -> ClientReply:
        if call.asks is ClientAsks.MEMBERS:
            known = self._server.configuration_with_addresses
            # A learner may be far behind, and would answer late.
            return ClientReply(members={each: at for each, at in known.addresses.items() if known.is_voter(each)})
        if ticket is None:
            try:
                question = self._codecs.questions.decode(call.data)
                answer = await self._read(lambda machine: machine.query(question), consistency="stale")
            except (Rejected, *_NOT_HERE) as error:
                return self._failure(error)
            except Exception as error:
                problem = f"{self._server.node_id} cannot answer the question: {error_text(error)}"
                return self._failure(ValueError(problem))
            codec = self._codecs.answers
            reply = ClientReply(data=codec.encode(answer))
        else:
            # What opens or closes a session has no result.
            has_result = split_session_command(call.data)[0].sequence
            codec = self._codecs.results
            reply = ClientReply(ticket.index, ticket.term, data=codec.encode(ticket.outcome()) if has_result else b"")
        if len(reply.data) > self._server.config.limits.max_frame_body:
            problem = f"{codec.subject} has {len(reply.data)} bytes, more than limits.max_frame_body"
            return self._failure(TypeError(problem), ticket)
        return reply

    def _failure(self, error: Exception, ticket: Ticket[Any] | None = None) -> ClientReply:
        """With the ticket's index, the client can tell an outcome in the log from a refusal before it."""
        if isinstance(error, _NOT_HERE):
            error, ticket = NoLeader(0.0, error.why if isinstance(error, NoLeader) else error_text(error)), None
        reply = ClientReply(failed=True, data=encode_error(error, longest=self._server.config.limits.max_frame_body))
        return reply if ticket is None else attrs.evolve(reply, index=ticket.index, term=ticket.term)


@attrs.define
class _Load:
    """The calls that one client has under way."""

    calls: int = 0
    size: int = 0
    """Bytes."""
    replying: trio.Lock = attrs.field(factory=trio.Lock)
    """Held while a reply is made and sent.  A slow client must not let large answers collect here."""
