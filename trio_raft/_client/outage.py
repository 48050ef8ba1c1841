"""Whether a client knows that the cluster cannot serve it, for calls that would rather fail than wait."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from trio_raft._errors import NoLeader, OutcomeUnknown, is_in_doubt
from trio_raft._runtime.environment import Clock


class Outage:
    """Detects an outage, which is *known* once no member has served the client for ``seconds`` after a failure.

    The delay keeps a broken connection or a handover from failing calls.  ``why`` returns "" while a member serves.
    """

    def __init__(self, clock: Clock, seconds: float, why: Callable[[], str]) -> None:
        self._clock, self._seconds, self._why = clock, seconds, why
        self._known_at = math.inf
        self._scopes: dict[trio.CancelScope, None] = {}

    def look(self) -> None:
        """Start or clear the outage timer.  Call this after each failure, and whenever a member may serve again."""
        known_at = min(self._known_at, self._clock.now() + self._seconds) if self._why() else math.inf
        if known_at != self._known_at:
            self._known_at = known_at
            for scope in self._scopes:
                self._clock.set_deadline(scope, known_at)

    @contextmanager
    def failing_fast(self, *, may_write: bool = True) -> Iterator[None]:
        """End the block as soon as an outage is known.

        Raises OutcomeUnknown if a write may have been sent, and otherwise NoLeader.
        """
        began, may_be_applied = self._clock.now(), may_write
        with self._clock.move_on_at(self._known_at) as scope:
            self._scopes[scope] = None
            try:
                yield
            except trio.Cancelled as cancelled:
                may_be_applied &= is_in_doubt(cancelled)
                raise
            finally:
                del self._scopes[scope]
        if scope.cancelled_caught:
            why = self._why() or "it has only just returned"
            if may_be_applied:
                raise OutcomeUnknown(f"an outage began ({why})")
            raise NoLeader(self._clock.now() - began, why)
