"""Following the changes of keys.

    a watch is   shown by                ``_fill``                            until
    new          ``_after`` is None      reads all keys, as one batch         it has read them: *filled*
    empty        no ``_batches``         asks for changes after ``_after``    there are some: *filled*
    filled       ``_batches``            does nothing                         ``_pop`` takes the last: *empty*

House rule: ``_fill`` delivers nothing, so it may be cancelled at any time.  Only ``_pop`` moves ``revision`` past a
batch; ``trio_raft.aio`` and ``trio_raft.sync`` call it in the caller's thread.
"""

from collections import deque
from contextlib import AbstractContextManager, suppress
from itertools import groupby
from typing import Any, Generic, Literal, NamedTuple, Self

import attrs
import trio

from trio_raft.store._client.calls import Calls, OpenQuery
from trio_raft.store._client.leases import ValueT
from trio_raft.store._client.values import Batch, Change, unpack
from trio_raft.store._errors import HistoryGone, InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.commands_v1 import as_text
from trio_raft.store._format.records import DELETED, EXPIRED, PUT, revision_of
from trio_raft.store._format.results import unpack_page
from trio_raft.store._typed.values import ANY, from_plain

STARTS = 5
"""How many times a new watch tries to read the existing keys, before it raises HistoryGone."""

_KINDS: dict[int, Literal["put", "deleted", "expired"]] = {PUT: "put", DELETED: "deleted", EXPIRED: "expired"}


class Poll(NamedTuple):
    """The changes that a watch received from one poll of the store."""

    batches: list[Batch]
    """The changes, grouped by revision.  Their values are not yet converted to the watch's ``value_type``."""
    is_complete: bool
    """Whether ``batches`` has every change that was made before the poll began."""


class _Changes(NamedTuple):
    """The decoded answer to a watch's query (``StoreWatchV1``): key changes, grouped by revision."""

    reached: bytes
    """The revision up to which the answer has every change."""
    batches: list[Batch]
    is_complete: bool
    """Whether the answer has all changes so far.  False if the store may have cut it short at a size limit."""


