"""This module drops a migration's temporary tables, views, triggers and indexes when its script ends.

Otherwise they would hide the database's own tables, but only on the members that have not restarted since.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._sqlite.connections.refused_sql import OWN_PREFIX
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.connections.write_connection import WriteConnection

_OBJECTS = "select type, name from temp.sqlite_master where sql is not null order by rootpage"
"""The query that lists all temporary objects.  A virtual table has no page, so it comes before its shadow tables."""


@contextmanager
def ending_temporary_tables(db: WriteConnection) -> Iterator[None]:
    """After the block, drop the temporary objects that it has created.  Raises sqlite3.Error.

    If the block raises, they are left to the transaction's rollback.
    """
    of_program = db.run(_OBJECTS)  # From ``connection_opened``.
    yield
    made = [each for each in db.run(_OBJECTS) if each not in of_program and not each[1].startswith(OWN_PREFIX)]
    for kind, name in made:
        if name != "sqlite_sequence":
            db.run(f"drop {kind} if exists temp.{quoted(name)}")
    if ("table", "sqlite_sequence") in made:
        _drop_sequences(db)
    db.note_schema_changed()  # So no command reuses a cached statement of the script, which would pass unchecked.


def _drop_sequences(db: WriteConnection) -> None:
    """Drop ``temp.sqlite_sequence``, which SQLite creates for ``autoincrement`` and drops only under another name."""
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
