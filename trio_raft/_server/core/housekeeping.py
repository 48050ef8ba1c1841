"""Telling a store the namespaces in which limited clients write.  A client of an earlier version would not.

The leader refuses the command while a member runs such a version.  Nobody is told of that, and this server tries again.
"""

from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any

import trio

from trio_raft._calls.machine_types import StoreHooks
from trio_raft._runtime.environment import Clock

PAUSE_SECONDS = 2.0
"""After a command has failed."""

WAIT_SECONDS = 1.0
"""So long at most, a client's request waits until its namespace is known."""

NAMES_AT_ONCE = 50
"""They fit into a small ``limits.max_command_bytes``."""

MOST_NAMES = 10_000
"""That wait to be told."""


class Housekeeping:
    """Does nothing for any other machine."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._store: StoreHooks | None = None
        self._names: dict[str, None] = {}
        """Those to tell, as an ordered set."""
        self._has_failed = False
        """Has the last command?"""
        self._idle_lot = trio.lowlevel.ParkingLot()
        self._tried_lot = trio.lowlevel.ParkingLot()

    def use(self, store: StoreHooks) -> None:
        self._store = store

    def note_writer(self, namespace: str) -> None:
        """A client that is limited to this namespace writes."""
        if self._store is None or self._store._knows_namespace(namespace):  # noqa: SLF001
            return
        if len(self._names) < MOST_NAMES:
            self._names[namespace] = None
            self._idle_lot.unpark_all()

    async def make_known(self, namespace: str) -> None:
        """As ``note_writer``, and waits a little for the store to learn the name.  No checkpoint if it knows it."""
        self.note_writer(namespace)
        if namespace not in self._names:
            return
        with self._clock.move_on_after(WAIT_SECONDS):
            while namespace in self._names and not self._has_failed:
                await self._tried_lot.park()

    async def run(self, store: StoreHooks, propose: Callable[[Any], Awaitable[object]]) -> None:
        """Until cancelled."""
        while True:
            while not self._names:
                await self._idle_lot.park()
            names = list(islice(self._names, NAMES_AT_ONCE))
            try:
                await propose(store._housekeeping_command(names))  # noqa: SLF001
            except Exception:  # The ``check`` of a subclass may raise anything.
                self._has_failed = True
                self._tried_lot.unpark_all()
                await self._clock.sleep(PAUSE_SECONDS)
                continue
            self._has_failed = False
            for name in names:
                del self._names[name]
            self._tried_lot.unpark_all()
