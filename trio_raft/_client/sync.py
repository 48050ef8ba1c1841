"""A client for programs without Trio: scripts, web applications such as Django's, notebooks.

``SyncClient`` runs a ``Client`` behind the bridge (``_bridge/``).  Its thread starts with the first call in each
process.  So a client may be made, and used, while a module is imported, also in a server that forks afterwards.
"""

import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial
from types import TracebackType
from typing import Any, Generic, Never, TypeVar, cast, overload

from trio_raft._bridge.blocking import Opened, OpenOnDemand, call, wait_within, within
from trio_raft._bridge.feed import Feed, subscribed
from trio_raft._bridge.web_requests import counted_write
from trio_raft._calls.arguments import Encoded, copy_of
from trio_raft._calls.command_key import CommandKey
from trio_raft._calls.machine_types import Answers
from trio_raft._calls.misplaced import misplaced_error
from trio_raft._calls.published import Message, State
from trio_raft._calls.session import SESSION_LIFETIME
from trio_raft._client.client import Addresses, Client, open_client, take_command, take_question
from trio_raft._client.direct import DirectCaller, Fallback, Hooks
from trio_raft._client.members import COMMAND, QUERY
from trio_raft._settings.config import TLS, Timeouts
from trio_raft._values.method_calls import Command, Query
from trio_raft.abc import StateMachine

ValueT = TypeVar("ValueT")
T = TypeVar("T")
CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")
QuestionT_contra = TypeVar("QuestionT_contra", contravariant=True)
AnswerT_co = TypeVar("AnswerT_co", covariant=True)
MachineT_co = TypeVar("MachineT_co", covariant=True)


