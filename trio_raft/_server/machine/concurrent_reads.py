"""A host may run reads beside the commands, so that a long read delays no write.

Without that, the reads of a machine that runs in a thread take turns with its commands.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class ConcurrentReads(Protocol):
    """These reads do not use the machine's thread.  A host offers them as ``MachineHost.reads``."""

    @property
    def make_queries(self) -> Callable[..., Any]:
        """Makes the ``Queries`` of one client, in place of the usual ones (``requests/client_service.py``)."""
        ...

    def call(self, function: Callable[[Any], T]) -> Awaitable[T]:
        """Call the function with a machine that has at least the state of ``last_applied``."""
        ...

    def close(self) -> None:
        """The server is closed: end every wait.  Not called after a start that has failed."""
