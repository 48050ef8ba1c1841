"""Serves etcd's watches.  Each HTTP request opens one watch, and gets a stream of messages.

Unlike in etcd, the header of a group of events has the revision up to which the watch is complete, and the header of
the ``created`` response has the store's revision.  A negative ``start_revision`` counts as 1.

House rule: while a watch waits for its client, it holds only one chunk of a message.  So it delays no other watch.
"""

import math
from functools import partial

import trio

from trio_raft._etcd.answers import Headers, flag, number
from trio_raft._etcd.events import Events, Step, View
from trio_raft._etcd.keys import NO_END, range_of
from trio_raft._etcd.replies import FAILURES, Code, Refusal, Reply, Send, refusal_for
from trio_raft._etcd.requests import Fields
from trio_raft._etcd.rights import DENIED, Caller
from trio_raft._types.places import Places
from trio_raft.store import HistoryGone
from trio_raft.store.raw import RawStore, Read

MAX_WATCHES = 1000
PIECE_BYTES = 32 << 10
PROGRESS_SECONDS = 600.0
"""The interval between progress notifications on an idle watch that asks for them.  This is etcd's default."""

_END = b"]}}\n"


class Watches:
    """Opens and serves the etcd watches of one member, and limits their number."""

    def __init__(self, raw: RawStore, headers: Headers, places: Places) -> None:
        self._events = Events(raw)
        self._headers = headers
        self._places = places

    def open(self, request: Fields, caller: Caller, revision: int) -> Reply:
        """Return the streamed response for a new watch.  ``revision`` is the store's current one.  Raises Refusal."""
        key, end = request["key"] or b"\0", request["range_end"]
        if not caller.may_use(Read(*range_of(key, end))):
            return Reply(
                partial(self._refuse, request, revision, f"rpc error: code = PermissionDenied desc = {DENIED}")
            )
        self._require_room(caller.namespace)
        if end not in (b"", NO_END) and key >= end:
            return Reply(partial(self._refuse, request, revision, "mvcc: watcher range is empty"))
        return Reply(partial(self._stream, request, caller.namespace, revision), is_watch=True)

    async def _refuse(self, request: Fields, revision: int, reason: str, send: Send) -> None:
        watch = _Watch(self._events, self._headers, request | {"watch_id": -1}, "", send)
        await watch.tell(revision, f',"created":true,"canceled":true,"cancel_reason":"{reason}"')

    def _require_room(self, namespace: str) -> None:
        if not self._places.has_room(namespace):
            problem = f"this member has {self._places.limit} watches, its limit"
            raise Refusal(Code.RESOURCE_EXHAUSTED, f"trio-raft: {problem}")

    async def _stream(self, request: Fields, namespace: str, revision: int, send: Send) -> None:
        watch = _Watch(self._events, self._headers, request, namespace, send)
        try:
            self._require_room(namespace)  # Others may have begun since ``open``.
            self._places.take(namespace)
            try:
                await watch.tell(revision, ',"created":true')
                await watch.follow(request["start_revision"] or revision + 1)
            finally:
                self._places.give_back(namespace)
        except FAILURES as error:
            if watch.is_mid_message:
                raise refusal_for(error) from None
            if isinstance(error, HistoryGone):
                await watch.tell(0, ',"canceled":true' + number("compact_revision", error.first_revision))
            else:
                await send(refusal_for(error).in_stream())


class _Watch:
    """Sends the messages of one watch to its client.

    Each message's header has the revision up to which all events were sent, because clients may resume after it.
    """

    def __init__(self, events: Events, headers: Headers, request: Fields, namespace: str, send: Send) -> None:
        self._events, self._headers, self._send = events, headers, send
        self._id = number("watch_id", request["watch_id"])
        self._quiet = PROGRESS_SECONDS if request["progress_notify"] else math.inf
        keys = range_of(request["key"] or b"\0", request["range_end"])
        self._view = View(*keys, request["prev_kv"], frozenset(request["filters"]), request["fragment"], namespace)
        self._progress_due, self.is_mid_message = math.inf, False

    async def tell(self, revision: int, fields: str) -> None:
        await self._send(self._begin(revision, fields + "}}\n"))

    def _begin(self, revision: int, fields: str) -> bytes:
        self._progress_due = trio.current_time() + self._quiet
        return f'{{"result":{{{self._headers.at(revision)}{self._id}{fields}'.encode()

    async def follow(self, since: int) -> None:
        while True:
            step = None
            with trio.move_on_at(self._progress_due):
                step = await self._events.next(self._view, since)
            if step is None:
                self._progress_due = trio.current_time() + self._quiet
                if (changes := await self._events.changes(self._view, since, at_most=0)).next > changes.revision:
                    await self.tell(changes.revision, "")
            elif step.size > PIECE_BYTES:
                revision, sizes, step = step.revision, [*map(len, step.fragments)], None
                await self._send_in_pieces(since, revision, sizes)
                since = revision + 1
            else:
                since, message = self._gather(step)
                await self._send(message) if message else await trio.lowlevel.checkpoint()

    def _gather(self, first: Step) -> tuple[int, bytes]:
        """Join ``first`` and the next cached events that fit into one message.  Returns (next revision, message)."""
        kept, view, (revision, texts, size) = self._events.kept, self._view, first
        texts = [*texts]
        while (step := kept.get((view, revision + 1))) and (size := size + step.size) <= PIECE_BYTES:
            revision = step.revision
            texts += step.fragments
        return revision + 1, self._begin(revision, ',"events":[') + b",".join(texts) + _END if texts else b""

    async def _send_in_pieces(self, since: int, revision: int, sizes: list[int]) -> None:
        for index, size in enumerate(sizes):
            head = self._begin(revision, flag("fragment", index + 1 < len(sizes)) + ',"events":[')
            for start in range(0, size, PIECE_BYTES):
                piece = (await self._events.next(self._view, since)).fragments[index][start : start + PIECE_BYTES]
                rest = size - start - len(piece)
                piece, head, self.is_mid_message = head + piece + (b"" if rest else _END), b"", rest > 0
                await self._send(piece, rest and rest + len(_END))
