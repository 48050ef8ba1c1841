"""Runs real nodes with real files on virtual time, each with its own code.  A node's failure is only noted."""

import itertools
import shutil

import attrs
import trio

import trio_raft
from tests.deploys.members import LIMITS
from tests.emergencies import claims
from tests.emergencies.shops import shop_of
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

TIMEOUTS = trio_raft.Timeouts(heartbeat_timeout=3.0, election_timeout=3.0)
"""Heartbeats would take most of the CPU time."""


class Members:
    """One cluster.  Its founders are named in the setting ``members``; without any, all have the join settings."""

    def __init__(self, nursery, home, story, *, founders, is_database, snapshots):
        self.home = home
        self.names = founders or ("n1",)
        self.is_database = is_database
        self.nodes = {}
        """Those that run."""
        self.codes = {}
        """With which each has started last."""
        self.last_codes = {}
        """With which each has run last, unlike a start that was refused."""
        self.errors = {}
        """The texts of those that have refused to start, or have stopped."""
        self._nursery = nursery
        self._story = story
        self._founders = founders
        self._snapshots = snapshots
        self._network = MemoryNetwork(delay=0.0)
        self._seeds = itertools.count()
        self._lives = {}
        home.mkdir()

    def successor(self, home):
        """A new cluster of one node, whose directory a tool is to make."""
        settings = {"is_database": self.is_database, "snapshots": self._snapshots}
        return Members(self._nursery, home, self._story, founders=(), **settings)

    def directory(self, name):
        return self.home / name / "data"

    def database(self, name):
        return self.home / name / "shop.db"

    def shop(self, code):
        return shop_of(code, is_database=self.is_database)

    async def start(self, name, code, **settings):
        await self.launch(name, code, **settings).wait()

    def launch(self, name, code, **settings):
        """Returns an event that is set when the node has started, or has refused to."""
        self._story.note(f"start {name} with {code} {settings or ''}")
        self.errors.pop(name, None)
        self.codes[name] = code
        started = trio.Event()
        self._lives[name] = trio.CancelScope(), trio.Event()
        self._nursery.start_soon(self._serve, name, settings, started)
        return started

    async def close(self, *names):
        for name in names:
            if node := self.nodes.get(name):
                self._story.note(f"close {name}")
                await node.aclose()
        await self._wait_ended(names)

    async def kill(self, *names):
        """Leave the files as they are now: what the nodes write as they end is dropped."""
        self._story.note(f"kill {', '.join(names)}")
        for name in names:
            (self.home / name).mkdir(exist_ok=True)
            shutil.copytree(self.home / name, self.home / f"{name}.image")
            self._lives[name][0].cancel()
        await self._wait_ended(names)
        for name in names:
            shutil.rmtree(self.home / name, ignore_errors=True)
            (self.home / f"{name}.image").rename(self.home / name)

    def move_directory_away(self, name):
        self._story.note(f"move the directory of {name} away")
        shutil.rmtree(self.directory(name))

    def move_database_away(self, name):
        self._story.note(f"move the database of {name} away")
        for file in (self.home / name).glob("shop.db*"):
            file.unlink()

    async def _wait_ended(self, names):
        for name in names:
            if name in self._lives:
                await self._lives[name][1].wait()

    async def _serve(self, name, settings, started):
        scope, ended = self._lives[name]
        (self.home / name).mkdir(exist_ok=True)
        before = claims.Files.of(self.directory(name), self.database(name))
        shop = self.shop(self.codes[name])
        machine = shop(self.database(name)) if self.is_database else shop()
        environment = attrs.evolve(make_environment(next(self._seeds)), compares_code=True)  # As a real node does.
        world = {"transport": self._network.transport(name), "environment": environment}
        try:
            with scope:
                async with trio_raft.open_node(self._config(name, settings), machine, **world) as node:
                    self.nodes[name] = node
                    self.last_codes[name] = self.codes[name]
                    started.set()
                    await node.wait_closed()
        except trio_raft.RaftInternalError:
            raise
        except trio_raft.RaftError as error:
            self._story.note(f"{name} ends with {type(error).__name__}: {error}", count=type(error).__name__)
            self.errors[name] = str(error)
            after = claims.Files.of(self.directory(name), self.database(name))
            applied = self.nodes[name].last_applied if name in self.nodes else 0
            claims.check_error(str(error), before, after, self._story.orders, applied)
        self.nodes.pop(name, None)
        started.set()
        ended.set()

    def _config(self, name, settings):
        return trio_raft.Config(
            node_id=name,
            cluster_id=self.home.name,
            members={each: f"{each}:1" for each in self._founders},
            join=[] if self._founders else ["n1:1", "n2:1", "n3:1"],
            address=f"{name}:1",
            data_directory=self.directory(name),
            limits=LIMITS,
            timeouts=TIMEOUTS,
            snapshots=self._snapshots,
            **settings,
        )
