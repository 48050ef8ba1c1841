"""Handles ``sqlite3.Row`` in results.  ``sqlite3`` is imported only to make a row: Python may be built without it."""

import functools
import sys
from contextlib import closing
from typing import Any

from trio_raft._values.strict import require


def is_row_class(kind: object) -> bool:
    """Is ``kind`` the class ``sqlite3.Row``?  Imports nothing: a program that has a row has imported ``sqlite3``."""
    module = sys.modules.get("sqlite3")
    return module is not None and kind is module.Row


def as_declared(value: Any, kind: type) -> Any:
    """Convert a ``sqlite3.Row`` to ``kind``, tuple or dict; return other values unchanged.  Raises ValueError."""
    if value.__class__ is kind or not is_row_class(value.__class__):
        return value
    if kind is tuple:
        return tuple(value)
    columns = dict(zip(value.keys(), value, strict=True))
    if len(columns) < len(value):
        raise ValueError("expected dict, got a Row in which two columns have one name")
    return columns


def new_row(names: list[str], values: list[Any]) -> Any:
    """Make a ``sqlite3.Row`` with these column ``names`` and ``values``.  Raises TypeError and ValueError."""
    import sqlite3  # noqa: PLC0415

    require(names, list)
    if len(names) != len(values):
        raise ValueError(f"expected {len(names)} columns, got {len(values)}")
    return sqlite3.Row(_cursor_with(*names), tuple(values))


@functools.lru_cache(maxsize=256)
def _cursor_with(*names: str) -> Any:
    """Return a cursor with these column ``names``, because a ``sqlite3.Row`` takes its names only from a cursor."""
    import sqlite3  # noqa: PLC0415

    columns = ", ".join('null as "{}"'.format(name.replace('"', '""')) for name in names)
    with closing(sqlite3.connect(":memory:")) as db, closing(db.execute(f"select {columns}")) as cursor:
        return cursor
