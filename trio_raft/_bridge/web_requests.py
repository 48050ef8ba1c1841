"""What the calls of a web request record, so that ``aio.Middleware`` can answer it truthfully.

A request's writes are kept in a context variable.  So those of its tasks and worker threads count too, whichever node,
client or store they use.
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, cast

from trio_raft._errors import (
    MethodFailed,
    NotDeployed,
    RaftError,
    Rejected,
    fields_of,
    is_in_doubt,
    request_writes,
    unstorable,
)

_NOT_COUNTED = nullcontext()

_ENDED_WRITES = object()
"""Stands for all writes of a request that have ended, because a WebSocket may make millions."""

MAX_SEARCHED_VALUES = 100_000
"""The most values inside a call's arguments that ``blame_arguments`` looks at."""


def counted_write(*, may_write: bool = True) -> AbstractContextManager[None]:
    """Count the block as a write of the current web request, unless its error says that nothing was changed."""
    writes = request_writes.get()
    return _NOT_COUNTED if writes is None or not may_write else _counted_in(writes)


@contextmanager
def _counted_in(writes: set[object]) -> Iterator[None]:
    write = object()
    writes.add(write)
    may_have_changed = True
    try:
        yield
    except RaftError as error:
        may_have_changed = not _has_changed_nothing(error)
        raise
    finally:
        if may_have_changed:
            writes.add(_ENDED_WRITES)
        writes.remove(write)


def _has_changed_nothing(error: RaftError) -> bool:
    if isinstance(error, Rejected):  # A command may keep changes although it raises.
        return isinstance(error, NotDeployed)
    return type(error).http_status == 503 and not is_in_doubt(error)


def blame_arguments(error: MethodFailed, call: object) -> None:
    """Mark the failure of a method as its caller's fault, if an integer in ``call`` is too large for SQLite.

    Such an integer reaches the method, because a call may hold larger ones than a column.
    """
    if error.exception == "OverflowError":
        integers = [each for each in _values_in(call) if isinstance(each, int)]
        if not all(-(1 << 63) <= each < 1 << 63 for each in integers):
            unstorable(error)


def _values_in(call: object) -> list[Any]:
    """Return ``call`` and the values inside it, breadth first."""
    found: list[Any] = [call]
    for each in found:
        if len(found) >= MAX_SEARCHED_VALUES:
            break
        if isinstance(each, Mapping):
            found += cast("Any", each).items()
        elif isinstance(each, list | tuple | set | frozenset):
            found += cast("list[Any]", each)
        elif not isinstance(each, str | int | type):
            found += fields_of(each).values()
    return found
