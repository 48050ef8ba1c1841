"""This module tracks the reads that occupy a query slot (``_runtime/query_places.py``), and names the slow ones.

A read counts until its function returns, also if its caller has given up.  Only reads that are each slow make a
problem, so a member that is busy with many short ones has none.

House rule: a read is named by its method, never by its arguments or its SQL.
"""

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from trio_raft._calls.machine_types import QueryRead
from trio_raft._runtime.environment import QUERIES_AT_ONCE
from trio_raft._server.raft.core.server import Server
from trio_raft._server.requests.in_caller import name_of_reader
from trio_raft._server.requests.subscribers import StateRead
from trio_raft._sqlite.slow_methods import SLOW_SECONDS, SlowMethods
from trio_raft._types.messages import Problem
from trio_raft._values.method_calls import Query

T = TypeVar("T")

_REMEDY = (
    "Wait if they are only slow. Otherwise cancel or stop their callers, which interrupts their SQL, or restart the "
    "member. Then correct these methods, and give their callers a timeout"
)


class RunningReads:
    """Records the running reads of one server, and reports when slow ones occupy every query slot.  Thread-safe."""

    def __init__(self, server: Server, slow_methods: SlowMethods) -> None:
        self._slow_methods = slow_methods
        self._member = server.node_id
        self._stopwatch = server.environment.clock.stopwatch
        self._patience = server.config.timeouts.replication_stall_timeout
        self._reads: dict[int, tuple[float, object]] = {}
        """The running read of each thread: when it began, and its query or function."""

    def call(self, subject: object, run: Callable[[Callable[[Any], T]], T], function: Callable[[Any], T]) -> T:
        """Track and time ``run(function)``, in a thread with a query slot.  ``subject``: its query or function."""
        thread = threading.get_ident()
        read = self._stopwatch(), subject
        try:
            self._reads[thread] = read
            return run(function)
        finally:
            began, subject = self._reads.pop(thread, read)
            if (seconds := self._stopwatch() - began) > SLOW_SECONDS:
                self._slow_methods.warn(_name_of(subject), seconds)

    def note_query(self, question: object) -> None:
        """Record the query that this thread's read has just decoded, so that reports can name it."""
        thread = threading.get_ident()
        if thread in self._reads:
            began, _ = self._reads[thread]
            self._reads[thread] = began, question

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if slow reads occupy all slots.  Only a notice: commands go on, and the reads may be fine."""
        now = self._stopwatch()
        slow = [(began, subject) for began, subject in self._reads.copy().values() if now - began >= self._patience]
        if len(slow) < QUERIES_AT_ONCE:
            return
        seconds = now - max(began for began, _ in slow)
        counts = Counter(_name_of(subject) for _, subject in slow)
        names = ", ".join(f"{name} ({count})" for name, count in counts.most_common())
        text = f"further reads must wait, because {len(slow)} reads have occupied all connections for {seconds:.0f} s"
        yield Problem("reads_slow", self._member, f"{text}: {names}", _REMEDY, degrades=False)


def _name_of(subject: object) -> str:
    if isinstance(subject, StateRead):
        subject = subject.ask
    if isinstance(subject, QueryRead):
        subject = subject.question
    kind = type(subject)
    if issubclass(kind, Query):
        return kind.__qualname__
    return name_of_reader(subject) or "trio-raft sql or another read"
