"""Jobs that run only on the leader (``Node.run_while_leading``), and what the library promises about them.

House rule: a job does nothing but check, so each promise is checked in the step in which it matters.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft._errors import IncarnationRefused, LeadershipLost
from trio_raft._runtime.environment import Clock
from trio_raft._server.leader_jobs import LeadershipScope
from trio_raft.testing._world.determinism import Random
from trio_raft.testing._world.member import Life, SimulatedMember

PAUSE_SECONDS = 0.05
"""Average pause between two steps of a job."""

Fail = Callable[[str, str], object]
"""Reports a violation: (check, problem)."""


@attrs.define
class JobLog:
    """What all jobs of a run have done."""

    fail: Fail
    clocks_are_steady: bool
    """Whether the run has no clock jumps.

    After a jump, a voter may forget its leader too early, so that two servers lead (Q2).
    """
    newest: tuple[int, int] = (0, 0)
    """The highest fencing token that any job has received so far."""
    holder: str = ""
    """The member whose job received the highest fencing token."""
    running: dict[str, Callable[[], None]] = attrs.field(factory=dict[str, Callable[[], None]])
    """Maps each member with a running job to a function that makes that job check its leadership once."""


@attrs.define(eq=False, repr=False)
class JobRunner:
    """A simulated application in one member's process, which runs a job whenever that member leads."""

    _home: SimulatedMember[Any]
    _log: JobLog
    clock: Clock
    random: Random
    count: Callable[[str], None]

    async def run(self) -> None:
        """Run jobs until cancelled."""
        while True:
            life = self._home.life
            if life is not None and life.node is not None and await self._home.wait_resumed(life):
                with suppress(trio.ClosedResourceError, IncarnationRefused):
                    await life.node.run_while_leading(partial(self._work, life))
            await self.clock.sleep(self.random.expovariate(1 / PAUSE_SECONDS))

    async def _work(self, life: Life[Any], leadership: LeadershipScope) -> None:
        log, name = self._log, self._home.id
        self.count("jobs")
        if leadership.token <= log.newest:
            log.fail(
                "The tokens of jobs always increase (Q5, O2)",
                f"a job of {name} begins with token {leadership.token} after one of {log.holder} with {log.newest}",
            )
        if name in log.running:
            log.fail("A job begins after the cleanup of the last one (Q5)", f"the last job of {name} still runs")
        log.newest, log.holder = leadership.token, name
        # Two leaderships may overlap for less than the pause between two steps.
        for step in log.running.values():
            with suppress(LeadershipLost):
                step()
        log.running[name] = partial(self._step, life, leadership)
        try:
            while await self._home.wait_resumed(life):
                self._step(life, leadership)
                await self.clock.sleep(self.random.expovariate(1 / PAUSE_SECONDS))
        finally:
            with trio.CancelScope(shield=True):
                await self.clock.sleep(self.random.choice((0, PAUSE_SECONDS)))
            log.running.pop(name, None)

    def _step(self, life: Life[Any], leadership: LeadershipScope) -> None:
        log, name = self._log, self._home.id
        leadership.check()
        if log.newest > leadership.token and log.clocks_are_steady and not life.is_ending:
            log.fail(
                "No job acts after the next leader's has begun (Q2, Q5)",
                f"check() passes for {name} with token {leadership.token}, but {log.holder} has {log.newest}",
            )
