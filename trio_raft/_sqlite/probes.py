"""This module keeps the *probes*, ``next_expiry`` and ``status_figures``, from making members differ.

These hooks use the connection of the commands outside an entry.  Each member calls them at different times, and a
different number of times.

    their SQL                                 in ``next_expiry``    in ``status_figures``
    a write                                   is undone             is refused
    ``changes()``, ``last_insert_rowid()``    is refused            is refused
    ``'now'``, ``current_timestamp``          is the state's time   is its argument ``time``
    ``random()``                              gives the same numbers in each call

The state's time is that of the last command, expiry or switch that was not rolled back.  It is stored with the rows.

House rule: a probe finds nothing on the connection that an earlier method has left, and leaves nothing there.
"""

import inspect
import logging
from collections.abc import Callable, Iterator
from functools import partial, wraps
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from trio_raft._sqlite.connections.write_connection import WriteConnection
    from trio_raft._sqlite.database import Database

MAX_ITEMS = 1000
"""The most figures that are taken from a ``status_figures`` generator.  A node uses far fewer."""


def guard_probes(cls: type, base: type) -> None:
    """Wrap ``next_expiry`` and ``status_figures``, if ``cls`` overrides them, so they cannot make members differ."""
    _guard(cls, base, "next_expiry", _next_expiry, without_tables=None)
    _guard(cls, base, "status_figures", _status_figures, without_tables=())


def _guard(cls: type, base: type, hook: str, probe: Callable[..., Any], *, without_tables: object) -> None:
    """Wrap the hook, if ``cls`` overrides it, so that it runs through ``probe``.

    Until a new database gets its tables, the hook returns ``without_tables``: a node calls it from the start.
    """
    method = getattr(cls, hook)
    if method is getattr(base, hook) or not inspect.isfunction(method):
        return

    @wraps(method)
    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        if self._raft_read_transaction is not None:  # A query has called the hook.
            return method(self, *arguments, **named)
        database: Database = self._raft_database or self._raft_open_without_node()
        db = database.writer.db
        if database.is_of_other_thread:  # The connection refuses this thread's statements.
            return method(self, *arguments, **named)
        if not db.has_known_tables() and not database.has_tables():
            return without_tables
        if database.connection.is_in_method:
            return method(self, *arguments, **named)
        return probe(db, partial(method, self, *arguments, **named))

    setattr(cls, hook, call)


def _next_expiry(db: "WriteConnection", call: "partial[Any]") -> Any:
    """Call the program's ``next_expiry``; from format 2 on, without letting it change the database.

    If it writes, as release 0.6.0 allowed, it runs again in a savepoint that is undone.  A unit test gets an error.
    """
    if not db.rules.undoes_writes_of_next_expiry:
        return call()
    machine = call.args[0]
    database: Database = machine._raft_database  # noqa: SLF001
    if database.is_without_node:
        return db.probe(call, machine.entry.time)
    try:
        return db.probe(call, None)
    except Exception as error:
        from trio_raft._sqlite.connections.refused_sql import NO_WRITES_IN_PROBES  # noqa: PLC0415  # It needs sqlite3.

        if error.args != (NO_WRITES_IN_PROBES,):
            raise
    if not database.has_warned_of_probe:
        database.has_warned_of_probe = True
        logging.getLogger("trio_raft").warning(
            "the writes of next_expiry are undone, because each member calls it at other times. Move them into expire"
        )
    return database.writer.persist(partial(database.writer.without_effect, call))


def _status_figures(db: "WriteConnection", call: "partial[Any]") -> Any:
    _self, *arguments = call.args
    time = arguments[0] if arguments else call.keywords.get("time")

    def bounded() -> object:
        db.bound_method()
        return _read_ahead(call())

    return db.probe(bounded, time)


def _read_ahead(figures: object) -> object:
    """If ``figures`` is an iterator, consume it now, so its SQL runs now.  Figures before an exception still count."""
    if not isinstance(figures, Iterator):
        return figures
    found: list[object] = []
    try:
        for figure in islice(cast("Iterator[object]", figures), MAX_ITEMS):
            found.append(figure)  # noqa: PERF402
    except Exception as error:
        return _ending_with(found, error)
    return iter(found)


def _ending_with(figures: list[object], error: Exception) -> Iterator[object]:
    yield from figures
    raise error
