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
"""Between two runs of a method."""


class NoTemporaryFile(StorageError):
    """Says that a method has failed for lack of descriptors.  It had no effect, and all earlier ones are committed."""


def lacks_descriptors(error: sqlite3.Error, path: Path) -> bool:
    """Python does not tell why SQLite could not open a file, and a lack may be over already.  So rule out the rest."""
    if getattr(error, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_CANTOPEN:
        return False
    companions = [Path(f"{path}{suffix}") for suffix in ("-wal", "-shm")]
    files = [path, *filter(os.path.lexists, companions)]
    are_usable = all(os.path.isfile(file) and os.access(file, os.R_OK | os.W_OK) for file in files)
    return are_usable and os.access(path.parent, os.W_OK)


def patiently(method: Callable[[], T]) -> T:
    """Repeat it after NoTemporaryFile, until the node closes.  Outside a node's thread, raises StorageError instead."""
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
    """Raises ``trio.Cancelled`` once the node has abandoned this call."""
    try:
        trio.from_thread.check_cancelled()
    except RuntimeError:
        return False
    return True
