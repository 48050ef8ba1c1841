"""The checksum of the rows that a command changes: the hashes of the new rows, minus those of the old ones.

So it depends neither on the order of the rows, nor on the statements that have the effect.  Temporary triggers pass
each row to Python.  They miss the rows that ``replace`` deletes, and those of virtual tables.

Where the triggers would be in a method's way, it is rolled back, and runs again without them (``Unwatched``):

    the method                                             because with them
    changes more than ``MOST_HASHES`` rows in a statement  that takes several times as long
    alters a table, or reads the temporary schema          it would meet them
    inserts several rows with ``last_insert_rowid()``      SQLite computes all rows before it inserts the first

Its checksum then has the number of changed rows, and a sample of the tables that it has written.

House rules:

* Members compare the checksum, and keep it on disk.  It must never change.
* Triggers are made and dropped between transactions, because a rollback of the schema would end open cursors.
"""

import re
import sqlite3
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple
from zlib import crc32

import msgpack

from trio_raft._sqlite.connection import Connection, is_callers_mistake
from trio_raft._sqlite.refused_sql import OWN_PREFIX
from trio_raft._sqlite.schema import SchemaRow, rowid_name, schema_rows, stored_columns, stored_order
from trio_raft._sqlite.scripts import quoted

MOST_HASHES = 2000
"""In one statement, which they delay by some milliseconds.  An updated row has two."""

MOST_HASHES_OF_MANY = 20_000
"""In one ``executemany``, whose rows pass through Python anyway."""

SAMPLE_ROWS = 200
"""Of one table: spread over its rowids, or else its first ones."""

MOST_COLUMNS = 90
"""In one call.  A function of SQL may have only 100 arguments."""

_LARGE_ROW_BYTES = 1 << 20
_PRIME = 2**32 - 5

_ADD = f"{OWN_PREFIX}_add"
_SUBTRACT = f"{OWN_PREFIX}_subtract"

_SEVERAL_ROWS = re.compile(r"\binto\b(?:(?!\bvalues\b).)*\bselect\b|\)\s*,\s*\(", re.IGNORECASE | re.DOTALL)
"""``insert into ... select``, or a list of values."""

_SHADOWS = {
    **dict.fromkeys(("fts3", "fts4"), ("content", "docsize", "segdir", "segments", "stat")),
    "fts5": ("config", "content", "data", "docsize", "idx"),
    **dict.fromkeys(("rtree", "rtree_i32", "geopoly"), ("node", "parent", "rowid")),
}
"""By module, the suffixes of the tables behind a virtual one."""


class Unwatched(BaseException):
    """The method must run again without the triggers.  It passes the method's own handlers."""


def meets_triggers(sql: str, action: int, first: str, second: str) -> bool:
    """For a question of SQLite about this statement, as in ``refused_sql.py``."""
    if action == sqlite3.SQLITE_FUNCTION:
        return second == "last_insert_rowid" and bool(_SEVERAL_ROWS.search(sql))
    if action == sqlite3.SQLITE_READ:
        return first in ("sqlite_temp_master", "sqlite_temp_schema")
    return action == sqlite3.SQLITE_ALTER_TABLE


class _Table(NamedTuple):
    item: SchemaRow
    rowid: str | None
    columns: list[str]
    """Quoted."""

    @property
    def name(self) -> str:
        return f"main.{quoted(self.item.name)}"

    def calls(self, function: str, row: str) -> str:
        """An expression that passes the row to the function, and is NULL."""
        rowid = f"{row}.{self.rowid}" if self.rowid else "null"
        calls: list[str] = []
        for start in range(0, len(self.columns), MOST_COLUMNS):
            place = crc32(f"{self.item.name.lower()} {start}".encode())
            values = [_readable(f"{row}.{name}") for name in self.columns[start : start + MOST_COLUMNS]]
            calls.append(f"{function}({place}, {rowid}, {', '.join(values)})")
        return " or ".join(calls)


def _readable(value: str) -> str:
    """Python cannot take text that is not UTF-8.  No function is used, because the program may replace each."""
    return f"case when +{value} >= '' collate binary then cast({value} as blob) else {value} end"


