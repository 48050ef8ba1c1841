"""The open database of one ``ReplicatedSQLite``.  Its methods raise StorageError."""

import logging
import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import attrs

from trio_raft._calls.arguments import CONSTANTS, copy_of
from trio_raft._calls.database_hooks import Owner
from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._errors import ConfigurationError, MethodFailed
from trio_raft._sqlite import migrations, own_tables, snapshots
from trio_raft._sqlite.connection import Connection, host_error
from trio_raft._sqlite.digest import DatabaseDigest
from trio_raft._sqlite.readers import Pin, QueryRun, ReadConnection, Readers
from trio_raft._sqlite.write_connection import WriteConnection
from trio_raft._sqlite.writer import Writer, reporting_faults
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Committed, SavedState

IN_MEMORY = Path(":memory:")

OLDEST_SQLITE = (3, 33)
"""It can check single tables."""

_SCHEMA = "select sql from sqlite_master where sql not null order by type = 'table' and not rootpage desc, rowid"
"""Virtual tables come first, because they make the tables behind them."""


class Definition(NamedTuple):
    """What the program says about its database."""

    name: str
    """Of its class."""
    path: Path
    migrations: Sequence[str]
    connection_opened: Callable[[sqlite3.Connection], object]


class Database:
    def __init__(self, definition: Definition) -> None:
        """Raises ConfigurationError, IncompatibleVersion, and what ``connection_opened`` raises."""
        if sqlite3.sqlite_version_info < OLDEST_SQLITE:
            needed = ".".join(map(str, OLDEST_SQLITE))
            raise ConfigurationError("", f"Python has SQLite {sqlite3.sqlite_version}. Install {needed} or later")
        self._definition = definition
        self.readers = Readers(self._connect_reader)
        self.writer = self._open_writer()
        self.connection: Connection = self.writer.db
        """What the program gets outside a query."""
        self.is_without_node = False
        self._calls_without_node = 0
        self.is_blank = True
        """It had no table at the start, or after any command or restore.  Any thread may read this."""

    def close(self) -> None:
        self.readers.close()
        self.connection.shut()
        self.writer.db.shut()  # The last connection moves the write-ahead log into the file.

    def _open_writer(self) -> Writer:
        path = self._definition.path
        with ExitStack() as unless_opened:
            with reporting_faults(path):
                db = WriteConnection(path, _created(path))
                unless_opened.callback(db.shut)
                if own_tables.read_label(db) is None:
                    own_tables.create_tables(db)
            db.set_up(self._definition.connection_opened)
            with reporting_faults(path):
                db.run("pragma journal_mode = wal")
                writer = Writer(db, _label_of(db))
            unless_opened.pop_all()
        return writer

    def _connect_reader(self) -> ReadConnection:
        path = self._definition.path
        try:
            db = ReadConnection(path, f"{path.as_uri()}?mode=ro")
        except sqlite3.Error as error:
            raise host_error(error, path) from error
        db.set_up(self._definition.connection_opened)
        return db

    # ------------------------------------------------------------------------------------ for a node

    def applied_index(self) -> LogIndex:
        with reporting_faults(self._definition.path):
            return LogIndex(_label_of(self.writer.db).applied)

    def claim(self, owner: Owner, tried: str) -> None:
        """``tried``: the hash of the class's migrations.  Raises ConfigurationError."""
        name, path, scripts, _ = self._definition
        if path == IN_MEMORY:
            problem = f"a node needs {name} in a file, not in :memory:"
            raise ConfigurationError("", f"{problem}. Pass a path; to the simulator, pass the class itself")
        writer = self.writer
        writer.db.thread = threading.get_ident()
        with reporting_faults(path), writer.batch():
            writer.begin()  # Members that were given one path may start at the same time.
            label = _label_of(writer.db)
            own_tables.require_owner(writer.db, label, owner)
            writer.store(label.owned_by(owner))
            done = migrations.scripts_in(writer.db)
        try:
            migrations.require_unedited(name, scripts, done)
        except ValueError as error:
            raise ConfigurationError("", f"{path} was left as it is: {error}") from None
        if label.applied and label.tried_migrations != tried:
            self._try_migrations(label, range(len(done) + 1, len(scripts) + 1))
        with reporting_faults(path):
            writer.store(writer.label._replace(tried_migrations=tried))
            snapshots.remove_leftovers(path)
        self._note_tables()

    def _try_migrations(self, label: own_tables.Label, numbers: range) -> None:
        """So a deploy ends at its first member.  At the switch, a failure would stop all members."""
        if not numbers:
            return
        entry = Committed(LogIndex(label.applied), Term(0), None)
        try:
            if not self.writer.try_migrations(entry, self._definition.migrations, numbers):
                self._try_without_rows(entry, numbers)
        except (migrations.MigrationFailed, sqlite3.Error) as error:
            raise ConfigurationError(
                "",
                f"in a trial on {self._definition.path}, which was left as it is, {error}. Correct the migration, or "
                f"start the earlier class and correct the data",
            ) from None

    def _try_without_rows(self, entry: Committed[None], numbers: range) -> None:
        """That still finds wrong syntax and wrong names.  Raises MigrationFailed."""
        logging.getLogger("trio_raft").warning(
            "the new migrations of %s take long, so they were tried only without rows", self._definition.name
        )
        with closing(Database(self._definition._replace(path=IN_MEMORY))) as empty:
            for (statement,) in self.writer.db.run(_SCHEMA):
                with suppress(sqlite3.OperationalError):  # It is ours, or SQLite has made it already.
                    empty.writer.db.run(statement)
            empty.writer.db.note_schema_changed()
            try:
                empty.writer.try_migrations(entry, self._definition.migrations, numbers)
            except migrations.MigrationFailed as error:
                if not isinstance(error.__cause__, sqlite3.IntegrityError | None):  # These may need the rows.
                    raise

    def apply(self, entry: Committed[Any], call: Callable[[Committed[Any]], Any]) -> Any:
        """Raises what ``call`` raises, and MethodFailed."""
        try:
            result = self.writer.command(entry, partial(call, entry), partial(call, _kept(entry)))
        except sqlite3.Error as error:
            raise MethodFailed(type(entry.command).__name__, type(error).__name__, str(error)) from error
        self._note_tables()
        return result

    @contextmanager
    def hook(self, entry: Committed[None]) -> Iterator[None]:
        """For ``expire`` and ``switch_version``.  The migrations of the entry's version run first."""
        with reporting_faults(self._definition.path):
            due = migrations.due_at(entry.version, self.writer.db)
        if due:
            transaction = self.writer.migrating(entry, self._definition.migrations, due)
        else:
            transaction = self.writer.method(entry, "expiry")
        with transaction:
            yield
        self.writer.commit()  # The block cannot be repeated.

    def has_tables(self) -> bool:
        with reporting_faults(self._definition.path):
            return not self.writer.db.current_schema().is_empty

    def _note_tables(self) -> None:
        if self.is_blank:
            self.is_blank = not self.has_tables()

    def batch(self) -> AbstractContextManager[None]:
        return self.writer.batch()

    def read(self, time: float, view: Callable[[Pin], object]) -> QueryRun:
        return QueryRun(self.readers, time, view)

    def snapshot(self) -> Iterator[bytes]:
        return snapshots.chunks_of(self._pin())

    def digest(self) -> DatabaseDigest:
        return DatabaseDigest(self._pin())

    def _pin(self) -> Pin:
        self.writer.commit()
        return Pin(self.readers)

    def restore(self, state: SavedState) -> None:
        """Raises ValueError for the snapshot of another class."""
        name, path, scripts, _ = self._definition
        writer = self.writer
        file = file_in(state, name, scripts)
        with reporting_faults(path):
            snapshots.restore(writer.db, file, writer.label._replace(applied=state.index))
            writer.db.note_schema_changed()
            migrations.enforce_stored_setting(writer.db)
        writer.shorten_wal()
        self._note_tables()

    # ------------------------------------------------------------------------------------ without a node

    def use_without_node(self, entry: Committed[Any]) -> None:
        """For a unit test: run all migrations.  A member's file can only be read.  Raises MigrationFailed."""
        self.is_without_node = True
        name, _, scripts, _ = self._definition
        if self.writer.label.owner not in (None, own_tables.NO_NODE):
            self.connection = self._connect_reader()
            self.connection.begin_method(entry.time)
            return
        migrations.require_unedited(name, scripts, migrations.scripts_in(self.writer.db))
        self.writer.store(self.writer.label.owned_by(own_tables.NO_NODE))
        with self.hook(Committed(entry.index, entry.term, None, entry.time, FIRST_VERSION + len(scripts))):
            pass

    def call_without_node(self, entry: Committed[Any], call: Callable[[], Any]) -> Any:
        """Call a command as a transaction.  Raises what it raises, and RuntimeError on a member's file."""
        if self.writer.label.owner != own_tables.NO_NODE:
            problem = f"{self._definition.path} belongs to a member, so a command would change this replica alone"
            raise RuntimeError(f"{problem}. Use node.propose")
        self._calls_without_node += 1  # They may all have one entry, but need other random numbers.
        with self.writer.batch(), self.writer.method(entry, f"call {self._calls_without_node}"):
            return call()


