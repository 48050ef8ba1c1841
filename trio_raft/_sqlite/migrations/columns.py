"""This module finds the tables and columns that migrations create, without their rows or the program's functions."""

import re
import sqlite3
from collections.abc import Sequence
from contextlib import closing

from trio_raft._sqlite.connections.scripts import without_comments
from trio_raft._sqlite.migrations.script_statements import Unreadable, as_meant

_CHANGES_TABLE = re.compile(r"\s*(create|alter|drop)\s+((virtual|temp|temporary)\s+)?(table|view)\b", re.IGNORECASE)
_COLUMNS = """
    select owner.name, part.name from sqlite_master as owner, pragma_table_xinfo(owner.name) as part
    where owner.type in ('table', 'view')
"""
ROWID_NAMES = ("rowid", "oid", "_rowid_")
_MAX_STEPS = 1_000_000
"""The most SQLite instructions for one statement on empty tables.  ``create table ... as`` may never end."""


def columns_after(scripts: Sequence[str]) -> dict[str, set[str]] | None:
    """Return the columns of each table and view, all in lower case; None if only a real run of the scripts can tell."""
    found: dict[str, set[str]] = {}
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.set_progress_handler(lambda: True, _MAX_STEPS)
        try:
            statements = (without_comments(each.sql) for script in scripts for each in as_meant(script).statements)
            for sql in filter(_CHANGES_TABLE.match, statements):
                db.execute(sql)
            for table, column in db.execute(_COLUMNS):
                found.setdefault(table.lower(), set(ROWID_NAMES)).add(column.lower())
        except (Unreadable, sqlite3.Error, ValueError):  # A script may need a function, or a table from a command.
            return None
    return found
