"""The keys of the store, in order, and what ends them.

Each key has a record (``records.py``).  The change to format 2 rewrites none, because there may be millions.  An older
record stands for a key that its revision has created.

A key may have an *owner*: a lease, or the tick of log time at which it expires.  A million keys may end together, and
removing them at once would cost an election.  So they are hidden at once, and removed in portions::

    state       in ``records``    its owner                                   ``get`` finds it
    present     yes               is none, a lease that lasts, a later tick   yes
    hidden      yes               is an ended lease, or a tick that is past   no
    absent      no                                                            no
"""

import heapq
import math
from collections.abc import Iterable, Iterator
from itertools import islice

from sortedcontainers import SortedList

from trio_raft.store._format.commands_v1 import STAMP
from trio_raft.store._format.records import TAIL, number_of
from trio_raft.store._machine.tally import Tally

TICKS_PER_SECOND = 10

ITEM_BYTES = 160
"""What a key or a job counts towards the quota beside its name and value: about its cost in memory."""

OWNER_BYTES = 160
"""What a key with a ttl or a lease counts beyond that, from format 2 on."""

SORTED_AT_ONCE = 16_384
"""Keys.  No other thread runs during a sort."""

Owner = str | bytes | int
"""A lease, a numbered lease, or a tick."""

Staged = dict[str, tuple[bytes, Owner | None] | None]
"""What a command makes of its keys: a packed value and an owner, or None for one that is deleted."""

_NEVER = b"\xff" * (STAMP.size + 1)
"""After every revision.  A record begins with its revision, so the two compare as bytes."""
_TAIL_START = -TAIL.size
_WITHOUT_TAIL = slice(_TAIL_START)
_WITH_TAIL = ITEM_BYTES + STAMP.size + TAIL.size
"""What a key counts in format 2 beside its name and value."""


def tick_at(time: float) -> int:
    """The first tick that is not before this log time."""
    return math.ceil(time * TICKS_PER_SECOND)


def size_of(name: str, data: bytes) -> int:
    """Bytes, for the quota."""
    return ITEM_BYTES + len(name) + len(data)


