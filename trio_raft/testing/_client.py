"""A client of a simulated cluster.  It behaves like a careful client on a real network.

It sends a command to the leader, or to any member, which forwards it.  It tries another node only while no node has
accepted the command.  After that it waits for the result.  If the leadership ends first, the outcome is unknown: the
caller gets an error, and the operation stays open in the history.  Sending the command again could apply it twice.

House rule: an operation is complete in the history only if the answer reached the client.  A node that is paused or
loses power before it answers has not answered.
"""

from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Never, TypeVar, cast, overload

import attrs
import trio

from trio_raft._calls.machine_types import Answers, QueryRead
from trio_raft._calls.method_results import for_caller
from trio_raft._calls.misplaced import misplaced_error
from trio_raft._calls.session import Session
from trio_raft._calls.tickets import Ticket
from trio_raft._errors import (
    IncarnationRefused,
    NoLeader,
    NotLeader,
    OutcomeUnknown,
    ProposalDropped,
    Rejected,
    SessionExpired,
    StorageFull,
    error_text,
)
from trio_raft._node import Node
from trio_raft._runtime.environment import Clock
from trio_raft._server.requests.forwarding import submit as submit_when_possible
from trio_raft._types.entry import EntryKind
from trio_raft._values.method_calls import Command, Query
from trio_raft.abc import StateMachine
from trio_raft.testing._linearizability.history import Call, History
from trio_raft.testing._world.determinism import divide
from trio_raft.testing._world.errors import Unanswered
from trio_raft.testing._world.member import Life, SimulatedMember
from trio_raft.testing._world.settings import ClusterSettings

CommandT = TypeVar("CommandT")
QuestionT = TypeVar("QuestionT")
AnswerT = TypeVar("AnswerT")
ResultT = TypeVar("ResultT")
MachineT_co = TypeVar("MachineT_co", bound=StateMachine[Any, Any], covariant=True)
ValueT = TypeVar("ValueT")

CALL_SECONDS = 30.0
"""How long a call waits for an answer by default, in virtual seconds."""

PAUSE_SECONDS = 0.05
"""Pause before the next attempt if no leader is known, in virtual seconds."""

NOT_TAKEN = (NotLeader, NoLeader, StorageFull, ProposalDropped, IncarnationRefused, trio.ClosedResourceError)
"""Errors of ``submit`` and ``read`` after which the command has certainly not taken effect."""


@attrs.define(eq=False)
class _CallProgress:
    """What happened to one call so far, for the error message if it gets no answer."""

    sent: bool = False
    last_answer: str = "none"


@attrs.frozen(eq=False)
class _Answer:
    """The pending reply to one attempt at sending a session's command.  The reply may get lost."""

    ticket: Ticket[Any]
    deliver: Callable[[], Awaitable[bool]]
    clock: Clock
    patience: float
    """How many seconds the client waits for the reply before it sends the command again."""

    @property
    def index(self) -> int:
        return self.ticket.index

    @property
    def term(self) -> int:
        return self.ticket.term

    async def wait_alone(self) -> object:
        """Wait for the command's result.

        Raises as ``Ticket.wait`` does, except that ``NOT_TAKEN`` errors become ProposalDropped.  Raises OutcomeUnknown
        if the reply is lost or times out.
        """
        with self.clock.move_on_after(self.patience):
            try:
                result = await self.ticket.wait()
            except (Rejected, SessionExpired):
                if await self.deliver():
                    raise
            except NOT_TAKEN as error:
                # The member has found no leader that took the command.  The client may ask another member.
                raise ProposalDropped(error_text(error)) from error
            else:
                if await self.deliver():
                    return result
        raise OutcomeUnknown("no answer arrived")


