"""A server keeps the newest published messages in memory, in one buffer for all its subscribers.

A subscriber has only a cursor (``_calls/published.py``), so a slow one costs nothing.  When the buffer is full, the
oldest messages go.  Each topic remembers the last one that it has lost, so a busy topic causes no gap in a quiet one.

House rule: a read returns every message of its topics after the cursor, or it says that there is a gap (Q9).
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from heapq import merge
from operator import attrgetter
from typing import TYPE_CHECKING

import attrs

from trio_raft._calls.machine_kinds import kind_of
from trio_raft._calls.method_results import QUICK_RESULT_BYTES
from trio_raft._calls.published import GAP, Cursor, MessageBatch, Position, Published
from trio_raft._errors import NotYet
from trio_raft._server.applying.outbox import (
    ALL_TOPICS,
    COMMAND,
    EXPIRY_BEFORE,
    MESSAGE_OVERHEAD,
    TOPIC_OVERHEAD,
    Outbox,
    end_of,
)
from trio_raft._types.lineage import origin_of

if TYPE_CHECKING:
    from trio_raft._server.raft.core.server import Server

BATCH_MESSAGES = 256
"""One read returns at most so many, and at most ``QUICK_RESULT_BYTES`` unless it returns only one."""

SCANNED_PER_TOPIC = 8
"""To look at so many messages of any topic costs less than to search one topic."""

SPARE_TOPICS = 1024
"""So many topics without messages are remembered at least."""

_BATCH_ENDED = object()
"""What a read waits for that cannot tell the position of its state."""

_position = attrgetter("position")


@attrs.define(eq=False)
class _Topic:
    """Each topic lists its own messages, so that a read need not search those of the others."""

    lost: Position
    """A cursor before this has a gap."""
    kept: deque[Published] = attrs.field(factory=deque[Published])


class MessageBuffer:
    """The buffer takes each applied batch's messages from the outbox, and wakes the subscribers that wait for them."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self.outbox = Outbox(server.config)
        self._room = server.config.limits.message_buffer_bytes
        self._kept = deque[Published]()
        self._topics: dict[str, _Topic] = {}
        self._most_topics = SPARE_TOPICS
        self._lost = end_of(0)
        """The ``lost`` of each topic that is not in ``_topics``."""
        self._state_at_start = 0
        """The entry whose state the machine had when this buffer began."""
        self._unknown_until: Position = (0, 0, 0)
        """Before the start, a database may have run the next entry's expiry, whose messages are gone."""

    # ------------------------------------------------------------------------------------ the machine's side

    def begin_after(self, index: int, *, is_stored: bool = False) -> None:
        """The machine has the state of this entry from a snapshot, or ``is_stored``, from its own storage."""
        if index < self._state_at_start:
            return
        self.outbox.begin_after(index)
        self._room = self._server.config.limits.message_buffer_bytes
        self._kept.clear()
        self._topics.clear()
        self._lost = end_of(index)
        self._state_at_start = index
        if is_stored:
            self._unknown_until = end_of(index + 1, EXPIRY_BEFORE)

    def note_applied(self, index: int) -> None:
        """Subscribers may now see the messages up to this entry."""
        if not self.outbox.steps:
            return
        waiters = self._server.waiters
        messages = [each for each in self.outbox.take(index) if each.position[0] > self._state_at_start]
        for each in messages:
            self._keep(each)
        while self._room < 0:
            self._drop_oldest()
        self._forget_unused_topics()
        topics = dict.fromkeys(each.topic for each in messages)
        if ALL_TOPICS in topics:
            waiters.wake_all()
        for topic in (*topics, _BATCH_ENDED):
            waiters.notify(topic)

    def _keep(self, published: Published) -> None:
        topic = self._topic(published.topic)
        self._room -= _size_of(published) + (0 if topic.kept else TOPIC_OVERHEAD)
        topic.kept.append(published)
        self._kept.append(published)

    def _drop_oldest(self) -> None:
        oldest = self._kept.popleft()
        topic = self._topics[oldest.topic]
        topic.kept.popleft()
        topic.lost = oldest.position
        self._room += _size_of(oldest) + (0 if topic.kept else TOPIC_OVERHEAD)

    def _topic(self, name: str) -> _Topic:
        if (topic := self._topics.get(name)) is None:
            topic = self._topics[name] = _Topic(self._lost)
        return topic

    def _forget_unused_topics(self, in_use: Sequence[str] = ()) -> None:
        """Once there are many.  A subscriber that waits keeps its topics, however long they are quiet."""
        if len(self._topics) < self._most_topics:
            return
        waiters = self._server.waiters
        needed = {ALL_TOPICS, *in_use}
        for name, topic in list(self._topics.items()):
            if not topic.kept and name not in needed and not waiters.waits_for(name):
                self._lost = max(self._lost, topic.lost)
                del self._topics[name]
        self._most_topics = 2 * len(self._topics) + SPARE_TOPICS

    # ------------------------------------------------------------------------------------ the subscribers' side

    @cached_property
    def _source(self) -> str:
        """A restored cluster uses indexes again, and other code may publish other messages."""
        server = self._server
        return f"{origin_of(server.standing.bootstrap.incarnations)[:16]} {server.host.code_key}"

    def cursor_of(self, machine: object) -> Cursor:
        """Of the state that a linearizable read sees.  Call this first in that read, in its thread.  Raises NotYet."""
        pin = kind_of(machine)._raft_pin_of(machine)  # noqa: SLF001
        position = end_of(self._server.state.last_applied) if pin is None else self._position_of_pin(*pin)
        if position[0] == self._state_at_start:
            self._unknown_until = (0, 0, 0)  # The next entry was not committed when this read began.
        return Cursor(self._source, position)

    def _position_of_pin(self, stored_index: int, pinned_at: int) -> Position:
        """A database is read beside its commands, so the read may be ahead of ``last_applied``, or inside an entry."""
        if self._server.snapshots.restore_due:
            raise NotYet(_BATCH_ENDED)
        expiry = self.outbox.last_expiry
        if expiry.stored_index < stored_index:
            return end_of(stored_index, COMMAND)
        if expiry.stored_index == stored_index and expiry.ended_at < pinned_at:
            return max(expiry.end, end_of(stored_index, COMMAND))
        raise NotYet(_BATCH_ENDED)

    def has_news(self, topics: Sequence[str], after: Cursor) -> bool:
        """Would ``read`` return messages or a gap?  If not, a waiter for the topics misses none."""
        position = after.position
        if after.source != self._source or position < self._unknown_until:
            return True
        self._forget_unused_topics(in_use=topics)
        for name in (ALL_TOPICS, *topics):
            topic = self._topics.get(name) or self._topic(name)
            if position < topic.lost or (topic.kept and position < topic.kept[-1].position):
                return True
        return False

    def read(self, topics: Sequence[str], after: Cursor) -> MessageBatch:
        """The next messages of these topics, up to a gap.  There may be none."""
        position = after.position
        if after.source != self._source or position < self._unknown_until:
            return GAP
        self._forget_unused_topics(in_use=topics)
        with_news: dict[str, deque[Published]] = {}
        for name in (ALL_TOPICS, *topics):
            topic = self._topics.get(name) or self._topic(name)
            if position < topic.lost:
                return GAP
            if topic.kept and position < topic.kept[-1].position:
                with_news[name] = topic.kept
        messages, has_all = _first_batch(self._in_order(with_news, position))
        if with_news and not messages:
            return GAP
        end = max(position, end_of(self._server.state.last_applied)) if has_all else messages[-1].position
        return MessageBatch(messages, Cursor(after.source, end))

    def _in_order(self, topics: dict[str, deque[Published]], after: Position) -> Iterator[Published]:
        """A merge must first search each topic.  A short scan of the buffer may fill the batch without that."""
        if len(topics) <= 1:
            for kept in topics.values():
                yield from _kept_after(kept, after)
            return
        for count, each in enumerate(_kept_after(self._kept, after)):
            if count >= SCANNED_PER_TOPIC * len(topics) and each.position != after:  # Gaps may share a position.
                yield from merge(*(_kept_after(kept, after) for kept in topics.values()), key=_position)
                return
            after = each.position
            if each.topic in topics:
                yield each


def _size_of(published: Published) -> int:
    return len(published.data) + len(published.topic) + MESSAGE_OVERHEAD


def _kept_after(kept: deque[Published], position: Position) -> Iterator[Published]:
    """Lazy, so that a read costs no more for a subscriber that is far behind."""
    return map(kept.__getitem__, range(bisect_right(kept, position, key=_position), len(kept)))


def _first_batch(unread: Iterable[Published]) -> tuple[list[Published], bool]:
    """Those before the first gap, as far as they fit; and whether these are all."""
    batch: list[Published] = []
    size = 0
    for each in unread:
        size += len(each.data) + len(each.topic)
        if not each.data or len(batch) == BATCH_MESSAGES or (batch and size > QUICK_RESULT_BYTES):
            return batch, False
        batch.append(each)
    return batch, True
