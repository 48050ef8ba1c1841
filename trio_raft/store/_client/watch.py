"""Following the changes of keys.

House rule: ``_fill`` delivers nothing, so it may be cancelled at any time.  Only ``_pop`` moves ``revision`` past a
batch; ``trio_raft.aio`` and ``trio_raft.sync`` call it in the caller's thread.
"""

from collections import deque
from contextlib import AbstractContextManager, suppress
from itertools import groupby
from typing import Any, Generic, Literal, Self

import attrs
import trio

from trio_raft.store._client.calls import Calls, OpenQuery
from trio_raft.store._client.leases import ValueT
from trio_raft.store._client.values import Batch, Change, unpack
from trio_raft.store._errors import HistoryGone, InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.commands_v1 import as_text
from trio_raft.store._format.records import revision_of
from trio_raft.store._typed.values import ANY, from_plain

STARTS = 5
"""Attempts to read the first batch."""

_KINDS: tuple[Literal["put", "deleted", "expired"], ...] = "put", "deleted", "expired"


class Watch(Generic[ValueT]):
    """An asynchronous iterator over batches of changes.  Made by ``Store.watch``.  One task may use it at a time."""

    def __init__(self, calls: Calls, prefix: str, after: bytes | None, value_type: Any) -> None:
        self._calls = calls
        self._value_type = value_type
        self._prefix = prefix
        self._after = after
        """The revision up to which all changes were returned, or are in ``_batches``."""
        self._batches: deque[Batch | InvalidArgument] = deque()
        self._filling = trio.Lock()
        """After Ctrl-C, a plain thread may call again before its last call has ended."""
        self.revision = None if after is None else as_text(after)
        """Pass it as ``after`` to resume.  It also advances while nothing matches."""

    def __aiter__(self) -> Self:
        return self

    # Protected: Ctrl-C between two steps could skip a change.
    @trio.lowlevel.enable_ki_protection
    async def __anext__(self) -> Batch[ValueT]:
        """Raises HistoryGone and NoLeader; after NoLeader you may go on.  Cancelled: no change is skipped.

        Raises InvalidArgument for values that do not fit ``value_type``.  If you go on, their batch lacks them.
        """
        await self._fill()
        return self._pop()

    async def _fill(self, *, wait: bool = True) -> None:
        """Get a batch, unless there is one.  Without ``wait``, only one that the store has now."""
        async with self._filling:
            while not self._batches:
                if self._after is not None:
                    self.revision = as_text(self._after)
                batches, _ = await self._poll(wait=wait)
                self._batches += batches if self._value_type is ANY else _typed(batches, self._value_type)
                if not wait:
                    return

    async def _poll(self, *, wait: bool) -> tuple[list[Batch], bool]:
        """Ask the store once.  Returns the plain batches, and whether they have all changes from before this call."""
        if self._after is None:
            self._after, batches = await self._present_items()
            return batches, True
        self._after, batches, is_complete = await self._changes(self._after, wait=wait)
        return batches, is_complete

    def _open(self) -> AbstractContextManager[OpenQuery | None]:
        """In place of polls that wait.  Pass each answer to ``_note``."""
        return self._calls.open_query(self._calls.inside(v1.StoreWatchV1(self._prefix, self._after or b"", wait=True)))

    def _note(self, answer: list[Any]) -> list[Batch]:
        self._after, *parts = self._calls.outside(answer)
        return _batches_in(parts)

    def _pop(self) -> Batch[ValueT]:
        """The next batch.  No call is between its two changes, so that Python runs no handler of a signal there."""
        if isinstance(batch := self._batches[0], InvalidArgument):
            del self._batches[0]
            raise batch
        self.revision = batch.revision
        del self._batches[0]
        return batch

    async def _changes(self, after: bytes, *, wait: bool) -> tuple[bytes, list[Batch], bool]:
        revision, *parts = await self._calls.query(v1.StoreWatchV1(self._prefix, after, wait))
        batches = _batches_in(parts)
        size = sum(map(len, parts[::3] + parts[1::3])) + len(parts) // 3 * len(self._calls.prefix)
        return revision, batches, len(parts) < 3 * v1.MOST_ITEMS and size < v1.ANSWER_BYTES

    async def _present_items(self) -> tuple[bytes, list[Batch]]:
        for _ in range(STARTS - 1):
            with suppress(HistoryGone):  # This process was paused between two pages, or the store was restored.
                return await self._read_pages()
        return await self._read_pages()

    async def _read_pages(self) -> tuple[bytes, list[Batch]]:
        """Each page is from a later state than the one before.  The changes in between make them one state."""
        items: dict[str, Change] = {}
        start, reached = "", b""
        while start or not reached:
            revision, start, *parts = await self._calls.query(v1.StoreListV1(self._prefix, start, v1.MOST_ITEMS))
            if revision < reached:
                raise HistoryGone("the store was restored while this watch began. Watch again")
            items.update({key: _change(key, record, 0) for key, record in zip(parts[::2], parts[1::2], strict=True)})
            # After each page, because writers may replace the whole history before the last one.
            reached = reached or revision
            while reached < revision:
                reached, batches, _ = await self._changes(reached, wait=False)
                items.update({change.key: change for batch in batches for change in batch.changes})
        present = [change for _, change in sorted(items.items()) if change.kind == "put"]
        return reached, [Batch(as_text(reached), present)]


def _batches_in(parts: list[Any]) -> list[Batch]:
    changes = zip(parts[::3], parts[1::3], parts[2::3], strict=True)
    return [Batch(as_text(stamp), [_change(*each) for each in group]) for stamp, group in groupby(changes, revision_of)]


def _typed(batches: list[Batch], value_type: Any) -> list[Batch | InvalidArgument]:
    """Each batch with its values converted, after an error if some do not fit."""
    found: list[Batch | InvalidArgument] = []
    for batch in batches:
        changes, errors = list[Change](), list[InvalidArgument]()
        for change in batch.changes:
            try:
                value = (
                    from_plain(change.value, value_type, f"the key {change.key!r}") if change.kind == "put" else None
                )
                changes.append(attrs.evolve(change, value=value))
            except InvalidArgument as error:
                errors.append(error)
        if errors[1:]:
            errors[0].add_note(f"{len(errors) - 1} other values of this batch do not fit either")
        found += [*errors[:1], Batch(batch.revision, changes)]
    return found


def _change(key: str, record: bytes, kind: int) -> Change:
    value: Any = None if kind else unpack(record[v1.STAMP.size :])
    return Change(_KINDS[kind], key, value)
