"""This module defines the connection of quick queries, which run on the event loop (``loop_reads.py``).

The loop must not stall, so the connection does nothing that may take long:

    if a query                                     it ends with ``NeedsThread``, and
    takes more than ``QUICK_STEPS``                that is the method's fault
    has a value of more than ``QUICK_BYTES``       that is the method's fault
    meets a lock, or any other error of SQLite     a thread waits for the lock, or gets the error
    finds no connection, or a changed main file    a thread opens it

House rule: a method that catches ``NeedsThread`` ends with it all the same, so no answer depends on these limits.
"""

import sqlite3
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

from trio_raft._sqlite.connections.connection import code_of
from trio_raft._sqlite.connections.steps import DATE_STEPS, StepCounter
from trio_raft._sqlite.file.owned_file import OwnedFile
from trio_raft._sqlite.queries.readers import ReadConnection, ReaderPool

QUICK_STEPS = 20_000
"""The most SQLite steps of a query on the event loop: about 1 ms, enough to fetch 400 rows or to scan 4,000."""

QUICK_BYTES = 64 << 10
"""The largest text or blob of a query on the event loop.  Copying a value counts as one step, whatever its size."""

_PERIOD = 500
"""The SQLite steps between two checks of a query's budget.  Most point queries end before the first check."""

_TOO_MANY_STEPS = f"needs more than {QUICK_STEPS:,} steps of SQLite"
_TOO_LONG = f"has a value of more than {QUICK_BYTES >> 10} KiB"


class NeedsThread(BaseException):
    """Aborts a query on the event loop that must be repeated in a thread.  ``except Exception`` does not catch it."""

    def __init__(self, excess: str = "") -> None:
        self.excess = excess
        """The limit that the query has exceeded, in words; empty if the query is not to blame."""


class _QuickStepCounter(StepCounter):
    """Limits each query to ``QUICK_STEPS`` steps of SQLite, even if the program has set its own progress handler."""

    def _choose_period(self) -> int:
        return min(super()._choose_period() or _PERIOD, _PERIOD)

    def begin(self, *, has_budget: bool) -> None:
        StepCounter.begin(self, has_budget=has_budget)  # ``super()`` is slower, and each query would pay.
        self.left = QUICK_STEPS

    def must_interrupt(self) -> bool:
        if self._handler is not None:
            self.left -= self._period
        return super().must_interrupt() or self.left < 0


class QuickConnection(ReadConnection):
    """Runs a query's SQL on the event loop, and raises NeedsThread instead of waiting or working long."""

    def __init__(self, path: Path, address: str) -> None:
        super().__init__(path, address)
        self.steps = _QuickStepCounter(self, self._on_progress, None)
        for name in ("printf", "format"):  # Beyond the length limit, the built-ins return null, and no error.
            self.create_function(name, -1, partial(self._call_builtin, name), deterministic=True)

    def _call_builtin(self, name: str, *arguments: object) -> object:
        self.steps.left -= DATE_STEPS  # The call costs as much as a date function.
        return self._builtins.call(name, arguments)

    def set_up(self, connection_opened: Callable[[sqlite3.Connection], object]) -> None:
        super().set_up(connection_opened)
        self.run("select 1 from _trio_raft")  # Opens the write-ahead log, and reads the schema.
        self.run("pragma busy_timeout = 0")
        longest = min(self.getlimit(sqlite3.SQLITE_LIMIT_LENGTH), QUICK_BYTES)
        sqlite3.Connection.setlimit(self, sqlite3.SQLITE_LIMIT_LENGTH, longest)

    def spend(self, steps: int) -> None:
        self.steps.left -= steps
        if self.steps.left < 0:
            self._give_up(_TOO_MANY_STEPS)

    def fail(self, error: sqlite3.Error | MemoryError) -> NoReturn:
        if self.steps.left < 0:
            self._give_up(_TOO_MANY_STEPS)
        self._give_up(_TOO_LONG if code_of(error) == sqlite3.SQLITE_TOOBIG else "")

    def _give_up(self, excess: str) -> NoReturn:
        self.failure = self.failure or NeedsThread(excess)
        raise self.failure


class QuickReaderPool(ReaderPool):
    """Holds the event loop's one connection, which a thread opens, because opening blocks.

    A ``ReadTransaction`` on this pool raises NeedsThread instead of blocking.
    """

    def __init__(self, connect: Callable[[], ReadConnection], file: OwnedFile, least_index: Callable[[], int]) -> None:
        super().__init__(_needs_thread, file.require_in_place, least_index)
        self.file = file
        self._connect_quick = connect
        self._is_opened = threading.Lock()

    def open(self) -> None:
        """Open the connection, unless it is open.

        Blocks.  Errors are ignored: the threads' connections report them.
        """
        if self._is_opened.acquire(blocking=False):
            with suppress(Exception):
                self.give_back(self._connect_quick())
                return
            self._is_opened.release()


def _needs_thread() -> NoReturn:
    raise NeedsThread
