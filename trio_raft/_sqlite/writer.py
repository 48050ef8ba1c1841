"""The transactions of one database.  A batch of entries shares one, and each method has a savepoint in it.

    a method                                      then
    returns                                       its savepoint is released
    may have violated a deferred foreign key      the transaction is committed at once, because only that tells
    raises                                        its savepoint is rolled back
    has made SQLite roll back the transaction     the commands before it run again, and are committed
    meets a fault of this host                    the transaction is rolled back, and StorageError stops the node

House rule: each transaction has the index of its last entry (S8).  So no commit needs a sync: what a power failure
undoes is applied again from the log.
"""

import errno
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from trio_raft._errors import Rejected, StorageError
from trio_raft._sqlite import migrations
from trio_raft._sqlite.connection import BUSY_SECONDS, extended_code_of, host_error
from trio_raft._sqlite.functions import Draws
from trio_raft._sqlite.own_tables import STORE_INDEX, Label
from trio_raft._sqlite.schema import passes
from trio_raft._sqlite.write_connection import WriteConnection
from trio_raft.abc import Committed

LONG_WAL_BYTES = 64 << 20
"""SQLite begins its write-ahead log anew only at a moment without readers.  Beyond this size, writes wait for one."""

WAL_BYTES_PER_MILLISECOND = 4 << 20
"""That wait grows with the log, so that also longer queries cannot let it grow for ever by overlapping."""

TRIAL_STEPS = 100_000_000
"""Instructions of SQLite in one statement, some seconds.  A trial ends there."""


