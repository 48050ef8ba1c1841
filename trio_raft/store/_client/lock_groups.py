"""The lock groups of one store: holding a singleton's lock during a block.

``hold`` retries as in ``renewal.py``, each time with a new request (``Place``) in the open group of its ttl.
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from trio_raft.store._client.lock_group import LockGroup, Place
from trio_raft.store._client.renewal import RELEASE_SECONDS, HeldLeases, Tries

BLOCKS_IN_A_ROW = 200
"""How many singletons may start in a row before other tasks get a turn.  That many take about 50 ms."""

MANY_PLACES = 200
"""The number of locks in a group from which consecutive releases share one time limit for waiting.

Waiting for a commit for each lock would make a shutdown take seconds.
"""


class LockGroups:
    """Holds the locks of one client's singletons, with one shared lease (``LockGroup``) for each ttl."""

    def __init__(self, holding: HeldLeases) -> None:
        self._holding = holding
        self._by_ttl: dict[float, LockGroup] = {}
        self._waited = 0.0
        """Seconds that consecutive lock releases have used of the ``RELEASE_SECONDS`` that they share."""
        self._last_left = -math.inf
        self._blocks = 0

    async def pace(self) -> None:
        """Now and then, let other tasks run before a singleton starts.  Starting thousands would delay all renewals."""
        self._blocks += 1
        if self._blocks % BLOCKS_IN_A_ROW == 0:
            await trio.lowlevel.checkpoint()

    @asynccontextmanager
    async def hold(self, name: str, ttl: float, holder: bytes) -> AsyncIterator[Place | None]:
        """Wait for a lock, and hold it during the ``with`` block.  Raises LeaseLost if the lock is lost.

        Gives None at once if the lock needs a lease of its own: the store lacks format 4 or is at its limit for lock
        groups, the lock is in use with another limit, or this process has another block of the same name.
        """
        tries = Tries(self._holding.calls)
        while (place := await self._enter(name, ttl, holder)) is not None:
            try:
                with place.block:
                    await place.group.acquire(place, tries.gives_up)
                    if place.has_begun:
                        yield place
                if place.has_begun and place.lock is not None:
                    place.lock.check()
                    return
            finally:
                await self._leave(place)
            self._holding.check_open()
            if place.is_refused:
                place.group.check_accepted()
                break
            tries.note_failure(place.group.confirmed_at, ttl)
        yield None

    async def _enter(self, name: str, ttl: float, holder: bytes) -> Place | None:
        await trio.lowlevel.checkpoint_if_cancelled()
        while (earlier := self._open_places(ttl).get(name)) is not None:
            if not earlier.is_left:
                return None
            await earlier.released.wait()
        self._holding.check_open()
        if not self._open_places(ttl):
            self._by_ttl = {each.ttl: each for each in self._by_ttl.values() if each.is_open}
            self._by_ttl[ttl] = LockGroup(self._holding.calls, self._holding.renewers, ttl, holder)
        self._waited = 0.0
        return self._by_ttl[ttl].enter(name)

    def _open_places(self, ttl: float) -> dict[str, Place]:
        """Return the lock requests of the open group with this ttl, by name; empty only if there is no such group."""
        group = self._by_ttl.get(ttl)
        return group.places if group is not None and group.is_open else {}

    async def _leave(self, place: Place) -> None:
        """Release a lock, and wait up to ``RELEASE_SECONDS`` for the store to confirm that.

        Nested blocks end one by one, so in an outage, or if they are many, they share that time.  The last lock of a
        group gets a full wait of its own, which covers them all.
        """
        if not place.group.leave(place):
            return
        began = trio.current_time()
        if began > self._last_left + RELEASE_SECONDS:
            self._waited = 0.0
        seconds = RELEASE_SECONDS if place.group.is_left else RELEASE_SECONDS - self._waited
        if seconds > 0:
            with trio.move_on_after(seconds, shield=True):
                await place.released.wait()
        self._last_left = trio.current_time()
        if not place.released.is_set() or len(place.group.places) >= MANY_PLACES:
            self._waited += self._last_left - began
