"""Checks that each call ends within its time bound, even in an outage that is longer than every timeout (X6).

The random simulations of the core and of the store both use this.  ``docs/clients.md`` states the bounds.

House rule: no call here has a time limit of its caller, because a caller that gives up hides a call that hangs.
"""

import math
from collections.abc import Awaitable, Callable, Iterator

import attrs
import trio

from trio_raft._errors import IncarnationRefused, NoLeader, NotLeader, OutcomeUnknown, Removed, SessionExpired
from trio_raft._settings.config import Timeouts

DONE = "a result"

DRIFT = 1.03
"""The factor by which time bounds are stretched, because a member's clock may be slower than the simulation's."""


@attrs.define
class TimedCall:
    """The record of one call: when it began and ended, on Trio's clock, and with what outcome."""

    name: str
    writes: bool
    began: float
    ended: float = math.inf
    outcome: str = "nothing"
    """How the call ended: ``DONE`` for a result, or the name of its error."""
    has_ended: trio.Event = attrs.field(factory=trio.Event)

    def __str__(self) -> str:
        end = f"ended at {self.ended:.2f} s with {self.outcome}" if self.ended < math.inf else "did not end"
        return f"{self.name} began at {self.began:.2f} s and {end}"


class CallBounds:
    """Records calls made around one outage, and checks afterwards that each ended within its time bound."""

    def __init__(self, timeouts: Timeouts) -> None:
        self.calls: list[TimedCall] = []
        self.may_be_refused = False
        """Whether calls may raise IncarnationRefused, as their member lost its disk and may not be readmitted yet."""
        self._notice = 2 * (timeouts.heartbeat_timeout + timeouts.election_timeout)
        """The seconds within which all members and clients have noticed an outage.

        After that, no member leads or keeps a waiting query, and no client trusts a connection.
        """
        self._no_leader = DRIFT * (timeouts.replication_stall_timeout + 2 * timeouts.election_timeout)
        self._outcome = DRIFT * timeouts.outcome_timeout + timeouts.heartbeat_interval
        self._began = self._ended = math.inf

    async def timed(self, name: str, call: Callable[[], Awaitable[object]], *, writes: bool) -> str:
        """Await ``call()``, record its times, and return ``DONE`` or the name of the error that it raised."""
        self.calls.append(noted := TimedCall(name, writes, trio.current_time()))
        try:
            await call()
        except (NoLeader, OutcomeUnknown, SessionExpired) as error:
            noted.outcome = type(error).__name__
        except IncarnationRefused:
            if not self.may_be_refused:
                raise
            noted.outcome = "NoLeader"  # Both errors promise that nothing was written.
        except trio.ClosedResourceError as error:
            if not isinstance(error.__cause__, Removed):
                raise
            noted.outcome = "Removed"  # A waiting query may outlast the membership of its node.
        except NotLeader:
            if writes:
                raise
            noted.outcome = "NotLeader"  # As ``Node.read`` says, on a member that has applied nothing for long.
        else:
            noted.outcome = DONE
        noted.ended = trio.current_time()
        noted.has_ended.set()
        return noted.outcome

    async def outage(self) -> None:
        """Sleep through an outage until every time bound has passed.  Call it once no caller can reach a leader."""
        self._began = trio.current_time()
        await trio.sleep(self._notice + max(self._outcome, self._no_leader + self._notice))
        self._ended = trio.current_time()

    async def wait_for_writes(self) -> None:
        """Wait until each write has ended, or is overdue."""
        for call in self.calls:
            if call.writes:
                with trio.move_on_at(self._due(call)):
                    await call.has_ended.wait()

    def problems(self) -> Iterator[str]:
        """Yield a message for each call that ended too late, or with an outcome that is impossible without a leader."""
        outage = f"No leader could be reached from {self._began:.2f} s to {self._ended:.2f} s"
        for call in self.calls:
            if call.ended > (due := self._due(call)):
                yield f"{call}, but was due at {due:.2f} s. {outage}"
            elif call.began >= self._began + self._notice and call.ended < self._ended and call.outcome != "NoLeader":
                yield f"{call}, but no leader can have had it. {outage}"

    def _due(self, call: TimedCall) -> float:
        noticed = self._began + self._notice
        refused = max(call.began, noticed) + self._no_leader
        if refused < self._ended and (call.began >= noticed or not call.writes):
            return refused
        return call.began + max(self._outcome, self._no_leader) if call.writes else math.inf