class Writer:
    """One thread at a time uses it.  Its methods raise StorageError."""

    def __init__(self, db: WriteConnection, label: Label) -> None:
        self.db = db
        self.label = label
        """Its ``applied`` may be out of date."""
        self._index: int | None = None
        """The one that was stored last; None after a rollback."""
        self._is_in_batch = False
        self._repeats: list[Callable[[], object]] = []
        """Each applies a command of the open transaction again."""
        self._wal = Path(f"{db.path}-wal")
        self._long_wal_bytes = LONG_WAL_BYTES
        db.run("pragma synchronous = normal")
        db.run(f"pragma journal_size_limit = {LONG_WAL_BYTES // 4}")
        migrations.enforce_stored_setting(db)

    @contextmanager
    def batch(self) -> Iterator[None]:
        self._is_in_batch = True
        try:
            yield
        except BaseException:
            self._roll_back()
            raise
        finally:
            self._is_in_batch = False
        self.commit()

    def command(self, entry: Committed[Any], call: Callable[[], Any], repeat: Callable[[], object]) -> Any:
        """Return what ``call`` returns.  ``repeat`` must do the same.  Raises as ``method``."""
        try:
            with self.method(entry, "command"):
                result = call()
            if self.db.in_transaction:
                self._repeats.append(lambda: self._repeat(entry, repeat))
            return result
        finally:
            if not self._is_in_batch:
                self.commit()

    @contextmanager
    def method(self, entry: Committed[Any], purpose: str) -> Iterator[None]:
        """Undo the block if it raises.  Raises sqlite3.Error for a mistake that the block has not seen, or caught."""
        self._begin_method(entry, purpose)
        try:
            try:
                yield
            finally:
                self._finish_method()
            self._keep_method()
        except (StorageError, MemoryError):
            self._roll_back()
            raise
        except BaseException:
            self._undo_method()
            raise

    def begin(self) -> None:
        if not self.db.in_transaction:
            self._run("begin immediate")

    def commit(self) -> None:
        if self.db.in_transaction:
            self._run("commit")
            self._note_committed()

    def reach(self, index: int) -> None:
        """The state is that of this entry, which may have had no command."""
        if index != self._index:
            self.begin()
            self._run(STORE_INDEX, self.label._replace(applied=index))
            self._index = index

    def store(self, label: Label) -> None:
        self._run(STORE_INDEX, label)
        self.label = label

    # ------------------------------------------------------------------------------------ one method

    def _begin_method(self, entry: Committed[Any], purpose: str) -> None:
        if self.db.needs_reload:
            self.commit()
            with reporting_faults(self.db.path):
                self.db.reload()
        self._index = None  # Storing it also resets ``last_insert_rowid()``.
        self.reach(entry.index)
        self._run("savepoint _trio_raft")
        self.db.begin_entry(entry.time, Draws(entry.index, entry.time, purpose))

    def _finish_method(self) -> None:
        try:
            self.db.finish_method()
        except OSError as error:
            cause = error.__cause__
            if not isinstance(cause, sqlite3.Error):  # A function of the program has raised it.
                raise
            if self._is_only_stale_index(cause):
                raise cause from None
            raise storage_error(error) from error

    def _is_only_stale_index(self, error: sqlite3.Error) -> bool:
        """For ``order by rank`` on a full-text index that is out of date, SQLite reports a damaged file.

        It then refuses all writes of the transaction, so this rolls that back.
        """
        if extended_code_of(error) != sqlite3.SQLITE_CORRUPT:
            return False
        with reporting_faults(self.db.path):
            if not self.db.current_schema().has_virtual_tables:
                return False
            if self.db.in_transaction:
                self.db.run("rollback")
            return passes(self.db, "integrity_check")

    def _keep_method(self) -> None:
        try:
            if self.db.may_violate_deferred_key():
                self.db.run("commit")  # If it fails, the savepoint is still there.
                self._note_committed()
            else:
                self.db.run("release _trio_raft")
        except sqlite3.IntegrityError:
            raise
        except sqlite3.Error as error:
            raise storage_error(host_error(error, self.db.path)) from error

    def _undo_method(self) -> None:
        if not self.db.in_transaction:
            self._repeat_lost_commands()
            return
        self._run("rollback to _trio_raft")
        self._run("release _trio_raft")
        self.db.note_rolled_back()
        if self.db.defers_all_keys:
            self.commit()  # That ends the pragma.

    def _repeat_lost_commands(self) -> None:
        """After ``on conflict rollback``, or a trigger's ``raise(rollback)``."""
        repeats = self._repeats
        self._roll_back()
        for repeat in repeats:
            repeat()
        self.commit()  # So no command runs a third time.

    def _repeat(self, entry: Committed[Any], call: Callable[[], object]) -> None:
        try:
            with self.method(entry, "command"):
                call()
        except (Rejected, sqlite3.Error) as error:
            problem = f"the command of entry {entry.index} is not deterministic: it failed when it ran again"
            raise RuntimeError(problem) from error

    # ------------------------------------------------------------------------------------ migrations

    @contextmanager
    def migrating(self, entry: Committed[Any], scripts: Sequence[str], numbers: range) -> Iterator[None]:
        """Run these migrations and then the block, in a transaction of their own.  Raises MigrationFailed."""
        self.commit()
        self._run("pragma foreign_keys = off")
        try:
            with self.method(entry, "migration"):
                migrations.run(self.db, scripts, numbers)
                yield
            self.commit()
        finally:
            self._roll_back()
            with reporting_faults(self.db.path):
                migrations.enforce_stored_setting(self.db)

    def try_migrations(self, entry: Committed[Any], scripts: Sequence[str], numbers: range) -> bool:
        """Run them, and roll them back.  False if that was cut short.  Raises MigrationFailed."""
        is_cut_short = False

        def cut_short() -> bool:
            nonlocal is_cut_short
            is_cut_short = True
            return True

        sqlite3.Connection.set_progress_handler(self.db, cut_short, TRIAL_STEPS)
        try:
            with suppress(_TrialOver), self.migrating(entry, scripts, numbers):
                raise _TrialOver
        except StorageError:
            if not is_cut_short:
                raise
        finally:
            sqlite3.Connection.set_progress_handler(self.db, None, 0)
        return not is_cut_short

    # ------------------------------------------------------------------------------------ the transaction

    def _roll_back(self) -> None:
        self._repeats = []
        self._index = None
        self.db.note_schema_changed()
        if self.db.in_transaction:
            self._run("rollback")

    def _note_committed(self) -> None:
        self._repeats = []
        self.shorten_wal()

    def shorten_wal(self) -> None:
        """Outside a transaction."""
        try:
            size = self._wal.stat().st_size
        except FileNotFoundError:  # The database is in memory.
            return
        if size < LONG_WAL_BYTES:
            self._long_wal_bytes = LONG_WAL_BYTES
        elif size >= self._long_wal_bytes:
            self._run(f"pragma busy_timeout = {size // WAL_BYTES_PER_MILLISECOND}")
            self._run("pragma wal_checkpoint(truncate)")
            self._run(f"pragma busy_timeout = {round(1000 * BUSY_SECONDS)}")
            self._long_wal_bytes = size + size // 4

    def _run(self, sql: str, parameters: Sequence[object] = ()) -> None:
        try:
            self.db.run(sql, parameters)
        except sqlite3.Error as error:
            raise storage_error(host_error(error, self.db.path)) from error


class _TrialOver(Exception):
    """Rolls the trial back."""


@contextmanager
def reporting_faults(path: Path) -> Iterator[None]:
    """For our own statements and files: each of their errors is a fault of this host."""
    try:
        yield
    except sqlite3.Error as error:
        raise storage_error(host_error(error, path)) from error
    except OSError as error:
        raise storage_error(OSError(error.errno, error.strerror, error.filename or str(path))) from error


def storage_error(error: OSError) -> StorageError:
    if error.errno == errno.ENOSPC:
        advice = "Free some space there, and in the temporary directory"
    else:
        advice = (
            "Check the disk, and that no other program writes to the file. If it is damaged, move it away together "
            "with its -wal and -shm, and the node builds it again"
        )
    return StorageError(Path(error.filename), "use", str(error.strerror), advice=advice)
