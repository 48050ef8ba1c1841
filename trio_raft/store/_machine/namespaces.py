"""The namespaces that the store knows, and those that are blocked.  Format 4 has both.

The machine sees only names, and ``shop/cart`` may as well be a key of a program without a namespace.  So a namespace
is *known* once a member or a client has said that somebody writes in it.  Only then do the status and the metrics show
its name, and only then can the id of a numbered lease, which has its hash, be traced to it.

A block is only noted here.  The members enforce it, because they know the clients' certificates.
"""

from collections.abc import Iterable
from typing import Any

from trio_raft.store._errors import StoreFull
from trio_raft.store._machine.numbered_leases import NumberedLeases
from trio_raft.store._machine.tally import Tally

MAX_KNOWN_NAMESPACES = 20_000
"""The most namespaces that the store remembers.

Beyond this, the oldest is forgotten, until a client connects and writes in it again.
"""

MAX_BLOCKED_NAMESPACES = 10_000


class Namespaces:
    """The namespaces in which clients are known to write, and those that an operator has blocked."""

    def __init__(self, tallies: Iterable[Tally], numbered: NumberedLeases) -> None:
        self._tallies = list(tallies)
        self._numbered = numbered
        self.known: dict[str, None] = {}
        """The namespaces known to be in use, as an ordered set, oldest first."""
        self.blocked = frozenset[str]()
        """The blocked namespaces.  Replaced, never mutated, because the server reads the set from another thread."""

    def know(self, namespace: str) -> None:
        if namespace in self.known:
            return
        if len(self.known) >= MAX_KNOWN_NAMESPACES:
            self._forget(next(iter(self.known)))
        self.known[namespace] = None
        for tally in self._tallies:
            tally.know(namespace)
        self._numbered.know(namespace)

    def _forget(self, namespace: str) -> None:
        del self.known[namespace]
        for tally in self._tallies:
            tally.forget(namespace)
        self._numbered.forget(namespace)

    def check_block(self, namespace: str) -> None:
        """Raise StoreFull if blocking this namespace would exceed ``MAX_BLOCKED_NAMESPACES``."""
        if namespace not in self.blocked and len(self.blocked) >= MAX_BLOCKED_NAMESPACES:
            raise StoreFull(
                f"the store has {MAX_BLOCKED_NAMESPACES} blocked namespaces. Lift a block that you no longer need"
            )

    def block(self, namespace: str) -> None:
        self.know(namespace)
        if namespace not in self.blocked:
            self.blocked |= {namespace}

    def unblock(self, namespace: str) -> bool:
        """Lift the block on a namespace.  Returns False if it was not blocked."""
        if namespace not in self.blocked:
            return False
        self.blocked -= {namespace}
        return True

    def capture(self) -> dict[str, list[Any]]:
        """Return the snapshot sections that list the known and the blocked namespaces."""
        return {"namespaces": list(self.known), "blocks": sorted(self.blocked)}
