"""Each call ends within its bound, also in an outage that is longer than every timeout (X6).

The swarms of the core and of the store both use this.  ``docs/node-guarantees.md`` states the bounds.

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
"""A member's clock may be so much slower than that of the run."""


@attrs.define
class TimedCall:
    """Times are on Trio's clock."""

    name: str
    writes: bool
    began: float
    ended: float = math.inf
    outcome: str = "nothing"
    """``DONE``, or the name of its error."""
    has_ended: trio.Event = attrs.field(factory=trio.Event)

    def __str__(self) -> str:
        end = f"ended at {self.ended:.2f} s with {self.outcome}" if self.ended < math.inf else "did not end"
        return f"{self.name} began at {self.began:.2f} s and {end}"


class CallBounds:
    """Notes calls, and judges them after one outage."""

    def __init__(self, timeouts: Timeouts) -> None:
        self.calls: list[TimedCall] = []
        self.may_be_refused = False
        """Are calls made on a member that lost its disk?  The outage may begin before it is readmitted."""
        self._notice = 2 * (timeouts.heartbeat_timeout + timeouts.election_timeout)
        """After so many seconds of an outage, no member leads or keeps a waiting query, and no client trusts a link."""
        self._no_leader = DRIFT * (timeouts.replication_stall_timeout + 2 * timeouts.election_timeout)
        self._outcome = DRIFT * timeouts.outcome_timeout + timeouts.heartbeat_interval
        self._began = self._ended = math.inf

    async def timed(self, name: str, call: Callable[[], Awaitable[object]], *, writes: bool) -> str:
        """Make the call, and return its outcome."""
        self.calls.append(noted := TimedCall(name, writes, trio.current_time()))
        try:
            await call()
        except (NoLeader, OutcomeUnknown, SessionExpired) as error:
            noted.outcome = type(error).__name__
        except IncarnationRefused:
            if not self.may_be_refused:
                raise
            noted.outcome = "NoLeader"  # It makes the same promise: nothing was written.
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
        """Call this when the callers have lost all leaders.  Returns when every bound has passed."""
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
        """The calls that have not kept their bounds."""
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
