"""Working out what an operation of ``raw`` returns and writes.  The machine then makes the changes, or none.

House rule: an operation is one step of the machine, so its work is bounded.  Beyond the bound it is refused, never cut.
"""

import heapq
import operator
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from itertools import filterfalse, islice
from typing import Any

from trio_raft.store._errors import Conflict, InvalidArgument
from trio_raft.store._format.commands_v1 import COMMIT_BYTES, MAX_ITEMS, STAMP
from trio_raft.store._format.operations import Compare, Erase, Operation, Read, Transaction, Write
from trio_raft.store._format.records import TAIL, as_bytes, is_structured, number_of, packed_bytes
from trio_raft.store._machine.keys import Staged
from trio_raft.store._machine.listing import MAX_SCANNED_KEYS
from trio_raft.store._machine.state import StoreState

READ_BYTES = 4 << 20
"""The most bytes of keys and values that one operation may return or compare."""

CONVERSION_FACTOR = 16
"""A value that must be converted to JSON for a comparison counts this many times its size towards ``READ_BYTES``."""

_OPERATORS: dict[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
}

_Outcome = tuple[int, int, list[Any]]
"""An operation's result, as ``(revision, count, items)``: see ``_format/operations.py``."""

_MAX_LIMIT = 1 << 32
"""The cap on a read's ``limit``, because ``islice`` refuses some larger numbers."""


