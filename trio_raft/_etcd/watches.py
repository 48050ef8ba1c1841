"""Watches: one for each request, as a stream of messages.

One write can wake all watches in the same turn of the event loop.  So a watch takes only a little at once.  For more it
stands in line, and the messages that it then makes count against one bound until they are sent.
"""

import math
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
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
UNSENT_BYTES, UNSENT_SECONDS = 32 << 20, 5.0
"""When other watches wait for this memory, one ends whose client has not read its messages for so long."""
MESSAGE_BYTES, FRAGMENT_BYTES = 256 << 10, 2 << 20
"""A message with so many ends with its revision; and with the second, at once, if the client accepts fragments."""
PROGRESS_SECONDS = 600.0
"""etcd's default."""

_Fetch = Callable[..., Awaitable[Changes]]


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
        key, end = request["key"] or b"\0", request["range_end"]
        if end not in (b"", NO_END) and key >= end:
            refused = ',"created":true,"canceled":true,"cancel_reason":"mvcc: watcher range is empty"'
            await send(_Messages(self._headers, request | {"watch_id": -1}).of(revision, refused))
            return
        message = _Messages(self._headers, request)
        fetch = partial(self._raw.changes, *range_of(key, end), previous=request["prev_kv"])
        quiet = PROGRESS_SECONDS if request["progress_notify"] else math.inf
        try:
            self._check_count()  # Others may have begun since ``open``.
            self._count += 1
            try:
                await send(message.of(revision, ',"created":true'))
                await self._follow(fetch, request["start_revision"] or revision + 1, message, quiet, send)
            finally:
                self._count -= 1
        except HistoryGone as gone:
            await send(message.of(0, ',"canceled":true' + number("compact_revision", gone.first_revision)))
        except FAILURES as error:
            await send(refusal_for(error).in_stream())
        else:
            # Half of a message may have been sent, so the stream cannot end in order.
            raise Refusal(Code.RESOURCE_EXHAUSTED, "trio-raft: the client does not read its watch")

    async def _follow(self, fetch: _Fetch, since: int, message: "_Messages", quiet: float, send: Send) -> None:
        """Reports its progress after ``quiet`` seconds.  Returns if its memory was taken from it."""
        progress_due = trio.current_time() + quiet
        with trio.CancelScope() as scope:
            while True:
                changes = None
                with trio.move_on_at(progress_due):
                    changes = await fetch(since=since, at_most=LITTLE_BYTES)
                if changes is not None and changes.next > since:
                    messages, since, counted = await message.of_changes(changes), changes.next, 0
                else:
                    async with self._line:
                        await self._unsent.wait_for_room()
                        changes = await fetch(since=since, wait=False)
                        messages, since = await message.of_changes(changes), changes.next
                    if not messages and trio.current_time() >= progress_due:
                        messages = [message.of(changes.revision, "")]
                    counted = sum(map(len, messages))
                del changes  # It does not count, and the client may take long.
                if messages:
                    progress_due = trio.current_time() + quiet
                with self._unsent.counting(counted, scope):
                    while messages:
                        await send(messages.pop(0))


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
    def counting(self, size: int, sender: trio.CancelScope) -> Generator[None]:
        """The sender may be cancelled to free its memory."""
        if size:
            self._senders[sender] = trio.current_time()
            self._size += size
        try:
            yield
        finally:
            if size:
                del self._senders[sender]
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
        fragment_bytes = FRAGMENT_BYTES if self._request["fragment"] else math.inf
        first = size = 0
        for following, (record, _) in enumerate(items, 1):
            size += len(events[following - 1])
            is_last = following == len(items)
            is_inside = not is_last and items[following][0].modified == record.modified
            if is_last or size >= (fragment_bytes if is_inside else MESSAGE_BYTES):
                fields = flag("fragment", is_inside) + array("events", events[first:following])
                messages.append(self.of(changes.next - 1 if is_last else record.modified, fields))
                first, size = following, 0
        return messages


def _event(record: Record, previous: Record | None) -> str:
    kind = "" if record.version else '"type":"DELETE",'
    before = f',"prev_kv":{key_value(previous)}' if previous else ""
    return f'{{{kind}"kv":{key_value(record)}{before}}}'
