"""One member of a simulated cluster: an id with a disk, on which a node is started again and again.

The time from one start of the node to its end is called a *life*.  Each life has its own state machine, clock and
random generators.  A life ends by a crash or a kill that the cluster ordered, or by an error.  The task that runs a
life reports an error to the ``LifeObserver`` and never raises it.

House rule: only the disk and the storage survive a life.
"""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

import attrs
import trio

from trio_raft._errors import StorageError
from trio_raft._node import Node, serve_node
from trio_raft._runtime.environment import Environment, Rest
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import Config
from trio_raft._storage.log_store import FileLogStore
from trio_raft._storage.snapshot_store import FileSnapshotStore
from trio_raft._types.entry import LogIndex, LogPosition
from trio_raft.abc import Recovered, StateMachine, StoreIdentity, Transport
from trio_raft.testing._world.determinism import divide
from trio_raft.testing._world.disk import PowerCut, SimDisk
from trio_raft.testing._world.environment import BlockingLoop, SimulatedClock, SimulatedWorkers
from trio_raft.testing._world.own_storage import Storage
from trio_raft.testing._world.settings import ClusterSettings

MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])

CLUSTER_ID = "simulation"

WIPED = "its disk was wiped"
"""The ``disk_damage`` of a member that lost its disk.  The cluster readmits it, as long as others have the data."""

DIRECTORY = Path("/data")
"""The data directory of each member, on its own disk."""


@attrs.define(eq=False)
class Life(Generic[MachineT]):
    """One life of a member: from a start of its node to the end."""

    number: int
    """Counted from 0."""
    machine: MachineT
    node: Node[MachineT] | None = None
    """None until the node has recovered its log and listens."""
    server: Server | None = None
    """None until the node has recovered its log."""
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    ended: trio.Event = attrs.field(factory=trio.Event)
    is_ending: bool = False
    """A crash or a kill is under way.  The disk and the links are frozen already."""
    times_ended: int = 0
    """How many crashes and kills have struck it.  They may overlap."""
    programs: list[trio.CancelScope] = attrs.field(factory=list[trio.CancelScope])
    """The test's programs that run beside the node."""

    def end(self) -> None:
        """Cancel everything that runs in the process."""
        self.scope.cancel()
        for program in self.programs:
            program.cancel()


