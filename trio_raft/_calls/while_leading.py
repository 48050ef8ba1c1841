"""Running a job during each leadership, on Trio and on asyncio.  It imports no server, because clients load it."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol, TypeVar

from trio_raft._errors import LeadershipLost


class _Scope(Protocol):
    @property
    def is_over(self) -> bool: ...

    async def wait_end_of_leadership(self) -> None: ...


ScopeT = TypeVar("ScopeT", bound=_Scope)


async def run_while_leading(
    hold: Callable[[], AbstractAsyncContextManager[ScopeT]], job: Callable[[ScopeT], Awaitable[object]]
) -> None:
    """Run ``job`` once in each leadership, for ``Node.run_while_leading``.  ``hold`` is ``Node.leadership``."""
    while True:
        scope: ScopeT | None = None
        try:
            async with hold() as scope:
                await job(scope)
            if not scope.is_over:
                await scope.wait_end_of_leadership()
        except LeadershipLost:
            if scope is None or not scope.is_over:
                raise  # The error is about another leadership, for example in another cluster.
