"""A second process of a member, which begins to open its node while the first may still have the data directory.

It makes a few blocking calls, and then does not get the CPU until its predecessor has ended.  From then on it is the
member's running process.  A correct node does not get so far: its first call finds the directory locked.
"""

# pyright: reportPrivateUsage=false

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
from trio_raft.testing import Cluster
from trio_raft.testing._checks.equality import close_connections
from trio_raft.testing._world.determinism import divide
from trio_raft.testing._world.environment import SimulatedClock
from trio_raft.testing._world.member import Life, LifeObserver, MachineT, SimulatedMember, begin_life, serve_life
from trio_raft.testing._world.watched_transport import WatchedTransport

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MAX_CALLS = 3
"""The most blocking calls that a member's second process makes before it is suspended until the first has ended.

Every start of a node makes at least that many before it has a server.
"""


async def start_successor(
    cluster: Cluster[MachineT],
    member: SimulatedMember[MachineT],
    calls: int,
    end_predecessor: Callable[[], Awaitable[None]],
) -> bool:
    """Start a second process of ``member`` while the first may still run, and return whether it took over.

    The new process makes ``calls`` blocking calls, and then awaits ``end_predecessor()``.  Returns False if its
    start failed before that, normally because the data directory is locked.
    """
    checker = cluster._checker_of(member)
    try:
        machine = member.storage.open(cluster._deployed.get(member.id, cluster.make_machine))
    except Exception:  # A state machine may try to lock its storage as soon as it is made.
        return False
    successor = Successor(member, Life(member.lives, machine), checker, calls, end_predecessor)
    transport = WatchedTransport(cluster.network.transport(member.id), member.id, checker.watch_send)
    await cluster._nursery.start(successor.run, cluster._config_of(member), transport, name=f"{member.id}, successor")
    if successor.has_taken_over:
        cluster._close_files(member)
        cluster._note_machine(member, machine)
        for program in cluster._programs:
            cluster._nursery.start_soon(cluster._run_beside, member, program)
    elif member.storage.directory is not None:
        close_connections(machine)
    return successor.has_taken_over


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
