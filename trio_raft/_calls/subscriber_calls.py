"""The two calls with which a client's subscriber gets its states and its messages from a member.

Both are queries, so they have a query's limits, and are asked again after a failover.  A subscriber asks for its next
messages only when it has read the last ones.  So nothing collects for a slow one, on either side.
"""

import functools

import attrs

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._calls.published import Cursor


@attrs.frozen
class StateReply:
    """To ``ClientAsks.STATE``, whose data is the encoded query."""

    cursor: Cursor
    answer: bytes
    """As the reply to ``ClientAsks.QUESTION`` has it."""


@attrs.frozen
class MessagesRequest:
    """Of ``ClientAsks.MESSAGES``.  It waits until there is a message or a gap."""

    topics: tuple[str, ...]
    after: Cursor


@attrs.frozen
class MessagesReply:
    """A ``MessageBatch``, with the topic and the data of each message."""

    messages: list[tuple[str, bytes]]
    cursor: Cursor | None


@attrs.frozen
class SubscriberCodecs:
    """How a client and a member write these messages."""

    states: CommandCodec[StateReply]
    requests: CommandCodec[MessagesRequest]
    replies: OutcomeCodec[MessagesReply]


@functools.cache
def subscriber_codecs() -> SubscriberCodecs:
    """Made at the first use, because most programs have no subscriber."""
    replies = OutcomeCodec[MessagesReply](MessagesReply, subject="a message")
    return SubscriberCodecs(CommandCodec(StateReply), CommandCodec(MessagesRequest), replies)