class Client(Generic[MachineT_co]):
    """A simulated client that records its calls in the cluster's history.

    Create one with ``Cluster.client``, and make one call at a time.
    """

    def __init__(
        self,
        name: str,
        members: Mapping[str, SimulatedMember[MachineT_co]],
        *,
        clock: Clock,
        history: History,
        acknowledged: Callable[[Ticket[Any]], object],
        settings: ClusterSettings,
        encode: Callable[[Any], bytes],
        any_member: bool = False,
        session_lifetime: int = 0,
    ) -> None:
        self.name = name
        self._members = members
        self._clock = clock
        self._history = history
        self._acknowledged = acknowledged
        self._latency = settings.client
        # How long one node may take to say whether it leads.
        self._node_timeout = settings.timeouts.election_timeout
        self._random = divide(settings.seed, "client", name)
        self._any_member = any_member
        self._hint: str | None = None
        self._next = 0
        self._progress = _CallProgress()
        """The progress of the current call; only used in a session."""
        self._answer: _Answer | None = None
        """The answer to the last call; only used in a session."""
        self._session: Session[Any, Any] | None = None
        if session_lifetime:
            self._session = Session(
                lambda _data, _kind: None,
                self._submit_in_session,
                encode,
                clock,
                lifetime=session_lifetime,
                pause=PAUSE_SECONDS,
                cluster_id="",  # Only a CommandKey needs it.
            )

    @overload
    async def propose(
        self: "Client[StateMachine[Command[Any], object]]",
        command: Command[ValueT],
        *,
        key: Hashable = None,
        action: Hashable = None,
        within: float = ...,
    ) -> ValueT: ...
    @overload
    async def propose(
        self: "Client[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *,
        key: Hashable = None,
        action: Hashable = None,
        within: float = ...,
    ) -> ResultT: ...

    async def propose(
        self: "Client[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *misplaced: object,
        key: Hashable = None,
        action: Hashable = None,
        within: float = CALL_SECONDS,
    ) -> ResultT:
        """Submit a command on any member, and return the state machine's result.

        The history records it as ``action`` on ``key``.  Without ``action`` it records the command itself, if the
        command is hashable.

        Raises ``Rejected`` if the state machine refused the command; TypeError or ValueError if it cannot be encoded;
        OutcomeUnknown if the outcome is unknown; Unanswered after ``within`` virtual seconds without an answer (its
        ``sent`` says whether the outcome is unknown).  Cancelled: the outcome is unknown.
        """
        if misplaced:
            raise misplaced_error("propose", command)
        call = self._begin(key, action if action is not None else command)
        if self._session is not None:
            return cast("ResultT", await self._propose_in_session(self._session, command, call, within=within))
        progress = _CallProgress()
        with self._clock.move_on_after(within):
            while not progress.sent:
                member, life, ticket = await self._submit(command, progress, call)
                try:
                    result: ResultT = await ticket.wait()
                except Rejected as rejection:
                    if await self._deliver_answer(member, life, progress):
                        self._complete(call, ticket, rejection)
                        raise
                except OutcomeUnknown:
                    self._hint = None
                    raise
                except NOT_TAKEN as error:
                    # The member has found no leader that took the command.
                    progress.sent, progress.last_answer = False, f"{member.id}: {error_text(error)}"
                else:
                    if await self._deliver_answer(member, life, progress):
                        self._complete(call, ticket, result)
                        return result
        self._hint = None
        if call is not None and not progress.sent:
            call.fail()
        raise Unanswered(self.name, repr(command), seconds=within, sent=progress.sent, last_answer=progress.last_answer)

    async def read(
        self,
        function: Callable[[MachineT_co], ValueT],
        *,
        key: Hashable = None,
        action: Hashable = None,
        within: float = CALL_SECONDS,
    ) -> ValueT:
        """Return ``function(machine)`` for the state machine of any member: a linearizable read.

        The history records it only if ``action`` is given.

        Raises what the function raises; Unanswered after ``within`` virtual seconds.  Cancelled: no effect.
        """
        call = self._begin(key, action)
        progress = _CallProgress()

        async def ask(node: Node[MachineT_co]) -> ValueT:
            return await node.read(function)

        try:
            with self._clock.move_on_after(within):
                while True:
                    member, life, value = await self._ask(ask, progress)
                    if await self._deliver_answer(member, life, progress):
                        if call is not None:
                            call.complete(value)
                            call = None
                        return value
        finally:
            if call is not None:
                call.fail()
        raise Unanswered(self.name, "a read", seconds=within, sent=False, last_answer=progress.last_answer)

    @overload
    async def query(
        self: "Client[Answers[Query[Any], Never]]",  # type: ignore[type-var]
        question: Query[ValueT],
        *,
        key: Hashable = None,
        action: Hashable = None,
        within: float = ...,
    ) -> ValueT: ...
    @overload
    async def query(
        self: "Client[Answers[QuestionT, AnswerT]]",  # type: ignore[type-var]
        question: QuestionT,
        *,
        key: Hashable = None,
        action: Hashable = None,
        within: float = ...,
    ) -> AnswerT: ...

    async def query(
        self: "Client[Any]",
        question: Any,
        *misplaced: object,
        key: Hashable = None,
        action: Hashable = None,
        within: float = CALL_SECONDS,
    ) -> Any:
        """Return the state machine's answer to a query.  The options and errors are those of ``read``."""
        if misplaced:
            raise misplaced_error("query", question)
        return await self.read(_QueryReadForCaller(question), key=key, action=action, within=within)

    # ------------------------------------------------------------------------------------ sessions

    async def _propose_in_session(
        self, session: Session[Any, Any], command: object, call: Call | None, *, within: float
    ) -> object:
        """Propose a command in ``session``, retrying until its outcome is known, and return its result.

        The outcome stays unknown only if the session expired, or after ``within`` seconds.
        """
        self._progress = progress = _CallProgress()
        with self._clock.move_on_after(within):
            # Without an answer, ``open`` gives up after the session's lifetime, so it is retried here.
            while not session.is_open:
                with suppress(OutcomeUnknown, ProposalDropped):
                    await session.open()
            while True:
                progress.sent = False
                try:
                    result = await session.propose(command)
                except ProposalDropped:
                    continue  # The session had expired, and no new one was opened in time.
                except Rejected as rejection:
                    self._complete(call, self._ticket(), rejection)
                    raise
                self._complete(call, self._ticket(), result)
                return result
        if call is not None and not progress.sent:
            call.fail()
        raise Unanswered(self.name, repr(command), seconds=within, sent=progress.sent, last_answer=progress.last_answer)

    async def _submit_in_session(self, data: bytes, kind: EntryKind) -> Ticket[Any]:
        """Make one attempt at sending a command.  Returns an ``_Answer``, which ``Session`` uses like a ticket."""
        progress = self._progress

        async def submit(node: Node[MachineT_co]) -> Ticket[Any]:
            ticket = await submit_when_possible(node._server, data, kind)  # noqa: SLF001  # with a session of its own
            progress.sent = True
            return ticket

        member, life, ticket = await self._ask(submit, progress)
        patience = self._node_timeout * self._random.choice((0.5, 2.0, 10.0))
        self._answer = _Answer(ticket, partial(self._deliver_answer, member, life, progress), self._clock, patience)
        return cast("Ticket[Any]", self._answer)

    def _ticket(self) -> Ticket[Any]:
        if self._answer is None:
            raise AssertionError("no command was sent")
        return self._answer.ticket

    # ------------------------------------------------------------------------------------ internal

    async def _submit(
        self, command: object, progress: _CallProgress, call: Call | None
    ) -> tuple[SimulatedMember[MachineT_co], Life[MachineT_co], Ticket[Any]]:
        """Find a node that accepts the command."""

        async def submit(node: Node[MachineT_co]) -> Ticket[Any]:
            ticket = await node.submit(command)
            progress.sent = True
            return ticket

        try:
            return await self._ask(submit, progress)
        except (TypeError, ValueError):
            if call is not None:
                call.fail()
            raise

    async def _ask(
        self, question: Callable[[Node[MachineT_co]], Awaitable[ValueT]], progress: _CallProgress
    ) -> tuple[SimulatedMember[MachineT_co], Life[MachineT_co], ValueT]:
        """Call ``question`` on one node after another until a node accepts the request."""
        while True:
            await self._wait_latency()
            member = self._choose()
            life = member.life
            self._hint = None
            if life is None or life.node is None:
                progress.last_answer = f"{member.id} is down"
            else:
                progress.last_answer = f"{member.id} did not answer within {self._node_timeout:g} s"
                try:
                    with self._clock.move_on_after(self._node_timeout):
                        if await member.wait_resumed(life):
                            self._check_leads(life.node)
                            answer = await question(life.node)
                            self._hint = member.id
                            return member, life, answer
                except NOT_TAKEN as error:
                    progress.last_answer = f"{member.id}: {error_text(error)}"
                    self._hint = error.leader_id if isinstance(error, NotLeader) else None
            if self._hint is None:
                await self._clock.sleep(PAUSE_SECONDS)

    def _check_leads(self, node: Node[MachineT_co]) -> None:
        if not self._any_member and node.leader not in (None, node.node_id):
            raise NotLeader(node.node_id, node.leader, node.leader_address)

    def _choose(self) -> SimulatedMember[MachineT_co]:
        """Pick the member to ask: a random one if ``any_member`` is set, else the presumed leader, else the next."""
        ids = list(self._members)
        if self._any_member:
            return self._members[self._random.choice(ids)]
        if self._hint is None:
            self._hint = ids[self._next % len(ids)]
            self._next += 1
        return self._members[self._hint]

    async def _wait_latency(self) -> None:
        await self._clock.sleep(self._latency.draw(self._random))

    async def _deliver_answer(
        self, member: SimulatedMember[MachineT_co], life: Life[MachineT_co], progress: _CallProgress
    ) -> bool:
        """Carry the answer back to the client.  Returns whether it arrives."""
        if not await member.wait_resumed(life):
            progress.last_answer = f"{member.id} went down before it could answer"
            return False
        await self._wait_latency()
        return True

    def _begin(self, key: Hashable, action: object) -> Call | None:
        if action is None or not _hashable(action):
            return None
        return self._history.begin(self.name, key, action)

    def _complete(self, call: Call | None, ticket: Ticket[Any], result: object) -> None:
        self._acknowledged(ticket)
        if call is not None:
            call.complete(result)


def _hashable(value: object) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


class _QueryReadForCaller(QueryRead):
    """A read function that runs a query and decodes its answer, so that the history records the decoded value."""

    def __call__(self, machine: Any) -> Any:
        return for_caller(super().__call__(machine))
