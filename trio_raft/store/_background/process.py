"""What the singletons and workers of one store share, and what they publish so that an operator finds them."""

import os
import secrets
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

import trio

from trio_raft.store._background.call import FunctionCall
from trio_raft.store._background.isolation import Isolator
from trio_raft.store._background.shutdown import Shutdown
from trio_raft.store._background.singleton_warnings import SingletonWarnings


class Neighbour(Protocol):
    """A worker, as the others see it."""

    @property
    def leases(self) -> int:
        """Its jobs that run, or whose outcome the store has not confirmed."""
        ...

    def wake(self) -> None:
        """Its demand may have changed."""


class Process:
    """A death ends all workers of a store together, so a job is isolated from all of them."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.id = secrets.token_hex(8)
        self.workers: dict[Neighbour, None] = {}
        self.calls: dict[tuple[str, str], FunctionCall] = {}
        """By the queue and the id of their job, until they end.  They may outlast their worker."""
        self.isolator = Isolator(nursery, self._wake_workers)
        self.shutdowns: dict[object, Shutdown] = {}
        """By the task or thread that has made the blocks."""
        self.singleton_warnings = SingletonWarnings()
        self._changed = trio.lowlevel.ParkingLot()

    @property
    def leases(self) -> int:
        return sum(worker.leases for worker in self.workers)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """For a job that may not begin yet.  The condition is checked after each ``note_change``."""
        while not condition():
            await self._changed.park()

    def note_change(self) -> None:
        if self._changed:
            self._changed.unpark_all()

    @contextmanager
    def block(self, owner: object, wake: Callable[[], object] | None = None) -> Iterator[Shutdown]:
        """Around a whole block, with its end.  ``wake``: of a worker."""
        if owner not in self.shutdowns:
            self.shutdowns[owner] = Shutdown(self._nursery)
        shutdown = self.shutdowns[owner]
        shutdown.resume()
        block = object()
        shutdown.blocks[block] = wake
        try:
            yield shutdown
        finally:
            del shutdown.blocks[block]
            if not shutdown.blocks:
                del self.shutdowns[owner]

    def _wake_workers(self) -> None:
        for worker in self.workers:
            worker.wake()


def this_process() -> dict[str, str | int] | None:
    """Without the process's arguments, which may hold secrets.

    None on a mock clock: a simulated network's timing depends on the size of a message, and a seed must repeat its run.
    """
    if hasattr(trio.lowlevel.current_clock(), "autojump_threshold"):  # Its class would import Trio's test tools.
        return None
    # A host's name may have any bytes, but a value must be valid Unicode.
    host = socket.gethostname().encode(errors="replace").decode()
    return {"host": host[:90], "pid": os.getpid()}
