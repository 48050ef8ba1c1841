"""The connection of the commands.  Whatever their SQL does on it is the same on every member.

Beside the refusals in ``permissions.py``, it prevents these:

    a command would                               and SQLite would then
    use ``'localtime'``                           ask the host for its time zone
    put the result of ``'now'`` into an index     miss that index entry later, and report a damaged file
    use the highest rowid                         choose random ones, or report a full disk
    go on after ``insert or rollback`` failed     commit each further statement at once
"""

import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

from trio_raft._sqlite import functions
from trio_raft._sqlite.connection import Connection, Cursor, code_of
from trio_raft._sqlite.permissions import WRITES, refusal_in_command
from trio_raft._sqlite.schema import Schema, items_of
from trio_raft._sqlite.scripts import quoted

HIGHEST_ROWID = 2**63 - 1

MOST_STATEMENTS = 1000
"""Whose tables are remembered."""

_NO_HIGHEST_ROWID = f"the rowid {HIGHEST_ROWID} is refused, because SQLite would choose random ones after it"
_FOREIGN_KEYS_ADVICE = "all members must change pragma foreign_keys at one entry. Put it into a migration"

_NO_TABLES = frozenset[str]()


class WriteConnection(Connection):
    """See the top of this module."""

    def __init__(self, path: Path, address: str) -> None:
        super().__init__(path, address)
        self.has_foreign_keys = False
        """Are they enforced after the running method?"""
        self.is_migrating = False
        self.has_deferred_keys = False
        """Has the running method put off the check of foreign keys until the commit?"""
        self._draws = functions.Draws(0, 0.0, "")
        self._schema = Schema([])
        self._is_schema_stale = True
        self._schema_before = self._schema
        """When the running method began."""
        self._tables_by_statement: dict[int, set[str]] = {}
        """Those in which it inserts or updates, also by triggers.  The key is the hash of its text."""
        self._statement = 0
        self._builds_index = False
        self._written: set[str] = set()
        """By the running method."""
        self._is_in_method = False
        self._changes_before = 0
        self.create_function("random", 0, self._random)
        self.create_function("randomblob", 1, self._random_blob)

    def set_up(self, connection_opened: Callable[[sqlite3.Connection], object]) -> None:
        self.run("pragma foreign_keys = off")
        super().set_up(connection_opened)
        if self.run("pragma foreign_keys") != [(0,)]:
            raise sqlite3.NotSupportedError(f"{_FOREIGN_KEYS_ADVICE}, not into connection_opened")

    def begin_method(self, time: float, draws: functions.Draws) -> None:
        self.time = time
        self.has_deferred_keys = False
        self._draws = draws
        self._schema_before = self._schema
        self._written.clear()
        self._is_in_method = True
        self._changes_before = super().total_changes

    def finish_method(self) -> None:
        self._is_in_method = False
        super().finish_method()

    @property
    def total_changes(self) -> int:
        """Since the running method began."""
        return super().total_changes - self._changes_before

    def check_rowids(self) -> None:
        """After a method.  Raises sqlite3.Error."""
        tables = self.current_schema().rowid_tables
        for table in self._written & tables.keys():
            if self.run(f"select 1 from {quoted(tables[table])} where _rowid_ = {HIGHEST_ROWID}"):
                raise sqlite3.DataError(_NO_HIGHEST_ROWID)

    def may_violate_deferred_key(self) -> bool:
        """After a method.  Only a commit can tell whether it has."""
        return self.has_deferred_keys or (self.has_foreign_keys and self.current_schema().has_deferred_keys)

    def note_method_undone(self) -> None:
        if self._schema is not self._schema_before:
            self.forget_schema()

    def forget_schema(self) -> None:
        self._is_schema_stale = True

    def current_schema(self) -> Schema:
        if self._is_schema_stale or len(self._tables_by_statement) > MOST_STATEMENTS:
            self._schema = Schema(items_of(self))
            self._is_schema_stale = False
            self._tables_by_statement.clear()
            self._watch_statements()
        return self._schema

    # ------------------------------------------------------------------------------------ a method's statements

    def begin_statement(self, sql: str) -> None:
        super().begin_statement(sql)
        self.current_schema()
        self._statement = hash(sql)
        self._builds_index = False

    def end_statement(self, cursor: Cursor) -> None:
        super().end_statement(cursor)
        self._written |= self._tables_of_statement()

    def fail(self, error: sqlite3.Error | MemoryError) -> NoReturn:
        self._written |= self._tables_of_statement()  # ``executemany`` and ``insert or fail`` keep their first rows.
        if code_of(error) == sqlite3.SQLITE_FULL and self.run("select last_insert_rowid()") == [(HIGHEST_ROWID,)]:
            error = self.failure = sqlite3.DataError(_NO_HIGHEST_ROWID)
        if self._is_in_method and not self.in_transaction:
            self.failure = self.failure or error
        super().fail(error)

    def _tables_of_statement(self) -> set[str] | frozenset[str]:
        return self._tables_by_statement.get(self._statement, _NO_TABLES)

    def _judge(self, action: int, first: str, second: str) -> str:
        if action in WRITES and first == "sqlite_master":
            self.forget_schema()
        elif action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE):
            self._tables_by_statement.setdefault(self._statement, set()).add(first)
        elif action == sqlite3.SQLITE_SAVEPOINT and first == "rollback":
            self.forget_schema()
        elif action == sqlite3.SQLITE_CREATE_INDEX:
            self._builds_index = True
        elif action == sqlite3.SQLITE_PRAGMA and first == "defer_foreign_keys":
            self.has_deferred_keys = True
        elif action == sqlite3.SQLITE_PRAGMA and first == "foreign_keys" and second:
            return self._set_foreign_keys(second in ("on", "yes", "true", "1"))
        return refusal_in_command(action, first, second)

    def _set_foreign_keys(self, are_wanted: bool) -> str:
        """In a transaction, SQLite itself ignores this pragma."""
        if self.is_migrating:
            self.has_foreign_keys = are_wanted
        return "" if are_wanted == self.has_foreign_keys else _FOREIGN_KEYS_ADVICE

    # ------------------------------------------------------------------------------------ functions

    def _call_date_function(self, name: str, *arguments: Any) -> Any:
        if functions.asks_for_time_zone(name, arguments):
            self._refuse("'localtime' and 'utc' depend on the member's time zone. Store UTC, and convert in a query")
        if self._is_indexed(name) and functions.asks_for_present(name, arguments):
            self._refuse(f"an index may hold the results of {name}(), so it cannot take 'now'. Use current_timestamp")
        return super()._call_date_function(name, *arguments)

    def _is_indexed(self, function: str) -> bool:
        """A function is not told who calls it.  So this holds for all of the running statement."""
        if self._builds_index:
            return True
        return any((table, function) in self._schema.indexed_dates for table in self._tables_of_statement())

    def _refuse(self, reason: str) -> NoReturn:
        self._refusal = reason
        raise sqlite3.NotSupportedError(reason)

    def _random(self) -> int:
        return self._draws.integer()

    def _random_blob(self, size: object) -> bytes:
        return self._draws.blob(self._builtins.value("ifnull(cast(? as integer), 0)", [size]))
