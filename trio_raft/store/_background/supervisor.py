"""A child of ``trio-raft worker --processes`` enforces the time limit itself, and ends calls by ending the process."""

from typing import NoReturn, Protocol

import trio

from trio_raft.store._client.worker_session import LastCommand


class Supervised(Protocol):
    """A worker, as its supervisor sees it.  Use it only in the store's event loop."""

    token: trio.lowlevel.TrioToken
    """Of that loop."""

    @property
    def has_only_overdue_jobs(self) -> bool: ...

    def last_commands(self) -> list[LastCommand]:
        """They report all its jobs.  Another process must send them, and the worker must never run again."""
        ...


class Supervisor(Protocol):
    time_limit: float
    """Seconds; infinite if there is none."""
    workers: list[Supervised]
    """Each adds itself."""

    async def cut(self) -> NoReturn:
        """The grace period has ended, and calls are left."""
        ...


supervisors: dict[str, Supervisor] = {}
"""By queue.  Only such a child fills it."""
