"""A *tape* follows the writes of a method, to record them (``recorder.py``) or to replay them (``player.py``).

This module has what the connection sees of both, and decides which statements go to the tape.

House rule: while a tape is in use, the authorizer refuses each write that is not the tape's.  So no write escapes it.
"""

import re
import sqlite3
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

from trio_raft._sqlite.connections.changes import first_word
from trio_raft._sqlite.connections.functions import RandomSource
from trio_raft._sqlite.connections.scripts import without_comments, without_quotes

MARK = "/* trio_raft write */ "
"""Prefixes each taped statement, so that a bare ``sqlite3.Cursor(db)`` finds none in Python's cache."""

ROW_WORDS = frozenset({"insert", "update", "delete", "replace"})

_CHANGE = re.compile(r"\b(?:insert|update|delete|replace\s+into)\b", re.IGNORECASE)
_OPTIMIZE = re.compile(r"\boptimize\W*\(", re.IGNORECASE)
_SETTING = re.compile(r"(?:user_version|application_id|defer_foreign_keys)\W*[=(]", re.IGNORECASE)
_RETURNING = re.compile(r"\breturning\b", re.IGNORECASE)


@lru_cache(maxsize=256)
def may_write(sql: str) -> bool:
    """May this statement write?  A wrong yes costs bytes, and after a wrong no the authorizer refuses the statement."""
    word = first_word(sql)
    if word == "pragma":
        return bool(_SETTING.search(without_comments(sql)))
    if word == "with" and _CHANGE.search(without_quotes(sql)):
        return True
    if word in ("select", "values", "with", ""):
        return bool(_OPTIMIZE.search(sql))  # This function of FTS3 and FTS4 writes.
    return True


@lru_cache(maxsize=256)
def has_returning(sql: str) -> bool:
    return bool(_RETURNING.search(without_quotes(sql)))


class TapedWrite:
    """One ``execute`` or ``executemany`` on a tape, as a context manager around the call of ``sqlite3``."""

    __slots__ = ("_tape",)

    def __init__(self, tape: "Tape") -> None:
        self._tape = tape

    def __enter__(self) -> None:
        self._tape.is_writing = True

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._tape.is_writing = False

    def row(self, parameters: Any) -> Any:
        """Return what SQLite must get in place of the parameters of an ``execute``."""
        raise NotImplementedError

    def rows(self, rows: Iterable[Any]) -> Iterable[Any]:
        """Return what SQLite must get in place of the rows of an ``executemany``."""
        raise NotImplementedError

    def finish(self, cursor: sqlite3.Cursor) -> list[Any] | None:
        """Run the statement of an ``execute`` to its end.  Returns the rows for the method, if it has columns."""
        raise NotImplementedError


class Tape:
    """The part of a recorder or a player that the connection uses."""

    is_writing = False
    """Is SQLite compiling or running a taped statement?  False while it waits for a row, or for an answer."""

    def write(self, sql: str) -> TapedWrite | None:
        """Return the object that follows a method's statement; None if that only reads.  Raises NotSupportedError."""
        raise NotImplementedError

    def answer(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Give the running statement the result of one of the program's functions."""
        raise NotImplementedError

    def random_source(self, of_reads: RandomSource) -> RandomSource:
        """The random numbers of the taped statements.  They do not depend on how many the reads between them draw."""
        raise NotImplementedError

    def note_commit(self) -> None:
        """Note that the method has committed."""

    def forget_uncommitted(self) -> None:
        """Drop the steps since the method's last commit, because it has ended and they were rolled back."""

    def end(self) -> None:
        """Note that the method has ended."""


def fetch_unread(cursor: sqlite3.Cursor) -> None:
    """Fetch and drop the cursor's remaining rows, without decoding their texts.  Raises sqlite3.Error."""
    db = cursor.connection
    factories = cursor.row_factory, db.text_factory
    cursor.row_factory, db.text_factory = None, bytes
    try:
        sqlite3.Cursor.fetchall(cursor)
    finally:
        cursor.row_factory, db.text_factory = factories
