"""Takes a message from ``Replicated.publish`` to the outbox on a node, and to a list in a unit test.

House rule: on a node, a bad message never raises.  Members may differ in their limits and their ``message_type``, so an
exception would make their states differ.
"""

from collections import deque
from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Any

from trio_raft._calls.published import Message, MessageCodec, Published, checked_topic
from trio_raft._classes.declaration import Declaration
from trio_raft._settings.config import Limits
from trio_raft.abc import Committed

if TYPE_CHECKING:
    from trio_raft._server.applying.outbox import Outbox

RECORDED_MESSAGES = 10_000
"""An instance that no node has keeps the newest so many."""

_GAP = "Its subscribers get the state again"


def publish(outbox: "Outbox", declaration: Declaration, entry: Committed[Any], topic: object, message: object) -> None:
    """On a node.  Never raises."""
    try:
        name = checked_topic(topic)
    except (TypeError, ValueError):
        outbox.log_once(
            f"{declaration.name} has published on a wrong topic, of type {type(topic).__name__}, so no subscriber gets "
            f"that message. A topic is a str of 1 to 1,024 characters"
        )
        return
    outbox.add(entry, name, _data_or_gap(outbox, declaration, message))


def _data_or_gap(outbox: "Outbox", declaration: Declaration, message: object) -> bytes:
    try:
        data = declaration.message_codec.encode(message)
    except Exception:  # A quoted ``message_type`` is evaluated here, so it may raise anything.
        problem = f"does not fit its message_type, by default JSON. {_GAP}. Declare the type, and try it in a unit test"
    else:
        if len(data) <= outbox.longest:
            return data
        problem = f"has over {outbox.longest} bytes. {_GAP}. Publish a key, and let them query the rest"
    outbox.log_once(f"{declaration.name} has published a message of type {type(message).__name__} that {problem}")
    return b""


class Recorder:
    """Keeps what an instance without a node has published, as its subscribers would get it."""

    def __init__(self) -> None:
        self.messages = deque[Message](maxlen=RECORDED_MESSAGES)
        self.of_command: list[Message] | None = None
        """Present while a command runs."""
        self.assigned_entry: object = None
        """What the test has last assigned to the instance's ``entry``."""

    def add(self, codec: MessageCodec, topic: object, message: object) -> None:
        """Raises TypeError and ValueError."""
        published = Published(checked_topic(topic), codec.encode(message))
        longest = Limits().max_command_bytes
        if len(published.data) > longest:
            raise ValueError(f"a message may have {longest} bytes, not {len(published.data)}. Publish a key instead")
        (self.messages if self.of_command is None else self.of_command).append(codec.decode(published))

    def all_or_none(self, command: Callable[..., Any]) -> Callable[..., Any]:
        """The outermost command, which publishes nothing if it raises."""

        @wraps(command)
        def call(*arguments: Any, **named: Any) -> Any:
            messages = self.of_command = list[Message]()
            try:
                result = command(*arguments, **named)
            finally:
                self.of_command = None
            self.messages.extend(messages)
            return result

        return call
