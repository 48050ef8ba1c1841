"""This module decides whether a disk has damaged a database.

SQLite's checks alone cannot tell, because they also complain about much that SQL has caused:

    SQLite reports                                       although
    a NULL in a table without rowid                      there is none; version 3.40 looks at the wrong column
    a value of the wrong type, a NULL, a failed CHECK    ``alter table`` has added the column with that default
    an error in a generated column                       its function fails only for an older row, or is gone
    a key in the wrong order                             the program's collation has changed
    a malformed full-text index                          SQL has let it differ from its content

House rule: a flaw that all members share is no damage.  A rebuilt file would have it again.
"""

import re
import sqlite3

from trio_raft._sqlite.connections.connection import Connection, extended_code_of, is_callers_mistake
from trio_raft._sqlite.connections.schema import SchemaRow, schema_rows
from trio_raft._sqlite.connections.scripts import quoted

_DAMAGE = re.compile(
    r"\*\*\* in database |database disk image is malformed"
    r"|wrong # of entries in index |row \d+ |non-unique entry in index |rowid not "
)
"""Matches the integrity check's reports of real damage: bad pages or records, and indexes unlike their tables."""

_WRONG_ORDER = "row not in PRIMARY KEY order for "

_HAS_OWN_COLLATION = (
    "select 1 from pragma_index_xinfo(?) where key and lower(coll) not in ('binary', 'nocase', 'rtrim')"
)


class DamagedDatabase(OSError):
    """Raised when a database fails its integrity check, so that no snapshot may be taken of it."""


def shows_damaged_file(error: Exception) -> bool:
    """Does ``error`` prove the file corrupt?  Only for errors of an integrity check, or of a scan without an index."""
    is_malformed = extended_code_of(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
    return is_malformed or isinstance(error, DamagedDatabase)


def passes(db: Connection, check: str) -> bool:
    """Run ``quick_check`` or ``integrity_check`` on each stored table; True if undamaged.  Raises sqlite3.Error."""
    tables = [each for each in schema_rows(db) if each.is_stored_table]
    if db.run(f"pragma {check}(sqlite_master)") != [("ok",)]:
        return False
    return all(_is_intact(db, check, table) for table in tables)


def _is_intact(db: Connection, check: str, table: SchemaRow) -> bool:
    # The pages are checked before the rows.  Without the limit, an error in a row would hide their report.
    reports = _rows_unless_mistaken(db, f"select * from pragma_{check}(?) limit 1", table.name)
    if reports == [("ok",)]:
        return True
    return not any(_shows_damage(db, report) for (report,) in reports) and not _has_damaged_row(db, table)


def _shows_damage(db: Connection, report: str) -> bool:
    if report.startswith(_WRONG_ORDER):
        return not db.run(_HAS_OWN_COLLATION, [report.removeprefix(_WRONG_ORDER)])
    return _DAMAGE.match(report) is not None


def _has_damaged_row(db: Connection, table: SchemaRow) -> bool:
    """Look for damage by decoding all rows of a table on which SQLite's check has ended early.

    A forbidden NULL counts only in a column without a default, because an added column's default may be its source.
    """
    columns = db.run('select name, "notnull" and dflt_value is null from pragma_table_info(?)', [table.name])
    types = ", ".join(f"typeof({quoted(name)})" for name, _ in columns)
    required = ", ".join(f"typeof({quoted(name)})" for name, is_required in columns if is_required)
    scan = f"select 1 from {quoted(table.name)} not indexed where '' in ({types}) or 'null' in ({required}) limit 1"
    return bool(_rows_unless_mistaken(db, scan))


def _rows_unless_mistaken(db: Connection, sql: str, *parameters: str) -> list[tuple[str]]:
    """Run ``sql`` and return its rows; an empty list if it fails because of the schema or the values."""
    try:
        return db.run(sql, parameters)
    except UnicodeDecodeError:  # Python cannot pass invalid UTF-8 to a collation.
        return []
    except sqlite3.Error as error:
        if is_callers_mistake(error):
            return []
        raise
