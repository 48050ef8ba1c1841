"""Tickets and sessions for plain Python."""

import weakref
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Generic, Self, TypeVar, overload

import trio

import trio_raft
from trio_raft._bridge.blocking import call, timed_out
from trio_raft._bridge.thread import Block
from trio_raft._calls.command_key import CommandKey
from trio_raft._calls.misplaced import misplaced_error
from trio_raft._calls.session import SESSION_LIFETIME
from trio_raft._errors import TimedOutUnsent
from trio_raft._values.method_calls import Command
from trio_raft.store._client.values import Duration
from trio_raft.sync._caller import Caller, in_doubt

GivenT = TypeVar("GivenT")
ValueT = TypeVar("ValueT")
T = TypeVar("T")
CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")


class Ticket(Generic[ResultT]):
    """The future result of one command: see ``trio_raft.Ticket``."""

    def __init__(self, caller: Caller, inner: trio_raft.Ticket[ResultT]) -> None:
        self._caller = caller
        self._inner = inner

    @property
    def index(self) -> trio_raft.LogIndex:
        """Log index of the command.  Before the outcome it may be 0, or raise RuntimeError on a database's leader."""
        return self._inner.index

    @property
    def settled(self) -> bool:
        """Is the command's outcome known?"""
        return self._inner.settled

    def wait(self, *, timeout: Duration | None = None) -> ResultT:
        """Wait until the command is applied on this node, and return its result: see ``trio_raft.Ticket.wait``.

        After a timeout, you may wait again.
        """
        if not self._inner.settled:
            # The end of the node settles every ticket, and only the ticket says what became of the command.
            with suppress(trio.ClosedResourceError):
                return self._wait(timeout)
        if not self._inner.settled:
            raise trio_raft.OutcomeUnknown("the node ended") from self._caller.failure
        return self._inner.outcome()

    def _wait(self, timeout: Duration | None) -> ResultT:
        try:
            return self._caller.write(timeout, partial(in_doubt, self._inner.wait))
        except TimedOutUnsent as error:  # The node hangs, so this wait has not begun.  But the command was sent.
            raise timed_out(error.waited, error.why, may_write=True) from None


class Session(Generic[CommandT, ResultT]):
    """Proposes commands so that each is applied exactly once.  Created by ``Node.session``; threads may share it.

    It ends with its ``with`` block, with ``close``, with its node, or when nothing refers to it any more.
    """

    def __init__(
        self,
        caller: Caller,
        open_one: Callable[[], AbstractAsyncContextManager[trio_raft.Session[CommandT, ResultT]]],
        take: Callable[[Any], Any],
    ) -> None:
        """``take`` captures a command's current value before the command goes to the node's thread."""
        self._caller = caller
        self._take = take
        self._is_closed = False
        self._block = Block(caller.bridge, open_one, interrupt=bool)
        weakref.finalize(self, _end_forgotten, caller, self._block).atexit = False
        caller.begin(self._block.enter)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    # ``trio_raft.Session`` says why the second overload has type variables of its own.
    @overload
    def propose(
        self: "Session[Command[Any], object]",
        command: Command[ValueT],
        *,
        key: CommandKey | None = None,
        timeout: Duration | None = None,
    ) -> ValueT: ...
    @overload
    def propose(
        self: "Session[GivenT, ValueT]",
        command: GivenT,
        *,
        key: CommandKey | None = None,
        timeout: Duration | None = None,
    ) -> ValueT: ...

    def propose(
        self, command: Any, *misplaced: object, key: CommandKey | None = None, timeout: Duration | None = None
    ) -> Any:
        """Replicate a command exactly once, and return its result: see ``trio_raft.Session.propose``.

        After a TimeoutError that is not also a NoLeader, the command may still be applied, once.
        """
        if misplaced:
            raise misplaced_error("propose", command)
        taken = self._take(command)
        return self._ask(timeout, lambda session: session.propose(taken, key=key))

    def new_key(self, *, lifetime: int = SESSION_LIFETIME, timeout: Duration | None = None) -> CommandKey:
        """Return an idempotency key for a command that may be repeated: see ``trio_raft.Session.new_key``."""
        return self._ask(timeout, lambda session: session.new_key(lifetime=lifetime))

    def release_key(self, key: CommandKey, *, timeout: Duration | None = None) -> None:
        """Let the cluster forget an idempotency key: see ``trio_raft.Session.release_key``."""
        self._ask(timeout, lambda session: session.release_key(key))

    def close(self) -> None:
        """Let the cluster forget the session.  Keys from ``new_key`` stay valid.  Closing twice does no harm."""
        if not self._caller.is_forked:
            self._caller.refuse_own_thread()
            self._is_closed = True
            bridge = self._caller.bridge
            try:
                call(bridge, self._block.leave, patience=bridge.pinger.timeouts.for_close)
            except (trio.ClosedResourceError, TimeoutError):
                bridge.soon(self._block.cancel)

    def _ask(self, timeout: Duration | None, function: Callable[[trio_raft.Session[Any, Any]], Awaitable[T]]) -> T:
        async def ask() -> T:
            return await function(await self._block.wait_entered())

        if self._is_closed:
            raise trio.ClosedResourceError("the session is closed")
        return self._caller.write(timeout, ask)


def _end_forgotten(caller: Caller, block: Block[Any]) -> None:
    with suppress(trio.ClosedResourceError):
        caller.soon(block.cancel)
