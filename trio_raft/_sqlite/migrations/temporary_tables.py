"""This module drops a migration's temporary tables, views, triggers and indexes when its script ends.

Otherwise they would hide the database's own tables, but only on the members that have not restarted since.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.connections.write_connection import WriteConnection

_OBJECTS = "select type, name from temp.sqlite_master where sql is not null order by rootpage"
"""A virtual table has no page, so it comes before the tables that it has made."""


@contextmanager
def ending_temporary_tables(db: WriteConnection) -> Iterator[None]:
    """Drops those that the block has made.  If it raises, the rollback does.  Raises sqlite3.Error."""
    of_program = db.run(_OBJECTS)  # From ``connection_opened``.
    yield
    made = [each for each in db.run(_OBJECTS) if each not in of_program]
    for kind, name in made:
        if name != "sqlite_sequence":
            db.run(f"drop {kind} if exists temp.{quoted(name)}")
    if ("table", "sqlite_sequence") in made:
        _drop_sequences(db)
    db.note_schema_changed()  # So no command finds a statement of the script in Python's cache, and passes unjudged.


def _drop_sequences(db: WriteConnection) -> None:
    """SQLite makes that table for ``autoincrement``, and drops it only under another name."""
    db.run("pragma writable_schema = on")
    try:
        db.run(
            "update temp.sqlite_master set name = ?1, tbl_name = ?1, sql = replace(sql, name, ?1) where name = ?2",
            ("_trio_raft_sequence", "sqlite_sequence"),
        )
    finally:
        db.run("pragma writable_schema = off")
    for step in ("savepoint", "rollback to", "release"):  # So SQLite reads the schema again.
        db.run(f"{step} _trio_raft_sequence")
    db.run("drop table temp._trio_raft_sequence")
