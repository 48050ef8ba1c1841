"""Runs real nodes on virtual time, each with its own version of a program.  A node's failure is only noted."""

import logging
import random
import shutil
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import trio_raft
from tests.corpus.members import IN_MEMORY, StoppedDate
from tests.deploys.oracle import new_machine
from trio_raft._runtime.environment import Environment
from trio_raft.testing import MemoryNetwork

LIMITS = trio_raft.Limits(
    max_command_bytes=16 << 10,
    max_batch_bytes=16 << 10,
    max_frame_body=64 << 10,
    journal_batch_bytes=16 << 10,
    segment_bytes=192 << 10,
)
TIMEOUTS = trio_raft.Timeouts(heartbeat_timeout=10.0, election_timeout=10.0)
"""Heartbeats would take most of the CPU time."""

RECORDING_SECONDS = 1.1
"""By then, a node has stored what it needs to check a replay."""


async def run_at_once(_worker, function, /, *arguments):
    await trio.lowlevel.checkpoint()
    return function(*arguments)


class Log(logging.Handler):
    def __init__(self):
        super().__init__()
        self.records = []

    def emit(self, record):
        self.records.append(record)

    def messages(self, level):
        return [each.getMessage() for each in self.records if each.levelno >= level]


@asynccontextmanager
async def open_members(programs, names):
    logger = logging.getLogger("trio_raft")
    level = logger.level
    with tempfile.TemporaryDirectory(prefix="deploys-", dir=IN_MEMORY) as directory:
        async with trio.open_nursery() as nursery:
            members = Members(nursery, Path(directory), programs, names)
            logger.addHandler(members.log)
            logger.setLevel(logging.INFO)
            try:
                yield members
            finally:
                logger.setLevel(level)
                logger.removeHandler(members.log)
            nursery.cancel_scope.cancel()


class Members:
    def __init__(self, nursery, directory, programs, names):
        self.names = names
        self.nodes = {}
        """Those that run."""
        self.versions = {}
        """With which each has started last."""
        self.errors = {}
        """Of those that have refused to start, or have stopped."""
        self.log = Log()
        self._nursery = nursery
        self._directory = directory
        self._programs = programs
        self._addresses = {name: f"{name}:1" for name in names}
        self._network = MemoryNetwork(delay=0.0)
        self._random = random.Random(0)
        self._ended = {}

    async def start(self, name, version):
        self.errors.pop(name, None)
        self.versions[name] = version
        self._ended[name] = trio.Event()
        started = trio.Event()
        self._nursery.start_soon(self._serve, name, started)
        await started.wait()

    async def close(self, name):
        await self._hand_over(name)
        await self.nodes[name].aclose()
        await self._ended[name].wait()

    async def kill(self, name):
        """Leave the files as they are now: what the node writes as it closes is dropped."""
        await self._hand_over(name)
        await trio.sleep(RECORDING_SECONDS)
        home = self._directory / name
        image = shutil.copytree(home, self._directory / "image")
        await self.close(name)
        shutil.rmtree(home)
        image.rename(home)

    def open_client(self, version):
        options = {"transport": self._network.transport("client"), "environment": self._environment()}
        return trio_raft.open_client(self._addresses, "deploys", self._programs[version].App, **options)

    async def _hand_over(self, name):
        """An election would cost idle seconds."""
        if len(self.nodes) > 1 and self.nodes[name].leader == name:
            await self.nodes[name].transfer_leadership()

    async def _serve(self, name, started):
        home = self._directory / name
        home.mkdir(exist_ok=True)
        config = trio_raft.Config(
            node_id=name,
            cluster_id="deploys",
            members=self._addresses,
            data_directory=home / "data",
            max_clients=4,
            limits=LIMITS,
            timeouts=TIMEOUTS,
        )
        machine = new_machine(self._programs[self.versions[name]], home / "state.db")
        options = {"transport": self._network.transport(name), "environment": self._environment()}
        try:
            async with trio_raft.open_node(config, machine, **options) as node:
                self.nodes[name] = node
                started.set()
                await node.wait_closed()
        except trio_raft.RaftError as error:
            self.errors[name] = error
        self.nodes.pop(name, None)
        started.set()
        self._ended[name].set()

    def _environment(self):
        return Environment(clock=StoppedDate(), random=random.Random(self._random.random()), run_blocking=run_at_once)
