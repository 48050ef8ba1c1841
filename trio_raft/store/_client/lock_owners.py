"""Which task or thread is inside which lock, so that one that waits for itself is told so.

It gets a warning and no error.  Its wait may end: by a timeout, when another holder leaves, or when another task ends
the outer block.
"""

from collections.abc import Hashable

from trio_raft.store._client.leases import Lock
from trio_raft.store._log import logger


class LockOwners:
    """Tracks which task or thread (the *owner*) holds each lock of one store, to warn if it waits for its own lock."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, Hashable], list[Lock]] = {}
        """The held locks, by ``(name, task or thread)``.  With a ``limit`` above 1, one owner may hold several."""
        self._lent: dict[str, tuple[Hashable, Lock]] = {}
        """For each singleton's name, the task or thread in which its function runs, and the singleton's lock."""

    def add(self, name: str, owner: Hashable, lock: Lock) -> None:
        self._held.setdefault((name, owner), []).append(lock)

    def remove(self, name: str, owner: Hashable, lock: Lock) -> None:
        locks = self._held[name, owner]
        locks.remove(lock)
        if not locks:
            del self._held[name, owner]

    def lend(self, name: str, owner: Hashable, lock: Lock) -> None:
        """Record that a singleton's function starts in the task or thread ``owner``.  Any thread may call this."""
        self._lent[name] = (owner, lock)

    def take_back(self, name: str) -> None:
        self._lent.pop(name, None)

    def warn_if_held(self, name: str, owner: Hashable) -> None:
        """Log a warning if the task or thread ``owner``, which must wait for the lock ``name``, already holds it."""
        borrower, lent = self._lent.get(name, (None, None))
        if lent is not None and borrower is owner and not lent.lost.is_set():
            logger.warning(
                "the function of the singleton %r waits for the lock of that name, which its singleton holds. Locks "
                "are not reentrant, so it may wait for ever. Use the lock that is the function's argument",
                name,
            )
        elif any(not lock.lost.is_set() for lock in self._held.get((name, owner), ())):
            logger.warning(
                "a task or thread waits for the lock %r, which it holds itself or took in a generator that is now "
                "suspended. Locks are not reentrant, so it waits for ever unless other code releases that lock. "
                "If none will, take the lock once, and pass it to the code that needs it",
                name,
            )
