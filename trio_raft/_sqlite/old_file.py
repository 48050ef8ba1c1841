"""This module keeps a copy of a database that a start must empty, until the node has rebuilt it.

A rebuild can fail: the code may have been edited since it ran the logged commands, or the snapshot may be damaged.  The
old file, though no longer trusted, may then be the only one with all rows.

    the rebuild                          the copy
    has reached the old file's entry     is removed
    fails in the start that began it     takes the file's place again, and is still not trusted
    is interrupted in any other way      stays beside the file, and the next start continues the rebuild

House rule: the copy is durable before the file is emptied.
"""

import logging
import os
import shutil
import zlib
from contextlib import suppress
from pathlib import Path

from trio_raft._errors import RaftError, StorageError
from trio_raft._server.machine.stored_data import Claim
from trio_raft._sqlite import snapshots
from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.own_tables import index_in
from trio_raft._sqlite.file import owned_file, room
from trio_raft._storage.files import ExportFiles


class OldFile:
    """The copy that a node keeps of its database during a rebuild.  All methods block."""

    def __init__(self, database: Path, claim: Claim) -> None:
        """Find the copy that an earlier start has left, if any."""
        self._database = database.resolve()
        self._notes = claim.notes(owned_file.NOTES_NAME)
        # The name is that of one data directory, because no other log can make up for the copy.
        self.path = Path(f"{self._database}-before-rebuild-{zlib.crc32(claim.owner.incarnation.encode()):08x}")
        self.index = index_in(self.path, "immutable=1") if self.path.exists() else 0
        """The last entry that the copy has applied; 0 if there is no copy."""
        self._original: os.stat_result | None = None
        """The ``stat`` of the database if this start has copied it; otherwise None."""

    def keep(self, db: Connection, applied: int) -> None:
        """Copy the database, which has the entries up to ``applied``, unless it is new or the present copy has more.

        Raises OSError, sqlite3.Error and StorageError.
        """
        if not applied or applied < self.index:
            return
        original = self._database.stat()
        if not room.has_room(db.path, snapshots.file_bytes(db)):
            problem = "its disk has no room to keep a copy of the old file meanwhile"
            advice = "Free space for one copy, or move the file with its -wal and -shm to another disk"
            raise StorageError(db.path, "the rebuild", problem, advice=advice)
        files = ExportFiles()  # Unlike a data directory, a database may be where a sync is not possible.
        with snapshots.temporary(db.path, "snapshot") as draft:
            snapshots.copy_all_pages(db, draft)
            with suppress(OSError):  # Only root may give a file away.
                os.chown(draft, original.st_uid, original.st_gid)
            shutil.copymode(self._database, draft)
            with draft.open("rb") as file:
                files.sync(file.fileno())
            draft.replace(self.path)
        files.sync_directory(self.path.parent)
        self.index = applied
        self._original = original

    def remove(self) -> None:
        """Remove the copy, because the rebuild has succeeded.  If that fails, the next start tries again."""
        with suppress(OSError):
            self.path.unlink()
        self.index = 0

    def put_back(self) -> None:
        """Undo a rebuild that this start has begun, if that is possible.  Call this after the database is closed.

        It is not possible if the file is a mount point, was replaced meanwhile, or is open in another program.
        """
        with suppress(OSError, RaftError):
            is_same = self._original is not None and os.path.samestat(self._original, self._database.stat())
            if is_same and not owned_file.wal_bytes(self._database):
                owned_file.distrust(self._notes)
                self.path.replace(self._database)
                self.index = 0
                logging.getLogger("trio_raft").warning("%s was not rebuilt, so the old file is back", self._database)
