"""This module finds the path that SQLite cannot write, and the reason, because SQLite's error names neither."""

import errno
import os
import sqlite3
from pathlib import Path

_NO_TEMPORARY_DIRECTORY = sqlite3.SQLITE_IOERR_GETTEMPPATH

_REFUSALS = (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM)

ADVICE = "Let this process write the database and its directory, where SQLite keeps further files"


def unwritable_path(error: sqlite3.Error, database: Path) -> OSError | None:
    """Return an OSError that names the path that SQLite could not write; None if ``error`` has another cause."""
    code = getattr(error, "sqlite_errorcode", 0)
    if code != _NO_TEMPORARY_DIRECTORY and code & 0xFF not in _REFUSALS:
        return None
    file = database.resolve()
    for path in (file, Path(f"{file}-wal"), Path(f"{file}-shm"), file.parent):
        if os.path.exists(path) and not os.access(path, os.W_OK):
            number = errno.EROFS if os.statvfs(path).f_flag & os.ST_RDONLY else errno.EACCES
            return OSError(number, f"{error}, because {path} cannot be written: {os.strerror(number)}", str(database))
    if code == _NO_TEMPORARY_DIRECTORY:
        return OSError(errno.ENOENT, "SQLite's temporary directory is gone, or can no longer be written", str(database))
    return None
