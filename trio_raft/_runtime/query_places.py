"""A node has ``QUERIES_AT_ONCE`` slots (*places*) for reads, which its workers share with the program's own threads.

A worker waits for a place, and comes first.  A thread of the program takes one only if it is free.

House rule: a thread enters first, and counts afterwards.  That needs no lock, which Ctrl-C could leave held.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TypeVar, TypeVarTuple

from trio_raft._runtime.environment import QUERIES_AT_ONCE

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

POLL_SECONDS = 0.05
"""The interval at which a waiting worker checks again for a free slot, in case it has missed the end of a read."""


class QueryPlaces:
    """A lock-free limit on how many threads read at once.  Threads are identified by ``threading.get_ident``."""

    def __init__(self) -> None:
        self._holders: set[int] = set()
        self._waiting: set[int] = set()
        self._freed = SimpleQueue[None]()

    @property
    def are_free(self) -> bool:
        return not self._holders

    def take(self, thread: int) -> bool:
        """Try to take a read slot for an application thread, without waiting.  Call ``leave`` even after False."""
        self._holders.add(thread)
        return len(self._holders) <= QUERIES_AT_ONCE and not self._waiting

    def leave(self, thread: int) -> None:
        """Release the read slot of ``thread``, and wake a waiting worker.  Idempotent."""
        self._holders.discard(thread)
        if self._waiting and self._freed.empty():
            self._freed.put(None)

    def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """In a worker thread, wait for a free read slot, and call ``function`` while holding it."""
        thread = threading.get_ident()
        try:
            self._holders.add(thread)
            while len(self._holders) > QUERIES_AT_ONCE:
                self._waiting.add(thread)
                self._holders.remove(thread)
                with suppress(Empty):
                    self._freed.get(timeout=POLL_SECONDS)
                self._holders.add(thread)
            self._waiting.discard(thread)
            return function(*args)
        finally:
            self.leave(thread)
