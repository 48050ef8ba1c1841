"""The keys of the store, in order, and the leases and ttls with which they expire.

Each key has a *record*: its revision, its value and, from format 2 on, a *tail* of metadata (``records.py``).  The
change to format 2 rewrites none, because there may be millions.  An older record is read as if its revision had created
the key.

A key may have an *owner*: a lease, or the tick of log time at which it expires.  A million keys may end together, and
removing them at once would cost an election.  So they are hidden at once, and removed in batches::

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
"""Bytes that a key or a job counts towards the quota on top of its name and value: about its cost in memory."""

OWNER_BYTES = 160
"""Extra bytes that a key with a ttl or a lease counts towards the quota, from format 2 on."""

SORTED_AT_ONCE = 16_384
"""The most keys to sort in one call while restoring a snapshot.  No other thread runs during a sort."""

Owner = str | bytes | int
"""What a key expires with: a lease id (str), a numbered lease's id (bytes), or a time in ticks (int)."""

Staged = dict[str, tuple[bytes, Owner | None] | None]
"""A command's pending writes: for each key, its new packed value and ``Owner``, or None to delete the key."""

_NEVER = b"\xff" * (STAMP.size + 1)
"""A sentinel that sorts after every revision, and so after every record, which begins with its revision."""
_TAIL_START = -TAIL.size
_WITHOUT_TAIL = slice(_TAIL_START)
_WITH_TAIL = ITEM_BYTES + STAMP.size + TAIL.size
"""Bytes that a key counts towards the quota in format 2, on top of its name and value."""


def tick_at(time: float) -> int:
    """Convert a log time to ticks (tenths of a second), rounding up."""
    return math.ceil(time * TICKS_PER_SECOND)


def size_of(name: str, data: bytes) -> int:
    """Return the basic size of a key or a job for the quota: the lengths of its name and data, plus ``ITEM_BYTES``."""
    return ITEM_BYTES + len(name) + len(data)


class Keys:
    """The store's keys in sorted order, with their values, and the leases or ttls with which they expire."""

    def __init__(self, tally: Tally) -> None:
        self._tally = tally
        """The bytes that each namespace uses.  Counted as in format 2, so upgrading to it needs no recount."""
        self.records: dict[str, bytes] = {}
        """The stored record of each key, including keys that have expired but are not removed yet."""
        self.owners: dict[str, Owner] = {}
        """The lease or expiry time of each key that has one."""
        self.ended_leases: dict[str | bytes, None] = {}
        """The ids of ended leases whose keys are not all removed yet, as an ordered set."""
        self.time = 0.0
        """The log time at which expiry last ran.  Keys whose ttl had ended by then count as absent."""
        self.tails_from = _NEVER
        """The revision from which records end with the metadata that format 2 adds (``TAIL``)."""
        # The remaining attributes are derived from those above.
        self.size = 0
        """Bytes that all keys count towards the quota, without ``OWNER_BYTES``."""
        self.frame_bytes = STAMP.size
        """Bytes of metadata counted for each record: its revision and, from format 2 on, its ``TAIL``."""
        self._order = SortedList[str]()
        """All keys, sorted."""
        self._owned: dict[Owner, dict[str, None]] = {}
        """For each lease or expiry time, the keys that end with it, as an ordered set."""
        self._ticks = SortedList[int]()
        """The times at which keys with a ttl expire, in ticks, sorted."""

    def get(self, key: str) -> bytes | None:
        """Return the key's record; None if the key is absent or has expired."""
        return None if self.is_hidden(key) else self.records.get(key)

    def get_plain(self, key: str) -> bytes:
        """Return the key's revision and packed value, without ``TAIL``; empty if the key is absent or has expired."""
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
        """Iterate in order over the keys from ``start`` on, including expired keys that are not removed yet."""
        return self._order.irange(start)

    def between(self, start: str, end: str) -> Iterator[str]:
        """Iterate in order over the keys with ``start <= key < end``, including expired keys not removed yet."""
        return self._order.irange(start, end, inclusive=(True, False))

    def count(self, start: str, end: str) -> int:
        """Count the keys with ``start <= key < end`` without a scan, including expired keys not removed yet."""
        return max(self._order.bisect_left(end) - self._order.bisect_left(start), 0)

    def put(self, key: str, revision: bytes, value: bytes, owner: Owner | None) -> tuple[bytes, bytes]:
        """Set a key's value and owner.  Returns the new record and the old one, which is empty for a new key."""
        old = self.records.get(key, b"")
        record = self.successor(old, revision, value, owner)
        self.records[key] = record
        if old >= self.tails_from:
            growth = len(record) - len(old)
            self.size += growth
        elif old:  # The old record has no tail, but was already counted as if it had one.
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
        """Remove a key, and return its record."""
        record = self.records.pop(key)
        self.size -= self.size_of(key, record)
        self._tally.add_name(key, -self._size_with_tail(key, record))
        self._order.remove(key)
        if key in self.owners:
            self._disown(key)
        return record

    # ------------------------------------------------------------------------------------ records

    def begin_tails(self, revision: bytes) -> None:
        """Switch to format 2: records from ``revision`` on end with a ``TAIL`` of metadata.

        Older records are counted as if they had one, so that replacing them needs no extra quota.
        """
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
        """Build the record that a write stores in place of the record ``old``, which is empty for a new key."""
        if old >= self.tails_from:
            created, version, _ = TAIL.unpack_from(old, _TAIL_START)
        elif revision < self.tails_from:  # Format 1.
            return revision + value
        elif old:  # The old record was written in format 1.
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
        """Make the keys of an ended lease invisible to reads.  They are removed later."""
        if lease in self._owned:
            self.ended_leases[lease] = None

    def next_expiry(self) -> float:
        """Return the log time at which keys must next be removed: the very next instant, if expired keys remain."""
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
        """Yield the keys that have expired but are not removed yet.  Change no key during the iteration."""
        for lease in self.ended_leases:
            yield from self._owned[lease]
        for tick in self._ticks:
            if tick / TICKS_PER_SECOND > self.time:
                return
            yield from self._owned[tick]
