"""This module records what a method writes (``record.py``), so that ``player.py`` can repeat that without the method.

    the method                                        the record
    reads                                             has nothing of it
    runs a write that fails, and goes on              has the write, which must fail again: ``or fail`` keeps rows
    runs SQL that does not compile, or cannot bind    has nothing of it
    commits, rolls back, or uses a savepoint          has that statement, too
    leaves rows of a ``returning`` unfetched          is not affected, because ``execute`` fetches them all
    writes in an adapter, a generator or a function   has those writes where they have happened

Collations and functions that are declared deterministic are called again: indexes, and so queries, need them anyway.

House rule: whatever a replay could not repeat exactly fails the method, even if the method catches the error.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NoReturn, cast

import msgpack

from trio_raft._server.machine.evaluator import MAX_EFFECTS_BYTES
from trio_raft._sqlite.connections.bound_values import PLAIN_TYPES, adapts_plain_types, bind, plain
from trio_raft._sqlite.connections.changes import first_word
from trio_raft._sqlite.connections.connection import code_of, is_from_module, unmasked
from trio_raft._sqlite.connections.functions import RandomSource
from trio_raft._sqlite.connections.record import RAISED, Row
from trio_raft._sqlite.connections.tape import ROW_WORDS, Tape, TapedWrite, fetch_unread, may_write
from trio_raft._sqlite.connections.transactions import TRANSACTION_WORDS
from trio_raft._sqlite.connections.write_connection import WriteConnection

STEP_BYTES = 64 << 10
"""The size from which a step takes no further rows.  A replay holds the rows of one step in memory."""

_SEED_BYTES = 16

_NO_WRITES_IN_CALLBACKS = (
    "a collation, a text factory or a deterministic SQL function must not write. Remove deterministic=True, or use a "
    "trigger"
)
_ONLY_ROWS_IN_FUNCTIONS = (
    "an SQL function that a write calls may only insert, update and delete. Run other statements in the command"
)


class _OpenStep:
    """The step to which the next row is added, if it is for the same statement."""

    __slots__ = ("answers", "changes_before", "full_at", "has_failed", "rows", "sql")

    def __init__(self, sql: str, changes_before: int | None, full_at: int) -> None:
        self.sql = sql
        self.changes_before = changes_before
        self.full_at = full_at
        """The size of the record from which a further row needs a new step."""
        self.rows: list[bytes] = []
        self.answers = bytearray()
        self.has_failed = False


class Recorder(Tape):
    """Records one method.  Make it before the method's first statement, and take its ``record`` after the last."""

    def __init__(self, db: WriteConnection) -> None:
        self.db = db
        self._time = db.time
        self._seed = ""
        self._random: RandomSource | None = None
        self._packer = msgpack.Packer()
        self._texts: dict[str, int] = {}
        self._steps: list[bytes] = []
        """The closed steps of the method, or else those of the function that is answering."""
        self._step: _OpenStep | None = None
        self._size = 0
        self._committed = 0, 0
        """How many steps and texts the record had at the method's last commit."""
        self._is_answering = False
        db.use_tape(self)

    def record(self) -> bytes:
        if TRANSACTION_WORDS.issuperset(map(first_word, self._texts)):
            return b""
        return b"".join([self._packer.pack((self._time, self._seed, list(self._texts))), *self._steps])

    # ------------------------------------------------------------------------------------ as a tape

    def write(self, sql: str) -> TapedWrite | None:
        if not issubclass(type(sql), str) or not may_write(sql := str.__str__(sql)):
            return None
        if self.is_writing:
            self._fail(sqlite3.NotSupportedError(_NO_WRITES_IN_CALLBACKS))
        if self._is_answering and first_word(sql) not in (*ROW_WORDS, "with"):
            self._fail(sqlite3.NotSupportedError(_ONLY_ROWS_IN_FUNCTIONS))
        return _RecordedWrite(self, sql)

    def answer(self, function: Callable[..., Any], *arguments: Any) -> Any:
        outer = self._step, self._steps, self._is_answering
        self._step, self._steps, self._is_answering = None, [], True
        self.is_writing = False
        result = RAISED
        try:
            result = _storable(plain(function(*arguments)))
        finally:
            self.close_step()
            writes = b"".join(self._steps)
            self._step, self._steps, self._is_answering = outer
            self.is_writing = True
            self._add_answer(result, writes)
        return result

    def random_source(self, of_reads: RandomSource) -> RandomSource:
        if self._random is None:
            self._seed = of_reads.blob(_SEED_BYTES).hex()
            self._random = RandomSource(0, 0.0, self._seed)
        return self._random

    def note_commit(self) -> None:
        self._committed = len(self._steps), len(self._texts)

    def forget_uncommitted(self) -> None:
        steps, texts = self._committed
        self._step = None
        del self._steps[steps:]
        while len(self._texts) > texts:
            self._texts.popitem()

    def end(self) -> None:
        self.close_step()

    # ------------------------------------------------------------------------------------ steps

    def step_for(self, sql: str) -> _OpenStep:
        """The step that takes the next row of this statement.  Call this just before SQLite runs that row."""
        step = self._step
        if step is not None:
            if step.sql == sql and self._size < step.full_at:
                return step
            self.close_step()
        db = self.db
        changes_rows = first_word(sql) in ROW_WORDS
        # The upkeep of virtual tables counts as changes, and members do it at different moments.
        before = db.total_changes if changes_rows and not db.had_virtual_tables else None
        step = self._step = _OpenStep(sql, before, self._size + STEP_BYTES if changes_rows else 0)
        return step

    def add_row(self, step: _OpenStep, row: Row) -> None:
        """Add a row that SQLite has run.  Raises DataError if the record is too large."""
        data = self._packer.pack(row)
        step.rows.append(data)
        self._size += len(data)
        if self._size > MAX_EFFECTS_BYTES:
            self._fail_as_too_large()

    def close_step(self) -> None:
        step = self._step
        self._step = None
        if step is None or not step.rows:
            return
        if step.sql not in self._texts:
            self._texts[step.sql] = len(self._texts)
            self._size += len(step.sql)
        changes = None if step.changes_before is None else self.db.total_changes - step.changes_before
        head = self._packer.pack((self._texts[step.sql], changes, step.has_failed, step.answers))
        self._size += len(head) - len(step.answers)
        self._steps.append(b"".join([head, self._packer.pack_array_header(len(step.rows)), *step.rows]))

    def _add_answer(self, result: Any, writes: bytes) -> None:
        data = self._packer.pack((result, writes) if writes else result)
        cast("_OpenStep", self._step).answers += data
        self._size += len(data) - len(writes)
        if self._size > MAX_EFFECTS_BYTES:
            self._fail_as_too_large()

    def _fail_as_too_large(self) -> NoReturn:
        problem = f"its SQL and values take more than {MAX_EFFECTS_BYTES >> 20} MiB of the log, so it was rolled back"
        self._fail(sqlite3.DataError(f"{problem}. Write fewer rows at a time"))

    def _fail(self, error: sqlite3.Error) -> NoReturn:
        """Fail the method with ``error``.  From a callback, ``sqlite3`` would only say that something has raised."""
        self.db.failure = self.db.failure or error
        raise self.db.failure


