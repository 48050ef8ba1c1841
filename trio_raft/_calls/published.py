"""Defines published messages as a node keeps them, and as they travel to a subscriber.

Every member applies the same entries, so a message has the same *position* on all of them.  A state has a position too:
it includes the effects of exactly the messages up to it.  So a subscriber needs no record on its member.  It holds a
*cursor*, and asks any member for the messages after it.

Reading order: this module; ``_classes/publishing.py``; ``_server/applying/outbox.py``;
``_server/applying/message_buffer.py``; ``subscription.py``.
"""

from collections.abc import Sequence
from typing import Any, Generic, NamedTuple, TypeVar

import attrs

from trio_raft._calls.arguments import copy_of
from trio_raft._calls.method_results import ResultCodec
from trio_raft._errors import text_of

AnswerT_co = TypeVar("AnswerT_co", covariant=True)

LONGEST_TOPIC = 1024
"""Characters."""

MOST_TOPICS = 1024
"""Of one subscriber."""

HOW_TO_SUBSCRIBE = (
    'subscribe takes a query for the first state, and then one or more topics, as in subscribe(Chat.history(), "room")'
)

SHARED_BYTES = 256
"""The subscribers on a node share an immutable message of at most this size, so that it is decoded only once."""

_NAMES_CLASSES = b"\xc1cls"
"""Before a message with an object whose class is not declared.  Release 0.10.0 cannot read that, and gets a state.

It would take any class of the same name, and so swap or drop the columns of a row factory's rows.
"""

_PACKED_OBJECT = b"\xc3\xc4\x06object"
"""The mark of such an object (``_values/wide.py``), in msgpack."""

Position = tuple[int, int, int]
"""The index of an entry, the step in that entry, and the number of the message in that step, from 1 on."""


@attrs.frozen
class State(Generic[AnswerT_co]):
    """The answer of a subscriber's query.  It replaces all that the subscriber knew before."""

    value: AnswerT_co
    after_gap: bool = False
    """False for the first one.  True if messages may be missing before this one."""


@attrs.frozen
class Message:
    """What a command has published.  The subscriber's last ``State`` does not include that command yet."""

    topic: str
    value: Any


class Cursor(NamedTuple):
    """Marks where a subscriber goes on, so that any member can serve it."""

    source: str
    """Names the cluster and the code.  Positions of another source mean nothing."""
    position: Position


@attrs.define(eq=False)
class Published:
    """Holds one encoded message with its position.  Without data, it marks a gap."""

    topic: str
    data: bytes
    position: Position = (0, 0, 0)
    shared: Message | None = None
    was_decoded: bool = False


class MessageBatch(NamedTuple):
    """Carries the next messages of a subscriber, and the cursor from which it goes on."""

    messages: Sequence[Published]
    cursor: Cursor | None
    """After the last of them.  None at a gap: the subscriber needs the state again."""


GAP = MessageBatch((), None)


class MessageCodec:
    """Encodes the messages of one class as it does results, so each subscriber gets a copy."""

    def __init__(self, lists: ResultCodec) -> None:
        """``lists`` takes a list of one message, because it would pass a primitive on without encoding it."""
        self._lists = lists

    def encode(self, message: object) -> bytes:
        """Raises TypeError."""
        try:
            data = self._lists.prepare_wide([message])
            if isinstance(data, bytes) and self._names_classes(message, data):
                data = _NAMES_CLASSES + data
        except Exception as error:  # A message may have any code of the program in it.
            data = text_of(error)
        if not isinstance(data, bytes):
            raise TypeError(f"the message does not fit the class's message_type, which by default is Any: {data}")
        return data

    def _names_classes(self, message: object, data: bytes) -> bool:
        """A message that needs no wide value keeps its bytes, even if it holds those of the mark."""
        return _PACKED_OBJECT in data and isinstance(self._lists.prepare([message]), str)

    def decode(self, published: Published) -> Message:
        """Raises TypeError."""
        [value] = self._lists.decode(published.data.removeprefix(_NAMES_CLASSES))
        message = Message(published.topic, value)
        if not published.was_decoded and len(published.data) <= SHARED_BYTES and _is_immutable(value):
            published.shared = message
        published.was_decoded = True
        return message


def _is_immutable(value: object) -> bool:
    """``copy_of`` also shares an exception, because that only equals itself."""
    return copy_of(value) is value and not isinstance(value, Exception)


def checked_topic(topic: object) -> str:
    """The topic as a plain ``str``.  Raises TypeError and ValueError."""
    if not isinstance(topic, str):
        raise TypeError(f'a topic is a str, such as "room/7", not of type {type(topic).__name__}')
    text = str.__str__(topic)
    if not 0 < len(text) <= LONGEST_TOPIC:
        raise ValueError(f"a topic has 1 to {LONGEST_TOPIC} characters, not {len(text)}")
    if not text.isascii() and text.encode(errors="replace").decode() != text:
        raise ValueError("a topic must not have a lone surrogate, which UTF-8 cannot encode")
    return text


def checked_topics(topics: Sequence[object]) -> tuple[str, ...]:
    """Those of a subscriber, each once.  Raises TypeError and ValueError."""
    if not 0 < len(topics) <= MOST_TOPICS:
        raise ValueError(f"a subscriber names 1 to {MOST_TOPICS} topics, not {len(topics)}: {HOW_TO_SUBSCRIBE}")
    if isinstance(topics[0], list | tuple | set | frozenset):
        raise TypeError("each topic is a str, and an argument of its own: write subscribe(query, *topics)")
    return tuple(dict.fromkeys(map(checked_topic, topics)))