def file_in(snapshot: Iterable[bytes], name: str, scripts: Sequence[str]) -> Iterable[bytes]:
    """Raises ValueError unless the class with this name and these migrations can restore the snapshot."""
    contents = snapshots.contents_of(snapshot)
    migrations.require_unedited(name, scripts, contents.migrations)
    return contents.file


def _kept(entry: Committed[Any]) -> Committed[Any]:
    """The entry as it is now.  Its method may change the arguments."""
    arguments: dict[str, object] = entry.command.__dict__
    if CONSTANTS.issuperset(map(type, arguments.values())):
        return entry
    command: object = object.__new__(entry.command.__class__)
    command.__dict__.update(copy_of(arguments))
    return attrs.evolve(entry, command=command)


def _label_of(db: Connection) -> own_tables.Label:
    label = own_tables.read_label(db)
    if label is None:
        raise sqlite3.DatabaseError("its tables are gone")
    return label


def _created(path: Path) -> str:
    """The URI of the file.  A new one is private, like the data directory.  Raises ConfigurationError."""
    if path == IN_MEMORY:
        return ":memory:"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Never open an existing one: closing it would release the locks of this process's connections.
        with suppress(FileExistsError):
            path.touch(mode=0o600, exist_ok=False)
    except OSError as error:
        raise ConfigurationError("", f"the database {path} cannot be created: {error}. Pass another path") from None
    if not path.is_file():
        raise ConfigurationError("", f"{path} is no file. Pass the path of the database, such as {path / 'state.db'}")
    return path.as_uri()
