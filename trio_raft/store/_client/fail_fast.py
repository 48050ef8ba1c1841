"""``fail_fast``: the application's calls end in a known outage.  Renewals and background tasks go on waiting."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Protocol, cast

from trio_raft.store._client.calls import Calls

_WAITING = ("propose", "propose_as_is", "query", "query_as_is", "require_format_2")
"""The methods of ``Calls`` that may wait for a leader."""


class Guard(Protocol):
    """``Outage.failing_fast`` of a client."""

    def __call__(self, *, may_write: bool = True) -> AbstractContextManager[None]: ...


def no_guard(*, may_write: bool = True) -> AbstractContextManager[None]:  # noqa: ARG001
    return nullcontext()


class _GuardedCalls:
    """Stands in for ``Calls``.  The methods that wait run inside the guard; all else is that of ``calls``."""

    def __init__(self, calls: Calls, guard: Guard) -> None:
        self._calls = calls
        self._guard = guard
        for name in _WAITING:
            method = getattr(calls, name)
            setattr(self, name, partial(self._guarded, method))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._calls, name)

    async def _guarded(self, method: Callable[..., Awaitable[Any]], *arguments: Any, **options: Any) -> Any:
        with self._guard():
            return await method(*arguments, **options)


def guarded(calls: Calls, guard: Guard) -> Calls:
    """The same calls, each inside the guard."""
    if guard is no_guard:
        return calls
    return cast("Calls", _GuardedCalls(calls, guard))
