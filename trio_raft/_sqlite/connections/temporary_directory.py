"""This module makes sure that SQLite has a directory for its temporary files, because a container may have none.

Savepoints, sorts and new indexes need such files.  If SQLite cannot write one, we point it beside a database.  It has
one such setting for the whole process, so all connections use that directory until the database is closed.

House rule: a directory that works stays in use, whoever has chosen it.
"""

import os
import sqlite3
import threading
from contextlib import closing, suppress
from pathlib import Path
from weakref import WeakKeyDictionary

_lock = threading.RLock()
"""Guards this module's state.  Reentrant: the garbage collector may close a database while this thread holds it."""

_directories: WeakKeyDictionary[sqlite3.Connection, str] = WeakKeyDictionary()
"""The directory of each database; empty once the database is closed.

The item stays, because the garbage collector may close a database during a loop over this mapping.
"""

_chosen: set[str] = set()
"""The directory that this module has set as SQLite's temporary directory, if any."""


def provide(db: sqlite3.Connection, path: Path) -> None:
    """Make the database's directory SQLite's temporary directory, unless SQLite has a writable one.

    Call this for the first connection to a file.  If no directory is writable, the statement that needs one says so.
    """
    directory = str(path.resolve().parent)
    with _lock, suppress(sqlite3.Error, UnicodeError):
        _directories[db] = directory
        if not _is_writable():
            _point_to(directory)


def withdraw(db: sqlite3.Connection) -> None:
    """Stop using the directory of a closed database for SQLite's temporary files, because it may be removed.

    The directory of another open database takes over.  Idempotent.
    """
    with _lock, suppress(sqlite3.Error, UnicodeError):
        directory = _directories.get(db)
        if not directory:
            return
        _directories[db] = ""
        if directory in _chosen and directory == _setting():
            _point_to(next(filter(_is_usable, _directories.values()), ""))


def current() -> str | None:
    """The directory that SQLite would use for temporary files; None if there is none.  Raises sqlite3.Error."""
    named = [_setting(), os.environ.get("SQLITE_TMPDIR", ""), os.environ.get("TMPDIR", "")]
    return next(filter(_is_usable, [*named, "/var/tmp", "/usr/tmp", "/tmp", "."]), None)


def _is_usable(directory: str) -> bool:
    return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)


def _is_writable() -> bool:
    """Can SQLite write a temporary file?

    Only trying tells: SQLite may have read the environment earlier, and a sandbox may forbid what file modes allow.
    """
    try:
        with closing(sqlite3.Connection("", isolation_level=None)) as trial:
            trial.execute("pragma cache_size = 1")
            trial.execute("create table larger_than_the_cache as select zeroblob(100000)")
    except sqlite3.OperationalError:
        return False
    return True


def _setting() -> str:
    with closing(sqlite3.Connection(":memory:")) as db:
        rows = db.execute("pragma temp_store_directory").fetchall()
    return str(rows[0][0]) if rows else ""


def _point_to(directory: str) -> None:
    """Set SQLite's temporary directory for the whole process.  An empty string lets SQLite choose again."""
    literal = directory.replace("'", "''")
    with closing(sqlite3.Connection(":memory:")) as db:
        db.execute(f"pragma temp_store_directory = '{literal}'")
    _chosen.clear()
    _chosen.add(directory)
