"""Streams a key range that is too large for one read of the store, page by page.

Each page is read when the client has taken the one before.  The store's history is then used to undo what has changed
since the first page, so the whole answer is that of one revision.

The connection is closed if the history no longer has that revision, or if a write whose old and new values exceed 5 MiB
changes keys that are not sent yet.  With over 10,000 keys, ``count`` may include keys that have just expired.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import attrs

from trio_raft._etcd.answers import Writer, flag, key_value, number
from trio_raft._etcd.replies import Code, Refusal, Send, in_time
from trio_raft.store import InvalidArgument
from trio_raft.store.raw import Outcome, RawStore, Read, Record

PAGE_BYTES, PAGE_KEYS = 256 << 10, 1000


class Pages:
    """Streams the response to a large range request page by page, all as of one revision.

    ``first`` has that revision, and the number of keys.  Each page is read inside ``place()``, to limit concurrency.
    """

    def __init__(
        self, raw: RawStore, read: Read, first: Outcome, place: Callable[[], AbstractAsyncContextManager[None]]
    ) -> None:
        self._raw = raw
        self._place = place
        self._revision = first.revision
        self._count = first.count
        self._rest: Read = attrs.evolve(read, limit=16)
        self._limit, self._sent = read.limit, 0

    async def send(self, header: str, page_seconds: float, send: Send) -> None:
        """Send the whole response, allowing ``page_seconds`` to read each page.

        May raise Refusal, which leaves the JSON incomplete.
        """
        await send(f"{{{header}".encode())
        while self._rest.key != self._rest.end and self._sent != self._limit:
            with in_time(page_seconds):
                async with self._place():
                    page = await self._next_text()
            if page:
                await send(page)
        count = max(self._count, self._sent) if self._sent == self._limit else self._sent
        await send(f"{']' if self._sent else ''}{flag('more', count > self._sent)}{number('count', count)}}}".encode())

    async def _next_text(self) -> bytes:
        records = (await self._next_records())[: self._limit and self._limit - self._sent]
        texts = await Writer().each(key_value(each, keys_only=not self._rest.values) for each in records)
        if not texts:
            return b""
        page = ("," if self._sent else ',"kvs":[') + ",".join(texts)
        self._sent += len(texts)
        self._rest = attrs.evolve(self._rest, limit=min(1 + len(texts) * PAGE_BYTES // len(page), PAGE_KEYS))
        return page.encode()

    async def _next_records(self) -> list[Record]:
        read = self._rest
        try:
            page = await self._raw.run(read, stale=True)
        except InvalidArgument:
            if read.limit == 1:
                raise
            self._rest = attrs.evolve(read, limit=1)  # These values are much larger than the last ones.
            return []
        end = page.records[-1].key + "\0" if len(page.records) == read.limit else read.end
        self._rest = attrs.evolve(read, key=end or "")
        earlier, since = dict[str, Record | None](), self._revision + 1
        while since <= page.revision:
            changes = await self._raw.changes(read.key, end, since=since, previous=True, wait=False)
            for new, old in changes.items:
                if old is None and new.version != 1 and new.key not in earlier:
                    raise Refusal(Code.UNAVAILABLE, "trio-raft: the history lacks a previous value")
                earlier.setdefault(new.key, old)
            since = changes.next
        return sorted(filter(None, ({each.key: each for each in page.records} | earlier).values()))
