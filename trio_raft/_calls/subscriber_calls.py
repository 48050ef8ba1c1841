"""Defines the two calls with which a client's subscriber gets its states and its messages from a member.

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
    """Answers ``ClientAsks.STATE``, whose data is the encoded query, with a state and the cursor of that state."""

    cursor: Cursor
    answer: bytes
    """The answer to the subscriber's query, encoded as in the reply to an ordinary query (``ClientAsks.QUESTION``)."""


@attrs.frozen
class MessagesRequest:
    """Asks for the messages after a cursor (``ClientAsks.MESSAGES``).  It waits until there is a message or a gap."""

    topics: tuple[str, ...]
    after: Cursor


@attrs.frozen
class MessagesReply:
    """Carries a ``MessageBatch`` to a client, with the topic and the data of each message."""

    messages: list[tuple[str, bytes]]
    cursor: Cursor | None
    outline: str = ""
    """The paths of all the messages' outlines.  At worst, those of another message cause a gap."""


@attrs.frozen
class SubscriberCodecs:
    """The codecs with which a client and a member encode a subscriber's requests and their replies."""

    states: CommandCodec[StateReply]
    requests: CommandCodec[MessagesRequest]
    replies: OutcomeCodec[MessagesReply]


@functools.cache
def subscriber_codecs() -> SubscriberCodecs:
    """Return the codecs for subscribers' calls.  They are built at first use, because most programs need none."""
    replies = OutcomeCodec[MessagesReply](MessagesReply, subject="a message")
    return SubscriberCodecs(CommandCodec(StateReply), CommandCodec(MessagesRequest), replies)
