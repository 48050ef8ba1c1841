"""A snapshot is one line of JSON, with ``NAME``, the format and the migrations that have run; then a copy of the file.

The line is ``[[NAME, format], scripts]``.  A restore replaces the row of ``_trio_raft``, except for ``time``.

Both directions go through a temporary file beside the database, and SQLite's backup.  So they take little memory, and
queries go on.  The database itself must not be read as a plain file: closing that would release SQLite's locks.
If much of the copy is free pages, it is compacted (``compaction.py``).

House rule: a damaged database gives no snapshot.  It would replace the log, and reach other members.
"""

import errno
import json
import logging
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from trio_raft._calls.versions import FIRST_FORMAT, LATEST_FORMAT
from trio_raft._log_text import with_log_text
from trio_raft._sqlite import compaction
from trio_raft._sqlite.compaction import without_journal
from trio_raft._sqlite.connection import Connection, host_error
from trio_raft._sqlite.integrity import DamagedDatabase, passes
from trio_raft._sqlite.migrations import scripts_in
from trio_raft._sqlite.own_tables import PAGE_BYTES, STORE_LABEL, TABLES, Label
from trio_raft._sqlite.readers import Pin

NAME = "trio_raft.ReplicatedSQLite"

CHUNK_BYTES = 1 << 20

COMPACTED = "snapshot-compacted"
"""A start removes the file of this purpose, so it has a name that no user gives to a copy."""

_PURPOSES = ("snapshot", COMPACTED, "restore")


class Contents(NamedTuple):
    format: int
    migrations: list[str]
    file: Iterable[bytes]


def chunks_of(pin: Pin, connection_opened: Callable[[sqlite3.Connection], object]) -> Iterator[bytes]:
    """Releases the pin as early as it can.  Raises OSError, and what the hook raises."""
    path = pin.db.path
    with temporary(path, "snapshot") as copy, temporary(path, COMPACTED) as compacted:
        try:
            with pin.for_whole_file():
                [(file_format,)] = pin.db.run("select format from _trio_raft")
                migrations = scripts_in(pin.db)
                _require_room(pin.db)
                _require_intact(pin.db)
                has_many_free_pages = compaction.is_worthwhile(pin.db)
                with closing(without_journal(copy)) as target:
                    _copy(pin.db, target)
                pin.require_current()
        except sqlite3.Error as error:
            raise with_log_text(host_error(error, path)) from error
        is_compacted = has_many_free_pages and _try_compacting(copy, compacted, connection_opened)
        file = (compacted if is_compacted else copy).open("rb")
    with file:
        yield first_line(file_format, migrations)
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def first_line(file_format: int, migrations: list[str]) -> bytes:
    return json.dumps([[NAME, file_format], migrations]).encode() + b"\n"


def _try_compacting(copy: Path, target: Path, connection_opened: Callable[[sqlite3.Connection], object]) -> bool:
    """SQLite cannot compact the pinned state itself, because that is in a transaction."""
    try:
        with ExitStack() as afterwards:
            db = Connection(copy, copy.as_uri())
            afterwards.callback(db.shut)
            db.set_up(connection_opened)
            db.run("pragma synchronous = off")
            compaction.compact(db, target)
    except sqlite3.Error as error:
        logging.getLogger("trio_raft").warning("%s keeps its free pages: %s", copy, error)
        return False
    return True


def _require_room(db: Connection) -> None:
    """On a full disk, the next command would stop the node."""
    [(pages,)] = db.run("pragma page_count")
    needed = 2 * pages * PAGE_BYTES
    if shutil.disk_usage(db.path).free < needed:
        problem = f"a snapshot needs {needed} free bytes, twice the size of the database"
        raise with_log_text(OSError(errno.ENOSPC, problem, str(db.path)))


def _require_intact(db: Connection) -> None:
    if not passes(db, "quick_check"):
        problem = "the database is damaged. Stop this node, and move the file away together with its -wal and -shm"
        raise with_log_text(DamagedDatabase(errno.EIO, problem, str(db.path)))


def contents_of(chunks: Iterable[bytes]) -> Contents:
    """Reads only the first line.  Raises ValueError."""
    remaining = iter(chunks)
    beginning = json.dumps([[NAME]]).encode()[:-2]
    data = b""
    for chunk in remaining:
        data += chunk
        if not beginning.startswith(data[: len(beginning)]):
            break
        line, end, rest = data.partition(b"\n")
        if end:
            (_, file_format), migrations = json.loads(line)
            if file_format not in range(FIRST_FORMAT, LATEST_FORMAT + 1):
                break
            return Contents(file_format, migrations, chain([rest], remaining))
    raise with_log_text(ValueError("the snapshot was not written by this version of trio_raft.ReplicatedSQLite"))


def restore(db: Connection, file: Iterable[bytes], label: Label) -> None:
    """Replace the database in one transaction.  Raises OSError and sqlite3.Error."""
    with temporary(db.path, "restore") as copy:
        with copy.open("wb") as output:
            output.writelines(file)
        with closing(without_journal(copy)) as source:
            source.execute(STORE_LABEL, label)
            _copy(source, db)


def empty(db: Connection, label: Label) -> None:
    """Replace the database by a new one, in place, because its file may be a mount point.  Raises sqlite3.Error."""
    with closing(sqlite3.Connection(":memory:", isolation_level=None)) as source:
        source.execute(f"pragma page_size = {PAGE_BYTES}")
        for statement in TABLES:
            source.execute(statement)
        source.execute(STORE_LABEL, label)
        _copy(source, db)


def remove_leftovers(path: Path) -> None:
    """Of a crash."""
    for purpose in _PURPOSES:
        _remove(Path(f"{path}-{purpose}"))


def _copy(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    def give_up_if_locked(status: int, _remaining: int, _total: int) -> None:
        """Python would try again for ever."""
        if status in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            raise sqlite3.OperationalError("database is locked")

    sqlite3.Connection.backup(source, target, progress=give_up_if_locked)


@contextmanager
def temporary(path: Path, purpose: str) -> Iterator[Path]:
    """An empty file that nobody may read who may not read the database."""
    copy = Path(f"{path}-{purpose}")
    _remove(copy)
    try:
        copy.touch(mode=0o600)
        yield copy
    finally:
        _remove(copy)


def _remove(copy: Path) -> None:
    for suffix in ("", "-wal", "-shm", "-journal"):
        with suppress(FileNotFoundError):
            Path(f"{copy}{suffix}").unlink()
