"""Describes the rows of SQLite databases as a flat dict of texts, which ``value_comparison`` can compare.

House rule: nothing here changes a database, or ends a transaction.
"""

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft.testing._checks.object_graph import fields
from trio_raft.testing._checks.value_comparison import Parts, objects_in
from trio_raft.testing._world.machine_files import sqlite_files

if TYPE_CHECKING:
    import sqlite3

    from trio_raft._sqlite.database import Database

_OWN_MODULE = re.compile(r"\busing\s+(fts[345]|rtree)", re.IGNORECASE)

_SHADOW_TABLE = re.compile(r"_(config|content|data|docsize|idx|node|parent|rowid|segdir|segments|stat)$")
"""Matches the names of the shadow tables in which SQLite's FTS and R-Tree modules store a virtual table's data."""


def rows_of(machine: object, paths: Iterable[Path]) -> Parts:
    """The rows that the machine's connections see; if it keeps none open, those of the databases at these paths."""
    module = sys.modules.get("sqlite3")
    found: dict[str, str] = {}
    if module is None:
        return found
    if database := database_of(machine):
        with database.writer.db.trusted():
            return _rows(database.writer.db, with_rowids=True)
    for connection in connections_of(machine):
        with suppress(module.Error):  # The connection may be closed, or belong to another thread.
            found.update(_rows(connection))
    if not found:
        for file in sqlite_files(paths):
            with suppress(module.Error), closing(module.connect(file, timeout=0)) as connection:
                found.update(_rows(connection))
    return found


def database_of(machine: object) -> "Database | None":
    """The open database of ``machine`` if that is a ``ReplicatedSQLite``; otherwise None."""
    if not isinstance(machine, ReplicatedSQLite):
        return None
    return machine._raft_database  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]


def lacks_tables(machine: object) -> bool:
    """Whether ``machine`` is a ``ReplicatedSQLite`` that is not open yet, or waits for its first migration."""
    if not isinstance(machine, ReplicatedSQLite):
        return False
    database = database_of(machine)
    return database is None or (bool(machine.migrations) and not database.has_tables())


def connections_of(machine: object) -> "list[sqlite3.Connection]":
    """The SQLite connections in the machine's attributes."""
    module = sys.modules.get("sqlite3")  # Python may be built without it.
    if module is None:
        return []
    return [each for each in objects_in(fields(machine)) if issubclass(type(each), module.Connection)]


def _rows(connection: "sqlite3.Connection", *, with_rowids: bool = False) -> Parts:
    """Describe each value in the database as SQLite has stored it, keyed by a path such as ``seats['a1'].owner``.

    ``with_rowids``: the order in which rows were inserted counts, as in the digest of a ``ReplicatedSQLite``.
    """
    text_factory = connection.text_factory
    connection.text_factory = _decode
    try:
        with closing(connection.cursor()) as cursor:
            cursor.row_factory = None
            found: dict[str, str] = {}
            for table in _tables(cursor):
                with suppress(connection.Error):  # The table may need a module or a function that is missing here.
                    found.update(_values(cursor, table, with_rowids=with_rowids))
            return found
    finally:
        connection.text_factory = text_factory


def _tables(cursor: "sqlite3.Cursor") -> Iterator[str]:
    """Yield the tables to compare.  Statistics and shadow tables are skipped: they depend on how rows were written."""
    tables = cursor.execute("select name, rootpage, sql from sqlite_master where type = 'table'").fetchall()
    virtual = {table: sql for table, page, sql in tables if not page}
    for table, page, _ in tables:
        owners = [owner for owner in virtual if table.startswith(f"{owner}_")]
        if page and not _SHADOW_TABLE.search(table):
            owners = [owner for owner in owners if not _OWN_MODULE.search(virtual[owner])]
        # In a ``ReplicatedSQLite``, the table ``_trio_raft`` says whose file this is.
        if not owners and not table.startswith("sqlite_stat") and table != "_trio_raft":
            yield table


def _values(cursor: "sqlite3.Cursor", table: str, *, with_rowids: bool) -> Iterator[tuple[str, str]]:
    """Yield (path, repr) for each value in ``table``, with paths like ``seats['a1'].owner``.

    Rows without a primary key are sorted and numbered.
    """
    # Not the function pragma_table_info(): with it, SQLite 3.40 can crash after ``deserialize``.
    described = cursor.execute(f"pragma table_info({_quoted(table)})").fetchall()
    columns = [name for _, name, *_ in described]
    keys = [name for _, name, *_, is_key in described if is_key]
    if with_rowids and _has_hidden_rowid(cursor, table):
        columns.append("_rowid_")
    # The plus sign changes no value, but keeps the program's converters away.
    selected = ", ".join(f"+{_quoted(name)} as value" for name in columns)
    rows = sorted(cursor.execute(f"select {selected} from {_quoted(table)}"), key=repr)
    for number, row in enumerate(rows):
        values = dict(zip(columns, row, strict=True))
        # Any number of rows may have NULL in their key.
        unique = keys if all(values[key] is not None for key in keys) else []
        place = f"{table}[{', '.join(repr(values.pop(key)) for key in unique) or number}]"
        if not values:
            yield place, "present"
        yield from ((f"{place}.{column}", repr(value)) for column, value in values.items())


def _has_hidden_rowid(cursor: "sqlite3.Cursor", table: str) -> bool:
    """Whether ``table`` has a rowid for which no column is an alias."""
    try:
        cursor.execute(f"select _rowid_ from {_quoted(table)} limit 0")
    except cursor.connection.OperationalError:
        return False
    return cursor.description[0][0] == "rowid"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _decode(text: bytes) -> str:
    return text.decode(errors="backslashreplace")
