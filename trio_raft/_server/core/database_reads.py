"""Reads of a database (``DatabaseHooks``).  They run in threads of their own, beside the commands and each other.

A query may raise ``NotYet`` for a state that a command has changed since.  Its notification then found no waiter.  So
if commands were applied meanwhile, the query runs once more, and this time a waiter listens for its topics (Q6).

House rule: a read whose caller is gone is interrupted.  It counts for ``Worker.QUERY`` until its thread returns.
"""

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio

from trio_raft._calls.database_hooks import DatabaseHooks
from trio_raft._errors import DESCRIPTOR_ADVICE, NotYet
from trio_raft._rules.state import State
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.core.log_time import LogClock
from trio_raft._server.core.waiters import Waiter, Waiters
from trio_raft._types.entry import seconds_of

T = TypeVar("T")

DESCRIPTOR_PAUSES = (0.05, 0.1, 0.25, 0.5, 1.0, 1.0, 1.0, 1.0)
"""Seconds between the attempts of a read that lacks file descriptors.  After the last, its caller gets the OSError."""

_CLOSED = "the node was closed before the database answered"


class DatabaseReads:
    """Of one server."""

    def __init__(
        self,
        database: DatabaseHooks,
        state: State,
        waiters: Waiters,
        log_clock: LogClock,
        environment: Environment,
        wait_for_tables: Callable[[], Awaitable[None]],
    ) -> None:
        self._database = database
        self._state = state
        self._waiters = waiters
        self._log_clock = log_clock
        self._environment = environment
        self._wait_for_tables = wait_for_tables
        self._is_closed = False
        self._callers: dict[trio.CancelScope, None] = {}
        waiters.keeps_every_topic = True

    async def call(self, function: Callable[[Any], T]) -> T:
        """Call the function with a read-only machine, which has at least the state of ``last_applied``.

        Raises what the function raises.  After NotYet, a waiter that is added in the same step misses no notification.
        Raises ``trio.ClosedResourceError`` when the node is closed, also if the function hangs.

        Cancelled: the function is interrupted, but may still run.
        """
        await self._wait_for_tables()
        state, waiters = self._state, self._waiters
        listener = Waiter((), _ignore)
        try:
            while True:
                applied = state.last_applied
                try:
                    return await self._call_patiently(function)
                except NotYet as wait:
                    if state.last_applied == applied or waiters.is_quiet(listener, wait.topics):
                        raise
                    waiters.remove(listener)
                    listener = Waiter(wait.topics, _ignore)
                    waiters.add(listener)
        finally:
            waiters.remove(listener)

    async def _call_patiently(self, function: Callable[[Any], T]) -> T:
        """A new connection and a large sort need file descriptors."""
        for pause in DESCRIPTOR_PAUSES:
            try:
                return await self._call_once(function)
            except OSError as error:
                if error.errno not in DESCRIPTOR_ADVICE:
                    raise
            await self._environment.clock.sleep(pause)
        return await self._call_once(function)

    async def _call_once(self, function: Callable[[Any], T]) -> T:
        if self._is_closed:
            raise trio.ClosedResourceError(_CLOSED)
        read = self._database._raft_read(self._log_time())  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        scope = trio.CancelScope()
        self._callers[scope] = None
        with scope:
            try:
                return await self._environment.run_blocking(Worker.QUERY, read.run, function)
            except (trio.Cancelled, KeyboardInterrupt):
                read.interrupt()
                raise
            finally:
                del self._callers[scope]
        raise trio.ClosedResourceError(_CLOSED)

    def is_blank(self) -> bool:
        """Has the database never had a table of the program?"""
        return self._database._raft_is_blank()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]

    def _log_time(self) -> float:
        """In seconds since 1970.  A follower's estimate may be behind the entries that it has applied."""
        estimate = sum(self._log_clock.last_known()) or self._environment.clock.wall_time()
        return max(estimate, seconds_of(self._log_clock.newest))

    def close(self) -> None:
        """The node is closed: end all reads."""
        self._is_closed = True
        for scope in self._callers:
            scope.cancel()


def _ignore(_problem: Exception | None) -> None:
    """Nobody waits for a listener.  It is enough that it no longer is a waiter."""
