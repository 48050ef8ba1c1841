"""The ``QUERIES_AT_ONCE`` places of a node's reads, which its workers share with the program's own threads.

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

LOOK_SECONDS = 0.05
"""A waiting worker counts again after so long, in case it has missed the end of a read."""


class QueryPlaces:
    """Any thread may use it.  Threads are known by ``threading.get_ident``."""

    def __init__(self) -> None:
        self._holders: set[int] = set()
        self._waiting: set[int] = set()
        self._freed = SimpleQueue[None]()

    @property
    def are_free(self) -> bool:
        return not self._holders

    def take(self, thread: int) -> bool:
        """For a thread of the program.  Never waits.  ``leave`` must follow, also after False."""
        self._holders.add(thread)
        return len(self._holders) <= QUERIES_AT_ONCE and not self._waiting

    def leave(self, thread: int) -> None:
        """Idempotent."""
        self._holders.discard(thread)
        if self._waiting and self._freed.empty():
            self._freed.put(None)

    def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """For a worker: wait for a place, and call the function."""
        thread = threading.get_ident()
        try:
            self._holders.add(thread)
            while len(self._holders) > QUERIES_AT_ONCE:
                self._waiting.add(thread)
                self._holders.remove(thread)
                with suppress(Empty):
                    self._freed.get(timeout=LOOK_SECONDS)
                self._holders.add(thread)
            self._waiting.discard(thread)
            return function(*args)
        finally:
            self.leave(thread)
