"""Finds the missing guard: a command has failed only because its code expects a migration that has not run yet.

Earlier code may have accepted the same entry, on another member or before a restart.  So that is no rejection.

    the command has failed with                    and it lacks a guard if
    an error of a statement, perhaps wrapped       SQLite can prepare that statement only after a later migration
    a KeyError or an IndexError, as in row["x"]    the key is a literal, and a later migration adds such a column

House rule: a mistake that no migration cures stays a rejection, and so does a statement that the caller has sent.
"""

import dis
import re
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, cast

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._sqlite.connection import Connection
from trio_raft._sqlite.script_statements import Unreadable, as_meant
from trio_raft._sqlite.scripts import without_comments
from trio_raft._sqlite.write_connection import WriteConnection
from trio_raft.abc import Committed

MOST_LINKS = 100
"""Exceptions that are followed from a rejection."""

_CHANGES_SCHEMA = re.compile(r"\s*(create|alter|drop)\b", re.IGNORECASE)


class MissingGuard(NamedTuple):
    problem: str
    """As SQLite says it."""
    version: int
    """The first in which the command would not have it."""

    def advice(self, method: str) -> str:
        return (
            f"Add the guard `if self.entry.version < {self.version}` to {method}. There it must do what the earlier "
            f"class has done, or raise Rejected if the command is new"
        )


class Need(NamedTuple):
    """Something that a command has missed."""

    problem: str
    is_met: Callable[[Connection], bool]
    """In this database?"""


def need_of(db: WriteConnection, entry: Committed[Any], rejection: Exception) -> Need | None:
    """Right after the command has failed.  None if the schema cannot be the reason."""
    linked = list(_linked(rejection, with_context=True))
    if db.mistake is not None:
        error, sql = db.mistake
        # If further statements have run in its handler, the method may have failed for a reason of its own.
        causes = linked if sql is db.sql else _linked(rejection, with_context=False)
        if error in causes and not _is_sent(sql, entry.command.__dict__):
            return Need(str(error), partial(_can_prepare, sql))
    keys = [_literal_key(error) for error in linked if isinstance(error, LookupError)]
    key = next(filter(None, keys), "")
    if not key:
        return None
    names = [name for (name,) in db.run("select name from sqlite_master where type in ('table', 'view')")]
    lacking = [name for name in names if not _has_column(db, name, key)]
    return Need(f"no such column: {key}", partial(_any_has_column, lacking, key))


def version_with(need: Need, empty: Connection, scripts: Sequence[str], version: int) -> int | None:
    """The first version after this one that meets the need.  ``empty`` has the schema of this one, and is changed."""
    if need.is_met(empty):
        return None
    for later, script in enumerate(scripts[version - FIRST_VERSION :], start=version + 1):
        try:
            statements = as_meant(script).statements
        except Unreadable:  # That version never comes.
            return None
        for statement, _ in statements:
            if _CHANGES_SCHEMA.match(without_comments(statement)):
                with suppress(sqlite3.Error):  # It may need rows, or a table that ``switch_version`` makes.
                    empty.run(statement)
        if need.is_met(empty):
            return later
    return None


def _linked(rejection: BaseException, *, with_context: bool) -> Iterator[BaseException]:
    """The exceptions that have led to it."""
    # A method's own ``Rejected`` is the context of the copy that its caller gets.
    found = [rejection, *filter(None, [rejection.__context__])]
    for error in found:
        yield error
        if len(found) < MOST_LINKS:
            found += filter(None, [error.__cause__, error.__context__ if with_context else None])
            if isinstance(error, BaseExceptionGroup):
                found += cast("BaseExceptionGroup[BaseException]", error).exceptions


def _is_sent(sql: str, value: object) -> bool:
    """Is the statement in these arguments?"""
    if isinstance(value, str):
        return sql in value
    if isinstance(value, dict):
        return _is_sent(sql, list(cast("dict[object, object]", value).values()))
    return isinstance(value, list | tuple) and any(_is_sent(sql, each) for each in cast("Sequence[object]", value))


def _can_prepare(sql: str, db: Connection) -> bool:
    try:
        db.prepare(sql)
    except sqlite3.Error:
        return False
    return True


def _literal_key(error: LookupError) -> str:
    """Empty unless the code has it between the brackets.  ``sqlite3.Row`` does not say which key it lacks."""
    place = error.__traceback__
    if place is None:
        return ""
    while place.tb_next is not None:
        place = place.tb_next
    before = [each for each in dis.get_instructions(place.tb_frame.f_code) if each.offset < place.tb_lasti]
    is_literal = bool(before) and before[-1].opname == "LOAD_CONST" and isinstance(before[-1].argval, str)
    return str(before[-1].argval) if is_literal else ""


def _any_has_column(tables: list[str], column: str, db: Connection) -> bool:
    return any(_has_column(db, table, column) for table in tables)


def _has_column(db: Connection, table: str, column: str) -> bool:
    with suppress(sqlite3.OperationalError):  # A view may have lost its table.
        return bool(db.run("select 1 from pragma_table_xinfo(?) where name = ? collate nocase", [table, column]))
    return False
