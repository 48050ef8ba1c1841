"""This module helps to tell whether a disk is really the reason for "database or disk is full".

SQLite also says that when a table has no rowid left, at ``max_page_count``, and at limits of full-text search.  Free
space does not rule the disk out, because the failed statement has deleted its temporary files.  So the method runs
again in memory, and only an error that comes back there is its own.

House rule: a full disk never becomes a rejection.
"""

import shutil
import sqlite3
from pathlib import Path
from typing import NamedTuple

from trio_raft._sqlite.connections import temporary_directory
from trio_raft._sqlite.connections.connection import Connection

MIN_FREE_BYTES = 1 << 20
"""A disk with fewer free bytes than this counts as full."""

MAX_PAGES_IN_MEMORY = 100_000
"""The most changed pages that stay in memory while a method is retried after SQLite has reported a full disk.

Further pages go to the write-ahead log.  A rollback does not shrink that, so its disk would still be full.
"""

_MEMORY = 2
"""The value of ``pragma temp_store`` that keeps temporary data in memory."""


def has_room(database: Path) -> bool:
    """Is there free disk space both in the database's directory and in SQLite's temporary directory?"""
    try:
        directories = filter(None, [str(database.parent), temporary_directory.current()])
        # A file system that reports no size is not full.
        return all(usage.free >= MIN_FREE_BYTES or not usage.total for usage in map(shutil.disk_usage, directories))
    except (OSError, sqlite3.Error):
        return False


class Settings(NamedTuple):
    """Holds the values of the two pragmas that ``keep_in_memory`` changes, so that they can be put back."""

    temp_store: int
    cache_spill: int


def keep_in_memory(db: Connection) -> Settings:
    """Keep statements' writes in memory until their commit, and return the earlier settings.

    Call this outside a transaction.  Raises sqlite3.Error.
    """
    [(temp_store,)] = db.run("pragma temp_store")
    [(cache_spill,)] = db.run("pragma cache_spill")
    configure(db, Settings(_MEMORY, MAX_PAGES_IN_MEMORY))
    return Settings(temp_store, cache_spill)


def configure(db: Connection, settings: Settings) -> None:
    """Set the pragmas ``temp_store`` and ``cache_spill``.  Call this outside a transaction.  Raises sqlite3.Error."""
    db.run(f"pragma temp_store = {settings.temp_store}")
    db.run(f"pragma cache_spill = {settings.cache_spill}")
    db.run(f"pragma cache_spill = {'on' if settings.cache_spill else 'off'}")  # A multiple of 256 has meant "off".
