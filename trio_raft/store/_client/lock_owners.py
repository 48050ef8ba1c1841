"""Which task or thread is inside which lock, so that one that waits for itself is told so.

It gets a warning and no error.  Its wait may end: by a timeout, when another holder leaves, or when another task ends
the outer block.
"""

from collections.abc import Hashable

from trio_raft.store._client.leases import Lock
from trio_raft.store._log import logger


class LockOwners:
    """Of one store.  An *owner* is the program's task or thread that has entered the block of a lock."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, Hashable], list[Lock]] = {}
        """By name and owner.  With a ``limit``, an owner may have several."""

    def add(self, name: str, owner: Hashable, lock: Lock) -> None:
        self._held.setdefault((name, owner), []).append(lock)

    def remove(self, name: str, owner: Hashable, lock: Lock) -> None:
        locks = self._held[name, owner]
        locks.remove(lock)
        if not locks:
            del self._held[name, owner]

    def warn_if_held(self, name: str, owner: Hashable) -> None:
        """The store has made this owner wait for the lock."""
        if any(not lock.lost.is_set() for lock in self._held.get((name, owner), ())):
            logger.warning(
                "a task or thread waits for the lock %r, which it holds itself. Locks are not reentrant, so it may "
                "wait for ever. Take the lock once, and pass it to the code that needs it",
                name,
            )
