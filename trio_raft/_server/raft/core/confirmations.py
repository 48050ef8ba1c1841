"""This module holds the state with which a leader confirms reads.  ``raft/reads/confirming.py`` acts on it."""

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
"""So many rounds may be in flight to one follower."""


class Confirmer(Protocol):
    """A confirmer is the heartbeat connection to a voter, over which reads can send a ``Confirm``."""

    asked: deque[int]
    """The round of each ``Confirm`` in flight, oldest first."""

    def ask(self, round_number: int) -> bool:
        """Send a ``Confirm``.  False if that cannot be done without waiting.  Never raises."""
        ...


class WaitingRead(NamedTuple):
    """This read waits for its round with a callback, so that it needs no task of its own."""

    round: int
    go_on: Callable[[], object]
    """Called once, when the round is confirmed or the leadership has ended.  It must not raise."""


@attrs.define(eq=False)
class Confirmations:
    """This class tracks which rounds (``_rules/reads.py``) are wanted, sent and confirmed, and who waits for them.

    The numbers of the rounds only rise.
    """

    wanted: int = 0
    """The newest round for which a read waits."""
    asked: int = 0
    """The newest round that was sent for reads."""
    asked_at: float = -math.inf
    """When that round was sent, in seconds."""
    confirmed: int = 0
    for_all: int = 0
    """The newest round that every follower gets at once, in a heartbeat."""
    is_gathering: bool = False
    """Will a task send the wanted round in the next turn?  Until then, other tasks only join it."""
    confirmers: dict[ServerId, Confirmer] = attrs.field(factory=dict[ServerId, Confirmer])
    chosen: list[Confirmer] | None = None
    """The confirmers that were asked last.  None after an ``offer``, which may change the choice."""
    waiting: deque[WaitingRead] = attrs.field(factory=deque[WaitingRead])
    lots: dict[int, trio.lowlevel.ParkingLot] = attrs.field(factory=dict[int, trio.lowlevel.ParkingLot])
    """Where tasks wait for a round.  Each has its own, so that an answer wakes none that must wait for the next."""
    watch_lot: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    """Where the task that watches for a silent follower waits while there are no reads."""

    def offer(self, follower: ServerId, confirmer: Confirmer | None) -> None:
        """Let reads ask this follower through ``confirmer``.  With None, they may no longer ask it."""
        self.chosen = None
        if confirmer is None:
            self.confirmers.pop(follower, None)
        else:
            self.confirmers[follower] = confirmer

    def may_ask(self, confirmer: Confirmer) -> bool:
        """May it get another round?  Not if it has too many in flight, or still owes one that others have confirmed."""
        asked = confirmer.asked
        return not asked or (asked[0] > self.confirmed and len(asked) < MOST_ROUNDS)

    def lot_of(self, number: int) -> trio.lowlevel.ParkingLot:
        """Return the lot whose tasks are woken when this round is confirmed, or the leadership has ended."""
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
        """Wake all reads, because the leadership has ended."""
        self.wake(math.inf)
