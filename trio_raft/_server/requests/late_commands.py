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
"""How long a follower waits, in heartbeat timeouts, before it asks the leader for an urgent command's outcome.

A healthy follower has applied the command long before.
"""


class WatchedCommand(NamedTuple):
    """An urgent forwarded command, with the time at which to ask the leader for its outcome."""

    ticket: ForwardedTicket
    data: bytes
    """The encoded command, as it is stored in its log entry."""
    late_at: float

    @property
    def is_awaited(self) -> bool:
        return not self.ticket.settled and not self.ticket.is_abandoned


@protected_from_ctrl_c
class LateCommands:
    """Queues the urgent commands that this server has forwarded, and hands out each one whose outcome is overdue."""

    def __init__(self, clock: Clock, timeouts: Timeouts) -> None:
        self._clock = clock
        self._patience = LATE * timeouts.heartbeat_timeout
        self._watched = deque[WatchedCommand]()
        """The urgent forwarded commands that are watched for an overdue outcome, oldest first."""
        self._lot = trio.lowlevel.ParkingLot()
        self.newest_fetched = LogIndex(0)
        """The highest log index of a command whose outcome was fetched from the leader."""

    def watch(self, ticket: Ticket[Any] | None, data: bytes) -> None:
        """Watch a forwarded session command, so that its outcome is fetched from the leader if it is overdue.

        A command that opens a session is left out, because ``RightsGuard`` looks the session up on this server.
        """
        if isinstance(ticket, ForwardedTicket) and sequence_of(data):
            ticket.is_watched = True
            self._watched.append(WatchedCommand(ticket, data, self._clock.now() + self._patience))
            self._lot.unpark_all()

    async def next_late(self) -> WatchedCommand:
        """Wait until a watched command's outcome is overdue; remove and return it.  Only one task may call this."""
        while True:
            while self._watched and not self._watched[0].is_awaited:
                self._watched.popleft()
            if not self._watched:
                await self._lot.park()
            elif self._clock.now() < self._watched[0].late_at:
                await self._clock.sleep_until(self._watched[0].late_at)
            else:
                return self._watched.popleft()
