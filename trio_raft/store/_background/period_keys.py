"""Periods without store format 3, as 0.4.0 keeps them.

The process that has the lock measures the period on its own clock.  For its successor, each run begins by putting a key
that expires with the period.
"""

import math
from collections.abc import Awaitable
from typing import Any, Protocol

import attrs
import trio

from trio_raft.store._client.leases import Lock
from trio_raft.store._client.values import Item
from trio_raft.store._client.watch import Watch
from trio_raft.store._format.commands_v1 import LONGEST_TTL

MARGIN = 0.1
"""Seconds that a put of the key is expected to take at most."""


class KeyCalls(Protocol):
    """Those of ``Store`` that are needed here."""

    def get(self, key: str) -> Awaitable[Item | None]: ...
    def put(self, key: str, value: Any, *, ttl: float, holding: Lock) -> Awaitable[object]: ...
    def watch(self, prefix: str, *, after: str) -> Watch: ...


@attrs.define
class PeriodKey:
    """Of one singleton in one process."""

    _store: KeyCalls
    _key: str
    _period: float
    _token: str = ""
    _not_before: float = -math.inf

    async def wait(self, lock: Lock) -> None:
        """Until the period has ended."""
        if lock.token != self._token:
            # At most for one period: the last run may have had a longer one.
            with trio.move_on_after(self._period):
                await self._wait_for_expiry()
            self._token = lock.token
        await trio.sleep_until(self._not_before)

    async def claim(self, lock: Lock) -> None:
        """The period begins when this returns.  So the key must last longer by the time that its put takes."""
        margin = MARGIN
        while True:
            sent = trio.current_time()
            ttl = min(self._period + margin, LONGEST_TTL)
            await self._store.put(self._key, self._period, ttl=ttl, holding=lock)
            took = trio.current_time() - sent
            if took <= margin:
                return
            margin = 2 * took

    def note_start(self, began: float) -> None:
        self._not_before = began + self._period

    async def _wait_for_expiry(self) -> None:
        item = await self._store.get(self._key)
        if item is None:
            return
        async for batch in self._store.watch(self._key, after=item.read_revision):
            if any(change.key == self._key and change.kind != "put" for change in batch.changes):
                return
