"""Lets a unit test see the messages that a ``Replicated`` instance has published."""

from typing import cast

from trio_raft._calls.published import Message
from trio_raft._classes.machine import Replicated
from trio_raft._runtime.topics import is_run_by_node


def published(machine: Replicated) -> list[Message]:
    """The messages that an instance without a node has published, oldest first; at most the last 10,000.

    They are copies, as a subscriber would get them.  A command that has raised has published nothing.  Nor has the part
    of a command that was rolled back to a savepoint.

    Raises TypeError for anything but such an instance.  To see a node's messages, subscribe.
    """
    if not isinstance(cast("object", machine), Replicated) or is_run_by_node(machine):
        raise TypeError("pass an instance of a trio_raft.Replicated that no node has. On a node, use subscribe")
    return list(machine._raft_recording().messages)  # noqa: SLF001
