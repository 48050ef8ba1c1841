"""Envelopes for the commands and queries of the program's own state machine, which runs beside the store."""

from typing import Any, Generic

import attrs

from trio_raft._guest import GuestT


@attrs.frozen
class OwnMachineCommand(Generic[GuestT]):
    """Wraps a command for the program's own state machine.  The result is one item, encoded as a session stores it."""

    command: GuestT
    holding: str


@attrs.frozen
class OwnMachineQuery(Generic[GuestT]):
    """Wraps a query for the program's own state machine.  The answer has one item: that machine's encoded answer."""

    question: GuestT


@attrs.frozen
class LocalQuery:
    """Wraps a member's local query for the program's own state machine.  As in ``Node.query``, nothing is encoded."""

    question: Any