class Watch(Generic[ValueT]):
    """An asynchronous iterator over batches of changes.  Made by ``Store.watch``.  One task may use it at a time."""

    def __init__(self, calls: Calls, prefix: str, after: bytes | None, value_type: Any) -> None:
        self._calls = calls
        self._value_type = value_type
        self._prefix = prefix
        self._after = after
        """The revision up to which all changes were returned, or are in ``_batches``."""
        self._batches: deque[Batch | InvalidArgument] = deque()
        """The batches fetched but not returned yet.  An error about unconvertible values precedes their batch."""
        self._filling = trio.Lock()
        """Serialises ``_fill``: after Ctrl-C, a non-Trio thread may call again before its last call has ended."""
        self.revision = None if after is None else as_text(after)
        """The revision that the watch has reached.  Pass it as ``after`` to resume.

        It also advances while no watched key changes.
        """

    def __aiter__(self) -> Self:
        return self

    # Protected: Ctrl-C between two steps could skip a change.
    @trio.lowlevel.enable_ki_protection
    async def __anext__(self) -> Batch[ValueT]:
        """Wait for the next batch of changes, and return it.  Cancelling the wait skips no change.

        Raises HistoryGone and NoLeader; after NoLeader you may go on.  Raises InvalidArgument for values that do not
        fit ``value_type``; if you go on, their batch lacks them.
        """
        await self._fill()
        return self._pop()

    async def _fill(self, *, wait: bool = True) -> None:
        """Fetch changes into the buffer, if it is empty.  Without ``wait``, fetch only what the store has now."""
        async with self._filling:
            while not self._batches:
                if self._after is not None:
                    self.revision = as_text(self._after)
                poll = await self._poll(wait=wait)
                if self._value_type is ANY:
                    self._batches += poll.batches
                else:
                    self._batches += _typed(poll.batches, self._value_type)
                if not wait:
                    return

    async def _poll(self, *, wait: bool) -> Poll:
        """Fetch the next changes, or at first all existing keys, and advance the watch's position past them."""
        if self._after is None:
            changes = await self._present_items()
        else:
            changes = await self._changes(self._after, wait=wait)
        self._after = changes.reached
        return Poll(changes.batches, changes.is_complete)

    def _open(self) -> AbstractContextManager[OpenQuery | None]:
        """Open a query that streams the changes, in place of long polls.  Pass each of its answers to ``_note``."""
        query = v1.StoreWatchV1(self._prefix, self._after or b"", wait=True)
        return self._calls.open_query(self._calls.inside(query))

    def _note(self, answer: list[Any]) -> list[Batch]:
        """Advance the watch's position past one streamed answer, and return its batches with unconverted values."""
        reached, *parts = self._calls.outside(answer)
        self._after = reached
        return _batches_in(parts)

    def _pop(self) -> Batch[ValueT]:
        """Take the next batch, or raise the error that comes before it."""
        batch = self._batches[0]
        if isinstance(batch, InvalidArgument):
            del self._batches[0]
            raise batch
        # Not ``popleft``: after any call, a signal's handler may raise, and the batch would be skipped.
        self.revision = batch.revision
        del self._batches[0]
        return batch

    async def _changes(self, after: bytes, *, wait: bool) -> _Changes:
        reached, *parts = await self._calls.query(v1.StoreWatchV1(self._prefix, after, wait))
        batches = _batches_in(parts)
        keys = parts[::3]
        records = parts[1::3]
        prefixes_size = len(keys) * len(self._calls.prefix)  # The store has counted them, and ``Calls`` removed them.
        size = prefixes_size + sum(map(len, keys)) + sum(map(len, records))
        is_complete = len(keys) < v1.MAX_ITEMS and size < v1.ANSWER_BYTES
        return _Changes(reached, batches, is_complete)

    async def _present_items(self) -> _Changes:
        """Read all existing keys under the watched prefix, as one batch of puts."""
        for _ in range(STARTS - 1):
            with suppress(HistoryGone):  # This process was paused between two pages, or the store was restored.
                return await self._read_pages()
        return await self._read_pages()

    async def _read_pages(self) -> _Changes:
        """Read all watched keys page by page, applying the changes made meanwhile to get one consistent state."""
        items: dict[str, Change] = {}
        start = ""
        reached = b""  # The revision of ``items``; empty before the first page.
        while start or not reached:
            page = unpack_page(await self._calls.query(v1.StoreListV1(self._prefix, start, v1.MAX_ITEMS)))
            if page.revision < reached:
                raise HistoryGone("the store was restored while this watch began. Watch again")
            start = page.next
            for key, record in zip(page.parts[::2], page.parts[1::2], strict=True):
                items[key] = _change(key, record, PUT)
            if not reached:
                reached = page.revision
            # Catch up after each page, because writers may replace the whole history before the last one.
            while reached < page.revision:
                changes = await self._changes(reached, wait=False)
                reached = changes.reached
                for batch in changes.batches:
                    items.update({change.key: change for change in batch.changes})
        present = [change for _, change in sorted(items.items()) if change.kind == "put"]
        return _Changes(reached, [Batch(as_text(reached), present)], is_complete=True)


def _batches_in(parts: list[Any]) -> list[Batch]:
    """Group changes into one ``Batch`` per revision.  ``parts`` has the key, record and kind of each, in order."""
    rows = zip(parts[::3], parts[1::3], parts[2::3], strict=True)
    batches: list[Batch] = []
    for revision, group in groupby(rows, revision_of):
        changes = [_change(key, record, kind) for key, record, kind in group]
        batches.append(Batch(as_text(revision), changes))
    return batches


def _typed(batches: list[Batch], value_type: Any) -> list[Batch | InvalidArgument]:
    """Convert the values to ``value_type``.  Any that do not fit are dropped, and one error precedes their batch."""
    found: list[Batch | InvalidArgument] = []
    for batch in batches:
        changes: list[Change] = []
        errors: list[InvalidArgument] = []
        for change in batch.changes:
            try:
                changes.append(_typed_change(change, value_type))
            except InvalidArgument as error:
                errors.append(error)
        if errors:
            first, *others = errors
            if others:
                first.add_note(f"{len(others)} other values of this batch do not fit either")
            found.append(first)
        found.append(Batch(batch.revision, changes))
    return found


def _typed_change(change: Change, value_type: Any) -> Change:
    """Return the change with its value converted to ``value_type``.  Raises InvalidArgument if that does not fit."""
    if change.kind != "put":
        return change
    value = from_plain(change.value, value_type, f"the key {change.key!r}")
    return attrs.evolve(change, value=value)


def _change(key: str, record: bytes, kind: int) -> Change:
    value: Any = unpack(record[v1.STAMP.size :]) if kind == PUT else None
    return Change(_KINDS[kind], key, value)
