"""Clients: programs that use a cluster without being a member of it (``open_client``).

A client keeps one connection, to any member that serves clients.  That member passes on to the leader what only the
leader can do, so the client need not know who leads.  When the member fails, finds no leader, or answers no call for
long, the client goes to the next one.

What happens to a call when the connection ends:

* A command is sent again.  It belongs to a session, so the cluster applies it once (``_calls/session.py``).
* A question is asked again.

A client stays with the cluster that served it first.  Another one with the same id has another origin.

``_server/requests/client_service.py`` is the other side.

House rule: after every await, look again which connection is in use.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Generic, Protocol, TypeVar, cast

import attrs
import trio

from trio_raft._calls.command_codec import downgraded
from trio_raft._calls.command_encoder import CommandEncoder
from trio_raft._calls.command_key import CommandKey
from trio_raft._calls.leader_calls import decode_outcome
from trio_raft._calls.machine_types import MOST_CLIENT_CALLS, CallCodecs
from trio_raft._calls.session import SESSION_LIFETIME, Session
from trio_raft._calls.tickets import Ticket
from trio_raft._config import CLIENT_ADDRESS, TLS, Config, Timeouts
from trio_raft._configuration import Configuration
from trio_raft._entry import COMMAND_ID_BYTES, LogIndex, Term
from trio_raft._environment import Clock, Environment, random_id, refuse_simulated_time, sleep_until_due
from trio_raft._errors import (
    ConfigurationError,
    HandshakeRefused,
    NoLeader,
    OutcomeUnknown,
    ProtocolError,
    RaftError,
    combined_error,
    leaves,
)
from trio_raft._event_hub import EventHub
from trio_raft._messages import CLIENT, ClientAsks, ClientCall, ClientReply, Feature, Incarnation, Purpose, ServerId
from trio_raft._threads import WorkerThreads, real_environment
from trio_raft._transport.backoff import Backoff
from trio_raft._transport.channel import Channel, ChannelBroken, dial, unanswered
from trio_raft._transport.codec import encode_frame
from trio_raft._transport.default import own_transport
from trio_raft._transport.handshake import Handshake
from trio_raft._transport.tls import TLSTransport
from trio_raft.abc import StateMachine, Transport

T = TypeVar("T")
CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")
QuestionT_contra = TypeVar("QuestionT_contra", contravariant=True)
AnswerT_co = TypeVar("AnswerT_co", covariant=True)
MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])
MachineT_co = TypeVar("MachineT_co", covariant=True)

LARGEST_COMMAND = 1 << 30
"""Bytes.  The members apply their own limit, which a client does not know."""

_OTHER_CLUSTER = (
    "it belongs to another cluster than the one that served this client, with the same cluster id. If the cluster was "
    "created again on purpose, open a new client"
)


class Answers(Protocol[QuestionT_contra, AnswerT_co]):
    """A state machine that answers questions of this type."""

    def query(self, question: QuestionT_contra, /) -> AnswerT_co:
        """See ``StateMachine.query``."""
        ...


class Client(Generic[MachineT_co]):
    """A program's way into a cluster.  Created by ``open_client``.  Many tasks may use it."""

    def __init__(self, members: "_Members", codecs: CallCodecs) -> None:
        self._members = members
        self._codecs = codecs
        encoder = CommandEncoder(codecs.commands, members.clock, members.timeouts, most_bytes=LARGEST_COMMAND)
        self._session = Session[Any, Any](
            lambda data, _kind: members.submit_now(data, ClientAsks.COMMAND),
            lambda data, _kind: members.submit(data, ClientAsks.COMMAND),
            encoder.if_quick,
            members.clock,
            lifetime=SESSION_LIFETIME,
            pause=members.timeouts.retry_backoff,
            cluster_id=members.cluster_id,
            origin=members,
            encode_in_turn=encoder.in_turn,
            check_result_type=codecs.results.check_type,
        )

    async def propose(
        self: "Client[StateMachine[CommandT, ResultT]]", command: CommandT, *, key: CommandKey | None = None
    ) -> ResultT:
        """Replicate a command, and return the state machine's result for it, as ``Node.propose`` does.

        The command is applied exactly once, also if a member fails and it must be sent again (``Node.session``).
        With a ``key``, this also holds for other calls with the same key, in any process: see ``CommandKey``.

        If the connection ends when the command has left, and no member can be reached, this waits for the outcome for
        up to an hour.  To wait less, use ``trio.fail_after``.

        After these errors the command was not applied, except by another call with the same key:

        * NoLeader: no member could serve the call for ``timeouts.replication_stall_timeout``; the text says why.
        * TypeError, ValueError: the command cannot be encoded, is too large, or the cluster does not know it.  But if
          the text says that the command was applied, it was, and only its result cannot be shown.
        * HandshakeRefused: all members now belong to another cluster with the same id.  Open a new client.
        * ValueError: the key belongs to another cluster.
        * Rejected: the state machine refused the command.

        After these it may have been:

        * SessionExpired: the client had no connection to the cluster for the lifetime of its session, one hour.  Or the
          key has expired, was released, was used for another command, or a later key was used.
        * StateMachineError: the state machine failed on this command.  Do not propose it again.
        * OutcomeUnknown: the client was closed, there was no outcome within an hour, or a member or ``check`` refused
          a repeated copy.

        Cancelled: if the command has not left yet, it is not applied.  Otherwise it may be, once.
        """
        return await self._members.until_served(partial(self._session.propose, command, key=key))

    async def new_key(self, *, lifetime: int = SESSION_LIFETIME) -> CommandKey:
        """Return a key for a command that must be applied once even if this program restarts: see ``CommandKey``.

        The key and its successors expire when none of them is used for ``lifetime`` seconds.  They outlive this client.

        Raises the errors of ``propose``, and ValueError for a wrong lifetime.  You may repeat the call after any error.
        Cancelled: the cluster may keep an unused key until it expires.
        """
        return await self._members.until_served(partial(self._session.new_key, lifetime=lifetime))

    async def release_key(self, key: CommandKey) -> None:
        """Let the cluster forget this key, and all others from the same ``new_key``, as ``Session.release_key`` does.

        Raises the errors of ``propose``.  Cancelled: the key may be released; otherwise it expires.
        """
        await self._members.until_served(partial(self._session.release_key, key))

    async def query(self: "Client[Answers[QuestionT_contra, AnswerT_co]]", question: QuestionT_contra) -> AnswerT_co:
        """Return the answer of the state machine's ``query``.

        It includes every write that completed before this call (linearizable), and writes nothing to the log.

        Raises Rejected if the state machine refuses the question; NoLeader and HandshakeRefused as ``propose`` does;
        TypeError and ValueError if the question or the answer does not have the declared type, or if ``query`` fails.
        Cancelled: no effect.
        """
        data = self._codecs.questions.encode(question)

        async def ask() -> Any:
            ticket = await self._members.submit(data, ClientAsks.QUESTION)
            try:
                return await ticket.wait()
            except OutcomeUnknown as error:
                raise NoLeader(0.0, error.reason) from error  # It does no harm to ask again.

        return await self._members.until_served(ask)

    @property
    def why_not_connected(self) -> str:
        """Why no member serves this client now.  Empty if one does.

        For example, look here after a ``trio.TooSlowError``.
        """
        return self._members.why_not_connected()

    async def end_session(self) -> None:
        """Tell the cluster that it may forget the session.  If this fails, the session expires."""
        if self._session.is_open:
            with suppress(RaftError), self._members.clock.move_on_after(self._members.timeouts.heartbeat_timeout):
                ticket = self._members.submit_now(self._session.closing_command(), ClientAsks.COMMAND)
                if ticket is not None:
                    await ticket.wait()


