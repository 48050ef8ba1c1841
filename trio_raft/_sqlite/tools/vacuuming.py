"""This module gives the free pages of a stopped member's file back to the file system.

A compacted copy replaces the pages in one transaction.  The applied index stays, so the next start accepts the file.
"""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from trio_raft._errors import RecoveryRefused
from trio_raft._sqlite import snapshots
from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.own_tables import read_label
from trio_raft._sqlite.file import compaction, seal
from trio_raft._sqlite.file.integrity import passes
from trio_raft._sqlite.file.owned_file import wal_bytes
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft._sqlite.tools import offline
from trio_raft._storage.files import ReportProgress

_PAGES_IN_STEP = 1024


class Sizes(NamedTuple):
    """Holds the size of the file in bytes, before and after a vacuum."""

    before: int
    after: int


def vacuum(path: Path, kind: type[ReplicatedSQLite], progress: ReportProgress) -> Sizes:
    """Shrink a stopped member's database file by its free pages, and return its size before and after.

    Raises RecoveryRefused, ConfigurationError and IncompatibleVersion.  The rows are then as they were.
    """
    machine = offline.instance_of(kind, path)
    with offline.refusing(f"vacuum {path}"):
        _require_closed(path)
        before = path.stat().st_size
        with seal.keeping(path), offline.connected(path, machine.connection_opened) as db:
            db.run("pragma journal_size_limit = 0")  # Frames that the SQLite of macOS keeps would look like an edit.
            _require_suitable(db)
            with snapshots.temporary(path, snapshots.COMPACTED) as compacted:
                offline.compact(db, compacted, progress)
                _replace_pages(db, compacted, progress)
        return Sizes(before, path.stat().st_size)


def _require_closed(path: Path) -> None:
    """Raise RecoveryRefused if the database is in use, or still has a write-ahead log.

    SQLite would copy that log into the file, and only the node may do that (``file/owned_file.py``).
    """
    with offline.locked(path, "Stop its member first"):
        if wal_bytes(path):
            raise RecoveryRefused(f"{path} was not closed, and still has a -wal. Start its member, and stop it again")


def _require_suitable(db: Connection) -> None:
    if read_label(db) is None:
        raise RecoveryRefused(f"{db.path} is empty. Name the database of a member")
    if compaction.has_page_limit(db):
        raise RecoveryRefused("the class sets max_page_count, so this member would then be full later than the others")
    if not passes(db, "quick_check"):
        raise RecoveryRefused(f"{db.path} is damaged. Move it away, and its member builds it again")


def _replace_pages(db: Connection, compacted: Path, progress: ReportProgress) -> None:
    def report(_status: int, remaining: int, total: int) -> None:
        if remaining:  # After the commit, it is too late for Ctrl-C.
            progress("writing the database", total - remaining, total)

    with closing(compaction.without_journal(compacted)) as source:
        sqlite3.Connection.backup(source, db, pages=_PAGES_IN_STEP, progress=report)
