"""How other threads tell that a Trio event loop is blocked (*held*): it does not answer a ping.

A state machine that runs on the loop can hold it for ever.  Then no timeout of Trio expires, so the threads that wait
for the loop must give up by themselves.

House rule: nothing here takes a lock, because the handler of a signal may close a node between any two steps.
"""

import math
from collections.abc import Callable

import attrs
import trio

from trio_raft._runtime.environment import TrioClock

MAX_STEP_SECONDS = 0.3
"""The most seconds that are counted between two checks of a blocked event loop or a long call.

So a suspension of the process or a garbage collection adds hardly anything.
"""

POLL_SECONDS = 0.25
"""The longest interval between two checks of whether the event loop is blocked."""

GRACE_SECONDS = 0.5
"""How long the event loop must be blocked before a timed-out caller stops waiting.  That takes at least two polls."""


class ConditionTimer:
    """Measures by polling how long a condition lasts, while hardly counting any suspension of the process."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._looked_at = TrioClock.stopwatch()

    def look(self) -> float:
        """Record that the condition still holds, and return the seconds counted so far."""
        now = TrioClock.stopwatch()
        step = now - self._looked_at
        self._looked_at = now
        self._seconds += min(step, MAX_STEP_SECONDS)
        return self._seconds


@attrs.define
class _Ping:
    timer: ConditionTimer = attrs.field(factory=ConditionTimer)
    is_answered: bool = False

    def answer(self) -> None:
        self.is_answered = True


@attrs.frozen
class BlockedLoopTimeouts:
    """Seconds for which the event loop may be blocked before a thread stops waiting.  Unlimited without a node."""

    after_timeout: float = math.inf
    """Once the event loop has been blocked for this many seconds, a timed-out or cancelled call stops waiting."""
    for_close: float = math.inf
    """Once the event loop has been blocked for this many seconds, a thread stops waiting for the node to close.

    The limit also holds for the end of a session, and of a ``with`` block that has failed.
    """


class LoopPinger:
    """Pings the event loop of one Trio run, so that other threads can tell whether it is blocked.  Thread-safe."""

    def __init__(self, token: trio.lowlevel.TrioToken) -> None:
        self._token = token
        self._ping = _Ping(is_answered=True)
        self.timeouts = BlockedLoopTimeouts()
        self.holder: int | None = None
        """The id of another thread that is keeping the event loop paused in order to read the state, if any."""
        self.why_held: Callable[[], str] = str
        """A function that describes the call which is blocking the event loop."""
        self.note_abandoned: Callable[[], object] = bool
        """A callback for when a thread stops waiting for the node to close, because the event loop is blocked."""

    @property
    def has_limits(self) -> bool:
        return self.timeouts.after_timeout < math.inf

    def is_held_for(self, seconds: float) -> bool:
        return seconds < math.inf and self.held_seconds() >= seconds

    def held_seconds(self) -> float:
        """For how long the loop has not answered.  That time grows only while some thread keeps asking."""
        if not self._ping.is_answered:
            return self._ping.timer.look()
        ping = _Ping()
        if self.soon(ping.answer):  # First, or Ctrl-C could leave a ping that was never sent.
            self._ping = ping
        return 0.0

    def soon(self, function: Callable[[], object]) -> bool:
        """Schedule ``function`` on the event loop, from any thread.  Returns False if the loop has ended."""
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            return False
        return True


_pinger = trio.lowlevel.RunVar[LoopPinger | None]("pinger", None)


def current_pinger() -> LoopPinger:
    """The ``LoopPinger`` that monitors the current Trio run, created on first use.  Call this in a Trio task."""
    pinger = _pinger.get() or LoopPinger(trio.lowlevel.current_trio_token())
    _pinger.set(pinger)
    return pinger
