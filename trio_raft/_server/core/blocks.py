"""The namespaces that an operator has blocked, as the store's machine on this server has them.

The machine does not know who has sent a command.  So the member enforces a block (``roster.py``).
"""

from trio_raft._calls.machine_types import StoreHooks


class Blocks:
    """Empty for any other machine."""

    def __init__(self) -> None:
        self._store: StoreHooks | None = None
        self._blocked = frozenset[str]()
        """After the last applied entry.  The machine's own may be half restored."""

    def use(self, store: StoreHooks) -> None:
        self._store = store
        self.note_applied()

    def is_blocked(self, namespace: str) -> bool:
        return namespace in self._blocked

    def note_applied(self) -> None:
        if self._store is not None:
            self._blocked = self._store._blocked_namespaces()  # noqa: SLF001