class RowChanges:
    """Of the connection of the commands.  Its methods raise sqlite3.Error."""

    def __init__(self, db: Connection) -> None:
        self._db = db
        self.total = 0
        """Of the running method."""
        self.room = 0.0
        """Hashes that the running statement may still add."""
        self._pack = msgpack.Packer().pack
        self._watched_schema: int | None = None
        """The ``schema_version`` that the triggers were made for."""
        self.is_watching = False
        sqlite3.Connection.create_function(db, _ADD, -1, self._add)
        sqlite3.Connection.create_function(db, _SUBTRACT, -1, self._subtract)

    @property
    def checksum(self) -> int:
        """32 bits; 0 if nothing has changed."""
        return self.total % _PRIME

    def _add(self, *row: object) -> None:
        self.total += self._hash(row)

    def _subtract(self, *row: object) -> None:
        self.total -= self._hash(row)

    def _hash(self, row: tuple[object, ...]) -> int:
        self.room -= 1
        if self.room < 0:
            self._db.failure = Unwatched()
            raise OverflowError  # It ends the statement.
        data = self._pack(row)
        if len(data) > _LARGE_ROW_BYTES:
            self._pack = msgpack.Packer().pack  # The old one would keep its buffer.
        value = crc32(data)
        return value * value  # A CRC is linear, so a plain sum might miss that two rows have swapped their values.

    def watch(self) -> None:
        """Make the triggers fit the present tables."""
        [(version,)] = self._db.run("pragma main.schema_version")
        if version == self._watched_schema:
            return
        self.unwatch()
        self._db.run("pragma temp.journal_mode = memory")  # It needs no file descriptor.
        self.is_watching = True
        self._db.run("begin")
        for number, table in enumerate(self._tables()):
            self._create_triggers(number, table)
        self._db.run("commit")
        self._watched_schema = version

    def _create_triggers(self, number: int, table: _Table) -> None:
        added = table.calls(_ADD, "new")
        removed = table.calls(_SUBTRACT, "old")
        for event, calls in {"insert": added, "delete": removed, "update": f"{removed} or {added}"}.items():
            head = f"create temp trigger {OWN_PREFIX}_{event}_{number} after {event} on {table.name}"
            self._run_if_allowed(f"{head} when {calls} begin select 0; end")

    def _run_if_allowed(self, sql: str, parameters: Sequence[object] = ()) -> None:
        """``connection_opened`` may have lowered a limit of SQLite.  Then that table does not count."""
        try:
            self._db.run(sql, parameters)
        except sqlite3.Error as error:
            if not is_callers_mistake(error):
                raise

    def unwatch(self) -> None:
        """Drop the triggers."""
        if not self.is_watching:
            return
        self._watched_schema = None
        self._db.run("begin")
        for (name,) in self._db.run(f"select name from sqlite_temp_master where name glob '{OWN_PREFIX}_*'"):
            self._db.run(f"drop trigger temp.{name}")
        self._db.run("commit")
        self.is_watching = False

    def add_sample(self, names: Collection[str]) -> None:
        """After a method without triggers.  ``names``: of the tables that it has written, in lower case."""
        self.room = float("inf")
        for table in self._tables(names):
            rows = f"select {table.calls(_ADD, 'item')} from {table.name} as item"
            order = stored_order(self._db, table.item)
            if table.rowid is None:
                self._run_if_allowed(f"{rows} {order} limit {SAMPLE_ROWS}")
                continue
            next_row = f"{rows} where {table.rowid} >= ? {order} limit 1"
            for rowid in self._spread_rowids(table):
                self._run_if_allowed(next_row, [rowid])

    def _spread_rowids(self, table: _Table) -> set[int]:
        ends = f"select {table.rowid} from {table.name} order by {table.rowid}"
        found = self._db.run(f"{ends} limit 1") + self._db.run(f"{ends} desc limit 1")
        if not found:
            return set()
        [(low,), (high,)] = found
        return {low + (high - low) * step // SAMPLE_ROWS for step in range(SAMPLE_ROWS + 1)}

    def _tables(self, names: Collection[str] | None = None) -> Iterator[_Table]:
        """The program's own, or those of them with these names."""
        rows = schema_rows(self._db)
        virtual = [each for each in rows if each.is_virtual]
        for row in rows:
            name = row.name.lower()
            if not row.is_stored_table or name.startswith((OWN_PREFIX, "sqlite_")):
                continue
            if (names is None or name in names) and not any(is_behind(name, each) for each in virtual):
                rowid = rowid_name(self._db, row.name) if row.has_rowid else None
                yield _Table(row, rowid, stored_columns(self._db, row.name))


def is_behind(name: str, virtual: SchemaRow) -> bool:
    """The rows of such a table depend on the version of SQLite, and on which commands have shared a transaction."""
    owner, _, suffix = name.rpartition("_")
    return owner == virtual.name.lower() and suffix in _SHADOWS.get(virtual.module, [suffix])
