"""Decides what an instance may keep beside its state, and says what to do with everything else.

A logger and a lock hold no data.  But a database keeps no lock: its commands run in a thread, so a quick query would
wait for that lock on the event loop.
"""

import logging
import sys
import threading
from collections.abc import Callable, Container
from contextlib import suppress
from pathlib import PurePath
from typing import Any

from trio_raft._values.advice import for_hidden_state
from trio_raft._values.classes import type_of

_LOCKS: dict[type, Callable[[], object]] = {type(make()): make for make in (threading.Lock, threading.RLock)}

_MAKE_IT_STATE = "Add it to the class statement, with its type and a default"
_REMOVE_LOCK = "Remove the lock and each use of it: commands run one at a time, and no query sees half of one"
_USE_DB = (
    "Remove it, pass the path only to super().__init__(path), and use self.db or self.db.cursor() instead. "
    "docs/sqlite.md says where tables, pragmas and a row_factory go"
)


def is_logger(value: object) -> bool:
    return issubclass(type_of(value), logging.Logger | logging.LoggerAdapter)


def is_lock(value: object) -> bool:
    return type_of(value) in _LOCKS


def with_new_locks(attributes: dict[str, Any]) -> dict[str, Any]:
    """Copy the attributes with fresh locks, so that a copy in a thread cannot block a query on the event loop."""
    return {name: _LOCKS[type_of(each)]() if is_lock(each) else each for name, each in attributes.items()}


def free_locks(attributes: dict[str, Any], names: Container[str]) -> None:
    """Free the named locks after a method has raised.  A skipped ``release`` would hang every member's next call."""
    locks = {name: each for name, each in list(attributes.items()) if name in names and is_lock(each)}
    for name, lock in locks.items():
        if _LOCKS[type_of(lock)] is threading.RLock:
            with suppress(RuntimeError):  # This thread no longer holds it.
                while True:
                    lock.release()
        elif lock.locked():
            attributes[name] = threading.Lock()  # It has no owner, so another thread may be about to release it.


def require_permitted(cls: Any, name: str, value: object, *, is_in_use: bool) -> None:
    """Raise AttributeError unless this attribute, which is not replicated state, may be assigned.

    A property may be set, and a test may replace a method.  Before the instance is in use, it may also get a logger,
    and a lock unless it is a database.
    """
    if name == "state_version":
        raise AttributeError(
            f"only a node sets the state_version of a {cls.__name__}. Put it into the class statement; in a unit test, "
            f"assign an entry with another version"
        )
    is_database = cls.__raft_is_database__
    member = getattr(cls, name, None)
    if is_database and name == "db" and not is_in_use and isinstance(member, property) and member.fset is None:
        raise AttributeError(f"{cls.__name__}.db is the node's connection, so this assignment is refused. {_USE_DB}")
    if callable(member) or isinstance(member, property) or name == "__orig_class__":
        return
    if is_in_use:
        advice = _MAKE_IT_STATE  # A command's error is a part of its outcome, which all releases must share.
    elif is_logger(value) or (is_lock(value) and not is_database):
        return
    else:
        advice = advice_for_database(value) if is_database else _advice_for_class(value)
    raise AttributeError(f"{cls.__name__}.{name} is not annotated as state, so it would not be replicated. {advice}")


def advice_for_database(value: object) -> str:
    """The advice for an error about ``value``, which a database class keeps in ``__init__`` or its class statement."""
    if _synchronises(value):
        return _REMOVE_LOCK
    if _is_of_sqlite(value):
        return _USE_DB
    if is_logger(value):
        return "Assign the logger only in __init__"
    return for_hidden_state(type(value), is_database=True) or (
        f"Keep it in a table, or in the module if it is constant. Is it a lock, a path or a connection? {_USE_DB}"
    )


def advice_for_class_variable(value: object) -> str:
    """The advice for an error about a mutable class variable without an annotation, in a non-database class."""
    if is_lock(value) or is_logger(value):
        return "Assign it only in __init__"
    usual = "Annotate it with its type to make it state, or with ClassVar if it never changes"
    return for_hidden_state(type(value)) or usual


def _advice_for_class(value: object) -> str:
    if _synchronises(value):
        return _REMOVE_LOCK
    if _is_of_sqlite(value):
        return f"Derive the class from trio_raft.ReplicatedSQLite, which needs no such attribute. {_USE_DB}"
    if isinstance(value, PurePath):
        return "Remove it, and the code that loads or saves that file: the node stores the state"
    return for_hidden_state(type(value)) or (
        "Declare it in the class body with a constant default, as in `items: list[str] = []`, and remove this "
        "assignment. If its first value comes from an argument, the clock or a random number, set it in a command. If "
        "it never changes, make it a module constant"
    )


def _synchronises(value: object) -> bool:
    return is_lock(value) or isinstance(value, threading.Condition | threading.Semaphore)


def _is_of_sqlite(value: object) -> bool:
    sqlite3 = sys.modules.get("sqlite3")  # Python may be built without it.
    return sqlite3 is not None and isinstance(value, (sqlite3.Connection, sqlite3.Cursor))
