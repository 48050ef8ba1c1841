"""This module lets a method wait while SQLite has no free file descriptor, so that the node need not stop.

SQLite opens temporary files in the middle of a statement, for a savepoint or a sort that has outgrown its memory.  If
that fails, the writer undoes the method, and it runs again.  For the node that is only a slow call.
"""

import logging
import os
import sqlite3
import time  # noqa: TID251  # Only a real thread pauses here.
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import TypeVar

import trio

from trio_raft._errors import StorageError

T = TypeVar("T")

PAUSE_SECONDS = 0.25
"""The backoff before a method that lacked a file descriptor runs again."""


class NoTemporaryFile(StorageError):
    """Raised when a method fails for lack of file descriptors.  It had no effect; all earlier methods are committed."""


def lacks_descriptors(error: sqlite3.Error, path: Path) -> bool:
    """Did SQLite probably fail to open a file because the process had no free file descriptor?

    Python does not tell the cause, and the shortage may be over already.  So this rules out the other causes.
    """
    if getattr(error, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_CANTOPEN:
        return False
    companions = [Path(f"{path}{suffix}") for suffix in ("-wal", "-shm")]
    files = [path, *filter(os.path.lexists, companions)]
    are_usable = all(os.path.isfile(file) and os.access(file, os.R_OK | os.W_OK) for file in files)
    return are_usable and os.access(path.parent, os.W_OK)


def patiently(method: Callable[[], T]) -> T:
    """Retry ``method`` on NoTemporaryFile until the node closes.  Outside a node's thread, raise StorageError."""
    attempts = count()
    while True:
        try:
            return method()
        except NoTemporaryFile as error:
            if not _may_wait():
                raise StorageError(error.path, error.operation, error.problem, advice=error.advice) from error
            if next(attempts) == 0:
                logging.getLogger("trio_raft").warning("%s must wait: %s. %s", error.path, error.problem, error.advice)
        time.sleep(PAUSE_SECONDS)


def _may_wait() -> bool:
    """Is this a node's worker thread, which may sleep?  Raises ``trio.Cancelled`` once the node abandons the call."""
    try:
        trio.from_thread.check_cancelled()
    except RuntimeError:
        return False
    return True
