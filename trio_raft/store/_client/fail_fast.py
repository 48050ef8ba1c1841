"""With ``fail_fast``, the program's calls fail at once in a known outage.  Renewals and background tasks still wait."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Protocol, cast

from trio_raft.store._client.calls import Calls

_WAITING = ("propose", "propose_as_is", "query", "query_as_is", "require_format_2")
"""The methods of ``Calls`` that may wait for a leader."""


class Guard(Protocol):
    """Makes a context manager that fails the call inside it during a known outage (``Outage.failing_fast``)."""

    def __call__(self, *, may_write: bool = True) -> AbstractContextManager[None]: ...


def no_guard(*, may_write: bool = True) -> AbstractContextManager[None]:  # noqa: ARG001
    return nullcontext()


class _GuardedCalls:
    """A proxy for ``Calls`` whose methods fail fast during a known outage, instead of waiting for a leader."""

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
    """Wrap ``calls`` so that each method that may wait for a leader runs inside the context manager ``guard()``."""
    if guard is no_guard:
        return calls
    return cast("Calls", _GuardedCalls(calls, guard))
