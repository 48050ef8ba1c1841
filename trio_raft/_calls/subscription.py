"""Defines the iterator that gives a subscriber a state, then the messages after it, and after a gap a state again.

It has no task.  It asks its ``Source``, which is a node or a client, whenever the subscriber has read all that it had.

House rule: the cursor moves in the step in which the fetched items are kept, so a cancel loses none.
"""

import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Generic, Protocol, Self, TypeVar

import trio

from trio_raft._calls.machine_kinds import kind_of
from trio_raft._calls.method_results import QUICK_RESULT_BYTES, for_caller, for_caller_in_thread, is_large
from trio_raft._calls.published import Cursor, Message, MessageBatch, MessageCodec, Published, State, checked_topics
from trio_raft._runtime.environment import RunBlocking, Worker

AnswerT_co = TypeVar("AnswerT_co", covariant=True)

YIELD_SECONDS = 0.001
"""How long a subscriber may consume buffered messages before it lets other tasks run."""


class Source(Protocol):
    """Supplies one subscriber's states and messages, so that nodes and clients share one ``Subscription``.

    Cancelled: its calls have no effect.
    """

    run_blocking: RunBlocking
    stopwatch: Callable[[], float]

    async def read_state(self, topics: tuple[str, ...]) -> tuple[Cursor, Any]:
        """Run the subscriber's query as a linearizable read.  Returns the state's cursor and the undecoded answer."""
        ...

    async def read_messages(self, topics: tuple[str, ...], after: Cursor) -> MessageBatch:
        """Wait for the topics' next messages after the cursor, or for the news that some were missed."""
        ...


class Subscription(Generic[AnswerT_co]):
    """An asynchronous iterator: a ``State``, then each ``Message`` after it, and after a gap a ``State`` again.

    Created by ``subscribe``.  It never ends by itself.  One task may use it at a time.

    Raises the errors of a query, after which you may go on; and ``trio.ClosedResourceError`` after its block.
    Cancelled: nothing is skipped.
    """

    def __init__(self, source: Source, codec: MessageCodec, topics: tuple[str, ...]) -> None:
        self._source = source
        self._stopwatch = source.stopwatch
        self._codec = codec
        self._topics = topics
        self._cursor: Cursor | None = None
        """The position after the last fetched item.  None if the state must be fetched next."""
        self._decoded: State[AnswerT_co] | Message | None = None
        """A fetched item that is already decoded.  It is delivered before the messages in ``_unread``."""
        self._unread = deque[Published]()
        self._fetching: trio.CancelScope | None = None
        self._yields_at = 0.0
        self._has_had_state = False
        self._has_warned = False
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> State[AnswerT_co] | Message:
        if self._unread and self._stopwatch() > self._yields_at:
            await trio.lowlevel.checkpoint()
            self._yields_at = self._stopwatch() + YIELD_SECONDS
        elif self._unread or self._decoded is not None:
            await trio.lowlevel.checkpoint_if_cancelled()
        while (item := self._next_fetched()) is None:
            await self._fetch()
        return item

    async def _next_batch(self) -> list[State[AnswerT_co] | Message]:
        """The next item, and all that were fetched with it.  So they cross to another thread together."""
        batch = [await anext(self)]
        while (item := self._next_fetched()) is not None:
            batch.append(item)
        return batch

    def _next_fetched(self) -> State[AnswerT_co] | Message | None:
        if (item := self._decoded) is not None:
            self._decoded = None
            return item
        if not self._unread:
            return None
        published = self._unread.popleft()
        try:
            return published.shared or self._codec.decode(published)
        except TypeError:
            self._skip_unreadable()
            return None

    def _skip_unreadable(self) -> None:
        """After a message that cannot be decoded, drop the unread messages, so that the state is read again.

        During a deploy, a member may publish what this program's class does not know yet.
        """
        self._unread.clear()
        self._cursor = None
        if not self._has_warned:
            self._has_warned = True
            logging.getLogger("trio_raft").warning(
                "a message does not fit this program's message_type, so its subscriber gets the state again. Deploy "
                "the members' class here, and import the classes of its messages"
            )

    async def _fetch(self) -> None:
        if self._fetching is not None:
            raise trio.BusyResourceError("another task waits for this subscription. Give each task its own")
        if not self._is_closed:
            self._fetching = trio.CancelScope()
            try:
                with self._fetching:
                    await (self._fetch_state() if self._cursor is None else self._fetch_messages(self._cursor))
            finally:
                self._fetching = None
        if self._is_closed:
            self._close()  # The cancel may have come too late for the fetch.
            raise trio.ClosedResourceError("the block of this subscription has ended")
        self._yields_at = self._stopwatch() + YIELD_SECONDS

    async def _fetch_state(self) -> None:
        source = self._source
        cursor, answer = await source.read_state(self._topics)
        value = await for_caller_in_thread(answer, source.run_blocking) if is_large(answer) else for_caller(answer)
        self._decoded = State(value, after_gap=self._has_had_state)
        self._has_had_state = True
        self._cursor = cursor

    async def _fetch_messages(self, after: Cursor) -> None:
        messages, cursor = await self._source.read_messages(self._topics, after)
        if len(messages) == 1 and len(messages[0].data) > QUICK_RESULT_BYTES:
            try:
                self._decoded = await self._source.run_blocking(Worker.DECODE, self._codec.decode, messages[0])
            except TypeError:
                self._skip_unreadable()
                return
        else:
            self._unread.extend(messages)
        self._cursor = cursor

    def _close(self) -> None:
        self._is_closed = True
        self._decoded = None
        self._unread.clear()
        if self._fetching is not None:
            self._fetching.cancel()


@asynccontextmanager
async def subscribe(machine: object, source: Source, topics: Sequence[object]) -> AsyncIterator[Subscription[Any]]:
    """Open a subscription, and enter the block once its first state is read.  ``machine`` may be a class."""
    codec: MessageCodec = kind_of(machine)._raft_message_codec()  # noqa: SLF001
    subscription = Subscription[Any](source, codec, checked_topics(topics))
    try:
        await subscription._fetch()  # noqa: SLF001
        yield subscription
    finally:
        subscription._close()  # noqa: SLF001
