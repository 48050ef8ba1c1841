"""This module makes a plain SQLite file, without our tables, from the state of a snapshot."""

from collections.abc import Iterable
from pathlib import Path

from trio_raft._sqlite import snapshots
from trio_raft._sqlite.connections.refused_sql import OWN_PREFIX
from trio_raft._sqlite.connections.schema import schema_rows
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.tools import offline
from trio_raft._storage.files import ReportProgress


def write_plain_file(file: Iterable[bytes], target: Path, progress: ReportProgress) -> None:
    """Write a snapshot's database (``Contents.file``) to ``target``, without trio_raft's own tables.

    The target is not synced.  Raises OSError and sqlite3.Error.
    """
    with snapshots.temporary(target, "copy") as copy, snapshots.temporary(target, "compacted") as compacted:
        with copy.open("wb") as output:
            output.writelines(file)
        with offline.connected(copy, lambda _db: None) as db:
            db.run("pragma synchronous = off")
            db.run("pragma journal_mode = off")
            for item in schema_rows(db):
                if item.kind == "table" and item.name.startswith(OWN_PREFIX):
                    db.run(f"drop table {quoted(item.name)}")
            is_compacted = offline.try_compacting(db, compacted, progress)
        (compacted if is_compacted else copy).replace(target)
