"""This module gives a meaning to a method's ``commit`` and ``rollback``, although its command stays one transaction.

The model is Python's ``autocommit=False``, in which a transaction is always open.  ``begin`` counts as ``commit``.

    in                                          the connection has
    a command or ``expire``, from format 4 on   a ``NestedTransaction``
    a query                                     a ``MethodTransaction`` that does nothing
    a unit test's own code                      ``Autocommit``
    anything else                               none, and refuses these calls

House rule: a method that makes no such call pays for no second savepoint.
"""

import sqlite3
from typing import Protocol

from trio_raft._sqlite.connections.changes import Writes
from trio_raft._sqlite.connections.savepoints import Savepoints
from trio_raft._sqlite.connections.scripts import quoted

TRANSACTION_WORDS = frozenset({"begin", "commit", "end", "rollback"})

_SAVEPOINT = "_trio_raft_nested"


class MethodTransaction:
    """Is what ``commit`` and ``rollback`` act on.  That of a query has nothing to keep or to undo."""

    def commit(self) -> None:
        """Raises sqlite3.Error."""

    def rollback(self) -> None:
        """Raises sqlite3.Error."""


class Autocommit(MethodTransaction):
    """Serves the statements with which a unit test prepares its rows."""

    def rollback(self) -> None:
        raise sqlite3.NotSupportedError("outside a command, each statement commits at once. Roll back in a command")


class _Writable(Protocol):
    """Is the part of ``WriteConnection`` that a transaction uses."""

    savepoints: Savepoints
    schema_changes: int
    writes: Writes
    committing_methods: set[str]

    @property
    def total_changes(self) -> int: ...
    def run(self, sql: str) -> object: ...
    def note_rolled_back(self) -> None: ...


class NestedTransaction(MethodTransaction):
    """Ends the transactions of one method.  The first uses the writer's savepoint, and each later one has its own."""

    def __init__(self, db: _Writable, method: str) -> None:
        self._db = db
        self.method = method
        self.has_committed_writes = False
        self.has_undone_label = False
        """The writer stores it inside its savepoint, and must then do so again."""
        self._is_first = True
        self._changes_before = (0, db.schema_changes)
        self._writes_before = 0
        self._writes_at_failure: int | None = None
        """Both are values of ``Writes.total``, which grows with each writing statement."""
        self._clean_savepoints = 0
        """So many at the bottom of the stack began before any uncommitted write."""

    def commit(self) -> None:
        self._db.committing_methods.add(self.method)
        has_written = self._changes() != self._changes_before
        self.begin()
        self.has_committed_writes |= has_written

    def rollback(self) -> None:
        db = self._db
        if self._is_first:
            self.has_undone_label = True
            db.run("rollback to _trio_raft")
            db.savepoints.note_all_undone()
        else:
            db.run(f"rollback to {_SAVEPOINT}")
            db.savepoints.note("ROLLBACK", _SAVEPOINT)
        db.note_rolled_back()
        self._changes_before = self._changes()
        self._writes_before = db.writes.total
        try:
            self.begin()  # Or each rollback would also restore the pages of all earlier ones.
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:  # A ``returning`` has rows left, so the old one serves.
                raise

    def begin(self) -> None:
        """Begin the next transaction.  As in SQLite, the method's own savepoints end with the last one."""
        db = self._db
        stack = db.savepoints.stack
        while stack:
            db.run(f"release {quoted(stack[-1].name)}")
            stack.pop()
        db.run(f"savepoint {_SAVEPOINT}")
        db.savepoints.note("BEGIN", _SAVEPOINT)
        self._is_first = False
        self._changes_before = self._changes()
        self._writes_before = db.writes.total

    def may_be_half_done(self) -> bool:
        """After the method has returned: has it left writes that it may expect a ``close`` to discard?"""
        db = self._db
        is_suspect = self._writes_at_failure == db.writes.total or self.method in db.committing_methods
        return is_suspect and self._has_uncommitted_writes()

    def note_failed_statement(self) -> None:
        self._writes_at_failure = self._db.writes.total

    def note_savepoint(self, operation: str) -> None:
        """The stack has followed a statement of the method.  A rollback to a clean savepoint leaves no writes."""
        depth = len(self._db.savepoints.stack)
        commits = operation == "RELEASE" and depth == 0 and self._clean_savepoints > 0  # As it would in SQLite.
        if operation == "BEGIN":
            self._clean_savepoints = min(self._clean_savepoints, depth - 1) if self._has_uncommitted_writes() else depth
        elif commits or (operation == "ROLLBACK" and depth <= self._clean_savepoints):
            self._writes_before = self._db.writes.total

    def _has_uncommitted_writes(self) -> bool:
        """One count would not do: a write may match no row, and SQLite counts the triggers of a failed statement."""
        return self._db.writes.total != self._writes_before and self._db.total_changes != self._changes_before[0]

    def _changes(self) -> tuple[int, int]:
        return self._db.total_changes, self._db.schema_changes
