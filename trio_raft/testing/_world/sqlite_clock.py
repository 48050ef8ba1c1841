"""Gives the SQLite connections of a program another clock, as ``_sqlite/connections/functions.py`` does for our own."""

import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from trio_raft._sqlite.connections.functions import KEYWORDS, TIME_ARGUMENTS, with_present

Now = Callable[[], float | None]
"""A clock function that returns the simulated time in seconds since 1970, or None to use the real time."""

_connect = sqlite3.connect


def replace_clock(connection: sqlite3.Connection, now: Now) -> None:
    """Make the SQL date and time functions of ``connection`` read the clock ``now``.

    Functions that the program has replaced itself, or replaces later, are left alone.
    """
    with suppress(sqlite3.Error):  # The connection may be closed, or belong to another thread.
        with closing(connection.cursor()) as cursor:
            cursor.row_factory = None
            listed = cursor.execute("pragma function_list").fetchall()
        builtin = {name for name, is_builtin, *_ in listed if is_builtin}
        replaceable = builtin - {name for name, is_builtin, *_ in listed if not is_builtin}
        for name in replaceable.intersection(TIME_ARGUMENTS):
            # Indexes and generated columns accept only deterministic functions.
            connection.create_function(name, -1, partial(_call, name, now), deterministic=True)
        for keyword in replaceable.intersection(KEYWORDS):
            connection.create_function(keyword, 0, partial(_call, KEYWORDS[keyword], now))
        if replaceable.intersection(KEYWORDS):
            connection.execute("pragma trusted_schema = on").close()


def connect_with_clock(now: Now) -> Callable[..., sqlite3.Connection]:
    """Return a replacement for ``sqlite3.connect`` whose connections read the clock ``now``."""

    def connect(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = _connect(*arguments, **options)
        if now() is not None:
            connection.set_authorizer(_keep_schema_trusted)
            replace_clock(connection, now)
        return connection

    return connect


def _keep_schema_trusted(action: int, name: str | None, value: str | None, *_: object) -> int:
    """An SQLite authorizer that keeps the schema trusted, so that it may call the replaced time functions."""
    distrusts = action == sqlite3.SQLITE_PRAGMA and str(name).lower() == "trusted_schema" and value not in ("on", None)
    return sqlite3.SQLITE_IGNORE if distrusts else sqlite3.SQLITE_OK


def _call(name: str, now: Now, *arguments: Any) -> Any:
    with closing(_connect(":memory:")) as plain:
        values = list(arguments)
        if (seconds := now()) is not None:
            [present] = plain.execute("select datetime(?, 'unixepoch')", (seconds,)).fetchone()
            values = with_present(name, values, present)
        return plain.execute(f"select {name}({', '.join('?' * len(values))})", values).fetchone()[0]