class _RecordedWrite(TapedWrite):
    """Follows one ``execute`` or ``executemany``, and adds each row to the record once SQLite is done with it."""

    __slots__ = ("_adapts_all", "_has_run", "_running", "_sql")
    _tape: Recorder

    def __init__(self, tape: Recorder, sql: str) -> None:
        self._tape = tape
        self._sql = sql
        self._adapts_all = adapts_plain_types()
        self._running: tuple[_OpenStep, Row] | None = None
        """The row that is with SQLite, and its step."""
        self._has_run = False
        """Has SQLite accepted the statement of an ``execute``?  It may still fail in its rows, or in a ``commit``."""

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        try:
            self._end_row(error)
        finally:
            self._tape.is_writing = False

    def row(self, parameters: Any) -> Any:
        tape = self._tape
        row: Any = parameters
        bound: Any = parameters
        # ``bind`` would leave a tuple of plain values as it is, but this runs for each row.
        if type(parameters) is not tuple or self._adapts_all or not PLAIN_TYPES.issuperset(map(type, row)):
            tape.is_writing = False  # An adapter may run SQL.
            row, bound = bind(self._sql, parameters, adapts_all=self._adapts_all)
        self._running = tape.step_for(self._sql), row
        tape.is_writing = True
        return bound

    def rows(self, rows: Iterable[Any]) -> Iterator[Any]:
        self._tape.is_writing = False  # So may the program's generator.
        for parameters in rows:
            yield self.row(parameters)
            self._end_row(None)
            self._tape.is_writing = False

    def finish(self, cursor: sqlite3.Cursor) -> list[Any] | None:
        """Fetch all rows.  Until then the statement goes on, and no replay would know for how long."""
        self._has_run = True
        if cursor.description is None:
            return None
        factory, cursor.row_factory = cursor.row_factory, None
        try:
            return sqlite3.Cursor.fetchall(cursor)
        except Exception as error:
            if not hasattr(error, "sqlite_errorcode"):  # A text cannot be decoded, which is no failure of the SQL.
                fetch_unread(cursor)
                self._end_row(None)
            raise
        finally:
            cursor.row_factory = factory

    def _end_row(self, error: BaseException | None) -> None:
        if self._running is None:
            return
        step, row = self._running
        self._running = None
        try:
            if error is not None:
                if not self._has_left_traces(error):
                    return
                step.has_failed = True
                step.full_at = 0
            self._tape.add_row(step, row)
        except BaseException as problem:
            db = self._tape.db
            db.failure = db.failure or problem  # The database has the row, and the record does not.
            raise

    def _has_left_traces(self, error: BaseException) -> bool:
        """Has SQLite run the row that ended with ``error``?  Fails the method if a replay would not fail alike."""
        db = self._tape.db
        is_locked = code_of(error) in (sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_BUSY)
        # A replay has no open cursor in its way.  And this pragma has acted already, when it was compiled.
        if is_locked or (first_word(self._sql) not in ROW_WORDS and "defer_foreign_keys" in self._sql.lower()):
            db.failure = db.failure or error
        if self._has_run:
            return True
        if not is_from_module(error) or not hasattr(unmasked(error), "sqlite_errorcode"):
            return False  # Python has refused the text or a parameter.
        if code_of(error) in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_AUTH):
            try:
                db.prepare(self._sql)
            except sqlite3.Error:
                return False  # Another SQLite, or other code, might compile it.
        return True


def _storable(result: Any) -> Any:
    """Return the result of a function, or raise if SQLite would refuse it."""
    kind = type(result)  # pyright: ignore[reportUnknownVariableType]
    if kind not in PLAIN_TYPES:
        raise TypeError(f"an SQL function cannot return {kind.__name__}")
    if kind is int and not -(2**63) <= result < 2**63:
        raise OverflowError("Python int too large to convert to SQLite INTEGER")
    if kind is str:
        result.encode()
    return result
