"""This module holds the commands that a leader has accepted, and must run before it can append them.

``_server/evaluation/`` runs them in batches.  To Raft they are the end of the log: every limit counts them.

House rule: nothing is appended while a batch runs, because the batch has chosen its indexes.  Its commands would have
to run again (L3).  ``batch_waits.py`` has the waits for that.
"""

from collections import deque
from collections.abc import Callable

import attrs
import trio

from trio_raft._calls.tickets import AcceptedTicket


@attrs.define(eq=False)
class Evaluation:
    """What Raft's tasks know of the task that runs a leader's commands.  All idle if the machine has no such task."""

    accepted: deque[AcceptedTicket] = attrs.field(factory=deque[AcceptedTicket])
    """The commands that wait for a batch, or are in the running one."""
    is_running: bool = False
    """Is the machine's thread running a batch?"""
    seconds: float = 0.0
    """How long the unapplied batch has run."""
    when_idle: Callable[[], None] | None = None
    """Called once, in the step that ends the next batch or finds that no expiry is due.  It may append."""
    lot: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    """Where that task waits."""

    @property
    def is_busy(self) -> bool:
        """Is there anything that a batch has yet to append?"""
        return self.is_running or bool(self.accepted)

    def wake(self) -> None:
        if self.lot:
            self.lot.unpark_all()
