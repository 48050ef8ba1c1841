"""Runs a database's method as its leader does, and repeats what that has written as a follower does.

The method runs in a dry run, which is rolled back.  So each replica has its rows from the record, as after a restart.
"""

from collections.abc import Callable
from typing import Any, cast

import attrs

from trio_raft._errors import Rejected, StorageError
from trio_raft._server.machine.host import host_of
from trio_raft._sqlite.applying import write_record
from trio_raft._sqlite.database import Database
from trio_raft._sqlite.method_runner import failure_of
from trio_raft._types.entry import LogIndex, Recorded, Term
from trio_raft.abc import Committed
from trio_raft.testing._checks.equality import AnyMachine
from trio_raft.testing._checks.sqlite_rows import database_of
from trio_raft.testing._machine_check.timelines import LoggedEffects


def run_once(
    machine: AnyMachine, entry: Committed[Any], method: Callable[[], Any], records: list[LoggedEffects]
) -> Any:
    """Call a command or ``expire``, and add what it has written to ``records``.  Also raises as ``repeat``."""
    database = _database_of(machine)
    data = None
    try:
        with database.writer.running_dry():
            try:
                return method()
            finally:
                data = database.take_record(entry)  # With explicit commits, a failed command has one too.
    finally:
        database.writer.drop_dry_run()
        if data:
            name = "expire" if entry.command is None else type(entry.command).__name__
            records.append(LoggedEffects(entry.index, entry.time, entry.version, name, data))
            repeat(machine, records[-1])


def apply_command(machine: AnyMachine, entry: Committed[Any], call: bytes) -> Any:
    """Call ``apply``.  No other member runs the command, so even a fault of this host only makes it fail."""
    try:
        return machine.apply(entry)
    except (Rejected, StorageError):
        raise
    except Exception as error:
        raise failure_of(call, error) from error


def repeat(machine: AnyMachine, record: LoggedEffects) -> None:
    """Write what a method has written, or switch the version.  Raises EffectsDiffer, and what a migration raises."""
    entry = Committed[Any](LogIndex(record.at), Term(1), None, record.time, record.version)
    if record.data is None:
        host_of(machine).switch_version(entry)
    else:
        write_record(
            _database_of(machine).writer, attrs.evolve(entry, command=Recorded(record.name, b"", b"")), record.data
        )


def _database_of(machine: AnyMachine) -> Database:
    return cast("Database", database_of(machine))
