"""This module reads the tables and the foreign keys that ``key_log.py`` follows through the trial of a switch.

A script may change the schema with each statement.  So a table is only read again if its ``create`` has changed.
"""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import NamedTuple

from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.refused_sql import OWN_PREFIX
from trio_raft._sqlite.connections.schema import SchemaRow, is_behind, schema_rows
from trio_raft._sqlite.connections.scripts import quoted

REPLACE = re.compile(r"\breplace\b(?!\s*\()", re.IGNORECASE)

_KEYS = """
    select id, "table", on_delete, on_update, "from", "to" from pragma_foreign_key_list(?, 'main') order by id, seq
"""
_COLUMNS = "select name from pragma_table_xinfo(?, 'main')"
_STORED_COLUMNS = "select name from pragma_table_info(?, 'main')"
_PRIMARY_KEY = "select name from pragma_table_info(?, 'main') where pk order by pk"
_UNIQUE_INDEXES = "select name from pragma_index_list(?, 'main') where [unique] and not partial order by seq desc"

Columns = tuple[str, ...]


class ForeignKey(NamedTuple):
    """Describes one foreign key of the present schema."""

    child: str
    child_columns: Columns
    parent: str
    parent_columns: Columns
    """Empty while the parent table is missing, or does not fit the key."""
    on_delete: str
    on_update: str


class _Table(NamedTuple):
    """Holds what one ``create table`` declares."""

    sql: str
    columns: Columns
    primary_key: Columns
    keys: list[ForeignKey]
    """The keys as they are written.  One that refers to a primary key may name no columns."""


class Tables:
    """Holds the columns and the foreign keys of the program's ordinary tables.  Raises sqlite3.Error."""

    def __init__(self, db: Connection) -> None:
        """Start without tables; ``refresh`` reads them."""
        self._db = db
        self._tables: dict[bytes, _Table] = {}
        self._spellings: dict[bytes, str] = {}
        self.columns: dict[str, Columns] = {}
        self.may_replace = False
        """May a constraint or a trigger replace rows, although the statement does not say so?"""

    def refresh(self) -> None:
        rows = schema_rows(self._db)
        virtual = [each for each in rows if each.is_virtual]
        ordinary = {
            _folded(table.name): table
            for table in rows
            if table.is_stored_table
            and not table.name.startswith(("sqlite_", OWN_PREFIX))
            and not any(is_behind(table.name.lower(), each) for each in virtual)
        }
        self._tables = {name: self._table_of(row) for name, row in ordinary.items()}
        self._spellings = {name: row.name for name, row in ordinary.items()}
        self.columns = {row.name: self._tables[name].columns for name, row in ordinary.items()}
        self.may_replace = any(REPLACE.search(each.sql) for each in rows)

    def all_keys(self) -> list[ForeignKey]:
        return [self._resolved(key) for table in self._tables.values() for key in table.keys]

    def keys_from(self, child: str) -> list[ForeignKey]:
        return [self._resolved(key) for key in self._tables[_folded(child)].keys]

    def referred_columns(self, parent: str) -> list[Columns]:
        """The parent keys of this table: each list of its columns to which a foreign key refers."""
        name = _folded(parent)
        keys = (key for table in self._tables.values() for key in table.keys if _folded(key.parent) == name)
        written = dict.fromkeys((key.parent_columns, len(key.child_columns)) for key in keys)
        return list(dict.fromkeys(filter(None, (self._parent_columns(parent, *each) for each in written))))

    def rowid_column(self, table: str) -> Columns:
        """The table's ``integer primary key``; empty if it has none."""
        has_index = self._db.run("select 1 from pragma_index_list(?, 'main') where origin = 'pk'", [table])
        return () if has_index else self._tables[_folded(table)].primary_key

    def telling_columns(self, table: str, key: Columns) -> Columns:
        """The columns by which to recognise a row without ``key``: those of another unique key, or else all."""
        for index in self._names(_UNIQUE_INDEXES, table):
            columns = self._names("select name from pragma_index_info(?, 'main')", index)
            if set(columns) <= set(self.columns[table]) - set(key):
                has_null = " or ".join(f"{quoted(each)} is null" for each in columns)
                if not self._db.run(f"select 1 from main.{quoted(table)} where {has_null} limit 1"):
                    return columns
        return tuple(each for each in self._names(_STORED_COLUMNS, table) if each not in key)

    def _table_of(self, row: SchemaRow) -> _Table:
        known = self._tables.get(_folded(row.name))
        if known is not None and known.sql == row.sql:
            return known
        keys: list[ForeignKey] = []
        for (_, parent, on_delete, on_update), parts in groupby(self._db.run(_KEYS, [row.name]), lambda part: part[:4]):
            own, named = zip(*(part[4:] for part in parts), strict=True)
            keys.append(ForeignKey(row.name, own, parent, () if None in named else named, on_delete, on_update))
        return _Table(row.sql, self._names(_COLUMNS, row.name), self._names(_PRIMARY_KEY, row.name), keys)

    def _resolved(self, key: ForeignKey) -> ForeignKey:
        """The key with its parent's columns, and with all names as the parent spells them."""
        return key._replace(
            parent=self._spellings.get(_folded(key.parent), key.parent),
            parent_columns=self._parent_columns(key.parent, key.parent_columns, len(key.child_columns)),
        )

    def _parent_columns(self, parent: str, written: Columns, count: int) -> Columns:
        table = self._tables.get(_folded(parent))
        if table is None:
            return ()
        columns = _as_declared(written, table.columns) if written else table.primary_key
        return columns if len(columns) == count else ()

    def _names(self, query: str, table: str) -> Columns:
        return tuple(name for (name,) in self._db.run(query, [table]))


def _as_declared(names: Sequence[str], declared: Sequence[str]) -> Columns:
    """Those ``names`` that are in ``declared``, in its spelling."""
    return tuple(each for name in names for each in declared if _folded(each) == _folded(name))


def _folded(name: str) -> bytes:
    """A name as SQLite compares it, which ignores the case only in ASCII."""
    return name.encode().lower()