class Plan:
    """A dry run of an operation: what it returns and would write.  Raises InvalidArgument, LeaseLost and Conflict."""

    def __init__(self, state: StoreState, operation: Operation) -> None:
        self._state = state
        self._keys = state.keys
        self._scanned = 0
        """How many keys the operation has scanned in ranges so far."""
        self._read_bytes = 0
        """Bytes that the operation has returned or compared so far."""
        self._written_bytes = 0
        """Bytes of the keys and values in ``staged``."""
        self._order: list[str] = []
        """The keys of ``staged``, sorted."""
        self.staged: Staged = {}
        """The puts and deletes that the operation would make, by key."""
        self.outcome = self._run(operation)

    @property
    def work(self) -> float:
        """The fraction that the operation used of its limit on keys scanned or on bytes read, whichever is higher."""
        return max(self._scanned / MAX_SCANNED_KEYS, self._read_bytes / READ_BYTES)

    def _run(self, operation: Operation) -> _Outcome:
        items: list[Any]
        if isinstance(operation, Write):
            count = 1
            items = self._write(operation)
        elif isinstance(operation, Read):
            count, items = self._read(operation)
        elif isinstance(operation, Erase):
            count, items = self._erase(operation)
        else:
            count, items = self._transact(operation)
        revision = self._state.next_revision() if self.staged else self._state.history.revision
        return number_of(revision), count, items

    def _transact(self, transaction: Transaction) -> tuple[int, list[_Outcome]]:
        """Run the branch that the comparisons select.  Returns 1 if they hold, else 0, and the branch's outcomes."""
        if all(map(self._holds, transaction.compare)):
            return 1, [*map(self._run, transaction.success)]
        return 0, [*map(self._run, transaction.failure)]

    def _holds(self, compare: Compare) -> bool:
        test = _OPERATORS[compare.operator]
        has_record = False
        for key in self._stored(compare.key, compare.end):
            has_record = True
            record = self._keys.with_tail(self._keys.records[key])
            if not test(self._field(record, compare.field), compare.operand):
                return False
        if has_record:
            return True
        return compare.field != "value" and test(0, compare.operand)

    def _field(self, record: bytes, field: str) -> bytes | int:
        if field == "value":
            packed = record[STAMP.size : -TAIL.size]
            factor = CONVERSION_FACTOR if is_structured(packed) else 1
            self._count(len(packed) * factor)
            return as_bytes(packed)
        created, version, lease = TAIL.unpack_from(record, -TAIL.size)
        numbers: dict[str, int] = {
            "created": created,
            "modified": number_of(record),
            "version": version,
            "lease": lease,
        }
        return numbers[field]

    def _read(self, read: Read) -> tuple[int, list[str | bytes]]:
        if read.end is None and not self.staged:  # The most common case, without the iterators.
            found = [read.key] if self._keys.get(read.key) else []
            return len(found), self._items(found[: read.limit], read.values)
        present = self._present(read.key, read.end)
        limit = None if read.limit is None else min(read.limit, _MAX_LIMIT)
        items = self._items(islice(present, limit), read.values)
        if read.end is not None and read.limit is not None and not self.staged:
            # Count without a scan, so that a caller can page through any number of keys.  In a range too large to scan,
            # hidden keys count too.
            count = self._keys.count(read.key, read.end)
            if count > MAX_SCANNED_KEYS or not self._keys.has_hidden():
                return count, items
        returned = len(items) // 2  # ``items`` alternates keys and records.
        beyond_limit = sum(1 for _ in present)
        return returned + beyond_limit, items

    def _write(self, write: Write) -> list[str | bytes]:
        keys = self._keys
        key = write.key
        old = keys.get(key)
        if old is None and (write.value is None or write.lease is None):
            raise Conflict(f"the key {key!r} does not exist, so it has no value or lease to keep")
        if write.lease is None:
            owner = keys.owners.get(key)
        elif write.lease:
            owner = self._state.numbered.get(write.lease).id
        else:
            owner = None
        if write.value is None:
            value = keys.get_plain(key)[STAMP.size :]
        else:
            value = packed_bytes(write.value)
        previous: list[str | bytes] = []
        if write.previous and old and key not in self.staged:
            previous = self._items([key], values=True)
        self._stage(key, len(value))
        self.staged[key] = value, owner
        return previous

    def _erase(self, erase: Erase) -> tuple[int, list[str | bytes]]:
        found = [*islice(self._present(erase.key, erase.end), MAX_ITEMS + 1)]
        previous = self._items(found, values=True) if erase.previous else []
        for key in found:
            self._stage(key, 0)
            self.staged[key] = None
        return len(found), previous

    def _stage(self, key: str, value_bytes: int) -> None:
        if key in self.staged:
            raise InvalidArgument(f"the transaction changes the key {key!r} twice, but a revision has one change of it")
        if len(self.staged) == MAX_ITEMS:
            raise InvalidArgument(f"the operation changes more than {MAX_ITEMS} keys: split its ranges")
        # Kept values and erased ranges exceed the command, and the revision must fit into the answer to a watch.
        self._written_bytes += len(key.encode()) + value_bytes
        if self._written_bytes > COMMIT_BYTES:
            raise InvalidArgument(f"the operation changes more than {COMMIT_BYTES} bytes of keys and values: split it")
        insort(self._order, key)

    # ------------------------------------------------------------------------------------ ranges

    def _stored(self, start: str, end: str | None) -> Iterator[str]:
        """Iterate over the keys in the range as they were before the operation.  With no ``end``, only ``start``."""
        if end is None:
            return iter([start] if self._keys.get(start) else [])
        stored = map(self._scan, self._keys.between(start, end))
        if self._keys.has_hidden():
            return filterfalse(self._keys.is_hidden, stored)
        return stored

    def _present(self, start: str, end: str | None) -> Iterator[str]:
        """Iterate over the keys in the range, taking the operation's puts and deletes so far into account."""
        if not self.staged:
            return self._stored(start, end)
        first = bisect_left(self._order, start)
        beyond = bisect_left(self._order, _end_of(start, end))
        touched = map(self._scan, self._order[first:beyond])
        written = (key for key in touched if self.staged[key] is not None)
        untouched = (key for key in self._stored(start, end) if key not in self.staged)
        return heapq.merge(untouched, written)

    def _items(self, found: Iterable[str], values: bool) -> list[str | bytes]:
        """Return a flat list of each key in ``found`` and its record, as changed by the operation so far."""
        keys = self._keys
        staged = self.staged
        room = READ_BYTES - self._read_bytes
        items: list[str | bytes] = []
        size = 0
        for key in found:
            if staged and (new := staged.get(key)):
                value, owner = new
                record = keys.successor(keys.get(key) or b"", self._state.next_revision(), value, owner)
            else:
                record = keys.with_tail(keys.records[key])
            if not values:
                record = record[: STAMP.size] + record[-TAIL.size :]
            items += key, record
            size += len(key.encode()) + len(record)
            if size > room:
                break  # ``_count`` then refuses the operation.
        self._count(size)
        return items

    def _scan(self, key: str) -> str:
        self._scanned += 1
        if self._scanned > MAX_SCANNED_KEYS:
            raise InvalidArgument(
                f"the ranges have more than {MAX_SCANNED_KEYS} keys: read them in pages, with a limit"
            )
        return key

    def _count(self, size: int) -> None:
        self._read_bytes += size
        if self._read_bytes > READ_BYTES:
            raise InvalidArgument(f"the operation reads more than {READ_BYTES} bytes: read fewer keys at a time")


def _end_of(start: str, end: str | None) -> str:
    return start + "\0" if end is None else end
