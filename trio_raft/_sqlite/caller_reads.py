"""Reads of a database in the caller's plain thread (``_server/reads/in_caller.py``).

They need no lock of the node: a connection shows only committed states, and the state only moves forward.  So a state
that is pinned after the checks is at least as current as they have found it.

Ctrl-C may leave a connection in any condition.  So the main thread has one of its own, which is closed then.
"""

import sqlite3
import threading
from collections.abc import Callable
from typing import Any, TypeVar, cast

import trio

from trio_raft._errors import DESCRIPTOR_ADVICE
from trio_raft._runtime.environment import TrioClock, thread_seconds
from trio_raft._runtime.threads import WorkerThreads
from trio_raft._server.core.server import Server
from trio_raft._server.reads.in_caller import CallerReads, UsualWay, release_if_owned
from trio_raft._sqlite.connection import code_of
from trio_raft._sqlite.readers import Pin, QueryRun, Readers
from trio_raft._sqlite.reads import CLOSED, may_precede_first_switch

T = TypeVar("T")

SHORT_SECONDS = 0.00025
"""Of CPU time.  Shorter reads take turns, because side by side they only take the GIL from each other and the node."""

TURN_SECONDS = 0.003
"""A read waits for its turn so long at most, and not for one that has lasted so long."""


class DatabaseCallerReads(CallerReads):
    def __init__(
        self, server: Server, readers: Readers, log_time: Callable[[], float], view: Callable[[Pin], object]
    ) -> None:
        """``view`` makes the read-only machine."""
        super().__init__(server)
        self._places = cast("WorkerThreads", server.environment.run_blocking).query_places
        self._readers = readers
        self._main_readers = readers.for_main_thread()
        self._log_time = log_time
        self._view = view
        self._runs: dict[int, QueryRun] = {}
        """By thread."""
        self._turn = threading.RLock()
        self._turn_began = 0.0
        self._are_short = True

    def close(self) -> None:
        """The server is closed: interrupt the SQL of all reads."""
        for run in list(self._runs.values()):
            run.interrupt()

    def _call(self, function: Callable[[Any], T], consistency: str, thread: int, *, is_main: bool) -> T:
        self._take_turn()
        if not self._places.take(thread) or may_precede_first_switch(self._server):
            raise UsualWay
        run = QueryRun(self._main_readers if is_main else self._readers, self._log_time(), self._view)
        self._runs[thread] = run  # Before the checks, so that they or ``close`` notice the other.
        self._require_readable(consistency)
        try:
            return run.run(function) if len(self.threads) == 1 else self._run_timed(run, function)
        except Exception as error:
            if self._server.closed:
                raise trio.ClosedResourceError(CLOSED) from None
            if isinstance(error, OSError) and error.errno in DESCRIPTOR_ADVICE:
                raise UsualWay from None
            if is_main and isinstance(error, OSError) and code_of(error.__cause__ or error) == sqlite3.SQLITE_INTERRUPT:
                raise KeyboardInterrupt from None  # It came in the progress handler, where Python drops it.
            raise

    def _take_turn(self) -> None:
        """Only for speed, so the read goes on also without it."""
        has_turn = self._turn.acquire(blocking=False)
        if not has_turn and self._are_short and TrioClock.stopwatch() - self._turn_began < TURN_SECONDS:
            has_turn = self._turn.acquire(timeout=TURN_SECONDS)
        if has_turn:
            self._turn_began = TrioClock.stopwatch()

    def _run_timed(self, run: QueryRun, function: Callable[[Any], T]) -> T:
        began = thread_seconds()
        value = run.run(function)
        self._are_short = thread_seconds() - began < SHORT_SECONDS
        return value

    def _leave(self, thread: int) -> None:
        self.threads.discard(thread)
        self._runs.pop(thread, None)
        self._places.leave(thread)
        release_if_owned(self._turn)

    def _after_ctrl_c(self) -> None:
        self._main_readers.shut_all()
