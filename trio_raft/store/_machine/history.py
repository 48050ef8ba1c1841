"""The newest changes of keys, for watches.

Changes are kept in blocks.  A full block has its keys sorted, so a watch skips one without a match cheaply.

A quiet watch gets no answers, so its position would fall out of the history, and it could not resume on another server.
Therefore all watches are woken each time a third of the history is new, and those that are so far behind advance.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator

import attrs

from trio_raft.store._errors import HistoryGone
from trio_raft.store._format.commands_v1 import ANSWER_BYTES, MOST_ITEMS, STAMP
from trio_raft.store._format.records import number_of, revision_of

CHANGE_BYTES = 1 << 10
"""What a change counts beside its key and records.  So one bound limits both the number and the size."""
HISTORY_BYTES = 64 << 20
BLOCK_BYTES = 512 << 10
REVISION_BYTES = 5 << 20
"""A larger revision keeps no previous records, so that it fits into an answer, and displaces little of the history."""

KeyChange = tuple[str, bytes, int, bytes]
"""Key, record, kind, and the previous record or nothing.  The record of a key that is gone has only the revision."""


def without_previous(changes: list[KeyChange]) -> list[KeyChange]:
    return [(key, record, kind, b"") for key, record, kind, _ in changes]


@attrs.define
class _Block:
    changes: list[KeyChange] = attrs.field(factory=list[KeyChange])
    size: int = 0
    keys: list[str] = attrs.field(factory=list[str])
    """Sorted; empty until the block is full."""

    def may_have(self, start: str, end: str) -> bool:
        place = bisect_left(self.keys, start)
        return not self.keys or (place < len(self.keys) and self.keys[place] < end)


class KeyHistory:
    """See the top of this module."""

    def __init__(self, floor: bytes) -> None:
        self.floor = self.revision = floor
        """The history has every change after the first of these revisions, up to the second."""
        self._blocks = deque([_Block()])
        self._size = 0
        self._size_since_wake = 0

    def changes(self) -> list[KeyChange]:
        return [change for block in self._blocks for change in block.changes]

    def add(self, changes: list[KeyChange]) -> bool:
        """Keep the changes of the next revision.  True if all watches must be woken."""
        self.revision, block, size = changes[0][1][: STAMP.size], self._blocks[-1], 0
        for key, record, _, previous in changes:
            size += CHANGE_BYTES + len(key) + len(record) + len(previous)
        if size > REVISION_BYTES:
            size -= sum(len(change[3]) for change in changes)
            changes = without_previous(changes)
        block.changes += changes
        block.size += size
        if block.size < BLOCK_BYTES:
            return False
        block.keys = sorted([change[0] for change in block.changes])
        self._blocks.append(_Block())
        self._size += block.size
        while self._size > HISTORY_BYTES:
            oldest = self._blocks.popleft()
            self._size -= oldest.size
            self.floor = revision_of(oldest.changes[-1])
        self._size_since_wake += block.size
        must_wake = self._size_since_wake >= HISTORY_BYTES // 3
        self._size_since_wake *= not must_wake
        return must_wake

    def around(self, number: int) -> tuple[bytes, bytes | None]:
        """The last revision with a lower number, or the floor; and the next one, if there is one."""
        first = None
        for changes in (block.changes for block in reversed(self._blocks) if block.changes):
            if number_of(changes[0][1]) < number:
                place = bisect_left(changes, number, key=lambda change: number_of(change[1]))
                return revision_of(changes[place - 1]), revision_of(changes[place]) if place < len(changes) else first
            first = revision_of(changes[0])
        return self.floor, first

    def after(
        self, revision: bytes, start: str, end: str, view: Callable[[KeyChange], KeyChange]
    ) -> tuple[bytes, list[KeyChange]]:
        """The next changes in a range of keys, and the revision up to which they are complete.  Raises HistoryGone.

        Without changes, that is the same revision, unless it is old.  ``view`` makes of a change what is sent.
        """
        found: list[KeyChange] = []
        size = passed = 0
        for block, first in self._blocks_after(revision):
            passed += block.size
            if not block.may_have(start, end):
                continue
            for change in block.changes[first:]:
                if start <= change[0] < end:
                    is_full = len(found) >= MOST_ITEMS or size >= ANSWER_BYTES
                    if is_full and revision_of(change) != revision_of(found[-1]):
                        return revision_of(found[-1]), found
                    found.append(sent := view(change))
                    size += len(sent[0]) + len(sent[1]) + len(sent[3])
        return self.revision if found or passed >= HISTORY_BYTES // 4 else revision, found

    def _blocks_after(self, revision: bytes) -> Iterator[tuple[_Block, int]]:
        """The blocks with later changes, each with the place of the first."""
        later: list[tuple[_Block, int]] = []
        for block in reversed(self._blocks):
            if block.changes and revision_of(block.changes[0]) <= revision:
                start = bisect_right(block.changes, revision, key=revision_of)
                last = revision_of(block.changes[start - 1])
                later += [(block, start)] if start < len(block.changes) else []
                break
            later.append((block, 0))
        else:
            last = self.floor
        # Every revision has a change.  One that is not here is too old, or was lost when a backup was restored.
        if last != revision:
            raise HistoryGone(
                "the store no longer has this revision, or never had it. Watch again without after, or after the "
                "read_revision of a new get"
            )
        return reversed(later)
