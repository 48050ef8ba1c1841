"""One shutdown for the nested blocks of a task or thread, so that their grace periods do not add up.

They end one after the other, and none knows whether the next will end too.  So while one ends, the workers around it
take no job.  A worker's grace period counts from when it stopped taking jobs, so no job gets less than that.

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
"""After the grace period, leaving waits so long for cancelled functions and for the release of their leases."""

GAP_SECONDS = 1.0


class Shutdown:
    """See the top of this module."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.blocks: dict[object, Callable[[], object] | None] = {}
        """Those that are open.  For a worker, what tells it to look whether it must pause."""
        self._began: float | None = None
        """None in the state open."""
        self._ending = 0
        """How many blocks are ending now.  More than one only if they were left by other tasks."""
        self.gap: trio.CancelScope | None = None
        """Only in the state gap.  Cancelling it ends the gap."""

    @property
    def is_under_way(self) -> bool:
        return self._began is not None

    @contextmanager
    def ending(self) -> Iterator[float]:
        """Around the end of one block.  Gives the time at which the shutdown began."""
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
        """The program goes on, so no further block ends with the last one."""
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