# ---------------------------------------------------------------------------------------------- the connection


@attrs.define(eq=False)
class _Call(Ticket[Any]):
    """A call whose reply is due."""

    decode: Callable[[bytes], Any] | None = None
    size: int = 0


class _Link:
    """A connection to one member, and the calls that wait there."""

    def __init__(self, channel: Channel, clock: Clock, timeouts: Timeouts) -> None:
        self.members: dict[ServerId, str] = {}
        """Where the members are, as this one says."""
        self.problem = ""
        """Why this member cannot serve the client; empty if it can.  Then the connection ends."""
        self.old_member = None if channel.peer_features & Feature.EXACT_VALUES else channel.peer
        """The member, if it cannot read the exact form."""
        self.origin = channel.peer_origin
        self.binds = False
        """Must the client stay with this cluster, because it has served a call, or a key names it?"""
        self._channel = channel
        self._clock = clock
        self._timeouts = timeouts
        self._calls: dict[int, _Call] = {}
        self._size = 0
        """Bytes of all calls together."""
        self._callers = 0
        """Calls that do not only ask whether the member is alive."""
        self._answered_at = clock.now()
        """When the member last answered one of these, or when they began to wait; while there are none, any call."""
        self._unsent_lot = trio.lowlevel.ParkingLot()
        """Where the sending task waits while the connection takes everything at once."""

    # Protected, so that Ctrl-C cannot leave a call that is counted but was not sent.
    @trio.lowlevel.enable_ki_protection
    def call(self, asks: ClientAsks, data: bytes, decode: Callable[[bytes], Any] | None = None) -> Ticket[Any] | None:
        """Make a call.  None if there is no room.  Raises ValueError if it is too large for this member."""
        limit = self._channel.max_frame_body
        if len(data) > limit:
            raise ValueError(
                f"{len(data)} bytes are too many: limits.max_frame_body of {self._channel.peer} is {limit}"
            )
        is_full = len(self._calls) >= MOST_CLIENT_CALLS or self._size + len(data) > limit
        # There is always room to ask whether the member is alive.
        if self.problem or (is_full and asks is not ClientAsks.MEMBERS):
            return None
        number = self._channel.next_request_id()
        self._calls[number] = ticket = _Call(LogIndex(0), Term(0), decode=decode, size=len(data))
        self._size += len(data)
        if decode is not None:
            self._answered_at = self._answered_at if self._callers else self._clock.now()
            self._callers += 1
        if not self._channel.send_soon(encode_frame(ClientCall(asks, data), request_id=number)):
            self._unsent_lot.unpark_all()
        return ticket

    async def run(self, note_room: Callable[[], object]) -> None:
        """Receive the replies until the connection ends, or until the member cannot serve any more.

        Raises ChannelBroken and ProtocolError in a group.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_rest)
            nursery.start_soon(self._ask_whether_alive)
            nursery.start_soon(self._watch)
            while not self.problem:
                for frame in await self._channel.receive_batch():
                    self._note_reply(frame.request_id, frame.message)
                    note_room()
            nursery.cancel_scope.cancel()

    @trio.lowlevel.enable_ki_protection
    def _note_reply(self, number: int, reply: object) -> None:
        call = self._calls.pop(number, None)
        if call is None or not isinstance(reply, ClientReply):
            raise ProtocolError(self._channel.peer, f"it sent {type(reply).__name__} {number}, for which no call waits")
        self._size -= call.size
        self._callers -= call.decode is not None
        if call.decode is not None or not self._callers:
            self._answered_at = self._clock.now()
        self.members = reply.members or self.members
        call.index, call.term = reply.index, reply.term
        try:
            outcome = decode_outcome(reply.data) if reply.failed else None
            if isinstance(outcome, NoLeader):
                self.problem = outcome.why or "it finds no leader"
            elif call.decode is not None:
                self.binds = True
            if isinstance(outcome, Exception):
                call.fail(outcome)
            else:
                call.resolve(call.decode(reply.data) if call.decode and reply.data else None)
        except Exception as error:
            # Rejected, or a result that has no form for the wire.
            call.fail(error)

    async def _send_rest(self) -> None:
        while True:
            await self._channel.flush()
            await self._unsent_lot.park()

    async def _ask_whether_alive(self) -> None:
        while True:
            self.call(ClientAsks.MEMBERS, b"")
            await self._clock.sleep(self._timeouts.keep_alive_interval)

    async def _watch(self) -> None:
        """End the connection if the member answers no caller for long.  It may be alive, but able to apply nothing."""
        await sleep_until_due(self._clock, self._answer_due, interval=self._timeouts.heartbeat_interval)
        raise unanswered(self._channel.peer, self._timeouts.request_timeout)

    def _answer_due(self) -> float:
        """While a large message is on its way, in either direction, the channel has a deadline for its progress."""
        moved_at = self._clock.now() if self._channel.is_receiving else self._channel.send_moved_at
        return max(self._answered_at, moved_at) + self._timeouts.request_timeout

    @trio.lowlevel.enable_ki_protection
    def end(self, reason: str) -> None:
        """The connection has ended.  The calls may have had their effect."""
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.fail(OutcomeUnknown(f"the connection to {self._channel.peer} ended ({reason})"))


def handshake_of(config: Config, *, boot_id: str) -> Handshake:
    """The side of a client, which knows nothing of the cluster but its settings."""
    return Handshake(
        config=config,
        incarnation=Incarnation(""),
        boot_id=boot_id,
        bootstrap_done=lambda: True,
        configuration=Configuration,
        committed_configuration=Configuration,
        commit_index=lambda: LogIndex(0),
        named_at=lambda: LogIndex(0),
    )


class _Members:
    """The members of the cluster, with a connection to one of them."""

    def __init__(self, config: Config, transport: Transport, environment: Environment, codecs: CallCodecs) -> None:
        self.clock, self.timeouts = environment.clock, config.timeouts
        self.cluster_id = config.cluster_id
        self._config = config
        self._transport = transport
        self._environment = environment
        self._codecs = codecs
        self._decoders = {
            ClientAsks.COMMAND: codecs.results.decode,
            ClientAsks.QUESTION: codecs.answers.decode,
        }
        self._handshake = handshake_of(config, boot_id=random_id(environment.random))
        self._told: dict[ServerId, str] = {}
        """Where the members are, as one of them said.  The settings may be older, or for another network."""
        self._link: _Link | None = None
        self._lot = trio.lowlevel.ParkingLot()
        """Calls that wait for a connection, or for room on it."""
        self._problems: dict[str, str] = {}
        """Why each member does not serve this client."""
        self._bound: _Link | None = None
        """The last connection that bound this client to a cluster, and has ended."""
        self._is_replaced = False
        """Did all members belong to another cluster at the last attempt?"""
        self._closed = False

    # ------------------------------------------------------------------------------------ for callers

    def submit_now(self, data: bytes, asks: ClientAsks) -> Ticket[Any] | None:
        """Make a call.  None if there is no connection, or no room on it."""
        if self._link is None:
            return None
        if member := self._link.old_member:
            is_command = asks is ClientAsks.COMMAND
            codec, start = (self._codecs.commands, COMMAND_ID_BYTES) if is_command else (self._codecs.questions, 0)
            data = data[:start] + downgraded(codec, data[start:], [member])
        return self._link.call(asks, data, self._decoders[asks])

    async def submit(self, data: bytes, asks: ClientAsks) -> Ticket[Any]:
        """Make a call as soon as possible.

        Raises NoLeader if no member serves this client for ``replication_stall_timeout``, HandshakeRefused,
        ValueError, and ``trio.ClosedResourceError``.  Cancelled: the call was not made.
        """
        return await self._when_possible(partial(self.submit_now, data, asks))

    def origin_for_keys(self) -> str:
        """See ``Origin``."""
        link = self._link or self._bound
        return "" if link is None or link.old_member else link.origin

    async def has_origin(self, prefix: str) -> bool:
        """See ``Origin``."""
        link: _Link = await self._when_possible(lambda: self._link) if self._bound is None else self._bound
        matches = link.origin.startswith(prefix)
        link.binds |= matches
        return matches

    async def _when_possible(self, attempt: Callable[[], T | None]) -> T:
        """Repeat an attempt that needs a connection, or room on it, until it returns something."""
        clock, timeout = self.clock, self.timeouts.replication_stall_timeout
        began = clock.now()
        while not self._closed:
            result = attempt()
            if result is not None:
                self._lot.unpark()  # There may be room for the next one, too.
                return result
            if self._is_replaced:
                raise HandshakeRefused(", ".join(sorted(self._problems)), _OTHER_CLUSTER, code="cluster")
            if self._link is not None and not self._link.problem:
                await self._lot.park()
                began = clock.now()
                continue
            with clock.move_on_at(began + timeout) as scope:
                await self._lot.park()
            if scope.cancelled_caught:
                raise NoLeader(timeout, self._why())
        raise trio.ClosedResourceError("the client is closed")

    async def until_served(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call while it raises NoLeader, because another member may serve it.  Raises that at the end, too."""
        clock, timeout = self.clock, self.timeouts.replication_stall_timeout
        began = clock.now()
        while True:
            try:
                return await call()
            except NoLeader as error:
                if clock.now() - began >= timeout:
                    raise NoLeader(clock.now() - began, self._why()) from error

    def why_not_connected(self) -> str:
        """Why no member serves this client now.  Empty if one does."""
        return "" if self._link is not None and not self._link.problem else self._why()

    def _why(self) -> str:
        """Why no member serves this client.  Members with the same reason are named together."""
        members: dict[str, list[str]] = {}
        for member, problem in sorted(self._problems.items()):
            members.setdefault(problem, []).append(member)
        return "; ".join(f"{', '.join(names)}: {problem}" for problem, names in members.items()) or "no member answers"

    # ------------------------------------------------------------------------------------ the task

    async def run(self) -> None:
        """Stay connected to some member, until cancelled."""
        async with trio.open_nursery() as nursery:
            if isinstance(self._transport, TLSTransport):
                events = EventHub(CLIENT, stopwatch=self.clock.stopwatch, blocked_threshold=math.inf)
                nursery.start_soon(self._transport.credentials.keep_current, self._environment, events)
            await self._stay_connected()

    async def _stay_connected(self) -> None:
        backoff, environment = Backoff(self.timeouts), self._environment
        while True:
            places = list(dict.fromkeys([*self._config.members.items(), *self._told.items()]))
            names = {member for member, _ in places}
            self._problems = {member: problem for member, problem in self._problems.items() if member in names}
            # So that the clients use all members.
            environment.random.shuffle(places)
            for member, address in places:
                try:
                    channel = await dial(
                        self._transport,
                        address,
                        self._handshake,
                        receiver=member,
                        purpose=Purpose.CLIENT,
                        environment=environment,
                        timeouts=self.timeouts,
                        is_given=True,
                    )
                except (ChannelBroken, ProtocolError) as error:
                    self._problems[member] = error.reason
                    continue
                if problem := self._origin_problem(channel.peer_origin):
                    self._problems[member] = problem
                    await channel.drop()
                elif await self._use(channel):
                    backoff.reset()
            self._is_replaced = set(self._problems.values()) == {_OTHER_CLUSTER}
            if self._is_replaced:
                self._lot.unpark_all()
            await self.clock.sleep(backoff.next_pause())

    def _origin_problem(self, origin: str) -> str:
        if not origin:
            # It may become a member of any cluster while the connection lasts.
            return "it has not finished its first start: it waits for the other members, or to be admitted"
        return _OTHER_CLUSTER if self._bound is not None and origin != self._bound.origin else ""

    async def _use(self, channel: Channel) -> bool:
        """Use this connection until it ends.  True if the member has answered."""
        link = self._link = _Link(channel, self.clock, self.timeouts)
        self._is_replaced = False
        reason = "the client was closed"
        try:
            self._lot.unpark_all()
            await link.run(self._lot.unpark)
            reason = link.problem
        except* (ChannelBroken, ProtocolError) as group:
            # The first one is the cause of the others.
            reason = next(error.reason for error in leaves(group) if isinstance(error, ChannelBroken | ProtocolError))
        finally:
            self._link, self._bound = None, link if link.binds else self._bound
            self._problems[channel.peer] = reason
            link.end(reason)
            self._lot.unpark_all()
            await channel.drop()
        self._told = link.members or self._told
        return bool(link.members)

    def close(self) -> None:
        """There are no more connections.  All calls end."""
        self._closed = True
        self._lot.unpark_all()


