"""How much of one limit each namespace uses, and who may go beyond the limit.

A limit is shared by all namespaces, and one namespace may take all of it.  Once the store knows a namespace, there is a
*reserve* beyond the limit.  A namespace gets more only if it then uses no more than is left of the reserve.  So one
that has filled the store gets nothing, a second one takes at most half of the reserve, and a third at most half of the
rest.

Any first part of a name counts as a namespace, and a program without one may use thousands of them.  So the reserve has
three sizes::

    for                                       reserve
    any such prefix                           3/32 of the limit
    a known namespace (``namespaces.py``)     4/32
    names without a namespace: the operator   5/32

A namespace may have been larger than that before another one filled the store.  So all but the largest may also grow
while the store is less than 2/32 beyond its limit.  Between two prefixes that are not known, this does not apply.

House rule: a tally follows from the rest of the state, so no snapshot has it.  ``admits`` depends on no order.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Set
from itertools import islice
from operator import itemgetter
from typing import NamedTuple

from trio_raft.store._format.commands_v3 import STARTED
from trio_raft.store._format.namespaces import OUTSIDE, namespace_of

RESERVE_PARTS = 32
PARTS_FOR_LARGE = 2
PARTS_FOR_PREFIX = 3
PARTS_FOR_KNOWN = 4
PARTS_FOR_OUTSIDE = 5

MAX_COMPARED_NAMESPACES = 10_000
"""The most namespaces compared in a search for the largest.  One left out uses less than twice as much as any found."""

_MAX_PENDING_PREFIXES = 256

_OWN_KEYS = STARTED[: STARTED.index("/") + 1]
"""The prefix of the keys that the store writes for schedules.  Their namespace comes later in the key."""


class Share(NamedTuple):
    namespace: str
    amount: int


class Tally:
    """Counts how much of one store limit each namespace uses, and decides which may go beyond the limit."""

    def __init__(self) -> None:
        self._pending = defaultdict[str, int](int)
        """Amounts not yet added to the totals, by name prefix.  Deferring them makes a write cost about one lookup."""
        self._used: dict[str, int] = {}
        """The amount that each namespace uses.  Namespaces that use nothing are left out."""
        self._known: set[str] = set()
        self._used_by_known = 0
        self._of_magnitude = defaultdict[int, set[str]](set)
        """The namespaces, grouped by the ``bit_length`` of the amount that they use."""
        self._used_by_magnitude = defaultdict[int, int](int)

    # ------------------------------------------------------------------------------------ changes

    def add_name(self, name: str, amount: int) -> None:
        """Add ``amount``, which may be negative, to the namespace of the key, queue, lease or schedule ``name``."""
        start = name[: name.find("/", 1) + 1]
        self._pending[name if start == _OWN_KEYS else start] += amount
        if len(self._pending) > _MAX_PENDING_PREFIXES:
            self._settle()

    def _settle(self) -> None:
        for start, amount in self._pending.items():
            self.add(namespace_of(start), amount)
        self._pending.clear()

    def add(self, namespace: str, amount: int) -> None:
        old = self._used.get(namespace, 0)
        new = old + amount
        if namespace in self._known:
            self._used_by_known += amount
        if old:
            bits = old.bit_length()
            del self._used[namespace]
            self._of_magnitude[bits].remove(namespace)
            self._used_by_magnitude[bits] -= old
        if new:
            bits = new.bit_length()
            self._used[namespace] = new
            self._of_magnitude[bits].add(namespace)
            self._used_by_magnitude[bits] += new

    def know(self, namespace: str) -> None:
        self._used_by_known += self._used.get(namespace, 0)
        self._known.add(namespace)

    def forget(self, namespace: str) -> None:
        self._used_by_known -= self._used.get(namespace, 0)
        self._known.remove(namespace)

    # ------------------------------------------------------------------------------------ the reserve

    def admits(self, namespace: str, amount: int, *, total: int, limit: int) -> bool:
        """Whether the namespace may use ``amount`` more, although the store's ``total`` then exceeds ``limit``."""
        if not self._known:
            return False
        reserve = limit * self._parts_for(namespace) // RESERVE_PARTS
        wanted = self.used(namespace) + amount
        # Failures and a lower quota can put a large namespace beyond the limit.  That takes nothing from the reserve.
        by_small = sum(used for bits, used in self._used_by_magnitude.items() if bits <= reserve.bit_length())
        taken = max(min(total - limit, by_small), 0)
        if wanted <= reserve - taken:
            return True
        excess = max(total - limit, 0) + amount
        return excess <= limit * PARTS_FOR_LARGE // RESERVE_PARTS and self._has_larger_neighbour(namespace)

    def _has_larger_neighbour(self, namespace: str) -> bool:
        """Whether another namespace uses more than this one.  At least one of the two must be a known namespace.

        ``admits`` asks only about a namespace with over 1/32 of the limit, so few are compared.
        """
        used = self.used(namespace)
        groups = (group for bits, group in self._of_magnitude.items() if bits >= used.bit_length())
        larger = {other for group in groups for other in group if self._used[other] > used}
        if namespace in self._known:
            return bool(larger)
        return bool(larger & self._known)

    def _parts_for(self, namespace: str) -> int:
        if namespace == OUTSIDE:
            return PARTS_FOR_OUTSIDE
        return PARTS_FOR_KNOWN if namespace in self._known else PARTS_FOR_PREFIX

    # ------------------------------------------------------------------------------------ who uses it

    def used(self, namespace: str) -> int:
        self._settle()
        return self._used.get(namespace, 0)

    def largest(self, most: int) -> list[Share]:
        """Return up to ``most`` namespaces with the highest usage, and their amounts, largest first."""
        self._settle()
        return self._largest_of(self._from_the_top(), most)

    def largest_known(self, most: int) -> list[Share]:
        """Return up to ``most`` known namespaces with the highest usage, and their amounts, largest first.

        All other usage is ranked among them as one item, ``OUTSIDE``.  Empty if no known namespace uses anything.
        """
        self._settle()
        if not self._used_by_known:
            return []
        shares = self._largest_of((group & self._known for group in self._from_the_top()), most)
        if rest := sum(self._used_by_magnitude.values()) - self._used_by_known:
            shares.append(Share(OUTSIDE, rest))
        return sorted(shares, key=itemgetter(1), reverse=True)[:most]

    def _from_the_top(self) -> list[set[str]]:
        return [self._of_magnitude[bits] for bits in sorted(self._of_magnitude, reverse=True)]

    def _largest_of(self, groups: Iterable[Set[str]], most: int) -> list[Share]:
        names: list[str] = []
        for group in groups:
            names += islice(group, MAX_COMPARED_NAMESPACES - len(names))
            if len(names) >= most:
                break
        names.sort()  # Breaks ties by name.
        return [Share(name, self._used[name]) for name in heapq.nlargest(most, names, key=self._used.__getitem__)]