class SyncClient(Generic[MachineT_co]):
    """Use a cluster without Trio: ``with SyncClient(members, "shop", Store) as client: client.propose(command)``.

    Many threads may use one client.  Its own thread starts at the first call.  A forked process gets a connection and a
    session of its own.  Without ``with``, call ``close`` at the end.  Otherwise the end of the program does it; or,
    with a ResourceWarning, the garbage collector.

    The calls block.  Inside a Trio program, use ``open_client``; under asyncio, ``trio_raft.aio.open_client``.

    Under gevent, this client works with ``patch_all(thread=False, select=False)``, but each call blocks all greenlets
    of its thread.
    """

    def __init__(
        self,
        members: Addresses,
        cluster_id: str,
        machine: "type[MachineT_co]",
        *,
        tls: TLS | None = None,
        insecure: bool = False,
        timeouts: Timeouts | None = None,
    ) -> None:
        """Takes the arguments of ``open_client``.  They are checked by the first call, or by ``with``."""
        members, kind = copy_of(members), cast("type[StateMachine[Any, Any]]", machine)
        opening = partial(open_client, members, cluster_id, kind, tls=tls, insecure=insecure, timeouts=timeouts)
        self._client = OpenOnDemand[Client[Any]]("client", opening)
        self._direct: tuple[Opened[Client[Any]], DirectCaller] | None = None

    def __enter__(self) -> "SyncClient[MachineT_co]":
        """Start the client's thread, and return the client.  Raises ConfigurationError for wrong arguments."""
        self._client.get()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    @overload
    def propose(
        self: "SyncClient[StateMachine[Command[Any], object]]",
        command: Command[ValueT],
        *,
        key: CommandKey | None = None,
        urgent: bool = False,
        timeout: float | None = None,
    ) -> ValueT: ...
    @overload
    def propose(
        self: "SyncClient[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *,
        key: CommandKey | None = None,
        urgent: bool = False,
        timeout: float | None = None,
    ) -> ResultT: ...

    def propose(
        self: "SyncClient[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *misplaced: object,
        key: CommandKey | None = None,
        urgent: bool = False,
        timeout: float | None = None,
    ) -> ResultT:
        """Replicate a command, and return the state machine's result for it.  It is applied exactly once.

        With a ``key``, you may repeat the call after a timeout or a restart: see ``CommandKey``.

        An ``urgent`` command, such as the renewal of a lease, overtakes this client's calls that are not sent yet.

        Set a ``timeout``, in seconds: without one, this may wait for an hour if the whole cluster fails at that moment.

        Raises the errors of ``Client.propose``, and those of every call: ConfigurationError; RuntimeError inside a Trio
        program, and under gevent; ``trio.ClosedResourceError``; and TimeoutError after ``timeout`` seconds.  After
        that, unless it is also a NoLeader, and after Ctrl-C, the command may still be applied, once.
        """
        if misplaced:
            raise misplaced_error("propose", command)
        client, direct = self._open()
        taken = take_command(client, command)
        with counted_write():
            if key is not None or urgent:
                result = self._call(lambda client: client.propose(taken, key=key, urgent=urgent), timeout)
                return cast("ResultT", result)
            if direct.is_open_to(timeout) and (data := client._encoder.if_quick(taken)) is not None:  # noqa: SLF001
                result = direct.attempt(COMMAND, data, timeout)
                if result is not Fallback.USUAL:
                    return cast("ResultT", result)
            return cast("ResultT", direct.usual(timeout, lambda: client.propose(taken)))

    def new_key(self, *, lifetime: int = SESSION_LIFETIME, timeout: float | None = None) -> CommandKey:
        """Return a key for a command that must be applied once even if this program restarts: see ``CommandKey``.

        The key and its successors expire when none of them is used for ``lifetime`` seconds.  They outlive this client.

        Raises the errors of ``Client.new_key``, and those of every call: see ``propose``.
        """
        return self._call(lambda client: client.new_key(lifetime=lifetime), timeout)

    def release_key(self, key: CommandKey, *, timeout: float | None = None) -> None:
        """Let the cluster forget this key, and all others from the same ``new_key``, as ``Session.release_key`` does.

        Raises the errors of ``Client.release_key``, and those of every call: see ``propose``.
        """
        with counted_write():
            self._call(lambda client: client.release_key(key), timeout)

    @overload
    def query(
        self: "SyncClient[Answers[Query[Any], Never]]", question: Query[ValueT], *, timeout: float | None = None
    ) -> ValueT: ...
    @overload
    def query(
        self: "SyncClient[Answers[QuestionT_contra, AnswerT_co]]",
        question: QuestionT_contra,
        *,
        timeout: float | None = None,
    ) -> AnswerT_co: ...

    def query(
        self: "SyncClient[Any]",
        question: Any,
        *misplaced: object,
        timeout: float | None = None,
    ) -> Any:
        """Return the answer of the state machine's ``query``.  It includes every write that completed before this call.

        Raises the errors of ``Client.query``, and those of every call: see ``propose``.
        """
        if misplaced:
            raise misplaced_error("query", question)
        client, direct = self._open()
        taken = take_question(client, question)
        if direct.is_open_to(timeout):
            data = taken.data if isinstance(taken, Encoded) else client._codecs.questions.encode(taken)  # noqa: SLF001
            answer = direct.attempt(QUERY, data, timeout)
            if answer is not Fallback.USUAL:
                return answer
        return direct.usual(timeout, lambda: client.query(taken))

    def subscribe(
        self: "SyncClient[Answers[Query[Any], Never]]",
        question: Query[ValueT],
        /,
        *topics: str,
        timeout: float | None = None,
    ) -> AbstractContextManager[Feed[State[ValueT] | Message]]:
        """Get a query's answer, and then each message on the topics: ``with client.subscribe(...) as updates``.

        Raises the errors of ``Client.subscribe``, and those of every call: see ``propose``.

        ``timeout`` is for the beginning of the block, which reads the first state, and then for each item.  You may go
        on after it, and after Ctrl-C.  With 0, the beginning may take 3 s, and you get only items that have arrived.
        """
        caller = _SubscriberCaller(self._client)
        subscribe = partial(caller.client.subscribe, take_question(caller.client, question), *topics)
        return subscribed(caller, subscribe, timeout)

    def close(self) -> None:
        """End the client's thread, within a second or two.  Calls of other threads end.  Closing twice does no harm."""
        self._client.close()

    def _open(self) -> tuple[Client[Any], DirectCaller]:
        opened = self._client.get()
        known = self._direct
        if known is None or known[0] is not opened:
            known = opened, DirectCaller(opened.value, opened.bridge, Hooks())
            self._direct = known
        return opened.value, known[1]

    def _call(self, function: Callable[[Client[Any]], Awaitable[T]], timeout: float | None) -> T:
        opened = self._client.get()
        client = opened.value
        why = client._members.why_late  # noqa: SLF001
        return call(opened.bridge, within, timeout, why, lambda: function(client))


class _SubscriberCaller:
    """Makes the calls of one subscription, which stays with the process that has made it."""

    def __init__(self, on_demand: OpenOnDemand[Client[Any]]) -> None:
        self._on_demand = on_demand  # Kept, or the garbage collector would close the client.
        self._process = os.getpid()
        opened = on_demand.get()
        self.bridge = opened.bridge
        self.client = opened.value

    def ask(self, timeout: float | None, function: Callable[[], Awaitable[T]]) -> T:
        return self._call(partial(within, timeout, lambda: self.client.why_not_connected, function, may_write=False))

    def wait(self, timeout: float | None, function: Callable[[], Awaitable[T]], is_ready: Callable[[], object]) -> T:
        return self._call(partial(wait_within, timeout, function, is_ready))

    def soon(self, function: Callable[[], object]) -> None:
        if os.getpid() == self._process:
            self.bridge.soon(function)

    def _call(self, function: Callable[[], Awaitable[T]]) -> T:
        if os.getpid() != self._process:
            raise RuntimeError(f"this subscription stays with process {self._process}. Subscribe after the fork")
        return call(self.bridge, function)
