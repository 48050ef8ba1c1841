"""Finds a database's command that fails before the last migration, because it expects that migration's columns.

A node sees only an exception, such as a ``KeyError``, and rejects the command, while the earlier class accepts it.  So
the check applies such a command again, to copies of the state before it:

    tables and rows                      version    if the failure is gone
    after the migration                  new        something that the switch brings is the cure
    the old rows, with the new columns   old        the columns are the cure, and no guard was in the way
    after the migration                  old        no guard was in the way, but new rows may be the cure

A *guard* is a command's own check of the state version.

House rule: the earlier class may fail in the same way.  So unless the columns are the cure, this only warns.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType
from typing import NamedTuple

from trio_raft._errors import Rejected, error_text
from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.migrations.guards import MissingGuard, linked, texts_in
from trio_raft.testing._checks.sqlite_rows import database_of
from trio_raft.testing._machine_check.replica import ApplyOutcome, Replica, Replicas
from trio_raft.testing._machine_check.stops import SHOWN
from trio_raft.testing._machine_check.timelines import Step

NO_SUCH_KEY = "IndexError: No item with that key"
"""The error that ``sqlite3.Row`` raises for an unknown column name.  No value in a row can cause it."""


class Suspicion(NamedTuple):
    missing: MissingGuard
    is_certain: bool


def suspicion_of(replicas: Replicas, index: int, command: object, outcome: ApplyOutcome) -> Suspicion | None:
    """Return a ``Suspicion`` if a command may have failed because the last migration had not run yet, or else None.

    ``outcome`` is what the command did at ``index``.  Raises Interrupted.
    """
    timeline = replicas.timeline
    if index >= timeline.switch_index:
        return None
    # Skip SQLite's own errors: the check that a node makes has already judged them.
    problems = [error_text(each) for each in _errors_in(outcome) if not hasattr(each, "sqlite_errorcode")]
    if not problems:
        return None
    step = timeline.steps[index - 1]
    upgraded, unswitched, reshaped = (_state_before(replicas, index) for _ in range(3))
    for replica in (upgraded, unswitched):
        if replica.apply(index, Step(step.number, None), timeline.version).stop:
            return None
    unswitched.note_index(index)
    added = _copy_columns(_connection_of(upgraded), _connection_of(reshaped))

    before = _failure_of(outcome)
    upgraded_outcome = upgraded.apply(index, step, timeline.version)
    after = _failure_of(upgraded_outcome)
    if problems[0] in after or _origins_of(upgraded_outcome) == _origins_of(outcome):
        return None
    with_columns = _failure_of(reshaped.apply(index, step))
    # A new column lacks the values that the migration gives it, so the command may now fail further on.
    fails_further_on = with_columns != before and _failure_of(unswitched.apply(index, step)) == after
    is_cured = with_columns in ([], after) or fails_further_on or NO_SUCH_KEY in problems
    is_callers_column = not added.isdisjoint(texts_in(command.__dict__))
    missing = MissingGuard(problems[0][:SHOWN], timeline.version)
    return Suspicion(missing, is_certain=is_cured and not is_callers_column)


def _errors_in(outcome: ApplyOutcome) -> list[BaseException]:
    """The exceptions behind a rejection.  There are none if the command has only chosen to raise ``Rejected``."""
    if not isinstance(outcome.value, Exception):
        return []
    return [each for each in linked(outcome.value, with_context=True) if not isinstance(each, Rejected)]


def _failure_of(outcome: ApplyOutcome) -> list[str]:
    return [error_text(each) for each in _errors_in(outcome)]


def _origins_of(outcome: ApplyOutcome) -> list[object]:
    """The type and the traceback positions of each exception behind a rejection.

    The text is left out, because it may quote a row, and so change with the columns.
    """
    return [(type(each), list(_instructions_of(each))) for each in _errors_in(outcome)]


def _instructions_of(error: BaseException) -> Iterator[tuple[CodeType, int]]:
    place = error.__traceback__
    while place is not None:
        yield place.tb_frame.f_code, place.tb_lasti
        place = place.tb_next


def _state_before(replicas: Replicas, index: int) -> Replica:
    replica = replicas.new()
    for earlier, step in enumerate(replicas.timeline.steps[: index - 1], start=1):
        replica.follow(earlier, step)
    return replica


def _connection_of(replica: Replica) -> Connection:
    database = database_of(replica.machine)
    if database is None:
        raise AssertionError("the machine is a database")
    return database.writer.db


def _copy_columns(source: Connection, target: Connection) -> set[str]:
    """Give the target the columns and views of the source, as far as SQLite can.  Returns the new columns' names."""
    statements: list[str] = []
    added: set[str] = set()
    for kind, name, sql in source.run("select type, name, sql from sqlite_master where type in ('table', 'view')"):
        old, new = _defaults_in(target, name), _defaults_in(source, name)
        gained = [each for each in new if each not in old]
        lost = [each for each in old if each not in new]
        table = quoted(name)
        if not old:
            statements.append(sql)
            continue
        added.update(gained)
        if kind == "table":
            statements += [f"alter table {table} add {quoted(each)} default {new[each]}" for each in gained]
            statements += [f"alter table {table} drop {quoted(each)}" for each in lost]
        elif gained or lost:
            statements += [f"drop view {table}", sql]
    for statement in statements:
        with suppress(sqlite3.Error):
            target.run(statement)
    return added


def _defaults_in(db: Connection, table: str) -> dict[str, str]:
    """Map each column of ``table`` to its default value, as an SQL literal."""
    with suppress(sqlite3.OperationalError):  # A view may have lost its table.
        columns = db.run("select name, dflt_value from pragma_table_xinfo(?)", [table])
        return {name: _literal(db, default or "null") for name, default in columns}
    return {}


def _literal(db: Connection, expression: str) -> str:
    """Evaluate an SQL expression to a literal, the only default that ``alter table`` takes; ``null`` on an error."""
    with suppress(sqlite3.Error):
        return str(db.run(f"select quote({expression})")[0][0])
    return "null"
