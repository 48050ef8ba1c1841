"""This module watches urgent forwarded commands, whose callers must not wait for this server's disk or backlog (X15).

``late_outcomes.py`` asks the leader for the outcomes of those that are *late*.
"""

from collections import deque
from typing import Any, NamedTuple

import trio

from trio_raft._calls.tickets import Ticket
from trio_raft._runtime.ctrl_c import protected_from_ctrl_c
from trio_raft._runtime.environment import Clock
from trio_raft._server.requests.leader_link import ForwardedTicket
from trio_raft._settings.config import Timeouts
from trio_raft._types.entry import LogIndex, sequence_of

LATE = 0.25
"""In heartbeat timeouts.  A healthy follower has applied a command long before, so it asks for nothing."""


class Watched(NamedTuple):
    """This is one watched command, with the time from which it is late."""

    ticket: ForwardedTicket
    data: bytes
    """The data of its entry."""
    late_at: float

    @property
    def is_awaited(self) -> bool:
        return not self.ticket.settled and not self.ticket.is_abandoned


@protected_from_ctrl_c
class LateCommands:
    """Queues the urgent commands that this server has forwarded, and hands out each one that becomes late."""

    def __init__(self, clock: Clock, timeouts: Timeouts) -> None:
        self._clock = clock
        self._patience = LATE * timeouts.heartbeat_timeout
        self._watched = deque[Watched]()
        """Oldest first."""
        self._lot = trio.lowlevel.ParkingLot()
        self.newest_fetched = LogIndex(0)
        """The newest of the entries whose outcomes have come from the leader."""

    def watch(self, ticket: Ticket[Any] | None, data: bytes) -> None:
        """For a command of a session.  What opens a session is left out: a client's guard looks it up here."""
        if isinstance(ticket, ForwardedTicket) and sequence_of(data):
            ticket.is_watched = True
            self._watched.append(Watched(ticket, data, self._clock.now() + self._patience))
            self._lot.unpark_all()

    async def next_late(self) -> Watched:
        """Wait until a command is late, and watch it no longer.  For one task."""
        while True:
            while self._watched and not self._watched[0].is_awaited:
                self._watched.popleft()
            if not self._watched:
                await self._lot.park()
            elif self._clock.now() < self._watched[0].late_at:
                await self._clock.sleep_until(self._watched[0].late_at)
            else:
                return self._watched.popleft()
