"""Gets one subscriber's states and messages from whichever member serves its client."""

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from trio_raft._calls.machine_kinds import kind_of
from trio_raft._calls.machine_types import CallCodecs
from trio_raft._calls.published import GAP, Cursor, MessageBatch, Published
from trio_raft._calls.subscriber_calls import MessagesReply, MessagesRequest, subscriber_codecs
from trio_raft._client.members import MESSAGES, STATE, Members

_NO_CURSOR = Cursor("", (0, 0, 0))
"""A cursor that is valid nowhere, so that a member answers at once that messages were missed."""


class ClientSource:
    """Fetches states and messages for a client's subscription.  Reports a gap if its member's state was in doubt."""

    def __init__(
        self,
        members: Members,
        codecs: CallCodecs,
        ask: Callable[[int, bytes], Awaitable[Any]],
        question: bytes,
        *,
        is_limited: bool,
    ) -> None:
        """``ask(kind, data)`` sends a request, and repeats it until a member has answered."""
        self.run_blocking = members.run_blocking
        self.stopwatch: Callable[[], float] = members.clock.stopwatch
        self._answers = codecs.answers
        self._check_result = kind_of(codecs.machine)._raft_result_check()  # noqa: SLF001
        self._ask = ask
        self._question = question
        self._is_limited = is_limited
        self._members = members
        self._fenced_at = members.fenced_at()
        """The value of ``Members.fenced_at`` when the state was last read.  A later value forces a new read."""

    async def read_state(self, topics: tuple[str, ...]) -> tuple[Cursor, Any]:
        if self._is_limited:
            await self._ask_for_messages(topics, _NO_CURSOR)  # So that a forbidden topic is refused before the block.
        await trio.lowlevel.checkpoint_if_cancelled()
        reply = subscriber_codecs().states.decode(await self._ask(STATE, self._question))
        self._fenced_at = self._members.fenced_at()
        answer = self._answers.decode(reply.answer)
        return reply.cursor, answer if self._check_result is None else self._check_result(self._question, answer)

    async def read_messages(self, topics: tuple[str, ...], after: Cursor) -> MessageBatch:
        """Wait for the next messages.  Report a gap if a member was fenced since the state was read.

        What that member sent earlier may be wrong, although its cursor is valid on the other members.
        """
        if self._members.fenced_at() > self._fenced_at:
            return GAP
        batch = await self._ask_for_messages(topics, after)
        return GAP if self._members.fenced_at() > self._fenced_at else batch

    async def _ask_for_messages(self, topics: tuple[str, ...], after: Cursor) -> MessageBatch:
        codecs = subscriber_codecs()
        await trio.lowlevel.checkpoint_if_cancelled()
        data = await self._ask(MESSAGES, codecs.requests.encode(MessagesRequest(topics, after)))
        reply: MessagesReply = codecs.replies.decode(data)
        messages = [Published(topic, each, was_decoded=True, outline=reply.outline) for topic, each in reply.messages]
        return MessageBatch(messages, reply.cursor)