@attrs.define(eq=False)
class SimulatedMember(Generic[MachineT]):
    """An id, its disk, and its current life."""

    id: str
    settings: ClusterSettings
    rate: float = 1.0
    """Rate of its clock."""
    cluster_id: str = CLUSTER_ID
    disk: SimDisk = attrs.field(factory=SimDisk)
    clock: SimulatedClock = attrs.field(init=False)
    """The clock and the workers belong to the current life, or to the next one if the member is down."""
    workers: SimulatedWorkers = attrs.field(init=False)
    life: Life[MachineT] | None = None
    """None while the member is down."""
    lives: int = 0
    failure: BaseException | None = None
    """The error that ended the last life or prevented its start; None after a crash or a kill."""
    copy: SimDisk | None = None
    """A copy of its disk, for a restart on an old copy."""
    errors_before: int = 0
    """How many disk errors had been injected before the current life."""
    restore_seconds: float = 0.0
    """How long its state machine takes to restore the state, in every life."""
    disk_damage: str = ""
    """What an injected fault did to its disk.  If not empty, the member may refuse to take part."""
    is_wrong: bool = False
    """Has it sent a message that others can know to be false, because a fault made it do so?"""
    date_ahead: float = 0.0
    """How many seconds its date and time are ahead, in every life; negative if they are behind."""
    most_ahead: float = 0.0
    """The most that ``date_ahead`` ever was."""
    joins: bool = False
    """Whether it is no member from the beginning, but asks to join the cluster."""
    address: str = attrs.field(default="", kw_only=True)
    """Where it listens from its next start on; empty: at its id, port 1."""
    drops_commit_index: bool = attrs.field(default=False, kw_only=True)
    """Whether its log store forgets the saved commit index, from its next start on."""
    storage: Storage = attrs.field(factory=Storage, kw_only=True)
    """That of its state machines.  It lasts as long as the disk."""
    is_kept_from_deploy: bool = attrs.field(default=False, kw_only=True)
    """A fault is about to end its life in a certain way."""
    paused: bool = False
    changed: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot)
    """Wakes clients that wait for a paused member."""
    blocking_loop: BlockingLoop = attrs.field(default=nullcontext, init=False)
    is_blocked: bool = attrs.field(default=False, init=False)
    """Does ``blocking_loop`` pause it?"""

    def __attrs_post_init__(self) -> None:
        self.prepare_next_life()

    def prepare_next_life(self, clock: SimulatedClock | None = None) -> None:
        """New clock and workers, so that timers and calls of the last life cannot reach the next one."""
        settings = self.settings
        self.clock = clock or SimulatedClock(rate=self.rate)
        self.clock.date_ahead, self.clock.most_ahead = self.date_ahead, self.most_ahead
        self.errors_before = self._disk_errors()
        draws = divide(settings.seed, "disk", self.id, self.lives)
        self.workers = SimulatedWorkers(self.disk, generator=draws, latency=settings.disk)
        self.workers.restore_seconds = self.restore_seconds

    def set_date(self, seconds_ahead: float) -> None:
        """Set the date and time of this machine so many seconds ahead, or behind if negative."""
        self.date_ahead, self.most_ahead = seconds_ahead, max(self.most_ahead, seconds_ahead)
        self.clock.date_ahead, self.clock.most_ahead = self.date_ahead, self.most_ahead

    def environment(self, observe: Callable[[Server], None]) -> Environment:
        """The clock, the generator and the workers of the next life."""
        draws = divide(self.settings.seed, "node", self.id, self.lives)
        return Environment(
            clock=self.clock, random=draws, run_blocking=self.workers, observe=observe, start_inline=self.start_inline
        )

    def start_inline(self, write: Callable[[], None]) -> Rest | None:
        """See ``Environment``."""
        return self.workers.start_inline(write, self.blocking_loop)

    def store(self, disk: SimDisk | None = None) -> FileLogStore:
        """The log store on this member's disk, or on a copy of the disk; not opened yet."""
        limits = self.settings.limits
        return (_StoreWithoutCommitIndex if self.drops_commit_index else FileLogStore)(
            DIRECTORY,
            segment_bytes=limits.segment_bytes,
            longest_batch=limits.largest_journal_batch,
            files=disk or self.disk,
        )

    def snapshot_store(self, disk: SimDisk | None = None, *, log: FileLogStore | None = None) -> FileSnapshotStore:
        """The snapshot store beside that log; not opened yet."""
        return FileSnapshotStore(DIRECTORY, files=disk or self.disk, log_store=log)

    def has_recent_disk_error(self) -> bool:
        """Whether a disk error was injected in the current life, or the disk has a limited capacity."""
        return self.disk.capacity is not None or self._disk_errors() > self.errors_before

    def _disk_errors(self) -> int:
        return sum(count for kind, count in self.disk.injected.items() if kind.endswith(" error"))

    async def wait_resumed(self, life: Life[Any]) -> bool:
        """Wait while the member is paused.  Returns whether this life still lasts."""
        while self.paused and self.life is life:
            await self.changed.park()
        return self.life is life


class _StoreWithoutCommitIndex(FileLogStore):
    """A log store that drops the commit index, as ``SaveVote`` allows."""

    def open(self, identity: StoreIdentity, *, memory_bytes: int, snapshot: LogPosition | None = None) -> Recovered:
        recovered = super().open(identity, memory_bytes=memory_bytes, snapshot=snapshot)
        return attrs.evolve(recovered, commit_index=LogIndex(0))


