"""The writes of one store that are in flight, so that the end of a block can wait for them (X9).

Writes are counted in groups, so that a wait covers the writes before it and no later ones.

    a group is   shown by               a new write   until
    open         it is ``_newest``      joins it      somebody waits while it has a write: *awaited*
    awaited      it is in ``_older``    -             its last write ends: *ended*
    ended        ``ended`` is set       -             -
"""

from collections.abc import Awaitable, Callable
from typing import Any

import attrs
import trio

from trio_raft import Rejected


@attrs.define(eq=False)
class _Group:
    """The writes that began between two calls of ``Writes.wait``.  Counting them costs less than a record for each."""

    running: int = 0
    ended: trio.Event = attrs.field(factory=trio.Event)


class Writes:
    """Counts one store's writes in flight, so that the release of a lease can wait for the writes before it."""

    def __init__(self) -> None:
        self.in_doubt = 0
        """How many writes have ended without an outcome so far.  Each may still be on its way to the log."""
        self.awaited_ends = 0
        """How many writes have ended while ``wait`` was waiting for them.  A closing store reads this as progress."""
        self._newest = _Group()
        self._older: dict[_Group, None] = {}

    @property
    def are_idle(self) -> bool:
        return not self._newest.running and not self._older

    async def run(self, send: Callable[[Any], Awaitable[Any]], command: object) -> Any:
        """Await ``send(command)``, and count it as a write in flight meanwhile."""
        group = self._newest
        group.running += 1
        try:
            return await send(command)
        except BaseException as error:
            if not isinstance(error, Rejected):
                self.in_doubt += 1
            raise
        finally:
            group.running -= 1
            if group is not self._newest:
                self.awaited_ends += 1
                if not group.running:
                    del self._older[group]
                    group.ended.set()

    async def wait(self) -> None:
        """Wait until all writes that are now in flight have ended.  If there are none, this is not a checkpoint."""
        if self._newest.running:
            self._older[self._newest] = None
            self._newest = _Group()
        for group in list(self._older):
            if group.running:
                await group.ended.wait()
