"""Clients and sessions for asyncio."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, Generic, Never, TypeVar, cast, overload

from trio_raft._bridge.from_asyncio import Portal, in_own_thread
from trio_raft._bridge.web_requests import blame_arguments
from trio_raft._calls import session as on_trio
from trio_raft._calls.arguments import copy_of
from trio_raft._calls.command_key import CommandKey
from trio_raft._calls.machine_types import Answers
from trio_raft._calls.misplaced import misplaced_error
from trio_raft._calls.published import Message, State
from trio_raft._calls.session import SESSION_LIFETIME
from trio_raft._client import client as trio_client
from trio_raft._client.client import Addresses, take_command, take_question
from trio_raft._errors import MethodFailed
from trio_raft._settings.config import TLS, Timeouts
from trio_raft._values.method_calls import Command, Query
from trio_raft.abc import StateMachine
from trio_raft.aio._feeds import Feed, subscribed

GivenT = TypeVar("GivenT")
ValueT = TypeVar("ValueT")
CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")
QuestionT = TypeVar("QuestionT")
AnswerT = TypeVar("AnswerT")
MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])
MachineT_co = TypeVar("MachineT_co", covariant=True)


class _Keys:
    """The methods for idempotency keys (``CommandKey``), which ``Client`` and ``Session`` share."""

    def __init__(
        self, portal: Portal, inner: on_trio.Session[Any, Any] | trio_client.Client[Any], take: Callable[[Any], Any]
    ) -> None:
        """``take`` captures a command's current value before the command goes to Trio's thread."""
        self._portal = portal
        self._take = take
        self._inner: Any = inner

    async def new_key(self, *, lifetime: int = SESSION_LIFETIME) -> CommandKey:
        """Return an idempotency key for a command that may be repeated: see ``trio_raft.Session.new_key``."""
        return cast("CommandKey", await self._portal.call(partial(self._inner.new_key, lifetime=lifetime)))

    async def release_key(self, key: CommandKey) -> None:
        """Let the cluster forget an idempotency key: see ``trio_raft.Session.release_key``."""
        await self._portal.write(self._inner.release_key, key)


class Session(_Keys, Generic[CommandT, ResultT]):
    """Proposes commands so that each is applied exactly once.  Created by ``Node.session``; tasks may share it."""

    # ``trio_raft.Session`` says why the second overload has type variables of its own.
    @overload
    async def propose(
        self: "Session[Command[Any], object]", command: Command[ValueT], *, key: CommandKey | None = None
    ) -> ValueT: ...
    @overload
    async def propose(self: "Session[GivenT, ValueT]", command: GivenT, *, key: CommandKey | None = None) -> ValueT: ...

    async def propose(self, command: Any, *misplaced: object, key: CommandKey | None = None) -> Any:
        """Replicate a command exactly once, and return its result: see ``trio_raft.Session.propose``."""
        if misplaced:
            raise misplaced_error("propose", command)
        try:
            return await self._portal.write(partial(self._inner.propose, key=key), self._take(command))
        except MethodFailed as error:
            blame_arguments(error, command)
            raise


class Client(_Keys, Generic[MachineT_co]):
    """A connection to a cluster from a program outside it.  Created by ``open_client``.  Many tasks may use it."""

    @overload
    async def propose(
        self: "Client[StateMachine[Command[Any], object]]",
        command: Command[ValueT],
        *,
        key: CommandKey | None = None,
        urgent: bool = False,
    ) -> ValueT: ...
    @overload
    async def propose(
        self: "Client[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *,
        key: CommandKey | None = None,
        urgent: bool = False,
    ) -> ResultT: ...

    async def propose(
        self: "Client[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *misplaced: object,
        key: CommandKey | None = None,
        urgent: bool = False,
    ) -> ResultT:
        """Replicate a command exactly once, and return its result: see ``trio_raft.Client.propose``."""
        if misplaced:
            raise misplaced_error("propose", command)
        propose = (
            self._inner.propose if key is None and not urgent else partial(self._inner.propose, key=key, urgent=urgent)
        )
        try:
            return cast("ResultT", await self._portal.write(propose, self._take(command)))
        except MethodFailed as error:
            blame_arguments(error, command)
            raise

    @overload
    async def query(self: "Client[Answers[Query[Any], Never]]", question: Query[ValueT]) -> ValueT: ...
    @overload
    async def query(self: "Client[Answers[QuestionT, AnswerT]]", question: QuestionT) -> AnswerT: ...

    async def query(self: "Client[Any]", question: Any, *misplaced: object) -> Any:
        """Return the state machine's answer to a query: see ``trio_raft.Client.query``."""
        if misplaced:
            raise misplaced_error("query", question)
        try:
            return await self._portal.call(self._inner.query, take_question(self._inner, question))
        except MethodFailed as error:
            blame_arguments(error, question)
            raise

    def subscribe(
        self: "Client[Answers[Query[Any], Never]]", question: Query[ValueT], /, *topics: str
    ) -> AbstractAsyncContextManager[Feed[State[ValueT] | Message]]:
        """Get a query's answer, and then each message on the topics: see ``trio_raft.Client.subscribe``."""
        return subscribed(self._portal, partial(self._inner.subscribe, take_question(self._inner, question), *topics))

    @property
    def why_not_connected(self) -> str:
        """Why no member serves this client now; empty if one does."""
        return self._portal.call_now(lambda: str(self._inner.why_not_connected))


@asynccontextmanager
async def open_client(
    members: Addresses,
    cluster_id: str,
    machine: type[MachineT],
    *,
    tls: TLS | None = None,
    insecure: bool = False,
    timeouts: Timeouts | None = None,
) -> AsyncIterator[Client[MachineT]]:
    """Connect to a cluster as a client: see ``trio_raft.open_client``.  Raises RuntimeError under gevent."""
    opening = partial(
        trio_client.open_client, copy_of(members), cluster_id, machine, tls=tls, insecure=insecure, timeouts=timeouts
    )
    async with in_own_thread(opening) as (portal, client):
        yield Client(portal, client, partial(take_command, client))
