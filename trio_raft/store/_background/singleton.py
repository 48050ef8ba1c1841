"""``Store.singleton``: a function that runs in one process at a time.

The process that has the lock keeps it between two runs, and measures the period on its own clock.  For its successor,
each run begins by putting a key that expires with the period.  So no wall clock counts, and a restart changes nothing.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import attrs
import trio

from trio_raft.store._background.process import this_process
from trio_raft.store._background.tasks import Background, Foreign, is_about_lost_lease
from trio_raft.store._client.leases import Lock
from trio_raft.store._client.values import Item
from trio_raft.store._client.watch import Watch
from trio_raft.store._format.commands_v1 import LONGEST_TTL
from trio_raft.store._log import logger

STARTED = "trio_raft/started/"
"""Followed by the name of the lock.  The value of this key is the period in seconds."""

MARGIN = 0.1
"""Seconds that a put of this key is expected to take at most."""

FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds before a function without a period starts again.  The pause doubles while its runs are shorter than that."""


class _Store(Protocol):
    """The calls of ``Store`` that a singleton makes."""

    def lock(self, name: str, *, ttl: float, value: Any) -> AbstractAsyncContextManager[Lock]: ...
    def holders(self, name: str) -> Awaitable[object]: ...
    def get(self, key: str) -> Awaitable[Item | None]: ...
    def put(self, key: str, value: Any, *, ttl: float, holding: Lock) -> Awaitable[object]: ...
    def watch(self, prefix: str, *, after: str) -> Watch: ...


@attrs.define
class Singleton:
    """See the top of this module."""

    _store: _Store
    _background: Background
    _name: str
    _function: Callable[[Any], object] | Foreign
    _every: float | None
    _ttl: float
    _not_before: float = -math.inf
    """Kept when the lock is lost, because a restored store may lack the key of the last run."""
    _pause: float = 0.0

    async def run(self) -> None:
        await self._background.keep_trying(self._lead, lambda: self._store.holders(self._name))

    async def _lead(self) -> None:
        async with self._store.lock(self._name, ttl=self._ttl, value=this_process()) as lock:
            if self._every is not None:
                await self._run_periodically(lock, self._every)
            self._background.end_trouble()
            began = trio.current_time()
            has_returned = await self._call(lock, self._function)
        # Without the lock, so that a process in which the function works takes over.
        is_short = trio.current_time() - began < LONGEST_PAUSE
        self._pause = min(max(2 * self._pause * is_short, FIRST_PAUSE), LONGEST_PAUSE)
        if has_returned:
            text = (
                "%s: its function has returned, and starts again in %g s at the earliest. Did you mean to pass every?"
            )
            logger.warning(text, self._background.name, self._pause)
        await trio.sleep(self._pause)

    async def _run_periodically(self, lock: Lock, every: float) -> None:
        now, function = trio.lowlevel.current_clock().current_time, self._function  # For any thread.

        def begin_period() -> None:
            self._not_before = now() + every

        if isinstance(function, Foreign):
            # A busy event loop starts the function late, which must not bring the next run closer.
            function = function.preceded_by(begin_period)
        # At most for one period: the last run may have had a longer one.
        with trio.move_on_after(every):
            await self._wait_for_expiry(STARTED + self._name)
        while True:
            await trio.sleep_until(self._not_before)
            # Busy from here on, or a deploy could use up a period without a run.
            with self._background.busy():
                await self._claim_period(lock, every)
                self._background.end_trouble()
                begin_period()
                await self._call(lock, function)

    async def _claim_period(self, lock: Lock, every: float) -> None:
        """The period begins when this returns.  So the key must last longer by the time that its put takes."""
        margin = MARGIN
        while True:
            sent = trio.current_time()
            await self._store.put(STARTED + self._name, every, ttl=min(every + margin, LONGEST_TTL), holding=lock)
            if (took := trio.current_time() - sent) <= margin:
                return
            margin = 2 * took

    async def _wait_for_expiry(self, key: str) -> None:
        if (item := await self._store.get(key)) is None:
            return
        self._background.end_trouble()
        async for batch in self._store.watch(key, after=item.read_revision):
            if any(change.key == key and change.kind != "put" for change in batch.changes):
                return

    async def _call(self, lock: Lock, function: Callable[[Any], object] | Foreign) -> bool:
        """False if the function has raised an exception."""
        try:
            await self._background.call(function, lock)
        except Exception as error:
            if is_about_lost_lease(error, lock):
                raise
            logger.exception("%s: its function has raised an exception", self._background.name)
            return False
        await trio.lowlevel.checkpoint_if_cancelled()
        return True