class LifeObserver(Protocol[MachineT]):
    """Is told what happens to each life."""

    def life_begins(self, member: SimulatedMember[MachineT], life: Life[MachineT]) -> None:
        """Called before the node opens anything."""
        ...

    def life_recovered(self, member: SimulatedMember[MachineT], life: Life[MachineT], server: Server) -> None:
        """Called when the node has read its log, before any of its tasks runs."""
        ...

    def life_started(self, member: SimulatedMember[MachineT], node: Node[MachineT]) -> None:
        """Called when the node runs, before any program gets it."""
        ...

    def life_failed(self, member: SimulatedMember[MachineT], error: BaseException) -> None:
        """Called when the node stops with an error, or cannot start."""
        ...

    def life_ended(self, member: SimulatedMember[MachineT]) -> None:
        """Called when all tasks of the node have ended."""
        ...


async def run_life(
    member: SimulatedMember[MachineT],
    config: Config,
    make_machine: Callable[[], MachineT],
    transport: Transport,
    observer: LifeObserver[MachineT],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run one life.  Never raises.  Reports ``started`` once the node runs, or once it has failed to start.

    Cancelled: the node closes in order, as for a user.  For a crash, the cluster freezes the disk and the links first.
    """
    if member.life is not None:
        # Two tasks tried to start the member at the same moment.
        task_status.started()
        return
    try:
        life = Life(member.lives, make_machine())
    except Exception as error:
        observer.life_failed(member, error)
        task_status.started()
        return
    environment = begin_life(member, life, observer)
    await serve_life(member, life, config, transport, environment, observer, task_status)


def begin_life(
    member: SimulatedMember[MachineT],
    life: Life[MachineT],
    observer: LifeObserver[MachineT],
    clock: SimulatedClock | None = None,
) -> Environment:
    """Make it the present life of a member that is down."""
    member.life, member.failure = life, None
    member.prepare_next_life(clock)
    observer.life_begins(member, life)
    environment = member.environment(partial(observer.life_recovered, member, life))
    member.lives += 1
    return environment


async def serve_life(
    member: SimulatedMember[MachineT],
    life: Life[MachineT],
    config: Config,
    transport: Transport,
    environment: Environment,
    observer: LifeObserver[MachineT],
    task_status: trio.TaskStatus[None],
) -> None:
    """Run its node.  Raises only the errors of a ``Successor`` that has not become the member's life."""
    log = member.store()
    try:
        with life.scope:
            await serve_node(
                config,
                life.machine,
                log_store=log,
                snapshot_store=member.snapshot_store(log=log),
                transport=transport,
                environment=environment,
                task_status=_Started(life, task_status, partial(observer.life_started, member)),
            )
    # The disk raises PowerCut, which is no Exception, when the machine is off.
    except (Exception, PowerCut) as error:
        if member.life is not life:
            raise
        if not life.is_ending:
            member.failure = error
        # During a crash, errors of the frozen disk are expected. But if the node was already stopping because of an
        # error of its own, and only waited for a slow disk, that error must be reported.
        if not life.is_ending or not isinstance(error, PowerCut | StorageError):
            observer.life_failed(member, error)
    finally:
        if member.life is life:
            _end_life(member, life, observer)
            if life.node is None:
                task_status.started()
            life.ended.set()


def _end_life(member: SimulatedMember[MachineT], life: Life[MachineT], observer: LifeObserver[MachineT]) -> None:
    member.life = None
    life.end()
    if not life.is_ending:
        # Abandoned threads of a node that was not crashed or killed still finish their work.
        member.disk.finish_calls()
    member.paused = False
    member.changed.unpark_all()
    observer.life_ended(member)


@attrs.frozen(eq=False)
class _Started(trio.TaskStatus[Node[MachineT]], Generic[MachineT]):
    """Receives the node from ``serve_node`` once it has recovered and listens."""

    life: Life[MachineT]
    task_status: trio.TaskStatus[None]
    observe: Callable[[Node[MachineT]], None]

    def started(self, value: Node[MachineT] | None = None) -> None:
        self.life.node = value
        if value is not None:
            self.observe(value)
        self.task_status.started()
