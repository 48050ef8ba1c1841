"""The namespaces that an operator has blocked, as the store's machine on this server has them.

The machine does not know who has sent a command.  So those who have the clients' connections enforce a block.
"""

import trio

from trio_raft._calls.machine_types import StoreHooks


class Blocks:
    """Empty for any other machine."""

    def __init__(self) -> None:
        self._store: StoreHooks | None = None
        self._blocked = frozenset[str]()
        """After the last applied entry.  The machine's own may be half restored."""
        self._change_lot = trio.lowlevel.ParkingLot()

    def use(self, store: StoreHooks) -> None:
        self._store = store
        self.note_applied()

    def is_blocked(self, namespace: str) -> bool:
        return namespace in self._blocked

    async def wait_blocked(self, namespace: str) -> None:
        """Cancelled: no effect."""
        while not self.is_blocked(namespace):
            await self.wait_changed()

    async def wait_changed(self) -> None:
        """Wait until a block may have begun or ended.  Cancelled: no effect."""
        await self._change_lot.park()

    def note_applied(self) -> None:
        if self._store is None:
            return
        blocked = self._store._blocked_namespaces()  # noqa: SLF001
        if blocked is not self._blocked:
            self._blocked = blocked
            self._change_lot.unpark_all()
