"""The commands and queries that carry those of the program's own machine."""

from typing import Any, Generic

import attrs

from trio_raft._guest import GuestT


@attrs.frozen
class OwnMachineCommand(Generic[GuestT]):
    """The result has one item: the machine's result, as a session would store it."""

    command: GuestT
    holding: str


@attrs.frozen
class OwnMachineQuery(Generic[GuestT]):
    """Likewise."""

    question: GuestT


@attrs.frozen
class LocalQuery:
    """On a member.  As with ``Node.query``, neither it nor its answer is encoded."""

    question: Any