class Keys:
    """See the top of this module."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        """Of bytes.  It counts as format 2 does, so the change to that format needs no recount."""
        self.records: dict[str, bytes] = {}
        """By key, also the hidden ones."""
        self.owners: dict[str, Owner] = {}
        """Of the keys that have one."""
        self.ended_leases: dict[str | bytes, None] = {}
        """Those that still own keys."""
        self.time = 0.0
        """Log time of the last expiry."""
        self.tails_from = _NEVER
        """The records of this revision and of later ones have a tail."""
        # The rest follows from the above.
        self.size = 0
        """Bytes, for the quota."""
        self.frame_bytes = STAMP.size
        """What each record counts beside its value."""
        self._order = SortedList[str]()
        """All keys."""
        self._owned: dict[Owner, dict[str, None]] = {}
        """The keys of each owner, as an ordered set."""
        self._ticks = SortedList[int]()
        """The owners that are ticks."""

    def get(self, key: str) -> bytes | None:
        """The record, unless the key is absent or hidden."""
        return None if self.is_hidden(key) else self.records.get(key)

    def get_plain(self, key: str) -> bytes:
        """The record without its tail, or nothing."""
        if key in self.owners and self.is_hidden(key):
            return b""
        record = self.records.get(key, b"")
        return record[_WITHOUT_TAIL] if record >= self.tails_from else record

    def is_hidden(self, key: str) -> bool:
        owner = self.owners.get(key)
        if isinstance(owner, int):
            return owner / TICKS_PER_SECOND <= self.time
        return owner in self.ended_leases

    def from_on(self, start: str) -> Iterator[str]:
        """The keys in order, also hidden ones."""
        return self._order.irange(start)

    def between(self, start: str, end: str) -> Iterator[str]:
        """Likewise, up to but without ``end``."""
        return self._order.irange(start, end, inclusive=(True, False))

    def count(self, start: str, end: str) -> int:
        """Of those, without a scan."""
        return max(self._order.bisect_left(end) - self._order.bisect_left(start), 0)

    def put(self, key: str, revision: bytes, value: bytes, owner: Owner | None) -> tuple[bytes, bytes]:
        """Returns the new record, and the old one or nothing."""
        old = self.records.get(key, b"")
        record = self.successor(old, revision, value, owner)
        self.records[key] = record
        if old >= self.tails_from:
            growth = len(record) - len(old)
            self.size += growth
        elif old:  # It has no tail, so its size counts that of the new record already.
            growth = len(value) + STAMP.size - len(old)
            self.size += growth
        else:
            self._order.add(key)
            self.size += size_of(key, record)
            growth = _WITH_TAIL + len(key) + len(value)
        if growth:
            self._tally.add_name(key, growth)
        if key in self.owners:
            self._disown(key)
        if owner is not None:
            self.own(key, owner)
        return record, old

    def restore(self, items: Iterable[tuple[str, bytes]]) -> None:
        """Add new keys with their records.  Sorting them first takes half as long as a ``put`` for each."""
        items = iter(items)
        runs: list[list[str]] = []
        while records := dict(islice(items, SORTED_AT_ONCE)):
            self.records.update(records)
            self.size += sum(map(size_of, records, records.values()))
            without_tail = [record for record in records.values() if record < self.tails_from]
            self.size += len(without_tail) * (self.frame_bytes - STAMP.size)
            for key, record in records.items():
                self._tally.add_name(key, self._size_with_tail(key, record))
            runs.append(sorted(records))
        for key in heapq.merge(*runs):
            self._order.add(key)

    def remove(self, key: str) -> bytes:
        """Returns its record."""
        record = self.records.pop(key)
        self.size -= self.size_of(key, record)
        self._tally.add_name(key, -self._size_with_tail(key, record))
        self._order.remove(key)
        if key in self.owners:
            self._disown(key)
        return record

    # ------------------------------------------------------------------------------------ records

    def begin_tails(self, revision: bytes) -> None:
        """Change to format 2.  Older records count as if they had a tail, so that replacing one needs no room."""
        self.tails_from = revision
        self.frame_bytes = STAMP.size + TAIL.size
        self.size += TAIL.size * len(self.records)

    def size_of(self, key: str, record: bytes) -> int:
        if record >= self.tails_from:
            return size_of(key, record)
        return size_of(key, record) + self.frame_bytes - STAMP.size

    def _size_with_tail(self, key: str, record: bytes) -> int:
        size = ITEM_BYTES + len(key) + len(record)
        return size if record >= self.tails_from else size + TAIL.size

    def successor(self, old: bytes, revision: bytes, value: bytes, owner: Owner | None) -> bytes:
        """The record that replaces ``old``, which is empty for a new key."""
        if old >= self.tails_from:
            created, version, _ = TAIL.unpack_from(old, _TAIL_START)
        elif revision < self.tails_from:  # Format 1.
            return revision + value
        elif old:  # Format 1 wrote it.
            created = number_of(old)
            version = 1
        else:
            created = number_of(revision)
            version = 0
        numbered_lease = int.from_bytes(owner, signed=True) if type(owner) is bytes else 0
        return revision + value + TAIL.pack(created, version + 1, numbered_lease)

    def with_tail(self, record: bytes) -> bytes:
        return record if record >= self.tails_from else record + TAIL.pack(number_of(record), 1, 0)

    def without_tail(self, record: bytes) -> bytes:
        return record[_WITHOUT_TAIL] if record >= self.tails_from else record

    # ------------------------------------------------------------------------------------ owners

    def own(self, key: str, owner: Owner) -> None:
        self.owners[key] = owner
        self._tally.add_name(key, OWNER_BYTES)
        if owner not in self._owned:
            self._owned[owner] = {}
            if isinstance(owner, int):
                self._ticks.add(owner)
        self._owned[owner][key] = None

    def _disown(self, key: str) -> None:
        owner = self.owners.pop(key)
        self._tally.add_name(key, -OWNER_BYTES)
        del self._owned[owner][key]
        if not self._owned[owner]:
            del self._owned[owner]
            if isinstance(owner, int):
                self._ticks.remove(owner)
            else:
                self.ended_leases.pop(owner, None)

    def owned_by(self, owner: Owner) -> Iterable[str]:
        return self._owned.get(owner, ())

    def end_lease(self, lease: str | bytes) -> None:
        """Hide the keys of this lease."""
        if lease in self._owned:
            self.ended_leases[lease] = None

    def next_expiry(self) -> float:
        """While hidden keys are left, that is the very next log time."""
        if not self.owners:
            return math.inf
        very_next = math.nextafter(self.time, math.inf)
        if self.ended_leases:
            return very_next
        if self._ticks:
            return max(self._ticks[0] / TICKS_PER_SECOND, very_next)
        return math.inf

    def has_hidden(self) -> bool:
        return next(self.hidden(), None) is not None

    def hidden(self) -> Iterator[str]:
        """The hidden keys.  Do not change anything meanwhile."""
        for lease in self.ended_leases:
            yield from self._owned[lease]
        for tick in self._ticks:
            if tick / TICKS_PER_SECOND > self.time:
                return
            yield from self._owned[tick]