# ---------------------------------------------------------------------------------------------- open_client


@asynccontextmanager
async def open_client(
    members: Mapping[str, str],
    cluster_id: str,
    machine: type[MachineT],
    *,
    tls: TLS | None = None,
    insecure: bool = False,
    timeouts: Timeouts | None = None,
    transport: Transport | None = None,
    environment: Environment | None = None,
) -> AsyncIterator[Client[MachineT]]:
    """Use a cluster from outside: ``async with open_client(members, "shop", Store) as client: ...``.

    The program is no member, and needs no data directory.  The members must permit it: set ``Config.max_clients``.

    ``members``: id → ``host:port``, as in ``Config.members``.  One that answers is enough; it tells where the others
    are.  ``machine`` is the class of the state machine: it says the types of commands, results, questions and answers.

    ``tls``: a certificate with the name ``client``.  Without it, only loopback addresses are used, unless ``insecure``
    is set.  ``timeouts``, ``transport`` and ``environment``: as for a node.

    The block begins at once; there may be no connection yet, and the first call waits for it.

    Raises ConfigurationError.  An exception of the block is raised unchanged.  Cancelled: the client is closed at once.
    """
    if not isinstance(cast("object", machine), type):
        raise ConfigurationError("", f"pass the class of the state machine, {type(machine).__name__}, not an instance")
    config = settings_of(members, cluster_id, tls, timeouts or Timeouts(), insecure=insecure)
    if transport is not None and tls is not None:
        raise ConfigurationError("tls", "belongs to the built-in transport; a transport of your own has its own TLS")
    codecs = CallCodecs.of(machine)
    workers: WorkerThreads | None = None
    if environment is None:
        refuse_simulated_time()
        workers = WorkerThreads()
        environment = real_environment(workers)
    try:
        connection = _Members(config, transport or await own_transport(config, environment), environment, codecs)
        client = Client[MachineT](connection, codecs)
        async with _beside(connection.run):
            try:
                yield client
            finally:
                try:
                    await client.end_session()
                finally:
                    connection.close()
    finally:
        if workers is not None:
            workers.close()


