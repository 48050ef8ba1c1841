"""Reads of a database in the caller's plain thread (``_server/reads/in_caller.py``).

They take no lock: a connection shows only committed states, and the state only moves forward.  So a state that is
pinned after the checks is at least as current as they have found it.
"""

import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar, cast

import trio

from trio_raft._errors import DESCRIPTOR_ADVICE
from trio_raft._runtime.threads import WorkerThreads
from trio_raft._server.core.server import Server
from trio_raft._server.reads.in_caller import CallerReads, UsualWay
from trio_raft._sqlite.connection import code_of
from trio_raft._sqlite.readers import QueryRun
from trio_raft._sqlite.reads import CLOSED, may_precede_first_switch

T = TypeVar("T")


class DatabaseCallerReads(CallerReads):
    def __init__(self, server: Server, begin: Callable[[], QueryRun]) -> None:
        """``begin`` makes a read at the present log time, and never opens the database."""
        super().__init__(server)
        self._places = cast("WorkerThreads", server.environment.run_blocking).query_places
        self._begin = begin
        self._runs: dict[int, QueryRun] = {}

    def close(self) -> None:
        """The server is closed: interrupt the SQL of all reads."""
        for run in list(self._runs.values()):
            run.interrupt()

    def _call(self, function: Callable[[Any], T], consistency: str, thread: int, *, is_main: bool) -> T:
        server = self._server
        if not self._places.take(thread) or may_precede_first_switch(server):
            raise UsualWay
        # Before the checks, so that they or ``close`` notice the other.
        run = self._runs[thread] = self._begin()
        self._require_readable(consistency)
        try:
            return run.run(partial(_call_with_signals, function) if is_main else function)
        except Exception as error:
            if server.closed:
                raise trio.ClosedResourceError(CLOSED) from None
            if isinstance(error, OSError) and error.errno in DESCRIPTOR_ADVICE:
                raise UsualWay from None
            if is_main and isinstance(error, OSError) and code_of(error.__cause__ or error) == sqlite3.SQLITE_INTERRUPT:
                raise KeyboardInterrupt from None  # It came in the progress handler, where Python drops it.
            raise

    def _leave(self, thread: int) -> None:
        self.threads.discard(thread)
        self._runs.pop(thread, None)
        self._places.leave(thread)


def _call_with_signals(function: Callable[[Any], T], view: Any) -> T:
    """Python notices Ctrl-C only in code of its own, so long SQL must call some."""
    steps = view.db.steps
    steps.call_python_often()
    try:
        return function(view)
    finally:
        steps.install()
