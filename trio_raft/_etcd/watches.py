"""Watches: one for each request, as a stream of messages.

One write can wake all watches in the same turn of the event loop.  So a watch takes only a little at once.  For more it
stands in line, and the messages that it then makes count against one bound until they are sent.
"""

import math
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial

import trio

from trio_raft._etcd.answers import Headers, Writer, array, flag, key_value, number
from trio_raft._etcd.keys import NO_END, range_of
from trio_raft._etcd.replies import FAILURES, Code, Refusal, Reply, Send, refusal_for
from trio_raft._etcd.requests import Fields
from trio_raft.store import HistoryGone
from trio_raft.store.raw import Changes, RawStore, Record

MOST_WATCHES = 500
LITTLE_BYTES = 32 << 10
"""Of changes that a watch takes without standing in line."""
UNSENT_BYTES, UNSENT_SECONDS = 64 << 20, 5.0
"""When other watches wait for this memory, one ends whose client has not read its messages for so long."""
MESSAGE_BYTES, FRAGMENT_BYTES = 256 << 10, 2 << 20
"""A message with so many ends with its revision; and with the second, at once, if the client accepts fragments."""
PROGRESS_SECONDS = 600.0
"""etcd's default."""


class Watches:
    """Those of one member."""

    def __init__(self, raw: RawStore, headers: Headers) -> None:
        self._raw, self._headers = raw, headers
        self._count = 0
        self._line = trio.Semaphore(2)
        self._unsent = _Unsent()

    def open(self, request: Fields, revision: int) -> Reply:
        """``revision`` is the present one.  Raises Refusal."""
        self._check_count()
        return Reply(partial(self._stream, request, revision))

    def _check_count(self) -> None:
        if self._count >= MOST_WATCHES:
            raise Refusal(Code.RESOURCE_EXHAUSTED, f"trio-raft: this member has {MOST_WATCHES} watches, its limit")

    async def _stream(self, request: Fields, revision: int, send: Send) -> None:
        message = _Messages(self._headers, request)
        key, end = request["key"] or b"\0", request["range_end"]
        if end not in (b"", NO_END) and key >= end:
            refused = ',"created":true,"canceled":true,"cancel_reason":"mvcc: watcher range is empty"'
            await send(_Messages(self._headers, request | {"watch_id": -1}).of(revision, refused))
            return
        try:
            self._check_count()  # Others may have begun since ``open``.
            self._count += 1
            try:
                await send(message.of(revision, ',"created":true'))
                await self._follow(request, *range_of(key, end), request["start_revision"] or revision + 1, send)
            finally:
                self._count -= 1
        except HistoryGone as gone:
            await send(message.of(0, ',"canceled":true' + number("compact_revision", gone.first_revision)))
        except FAILURES as error:
            await send(refusal_for(error).in_stream())

    async def _follow(self, request: Fields, key: str, end: str | None, since: int, send: Send) -> None:
        """Returns if the client does not read."""
        message = _Messages(self._headers, request)
        fetch = partial(self._raw.changes, key, end, previous=request["prev_kv"])
        quiet = PROGRESS_SECONDS if request["progress_notify"] else math.inf
        progress_due = trio.current_time() + quiet
        while True:
            changes = None
            sending: AbstractContextManager[None]
            with trio.move_on_at(progress_due):
                changes = await fetch(since=since, at_most=LITTLE_BYTES)
            if changes is not None and changes.next > since:
                messages, since, sending = await message.of_changes(changes), changes.next, nullcontext()
            else:
                async with self._line:
                    changes = await fetch(since=since, wait=False)
                    messages, since = await message.of_changes(changes), changes.next
                    if not messages and trio.current_time() >= progress_due:
                        messages = [message.of(min(since - 1, changes.revision), "")]
                    del changes
                    await self._unsent.wait_for_room()
                sending = self._unsent.counting(sum(map(len, messages)))
            if messages:
                progress_due = trio.current_time() + quiet
            with sending:
                while messages:
                    await send(messages.pop(0))
                continue
            return


class _Unsent:
    """The memory of messages that wait for their clients."""

    def __init__(self) -> None:
        self._size = 0
        self._senders: dict[trio.CancelScope, float] = {}
        """With the time at which each began, oldest first."""
        self._freed = trio.lowlevel.ParkingLot()

    async def wait_for_room(self) -> None:
        while self._size >= UNSENT_BYTES:
            oldest, began = next(iter(self._senders.items()))
            with trio.move_on_at(math.inf if oldest.cancel_called else began + UNSENT_SECONDS) as patience:
                await self._freed.park()
            if patience.cancelled_caught:
                oldest.cancel()

    @contextmanager
    def counting(self, size: int) -> Generator[None]:
        """The block may be cancelled to free its memory."""
        with trio.CancelScope() as scope:
            self._senders[scope] = trio.current_time()
            self._size += size
            try:
                yield
            finally:
                del self._senders[scope]
                self._size -= size
                self._freed.unpark_all()


class _Messages:
    """Makes the messages of one watch."""

    def __init__(self, headers: Headers, request: Fields) -> None:
        self._headers, self._request = headers, request

    def of(self, revision: int, fields: str) -> bytes:
        watch_id = number("watch_id", self._request["watch_id"])
        return f'{{"result":{{{self._headers.at(revision)}{watch_id}{fields}}}}}\n'.encode()

    async def of_changes(self, changes: Changes) -> list[bytes]:
        """A header names the revision up to which the watch is complete, because clients may resume after it."""
        filters = self._request["filters"]
        items = [item for item in changes.items if ("NOPUT" if item[0].version else "NODELETE") not in filters]
        events = await Writer().each(_event(*item) for item in items)
        messages: list[bytes] = []
        first = size = 0
        for following, (record, _) in enumerate(items, 1):
            size += len(events[following - 1])
            is_last = following == len(items)
            is_inside = not is_last and items[following][0].modified == record.modified
            if is_last or (
                size >= FRAGMENT_BYTES and self._request["fragment"] if is_inside else size >= MESSAGE_BYTES
            ):
                fields = flag("fragment", is_inside) + array("events", events[first:following])
                messages.append(self.of(changes.next - 1 if is_last else record.modified, fields))
                first, size = following, 0
        return messages


def _event(record: Record, previous: Record | None) -> str:
    kind = "" if record.version else '"type":"DELETE",'
    before = f',"prev_kv":{key_value(previous)}' if previous else ""
    return f'{{{kind}"kv":{key_value(record)}{before}}}'
