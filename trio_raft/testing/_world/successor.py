"""A second process of a member, which begins to open its node while the first may still have the data directory.

It makes a few blocking calls, and then does not get the CPU until its predecessor has ended.  From then on it is the
member's running process.  A correct node does not get so far: its first call finds the directory locked.
"""

import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Generic, TypeVar, TypeVarTuple

import attrs
import trio

from trio_raft._errors import DirectoryInUse
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._settings.config import Config
from trio_raft.abc import Transport
from trio_raft.testing._world.determinism import divide
from trio_raft.testing._world.environment import SimulatedClock
from trio_raft.testing._world.member import Life, LifeObserver, MachineT, SimulatedMember, begin_life, serve_life

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MAX_CALLS = 3
"""The most blocking calls that a member's second process makes before it is suspended until the first has ended.

Every start of a node makes at least that many before it has a server.
"""


@attrs.define(eq=False, slots=False)
class Successor(Generic[MachineT]):
    """An attempt to start a second process of a member, while the first may still hold the data directory."""

    _member: SimulatedMember[MachineT]
    _life: Life[MachineT]
    _observer: LifeObserver[MachineT]
    _calls: float
    """How many more blocking calls this process may make before it is suspended until its predecessor has ended."""
    _end_predecessor: Callable[[], Awaitable[None]]
    has_taken_over: bool = attrs.field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self._clock = SimulatedClock(rate=self._member.rate)

    async def run(self, config: Config, transport: Transport, *, task_status: trio.TaskStatus[None]) -> None:
        """Run this process's node until it stops.  Before it has replaced the old one, DirectoryInUse is no failure."""
        member, life, observer = self._member, self._life, self._observer
        environment = Environment(
            clock=self._clock,
            random=divide(member.settings.seed, "successor", member.id, member.lives),
            run_blocking=self._run_blocking,
            observe=partial(observer.life_recovered, member, life),
            start_inline=member.start_inline,
        )
        try:
            await serve_life(member, life, config, transport, environment, observer, task_status)
        except Exception as error:
            if not isinstance(error, DirectoryInUse):
                observer.life_failed(member, error)
            task_status.started()

    async def _run_blocking(self, worker: Worker, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        if self.has_taken_over:
            return await self._member.workers(worker, function, *args)
        await trio.lowlevel.checkpoint()
        try:
            result = function(*args)
        except Exception:
            self._calls = math.inf  # The start has failed, and further calls only clean up.
            raise
        self._calls -= 1
        if not self._calls:
            await self._end_predecessor()
            begin_life(self._member, self._life, self._observer, self._clock)
            self.has_taken_over = True
        return result
