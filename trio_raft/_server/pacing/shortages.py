"""This module lets a running server wait out a disk without free space, or a lack of file descriptors.

Both are one state, ``Journal.full``.  It lasts while any task waits to repeat its work.  Meanwhile the server refuses
commands, hands over its leadership, and does not campaign.

House rule: work is repeated only if that is harmless.  An open that has failed has changed nothing.  A write or a sync
of the log that has failed is never repeated (S2).
"""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from trio_raft._errors import StorageFull, lack_of_descriptors
from trio_raft._runtime.environment import Clock

T = TypeVar("T")

QUIET_ATTEMPTS = 10
"""How often work is retried before a lack of file descriptors is reported.

These retries together take one normal pause, so a shortage that ends within it causes no election.
"""


class Shortages:
    """Tracks the tasks of one server that wait for space or descriptors, and reports the oldest shortage."""

    def __init__(self, clock: Clock, report: Callable[[StorageFull | None], None], *, pause: float) -> None:
        """``report`` gets the oldest shortage after each change.  ``pause``: the seconds between two attempts."""
        self._clock = clock
        self._report = report
        self._pause = pause
        self._by_waiter: dict[object, StorageFull] = {}

    def begin(self, waiter: object, shortage: StorageFull) -> None:
        """Record that ``waiter`` is waiting for disk space or file descriptors.  Idempotent."""
        if waiter not in self._by_waiter:
            self._by_waiter[waiter] = shortage
            self._report_oldest()

    def end(self, waiter: object) -> None:
        """Record that ``waiter`` no longer waits for disk space or file descriptors.  Idempotent."""
        if self._by_waiter.pop(waiter, None) is not None:
            self._report_oldest()

    async def wait_for_descriptors(
        self,
        attempt: Callable[[], Awaitable[T]],
        repeat_after: type[Exception] = Exception,
    ) -> T:
        """Repeat the attempt while it fails with ``repeat_after`` for lack of descriptors.  Raises any other error."""
        waiter = object()
        failures = 0
        try:
            while True:
                try:
                    return await attempt()
                except repeat_after as error:
                    shortage = lack_of_descriptors(error)
                    if shortage is None:
                        raise
                failures += 1
                if failures <= QUIET_ATTEMPTS:
                    await self._clock.sleep(self._pause / QUIET_ATTEMPTS)
                else:
                    self.begin(waiter, shortage)
                    await self._clock.sleep(self._pause)
        finally:
            self.end(waiter)

    def _report_oldest(self) -> None:
        self._report(next(iter(self._by_waiter.values()), None))
