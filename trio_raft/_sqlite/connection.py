"""``self.db``: a ``sqlite3`` connection that sees every error before the method does.

    a statement fails because of     the method gets                and if it catches that
    its SQL or its data              SQLite's error                 it goes on
    a refusal (``permissions.py``)   ``NotSupportedError``          it goes on
    this host, such as a full disk   ``OSError``, ``MemoryError``   it fails all the same (``failure``)

House rule: nothing that a method leaves on the connection reaches the next method.
"""

import errno
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, Self

from trio_raft._sqlite import functions
from trio_raft._sqlite.permissions import NO_SETTINGS, NO_TRANSACTIONS
from trio_raft._sqlite.scripts import statements_in

BUSY_SECONDS = 5.0
"""How long to wait for a lock that another program has."""

_CALLERS_MISTAKES = frozenset(
    {
        *(sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG),
        *(sqlite3.SQLITE_RANGE, sqlite3.SQLITE_AUTH, sqlite3.SQLITE_MISUSE, sqlite3.SQLITE_ROW, sqlite3.SQLITE_DONE),
        # A method has its locks before it begins.  So these mean that one of its own cursors is in the way.
        *(sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_BUSY, sqlite3.SQLITE_ABORT),
    }
)


def code_of(error: BaseException) -> int:
    """SQLite's primary result code.  An error of Python's module counts as one of SQL."""
    return int(getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)) & 0xFF


def host_error(error: sqlite3.Error, path: Path) -> OSError:
    number = errno.ENOSPC if code_of(error) == sqlite3.SQLITE_FULL else errno.EIO
    failure = OSError(number, str(error), str(path))
    failure.__cause__ = error
    return failure


