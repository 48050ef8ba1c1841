"""This module ends endless SQL: it counts a method's steps, against its budget or for the program's progress handler.

SQLite calls a progress handler whenever the steps of one statement reach a multiple of the period.  A statement in
Python's cache keeps its count, so the moment depends on what the member has run since its start.  Therefore the period
is a small part of what is measured, and the count here begins anew with each method.

Work that SQL causes in Python counts as fixed numbers of steps, which are the same on all members.

House rule: our own statements are neither counted nor interrupted.
"""

import math
import sqlite3
from collections.abc import Callable

STATEMENT_STEPS = 200
ROW_STEPS = 40
"""The steps charged for each row that is fetched, or passed to ``executemany``.

So an endless ``fetchall`` uses up its budget before it uses up the memory.
"""
CALL_STEPS = 50
"""The steps charged for a call of an SQL function that trio_raft has replaced, such as ``random()``."""
DATE_STEPS = 200
"""The steps charged for computing the result of an SQL date function."""
RANDOM_BYTES_PER_STEP = 10

_PERIODS_OF_BUDGET = 1000
"""How often SQLite reports progress within one step budget.  More would be more exact, but each waits for the GIL."""
_PERIODS_OF_HANDLER = 10
_MAX_PERIOD_STEPS = 1_000_000


class StepCounter:
    """Counts the steps of the method that runs on one connection, and says when SQLite must interrupt it."""

    def __init__(self, db: sqlite3.Connection, on_progress: Callable[[], bool], budget: int | None) -> None:
        """``on_progress`` is installed as SQLite's progress handler, and calls ``must_interrupt``."""
        self._db = db
        self._on_progress = on_progress
        self.budget = budget
        self._handler: Callable[[], object] | None = None
        """The program's own progress handler, if any.  It replaces the step budget."""
        self._handler_steps = 0
        self._period = 0
        self.is_counting = False
        self.left: float = math.inf
        """The steps that remain of the running method's budget."""
        self._until_handler = 0
        self.install()

    def set_handler(self, handler: Callable[[], object] | None, steps: int) -> None:
        self._handler = handler if steps > 0 else None
        self._handler_steps = steps
        self.install()

    def install(self) -> None:
        """Become the progress handler of the connection, if there is anything to count."""
        self._period = min(self._choose_period(), _MAX_PERIOD_STEPS)
        sqlite3.Connection.set_progress_handler(self._db, self._on_progress, self._period)

    def _choose_period(self) -> int:
        if self._handler is not None:
            return math.ceil(self._handler_steps / _PERIODS_OF_HANDLER)
        return math.ceil((self.budget or 0) / _PERIODS_OF_BUDGET)

    def begin(self, *, has_budget: bool) -> None:
        self.is_counting = True
        self._until_handler = self._handler_steps
        if has_budget and self.budget is not None and self._handler is None:
            self.left = self.budget

    def end(self) -> None:
        self.is_counting = False
        self.left = math.inf

    def must_interrupt(self) -> bool:
        """Count one progress callback's steps; True if the SQL must stop.  Raises what the program's handler raises."""
        if self._handler is None:
            self.left -= self._period
            return self.left < 0
        self._until_handler -= self._period
        if not self.is_counting or self._until_handler > 0:
            return False
        self._until_handler += self._handler_steps
        return bool(self._handler())

    def error(self) -> sqlite3.OperationalError:
        """Build the error for a method that the step budget or the progress handler has interrupted."""
        text = "interrupted"
        if self.left < 0:
            text = (
                f"the command has used up its budget of {self.budget:,} steps of SQLite, and was rolled back. Look for "
                f"an endless loop or a missing index, split the work, or raise max_command_steps in the class"
            )
        error = sqlite3.OperationalError(text)
        error.sqlite_errorcode = sqlite3.SQLITE_INTERRUPT
        error.sqlite_errorname = "SQLITE_INTERRUPT"
        return error
