"""How other threads tell that a Trio event loop is held: it does not answer a ping.

A state machine that runs on the loop can hold it for ever.  Then no timeout of Trio expires, so the threads that wait
for the loop must give up by themselves.

House rule: nothing here takes a lock, because the handler of a signal may close a node between any two steps.
"""

import math
from collections.abc import Callable

import attrs
import trio

from trio_raft._runtime.environment import TrioClock

LONGEST_STEP = 0.3
"""Seconds that count between two looks.  So a stopped process or a garbage collection adds hardly anything."""

LOOK_SECONDS = 0.25
"""Between two looks, at most."""

GRACE_SECONDS = 0.5
"""A caller whose time is up gives up on a loop that has been held for so long.  It takes at least two looks."""


class Lapse:
    """The time for which some thread has seen that something lasts."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._looked_at = TrioClock.stopwatch()

    def look(self) -> float:
        """It still lasts.  Returns the seconds so far."""
        now = TrioClock.stopwatch()
        step = now - self._looked_at
        self._looked_at = now
        self._seconds += min(step, LONGEST_STEP)
        return self._seconds


@attrs.define
class _Ping:
    lapse: Lapse = attrs.field(factory=Lapse)
    is_answered: bool = False

    def answer(self) -> None:
        self.is_answered = True


@attrs.frozen
class Patience:
    """Seconds for which the loop may be held before a thread stops waiting.  Without a node, there is no limit."""

    after_timeout: float = math.inf
    """For a call that has timed out or was cancelled."""
    for_close: float = math.inf
    """Also for the end of a session, and of a block that has failed."""


class Pulse:
    """Of one Trio run.  Any thread may use it."""

    def __init__(self, token: trio.lowlevel.TrioToken) -> None:
        self._token = token
        self._ping = _Ping(is_answered=True)
        self.patience = Patience()
        self.holder: int | None = None
        """The thread that holds the loop from outside, for a read."""
        self.why_held: Callable[[], str] = str
        """Names the call that holds the loop."""
        self.note_abandoned: Callable[[], object] = bool
        """Called by the thread whose close has given up."""

    @property
    def has_limits(self) -> bool:
        return self.patience.after_timeout < math.inf

    def is_held_for(self, seconds: float) -> bool:
        return seconds < math.inf and self.held_seconds() >= seconds

    def held_seconds(self) -> float:
        """For how long the loop has not answered.  That time grows only while some thread keeps asking."""
        if not self._ping.is_answered:
            return self._ping.lapse.look()
        ping = _Ping()
        if self.soon(ping.answer):  # First, or Ctrl-C could leave a ping that was never sent.
            self._ping = ping
        return 0.0

    def soon(self, function: Callable[[], object]) -> bool:
        """Let the loop call a function.  False if it has ended."""
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            return False
        return True


_pulse = trio.lowlevel.RunVar[Pulse | None]("pulse", None)


def current_pulse() -> Pulse:
    """Call this in a Trio task."""
    pulse = _pulse.get() or Pulse(trio.lowlevel.current_trio_token())
    _pulse.set(pulse)
    return pulse
