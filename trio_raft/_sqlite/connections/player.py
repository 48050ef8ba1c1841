"""This module replays a record (``record.py``) on a database that is equal to the one on which it was made.

It checks whether each statement fails, how many rows it changes, and how often it calls the program's functions.  That
finds most differences at once.  The others are left to the comparison of digests.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from trio_raft._errors import one_line
from trio_raft._sqlite.connections.bound_values import adapts_plain_types, unadaptable
from trio_raft._sqlite.connections.functions import RandomSource
from trio_raft._sqlite.connections.record import RAISED, Header, Step, items_in, read_record, steps_in
from trio_raft._sqlite.connections.tape import Tape, TapedWrite, fetch_unread
from trio_raft._sqlite.connections.write_connection import WriteConnection

_NO_ANSWER = object()
_MAX_SQL_CHARS = 300


class RecordDiffers(BaseException):
    """A replay has gone otherwise than the recorded run, so this member's database, SQLite or functions differ.

    No ``except Exception`` takes it for the failure of a method.  The first argument says how, and a second one may
    quote the SQL, which can hold the program's data.
    """

    def __str__(self) -> str:
        return ": ".join(self.args)


def replay(db: WriteConnection, record: bytes) -> None:
    """Write what was recorded.  Call it in place of the method.  Raises RecordDiffers, and faults of this host."""
    if not record:
        return
    header, steps = read_record(record)
    db.time = header.time
    db.is_replaying = True
    db.steps.end()  # The statements have ended once, so they need no budget.
    _Player(db, header).play(steps)


class _Player(Tape):
    def __init__(self, db: WriteConnection, header: Header) -> None:
        self._db = db
        self._texts = header.texts
        self._seed = header.seed
        self._random: RandomSource | None = None
        self._answers: Iterator[Any] = iter(())
        """The running step's answers that were not asked for yet."""
        self._problem: BaseException | None = None
        """What went wrong in a call of a function, where ``sqlite3`` lets no exception through."""
        db.use_tape(self)

    def play(self, steps: Iterable[Step]) -> None:
        outer = self._answers
        for step in steps:
            self._answers = items_in(step.answers) if step.answers else iter(())
            if difference := self._run(step):
                raise RecordDiffers(difference, one_line(step.sql, longest=_MAX_SQL_CHARS))
        self._answers = outer

    def _run(self, step: Step) -> str:
        """Run a step, and return how it differs from the record; empty if it does not."""
        db = self._db
        before = db.total_changes
        failure = None
        try:
            if len(step.rows) == 1:
                db.execute(step.sql, step.rows[0])
            else:
                db.executemany(step.sql, step.rows)
        except sqlite3.Error as error:
            failure = repr(error)
        if self._problem is not None:
            raise self._problem
        if failure is not None and (not step.has_failed or db.failure is not None):
            return f"a statement has failed with {failure}"
        if failure is None and step.has_failed:
            return "a statement that had failed has succeeded"
        if step.changes is not None and db.total_changes - before != step.changes:
            return f"a statement has changed {db.total_changes - before} rows instead of {step.changes}"
        if next(self._answers, _NO_ANSWER) is not _NO_ANSWER:
            return "a statement has called the program's SQL functions less often"
        return ""

    def write(self, sql: str) -> TapedWrite | None:  # noqa: ARG002
        return None if self.is_writing else _PlayedWrite(self)  # A collation or a deterministic function may read.

    def answer(self, function: Callable[..., Any], *arguments: Any) -> Any:  # noqa: ARG002
        try:
            result = self._next_answer()
        except BaseException as problem:
            self._problem = self._problem or problem
            raise
        if result == RAISED:
            raise ValueError("the recorded call has failed")
        return result

    def _next_answer(self) -> Any:
        answer: Any = next(self._answers, _NO_ANSWER)
        if answer is _NO_ANSWER:
            raise RecordDiffers("a statement has called the program's SQL functions more often")
        if answer.__class__ is not tuple or answer == RAISED:
            return answer
        result, writes = answer
        self.is_writing = False
        try:
            self.play(steps_in(items_in(writes), self._texts))
        finally:
            self.is_writing = True
        return result

    def random_source(self, of_reads: RandomSource) -> RandomSource:  # noqa: ARG002
        if self._random is None:
            self._random = RandomSource(0, 0.0, self._seed)
        return self._random


class _PlayedWrite(TapedWrite):
    """Gives SQLite the recorded rows as they are."""

    __slots__ = ()

    def row(self, parameters: Any) -> Any:
        return unadaptable(parameters) if adapts_plain_types() else parameters

    def rows(self, rows: Iterable[Any]) -> Iterable[Any]:
        return map(unadaptable, rows) if adapts_plain_types() else rows

    def finish(self, cursor: sqlite3.Cursor) -> None:
        if cursor.description is not None:
            fetch_unread(cursor)
