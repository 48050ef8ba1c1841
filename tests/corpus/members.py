"""Runs real nodes with real files on virtual time, for this checkout and for each release that the corpus compares.

The simulator's ``Cluster`` would end a run at the first state that its own checks dislike.  Here only the program and
the nodes judge, as in production.
"""

import random
import shutil
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import trio_raft
from tests.corpus.program import TIME, new_machine
from trio_raft._runtime.environment import Environment
from trio_raft.testing import MemoryNetwork
from trio_raft.testing._world.environment import VirtualClock, VirtualWorkers

LIMITS = trio_raft.Limits(
    max_command_bytes=64 << 10,
    max_batch_bytes=64 << 10,
    max_frame_body=128 << 10,
    journal_batch_bytes=64 << 10,
    segment_bytes=320 << 10,
)
"""Small files are quick to prepare and to copy."""

TIMEOUTS = trio_raft.Timeouts(heartbeat_timeout=10.0, election_timeout=10.0)
"""Heartbeats would take most of the CPU time."""

IN_MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
"""A run syncs hundreds of times."""


class StoppedDate(VirtualClock):
    """The two clocks that log time follows stand still, so it is the same however long a restart takes."""

    def wall_time(self):
        return TIME

    def now_for_leases(self):
        return 1.0


@asynccontextmanager
async def open_members(machine_class, *founders):
    with tempfile.TemporaryDirectory(prefix="corpus-", dir=IN_MEMORY) as directory:
        async with trio.open_nursery() as nursery:
            members = Members(nursery, Path(directory), machine_class, founders)
            for name in founders:
                await members.start(name)
            yield members
            nursery.cancel_scope.cancel()


class Members:
    """A node that fails, or refuses to start, raises its error in the block of ``open_members``."""

    def __init__(self, nursery, directory, machine_class, founders):
        self.machine_class = machine_class
        """For each later start."""
        self.nodes = {}
        self._nursery = nursery
        self._directory = directory
        self._founders = founders
        self._network = MemoryNetwork()
        self._random = random.Random(0)
        self._ended = {}

    @property
    def newest(self):
        """The name of the member that has started last."""
        return list(self.nodes)[-1]

    def home_of(self, name):
        """The directory with all its files."""
        return self._directory / name

    async def restart(self, name, stop):
        await stop(name)
        await self.start(name)

    async def start(self, name):
        self._ended[name] = trio.Event()
        self.nodes[name] = await self._nursery.start(self._serve, name)

    async def close(self, name):
        await self.nodes.pop(name).aclose()
        await self._ended[name].wait()

    async def kill(self, name):
        """Leave the files as they are now: what the node writes as it closes is dropped."""
        home = self.home_of(name)
        image = shutil.copytree(home, self._directory / "image")
        await self.close(name)
        shutil.rmtree(home)
        image.rename(home)

    async def _serve(self, name, task_status):
        home = self.home_of(name)
        home.mkdir(exist_ok=True)
        machine = new_machine(self.machine_class, home / "state.db")
        environment = Environment(
            clock=StoppedDate(),
            random=random.Random(self._random.random()),
            run_blocking=VirtualWorkers(latency=0.0),
        )
        transport = self._network.transport(name)
        config = self._config(name, home)
        async with trio_raft.open_node(config, machine, transport=transport, environment=environment) as node:
            task_status.started(node)
            await node.wait_closed()
        self._ended[name].set()

    def _config(self, name, home):
        addresses = {each: f"{each}:1" for each in self._founders}
        is_founder = name in addresses
        return trio_raft.Config(
            node_id=name,
            cluster_id="corpus",
            members=addresses if is_founder else {},
            join=[] if is_founder else list(addresses.values()),
            address=f"{name}:1",
            data_directory=home / "data",
            limits=LIMITS,
            timeouts=TIMEOUTS,
        )
