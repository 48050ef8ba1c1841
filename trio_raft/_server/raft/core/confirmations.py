"""This module holds the state with which a leader confirms reads.  ``raft/reads/confirming.py`` acts on it."""

import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

import attrs
import trio

from trio_raft._types.messages import ServerId

READ_GAP = 0.001
"""Seconds after which another request to confirm reads may be sent although the previous one is unanswered.

Where replies come sooner, one request is in flight at a time, and many reads share it.
"""

MAX_ROUNDS = 32
"""The most ``Confirm`` requests, which confirm the leadership for reads, in flight to one follower."""


class Confirmer(Protocol):
    """A confirmer is the heartbeat connection to a voter, over which reads can send a ``Confirm``."""

    asked: deque[int]
    """The round of each ``Confirm`` in flight, oldest first."""

    def ask(self, round_number: int) -> bool:
        """Send a ``Confirm``.  False if that cannot be done without waiting.  Never raises."""
        ...


class WaitingRead(NamedTuple):
    """A read that waits for a heartbeat round to confirm the leadership.  It has a callback, so it needs no task."""

    round: int
    go_on: Callable[[], object]
    """Called once, when the round is confirmed or the leadership has ended.  It must not raise."""


@attrs.define(eq=False)
class Confirmations:
    """Tracks which heartbeat rounds (``_rules/reads.py``) are wanted, sent and confirmed, and who waits for them.

    The numbers of the rounds only rise.
    """

    wanted: int = 0
    """The number of the newest heartbeat round for which a read waits."""
    asked: int = 0
    """The number of the newest heartbeat round that was sent to confirm reads."""
    asked_at: float = -math.inf
    """When the newest heartbeat round for reads was sent, in seconds."""
    confirmed: int = 0
    for_all: int = 0
    """The newest heartbeat round that is sent at once to every follower, and not only to a majority."""
    is_gathering: bool = False
    """Is a task about to send a heartbeat round, in the event loop's next turn?  Until then, new reads share it."""
    confirmers: dict[ServerId, Confirmer] = attrs.field(factory=dict[ServerId, Confirmer])
    chosen: list[Confirmer] | None = None
    """The connections that were last asked to confirm reads.  None after ``offer`` has changed the candidates."""
    waiting: deque[WaitingRead] = attrs.field(factory=deque[WaitingRead])
    lots: dict[int, trio.lowlevel.ParkingLot] = attrs.field(factory=dict[int, trio.lowlevel.ParkingLot])
    """The tasks that wait for each heartbeat round, kept apart so that a reply wakes none of a later round."""
    watch_lot: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    """Where the task that watches for a silent follower waits while there are no reads."""

    def offer(self, follower: ServerId, confirmer: Confirmer | None) -> None:
        """Set the connection over which ``follower`` is asked to confirm reads, or remove it with None."""
        self.chosen = None
        if confirmer is None:
            self.confirmers.pop(follower, None)
        else:
            self.confirmers[follower] = confirmer

    def may_ask(self, confirmer: Confirmer) -> bool:
        """May ``confirmer`` send another ``Confirm``?  Not with too many in flight, or if it lags behind the quorum."""
        asked = confirmer.asked
        return not asked or (asked[0] > self.confirmed and len(asked) < MAX_ROUNDS)

    def lot_of(self, number: int) -> trio.lowlevel.ParkingLot:
        """Return the ``ParkingLot`` where tasks wait until a heartbeat round is confirmed, or the leadership ends."""
        if number not in self.lots:
            self.lots[number] = trio.lowlevel.ParkingLot()
        return self.lots[number]

    def wake(self, last: float) -> None:
        """Wake the reads that wait for any heartbeat round up to ``last``."""
        for number in [each for each in self.lots if each <= last]:
            self.lots.pop(number).unpark_all()
        while self.waiting and self.waiting[0].round <= last:
            self.waiting.popleft().go_on()

    def end(self) -> None:
        """Wake all reads, because the leadership has ended."""
        self.wake(math.inf)