class Connection(sqlite3.Connection):
    """Its subclasses say what is refused."""

    def __init__(self, path: Path, address: str) -> None:
        """``address``: the file as a URI.  Raises sqlite3.Error."""
        self._builtins = functions.Builtins()
        self._is_open = False
        super().__init__(address, timeout=BUSY_SECONDS, isolation_level=None, check_same_thread=False, uri=True)
        self._is_open = True
        self.path = path
        self.time = 0.0
        """What ``'now'`` means, in seconds since 1970."""
        self.failure: Exception | None = None
        """The running method must fail with it."""
        self._refusal = ""
        """Why the running statement was refused.  SQLite passes on no text."""
        self._is_trusted = True
        """Is the running code ours, or ``connection_opened``?"""
        self._factories = self.row_factory, self.text_factory
        """A method may change them for itself."""
        self._own_cursor = sqlite3.Cursor(self)
        self._cursors = weakref.WeakSet[Cursor]()
        """Those of the running method that may have more rows."""
        functions.replace_clock(self, self._call_date_function)
        for keyword, name in functions.KEYWORDS.items():
            self.create_function(keyword, 0, partial(self._present, name))

    def set_up(self, connection_opened: Callable[[sqlite3.Connection], object]) -> None:
        """Call the program's hook, and refuse from then on.  Raises what the hook raises."""
        connection_opened(self)
        self._factories = self.row_factory, self.text_factory
        self.run("pragma trusted_schema = on")  # Otherwise the schema may not call the replaced functions.
        self._watch_statements()
        self._is_trusted = False

    def finish_method(self) -> None:
        """Raises the ``failure``."""
        self.row_factory, self.text_factory = self._factories
        if self._cursors:
            for cursor in list(self._cursors):
                cursor.close()
            self._cursors.clear()
        failure = self.failure
        self.failure = None
        if failure is not None:
            raise failure

    def shut(self) -> None:
        """Close it.  Idempotent."""
        self._builtins.close()
        if self._is_open:
            self._is_open = False
            sqlite3.Connection.close(self)

    def __del__(self) -> None:
        self.shut()  # A unit test has no node that closes it.

    # ------------------------------------------------------------------------------------ our own statements

    def run(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        """Run a statement of ours, and return its rows as plain tuples.  Raises sqlite3.Error."""
        was_trusted = self._is_trusted
        text_factory = self.text_factory
        self._is_trusted = True
        self.text_factory = str
        try:
            # With the comment, no method finds our ``commit`` in Python's cache of statements.
            return self._own_cursor.execute(f"/* trio_raft */ {sql}", parameters).fetchall()
        finally:
            self._is_trusted = was_trusted
            self.text_factory = text_factory

    @contextmanager
    def trusted(self) -> Iterator[None]:
        """Nothing is refused in the block."""
        was_trusted = self._is_trusted
        self._is_trusted = True
        try:
            yield
        finally:
            self._is_trusted = was_trusted

    # ------------------------------------------------------------------------------------ a method's statements

    def cursor(self) -> "Cursor":  # type: ignore[override]
        return super().cursor(Cursor)

    def execute(self, sql: str, parameters: Any = (), /) -> "Cursor":
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> "Cursor":
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> "Cursor":
        return self.cursor().executescript(script)

    def begin_statement(self, sql: str) -> None:  # noqa: ARG002  # for derived classes
        if self.failure is not None:
            raise self.failure

    def end_statement(self, cursor: "Cursor") -> None:
        if cursor.description is not None:
            self._cursors.add(cursor)

    def fail(self, error: sqlite3.Error | MemoryError) -> NoReturn:
        """Raise what the method gets for this error of a statement."""
        refusal = self._refusal
        self._refusal = ""
        if isinstance(error, MemoryError):
            self.failure = error
            raise error
        if refusal:
            raise sqlite3.NotSupportedError(refusal) from None
        if code_of(error) in _CALLERS_MISTAKES:
            raise error
        self.failure = host_error(error, self.path)
        raise self.failure

    def _watch_statements(self) -> None:
        """SQLite will also prepare again what is in Python's cache."""
        sqlite3.Connection.set_authorizer(self, self._authorize)

    def _authorize(self, action: int, first: str | None, second: str | None, schema: str | None, _: object) -> int:
        if self._is_trusted:
            return sqlite3.SQLITE_OK
        if schema == "temp" and first == "sqlite_master":  # As for ``create table temp.x``.
            first = "sqlite_temp_master"
        refusal = self._judge(action, (first or "").lower(), (second or "").lower())
        if not refusal:
            return sqlite3.SQLITE_OK
        self._refusal = refusal
        return sqlite3.SQLITE_DENY

    def _judge(self, action: int, first: str, second: str) -> str:
        """See ``permissions.py``."""
        raise NotImplementedError

    def _call_date_function(self, name: str, *arguments: Any) -> Any:
        if functions.asks_for_present(name, arguments):
            return self._builtins.call(name, functions.with_present(name, arguments, self._builtins.moment(self.time)))
        return self._builtins.call(name, arguments)

    def _present(self, name: str) -> Any:
        return self._builtins.call(name, [self._builtins.moment(self.time)])

    # ------------------------------------------------------------------------------------ what a method must not call

    def commit(self) -> NoReturn:
        raise sqlite3.NotSupportedError(NO_TRANSACTIONS)

    def rollback(self) -> NoReturn:
        raise sqlite3.NotSupportedError(NO_TRANSACTIONS)

    def __enter__(self) -> NoReturn:
        raise sqlite3.NotSupportedError(NO_TRANSACTIONS)


def _only_if_trusted(name: str) -> Callable[..., Any]:
    def call(self: Connection, /, *arguments: Any, **named: Any) -> Any:
        if not self._is_trusted:
            raise sqlite3.NotSupportedError(f"{name}() {NO_SETTINGS}")
        return getattr(sqlite3.Connection, name)(self, *arguments, **named)

    return call


def _never(name: str) -> Callable[..., NoReturn]:
    def call(*_arguments: Any, **_named: Any) -> NoReturn:
        raise sqlite3.NotSupportedError(f"{name} is refused on the connection of a replicated database")

    return call


for _name in ("close", "interrupt", "backup", "blobopen", "serialize", "deserialize", "set_authorizer"):
    setattr(Connection, _name, _never(_name))

for _name in ("isolation_level", "autocommit"):
    if hasattr(sqlite3.Connection, _name):
        setattr(Connection, _name, property(getattr(sqlite3.Connection, _name).__get__, _never(_name)))

for _name in (
    *("create_function", "create_aggregate", "create_window_function", "create_collation"),
    *("enable_load_extension", "load_extension", "set_progress_handler", "set_trace_callback", "setlimit", "setconfig"),
):
    setattr(Connection, _name, _only_if_trusted(_name))


def _watched(fetch: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(fetch)
    def call(self: "Cursor", /, *arguments: Any, **named: Any) -> Any:
        try:
            return fetch(self, *arguments, **named)
        except (sqlite3.Error, MemoryError) as error:
            self.connection.fail(error)

    return call


class Cursor(sqlite3.Cursor):
    """Tells its connection of each statement and each error."""

    if TYPE_CHECKING:

        @property
        def connection(self) -> Connection: ...

    else:
        fetchone = _watched(sqlite3.Cursor.fetchone)
        fetchmany = _watched(sqlite3.Cursor.fetchmany)
        fetchall = _watched(sqlite3.Cursor.fetchall)
        __next__ = _watched(sqlite3.Cursor.__next__)

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        return self._execute(sqlite3.Cursor.execute, sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        return self._execute(sqlite3.Cursor.executemany, sql, parameters)

    def executescript(self, script: str, /) -> Self:
        for statement in statements_in(script):
            for _ in self.execute(statement):
                pass
        return self

    def _execute(self, method: Callable[..., object], sql: str, parameters: Any) -> Self:
        connection = self.connection
        try:
            connection.begin_statement(sql)
            method(self, sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            connection.fail(error)
        connection.end_statement(self)
        return self
