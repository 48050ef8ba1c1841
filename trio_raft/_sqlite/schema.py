"""What the connection of the commands must know about the tables.  Their names are in lower case."""

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from trio_raft._sqlite.connection import Connection
from trio_raft._sqlite.functions import TIME_ARGUMENTS
from trio_raft._sqlite.permissions import OWN_PREFIX

_DATE_CALL = re.compile(rf"""\b({"|".join(TIME_ARGUMENTS)})["`\]]?\s*\(""", re.IGNORECASE)
_GENERATED_COLUMN = re.compile(r"\bas\s*\(", re.IGNORECASE)
_WITHOUT_ROWID = re.compile(r"\)[\s,\w]*\bwithout\s+rowid\b", re.IGNORECASE)
_DEFERRED = re.compile(r"\bdeferred\b", re.IGNORECASE)


class SchemaRow(NamedTuple):
    """A row of ``sqlite_master``."""

    kind: str
    name: str
    table: str
    is_virtual: bool
    sql: str


def items_of(db: Connection) -> list[SchemaRow]:
    rows = db.run(
        "select type, name, tbl_name, type = 'table' and not rootpage, ifnull(sql, '') from sqlite_master order by name"
    )
    return [SchemaRow(*row) for row in rows]


def has_rowid(table: SchemaRow) -> bool:
    return not _WITHOUT_ROWID.search(table.sql)


def is_behind_virtual_table(table: SchemaRow, items: Iterable[SchemaRow]) -> bool:
    return any(each.is_virtual and table.name.startswith(f"{each.name}_") for each in items)


class Schema:
    """It may take a table for more delicate than it is.  That is the same on every member."""

    def __init__(self, items: Collection[SchemaRow]) -> None:
        virtual = [each for each in items if each.is_virtual]
        tables = [each for each in items if each.kind == "table" and not each.is_virtual]
        indexes = [each for each in items if each.kind == "index"]
        self.is_empty = all(each.name.startswith(OWN_PREFIX) for each in items)
        self.rowid_tables = {
            each.name.lower(): each.name
            for each in tables
            if has_rowid(each) and not is_behind_virtual_table(each, virtual)
        }
        """Each with its name as it was written."""
        self.has_deferred_keys = any(_DEFERRED.search(each.sql) for each in tables)
        indexed = {each.table for each in indexes}
        generating = [each for each in tables if each.name in indexed and _GENERATED_COLUMN.search(each.sql)]
        self.indexed_dates = {
            (each.table.lower(), name.lower()) for each in indexes + generating for name in _DATE_CALL.findall(each.sql)
        }
        """Pairs of a table and a date function whose results may be in an index of it."""
