"""This module tracks the calls of the state machine that run in a thread, to notice one that hangs.

Nothing can end such a call, and all others wait behind it.  So this server can only say which one it is.
On a real node, ``machine/watchdog.py`` does that.  In a simulation, the clock alone tells.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

import attrs

from trio_raft._runtime.environment import Clock, sleep_until_due
from trio_raft._runtime.event_hub import EventHub
from trio_raft._settings.config import Timeouts
from trio_raft.events import MachineResumed, MachineStalled

READ = "a query or a read function"
TRIAL = "the trial of the migration"
"""``READ`` and ``TRIAL`` are the names by which stall reports refer to a read and to a migration's trial run."""


@attrs.frozen(eq=False)
class MachineCall:
    """This is one call of the machine for which the server waits."""

    name: str
    began: float


class MachineCalls:
    """This holds the calls that have not ended, so that a slow one can be reported."""

    def __init__(self, clock: Clock, timeouts: Timeouts) -> None:
        self._clock = clock
        self._timeouts = timeouts
        self._awaited: list[MachineCall] = []
        """The calls of the state machine that the server is waiting for, oldest first."""
        self.running_read: MachineCall | None = None
        """The read that the machine's thread is running.  The thread sets this, as a read may outlast its caller."""
        self.stall_of_watchdog: Callable[[], MachineStalled | None] | None = None
        self.trace_run: Callable[[bytes | None], AbstractContextManager[object]] = nullcontext
        """Surrounds a leader's run of an encoded command, or with None that of ``expire``.  The watchdog may set it."""

    @contextmanager
    def waiting_for(self, name: str) -> Iterator[MachineCall]:
        """Register a pending call of the machine's method ``name`` for the duration of the block."""
        call = MachineCall(name, self._clock.now())
        self._awaited.append(call)
        try:
            yield call
        finally:
            self._awaited.remove(call)

    def stall(self) -> MachineStalled | None:
        """The call that has taken ``replication_stall_timeout``, if there is one."""
        if self.stall_of_watchdog is not None:
            return self.stall_of_watchdog()
        call, now = self.oldest(), self._clock.now()
        if call is None or now < call.began + self._timeouts.replication_stall_timeout:
            return None
        return MachineStalled(call.name, now - call.began)

    async def watch(self, events: EventHub) -> None:
        """Publish each stall and its end, until cancelled.  Returns at once if a watchdog does that."""
        clock, interval = self._clock, self._timeouts.heartbeat_interval
        while self.stall_of_watchdog is None:
            await sleep_until_due(clock, self._stall_due, interval=interval)
            call, stall = self.oldest(), self.stall()
            if call is not None and stall is not None:
                events.publish(stall)
                while self.oldest() is call:
                    await clock.sleep(interval)
                events.publish(MachineResumed(call.name, clock.now() - call.began))

    def oldest(self) -> MachineCall | None:
        """The running read, or else the oldest pending call of the state machine, if any.  Thread-safe."""
        return self.running_read or next(iter(self._awaited), None)

    def _stall_due(self) -> float:
        call = self.oldest()
        began = self._clock.now() if call is None else call.began
        return began + self._timeouts.replication_stall_timeout
