"""This module removes the words of deleted rows from the full-text indexes in a snapshot's copy of the database.

``pragma secure_delete`` does not reach them: FTS only marks a row as deleted, and keeps its words until a merge.
Merging changes no result of a search, and a digest leaves these indexes out.

House rule: a snapshot matters more than this.  An index that cannot be merged is copied as it is, with a warning.
"""

import logging
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.schema import schema_rows
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.file import compaction, room

_BLOCKS = {"fts3": "segments", "fts4": "segments", "fts5": "data"}
"""For each full-text module, the name suffix of the shadow table that has the bulk of its index."""

_STEPS = 20_000
"""SQLite's steps between two checks of the free disk space."""


def indexes_to_merge(db: Connection) -> dict[str, str]:
    """Each full-text table, with the table of its index.  Raises sqlite3.Error.

    None under ``max_page_count``: a member that restores the snapshot would then be full at another entry.
    """
    if compaction.has_page_limit(db):
        return {}
    return {each.name: f"{each.name}_{_BLOCKS[each.module]}" for each in schema_rows(db) if each.module in _BLOCKS}


def merge(copy: Path, indexes: dict[str, str], database: Path) -> None:
    """Merge the ``indexes`` in a copy of ``database``, and erase their old pages.  Raises OSError and sqlite3.Error."""
    with closing(compaction.without_journal(copy)) as db:
        db.execute("pragma journal_mode = delete")  # So a merge that fails leaves the copy whole.
        db.execute("pragma secure_delete = on")
        for table, blocks in indexes.items():
            try:
                [(size,)] = db.execute(f"select ifnull(sum(length(block)), 0) from {quoted(blocks)}")
                room.require_room(database, 2 * size)  # For the new index, and the old one in the journal.
                db.set_progress_handler(partial(room.is_nearly_full, database, size), _STEPS)
                db.execute(f"insert into {quoted(table)} ({quoted(table)}) values ('optimize')")
            except (OSError, sqlite3.Error) as error:
                logging.getLogger("trio_raft").warning(
                    "the snapshot of %s may hold words of rows that were deleted from %s: %s", database, table, error
                )
            db.set_progress_handler(None, 0)
        db.execute("pragma schema_version")  # If a rollback has failed, this completes it or raises.
