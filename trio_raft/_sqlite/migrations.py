"""The migrations of a class.  A class with ``n`` of them has the version ``n + 1``, so a switch runs the new ones.

They run without foreign keys, as SQLite's manual advises: otherwise rebuilding a table would delete the rows that refer
to it.  The keys are checked at the end.

House rule: whether foreign keys are enforced is replicated state.  Only a migration changes it.
"""

import sqlite3
from collections.abc import Iterable, Sequence

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._log_text import with_log_text
from trio_raft._sqlite.connection import Connection
from trio_raft._sqlite.write_connection import WriteConnection


class MigrationFailed(Exception):
    """The text names the migration."""


def scripts_in(db: Connection) -> list[str]:
    """Those that have run."""
    return [script for (script,) in db.run("select script from _trio_raft_migrations order by number")]


def require_unedited(name: str, migrations: Sequence[str], done: Sequence[str]) -> None:
    """Raises ValueError unless the class's list begins with those that have run."""
    for number, script in enumerate(done, start=1):
        if number > len(migrations):
            problem = f"{name} lacks migration {number}, which has run"
        elif script != migrations[number - 1]:
            problem = f"migration {number} of {name} was edited after it had run"
        else:
            continue
        advice = "Put it back, and append a new migration for the change"
        raise with_log_text(ValueError(f"{problem}. {advice}. It was: {script!r:.2000}"), f"{problem}. {advice}")


def due_at(version: int, db: Connection) -> range:
    """The numbers of the migrations that this version has, and the database lacks."""
    [(done,)] = db.run("select count(*) from _trio_raft_migrations")
    return range(done + 1, version - FIRST_VERSION + 1)


def run(db: WriteConnection, migrations: Sequence[str], numbers: Iterable[int]) -> None:
    """In a transaction that began without foreign keys.  Raises MigrationFailed, and the errors of this host."""
    db.is_migrating = True
    try:
        for number in numbers:
            script = migrations[number - 1]
            try:
                db.executescript(script)
            except sqlite3.Error as error:
                raise with_log_text(MigrationFailed(f"migration {number} failed: {error}")) from error
            db.run("insert into _trio_raft_migrations values (?, ?, ?)", (number, script, db.has_foreign_keys))
    finally:
        db.is_migrating = False


def check_foreign_keys(db: WriteConnection, number: int) -> None:
    """After the last migration of a switch, if they are enforced.  Raises as ``run``."""
    if not db.has_foreign_keys:
        return
    try:
        violation = db.execute('select "table", parent from pragma_foreign_key_check').fetchone()
    except sqlite3.Error as error:
        raise with_log_text(MigrationFailed(f"after migration {number}, a foreign key is wrong: {error}")) from error
    if violation is not None:
        raise with_log_text(MigrationFailed(f"after migration {number}, a row violates a foreign key: {violation}"))


def enforce_stored_setting(db: WriteConnection) -> None:
    """Outside a transaction: switch foreign keys on or off, as the last migration has left them."""
    last = db.run("select foreign_keys from _trio_raft_migrations order by number desc limit 1")
    db.has_foreign_keys = last == [(1,)]
    db.run(f"pragma foreign_keys = {'on' if db.has_foreign_keys else 'off'}")
