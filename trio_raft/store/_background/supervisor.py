"""A child of ``trio-raft worker --processes`` enforces the time limit itself, and ends calls by ending the process."""

from typing import NoReturn, Protocol

import trio

from trio_raft.store._client.worker_session import LastCommand


class Supervised(Protocol):
    """A worker, as its supervisor sees it.  Use it only in the store's event loop."""

    token: trio.lowlevel.TrioToken
    """The Trio token of the event loop in which the worker runs."""

    @property
    def has_only_overdue_jobs(self) -> bool: ...

    def last_commands(self) -> list[LastCommand]:
        """Return the commands that report the outcomes of all of the worker's jobs.

        Another process must send them, and the worker must never run again.
        """
        ...


class Supervisor(Protocol):
    time_limit: float
    """The time limit of one job, in seconds; infinite if there is none."""
    workers: list[Supervised]
    """The supervised workers.  Each worker adds itself when it starts."""

    async def cut(self) -> NoReturn:
        """End the process, because jobs are still running after the worker's grace period."""
        ...


supervisors: dict[str, Supervisor] = {}
"""The supervisor of each queue.  Filled only in a child process of ``trio-raft worker --processes``."""