def settings_of(
    members: Mapping[str, str], cluster_id: str, tls: TLS | None, timeouts: Timeouts, *, insecure: bool
) -> Config:
    """The settings of a node that is no member, and never starts.  Raises ConfigurationError."""
    if not members:
        raise ConfigurationError("members", "must name a member with its address")
    return Config(
        node_id=CLIENT,
        cluster_id=cluster_id,
        members=members,
        # Without these two, a node must be one of the members.  Nobody uses them.
        join=list(members.values()),
        address=CLIENT_ADDRESS,
        data_directory="client",
        tls=tls,
        insecure=insecure,
        timeouts=timeouts,
    )


@asynccontextmanager
async def _beside(run: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run a task beside a block, until the block ends.  No exception is in a group.

    If the task fails, the block is cancelled, and this raises what a node would raise.
    """
    crash: BaseException | None = None
    body_error: BaseException | None = None
    block, beside = trio.CancelScope(), trio.CancelScope(shield=True)

    async def guarded() -> None:
        nonlocal crash
        try:
            with beside:
                await run()
        except BaseException as error:
            crash = combined_error([error])
            block.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(guarded, name="trio_raft client")
        try:
            with block:
                yield
        except BaseException as error:
            body_error = error
        beside.cancel()
    leaving = crash or body_error
    if leaving is not None:
        raise leaving
