"""One shutdown for a task's or thread's nested workers and singletons, so that their grace periods do not add up.

Their ``with`` blocks end one after the other, and none knows whether the next will end too.  So while one ends, the
workers around it take no job.  A worker's grace period counts from when it stopped taking jobs, so no job gets less
than that.

    state     the workers   is left by                        for
    open      take jobs     a block that begins to end        ending
    ending    pause         the end of that block             gap
    gap       pause         a block that begins to end        ending
                            a new block, or ``GAP_SECONDS``   open
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

LAST_SECONDS = 2.0
"""How long a stopping worker or singleton waits, after its grace period, for cancelled calls and lease releases."""

GAP_SECONDS = 1.0


class Shutdown:
    """Lets the nested ``worker`` and ``singleton`` blocks of one task or thread share one grace period."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.blocks: dict[object, Callable[[], object] | None] = {}
        """The open worker and singleton blocks.  A worker's value is a callback that makes it pause or resume."""
        self._began: float | None = None
        """When the shutdown began, on Trio's clock; None if none is in progress."""
        self._ending = 0
        """How many worker or singleton blocks are being exited now.  Above 1 only if other tasks exit them."""
        self.gap: trio.CancelScope | None = None
        """The cancel scope of the short wait, after one block has ended, for the next to end too; otherwise None."""

    @property
    def is_under_way(self) -> bool:
        return self._began is not None

    @contextmanager
    def ending(self) -> Iterator[float]:
        """Pause the workers while one worker or singleton stops.  Yields the time at which the shutdown began."""
        self._leave_gap()
        if self._began is None:
            self._began = trio.current_time()
            self._wake_workers()
        self._ending += 1
        try:
            yield self._began
        finally:
            self._ending -= 1
            are_others_open = len(self.blocks) > 1
            if not self._ending and are_others_open and not self._nursery.cancel_scope.cancel_called:
                self.gap = trio.move_on_at(trio.current_time() + GAP_SECONDS)
                self._nursery.start_soon(self._resume_after, self.gap)

    def resume(self) -> None:
        """Let the workers take jobs again, because the program goes on after an inner block has ended."""
        if self.gap is not None:
            self._leave_gap()
            self._began = None
            self._wake_workers()

    async def _resume_after(self, gap: trio.CancelScope) -> None:
        with gap:
            await trio.sleep_forever()
        if self.gap is gap:
            self.resume()

    def _leave_gap(self) -> None:
        if self.gap is not None:
            self.gap.cancel()
            self.gap = None

    def _wake_workers(self) -> None:
        for wake in self.blocks.values():
            if wake is not None:
                wake()
