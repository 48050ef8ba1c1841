"""A limit that all clients of a member share, with a reserve so that no namespace can lock the others out.

Everybody may use the limit itself.  The reserve comes on top, and the first row that fits says how much of it::

    who                                           may fill
    -------------------------------------------   ---------------------------
    whoever would hold more than the limit alone  nothing
    all rights, if they are the largest user      half of the reserve
    all rights                                    the whole reserve
    a namespace that holds little                 three quarters of it
    the largest user                              only the limit
    any other namespace                           half of the reserve

So without limited clients the limit is exact.  The namespace of a client with all rights is the empty string.
"""

import sys
from collections import Counter

RESERVE_DIVISOR = 8
MIN_RESERVED_PLACES = 32

LITTLE_DIVISOR = 16
"""A namespace counts as small while it holds at most the reserve (the capacity beyond the limit) divided by this.

So at least four namespaces fit into the quarter of the reserve that is kept for small ones.
"""


class Places:
    """Tracks how much each namespace uses of one shared limit on connections, watches or bytes."""

    def __init__(self, limit: int, *, most_reserve: int = sys.maxsize) -> None:
        self.limit = limit
        self.used = 0
        self.held = Counter[str]()
        """The amount that each namespace uses; namespaces that use nothing are left out."""
        self._most_reserve = most_reserve

    @property
    def reserve(self) -> int:
        return min(max(self.limit // RESERVE_DIVISOR, MIN_RESERVED_PLACES), self._most_reserve)

    def has_room(self, namespace: str, amount: int = 1) -> bool:
        """May this namespace use ``amount`` more, within the limit or its part of the reserve beyond the limit?"""
        if self.used + amount <= self.limit:
            return True
        if self.held[namespace] + amount > self.limit:
            return False
        return self.used + amount <= self.limit + self._reserve_for(namespace, amount)

    def _reserve_for(self, namespace: str, amount: int) -> int:
        held = self.held[namespace]
        is_largest = held == max(self.held.values())
        if not namespace:
            return self.reserve // 2 if is_largest else self.reserve
        if held + amount <= max(self.reserve // LITTLE_DIVISOR, 1):
            return self.reserve * 3 // 4
        return 0 if is_largest else self.reserve // 2

    def take(self, namespace: str, amount: int = 1) -> None:
        """Add ``amount`` to the namespace's usage.  This checks no limit: call ``has_room`` first."""
        self.used += amount
        self.held[namespace] += amount

    def give_back(self, namespace: str, amount: int = 1) -> None:
        self.used -= amount
        self.held[namespace] -= amount
        if not self.held[namespace]:
            del self.held[namespace]
