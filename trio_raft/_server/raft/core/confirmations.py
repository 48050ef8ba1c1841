"""What a leader keeps for confirming reads.  ``raft/reads/confirming.py`` uses it."""

import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

import attrs
import trio

from trio_raft._types.messages import ServerId

READ_GAP = 0.001
"""Seconds.  A round or a request for reads need not wait for the answer to one that left so long ago.  Where answers
come sooner, one is in flight at a time, and many reads share it."""

MOST_ROUNDS = 32
"""In flight to one follower."""


class Confirmer(Protocol):
    """The connection for heartbeats to a voter that answers ``Confirm``."""

    asked: deque[int]
    """The round of each that is in flight, oldest first."""

    def ask(self, round_number: int) -> bool:
        """Send a ``Confirm``.  False if that cannot be done without waiting.  Never raises."""
        ...


class WaitingRead(NamedTuple):
    """One that has no task."""

    round: int
    go_on: Callable[[], object]
    """Called once, when the round is confirmed or the leadership has ended.  It must not raise."""


@attrs.define(eq=False)
class Confirmations:
    """The numbers are rounds (``_rules/reads.py``), and only rise."""

    wanted: int = 0
    """The newest for which a read waits."""
    asked: int = 0
    """The newest that was sent for reads."""
    asked_at: float = -math.inf
    """When that was, in seconds."""
    confirmed: int = 0
    for_all: int = 0
    """The newest that every follower gets at once, in a heartbeat."""
    is_gathering: bool = False
    """Will a task send the wanted round in the next turn?  Until then, other tasks only join it."""
    confirmers: dict[ServerId, Confirmer] = attrs.field(factory=dict[ServerId, Confirmer])
    chosen: list[Confirmer] | None = None
    """Those that were asked last.  None after news, which may change the choice."""
    waiting: deque[WaitingRead] = attrs.field(factory=deque[WaitingRead])
    lots: dict[int, trio.lowlevel.ParkingLot] = attrs.field(factory=dict[int, trio.lowlevel.ParkingLot])
    """Where tasks wait for a round.  Each has its own, so that an answer wakes none that must wait for the next."""
    watch_lot: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    """Where the task that watches for a silent follower waits while there are no reads."""

    def offer(self, follower: ServerId, confirmer: Confirmer | None) -> None:
        """This follower may be asked; with None, it may not."""
        self.chosen = None
        if confirmer is None:
            self.confirmers.pop(follower, None)
        else:
            self.confirmers[follower] = confirmer

    def may_ask(self, confirmer: Confirmer) -> bool:
        """Not if it has too many rounds in flight, or owes the answer to one that others have confirmed."""
        asked = confirmer.asked
        return not asked or (asked[0] > self.confirmed and len(asked) < MOST_ROUNDS)

    def lot_of(self, number: int) -> trio.lowlevel.ParkingLot:
        """Its tasks are woken when this round is confirmed, or the leadership has ended."""
        if number not in self.lots:
            self.lots[number] = trio.lowlevel.ParkingLot()
        return self.lots[number]

    def wake(self, last: float) -> None:
        """Let the reads of all rounds up to this one go on."""
        for number in [each for each in self.lots if each <= last]:
            self.lots.pop(number).unpark_all()
        while self.waiting and self.waiting[0].round <= last:
            self.waiting.popleft().go_on()

    def end(self) -> None:
        """The leadership has ended."""
        self.wake(math.inf)
