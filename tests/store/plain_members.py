"""A store's members on the simulated network and disks, whose wall clocks can be set, and which can be restored.

The simulator has one cluster for a whole run.  So these are plain nodes, without its checks of Raft's invariants.
"""

import random
import tempfile
from pathlib import Path
from unittest import mock

import trio

from tests.store.restores import ADDRESSES, LIMITS
from tests.store.schedule_bounds import TIMEOUTS
from trio_raft import Config, Snapshots, open_client, open_node, recovery
from trio_raft._recovery import rebuild
from trio_raft._runtime.environment import Environment
from trio_raft._storage.log_store import FileLogStore
from trio_raft._storage.snapshot_store import FileSnapshotStore
from trio_raft._types import lost_indexes
from trio_raft.store import StoreMachine
from trio_raft.testing import Latency
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.environment import EPOCH, VirtualClock, VirtualWorkers
from trio_raft.testing._world.member import DIRECTORY
from trio_raft.testing._world.network import MemoryNetwork

SNAPSHOTS = Snapshots(threshold_entries=100, trailing_entries=2, keep=1)


def true_time():
    return EPOCH + trio.current_time()


class WallClock(VirtualClock):
    ahead = 0.0
    """Seconds; negative if it is behind."""

    def wall_time(self):
        return true_time() + self.ahead


class Members:
    def __init__(self, seed, size, nursery):
        self.network = MemoryNetwork(latency=Latency(0.001, jitter=0.9), generator=random.Random(f"{seed}/network"))
        self.names = [*ADDRESSES][:size]
        """Of all machines.  After a restore, only the first is a member."""
        self.clocks = {name: WallClock() for name in self.names}
        self.nodes = {}
        self._random = random.Random(f"{seed}/members")
        self._nursery = nursery
        self._disks = {name: SimDisk() for name in self.names}
        self._restores = 0
        self._lives = {}

    @property
    def _cluster_id(self):
        return f"store{self._restores}"

    def _world(self, host):
        clock = self.clocks.get(host, VirtualClock())
        draws = random.Random(self._random.getrandbits(32))
        environment = Environment(clock=clock, random=draws, run_blocking=VirtualWorkers(latency=0.0))
        return {"transport": self.network.transport(host), "environment": environment}

    def open_client(self, host):
        addresses = {name: ADDRESSES[name] for name in self.names}
        return open_client(addresses, self._cluster_id, StoreMachine, timeouts=TIMEOUTS, **self._world(host))

    async def start(self, *names):
        for name in names:
            self.network.thaw(name)
            await self._nursery.start(self._live, name)

    async def _live(self, name, task_status):
        addresses = {each: ADDRESSES[each] for each in self.names}
        joining = {"address": ADDRESSES[name], "join": list(ADDRESSES.values())}
        config = Config(
            node_id=name,
            cluster_id=self._cluster_id,
            data_directory=DIRECTORY,
            max_clients=20,
            limits=LIMITS,
            timeouts=TIMEOUTS,
            snapshots=SNAPSHOTS,
            **joining if self._restores else {"members": addresses},
        )
        disk = self._disks[name]
        log = FileLogStore(DIRECTORY, segment_bytes=LIMITS.segment_bytes, files=disk)
        stores = {"log_store": log, "snapshot_store": FileSnapshotStore(DIRECTORY, files=disk, log_store=log)}
        scope, ended = self._lives[name] = trio.CancelScope(), trio.Event()
        with scope:
            async with open_node(config, StoreMachine(), **stores, **self._world(name)) as self.nodes[name]:
                task_status.started()
                await trio.sleep_forever()
        ended.set()

    async def kill(self, *names, is_silent=False):
        """``is_silent``: their machines are off, and close no connection."""
        for name in names:
            del self.nodes[name]
            if not is_silent:
                self.network.hang_up(name)
            self.network.freeze(name)
            self._lives[name][0].cancel()
        for name in names:
            await self._lives[name][1].wait()
            self._disks[name].kill_process()
            if not is_silent:
                self.network.thaw(name)

    async def leader(self):
        while True:
            newest = max(node.term for node in self.nodes.values())
            for node in self.nodes.values():
                if (node.role, node.term) == ("leader", newest):
                    return node
            await trio.sleep(0.1)

    async def back_up(self):
        """Returns the name and the bytes of a snapshot."""
        node = await self.leader()
        await node.snapshot()
        disk = self._disks[node.node_id]
        newest = max(path for path in disk.paths() if path.suffix == ".snapshot")
        return newest.name, disk.contents(newest)

    def restore(self, backup):
        """All members are down.  The first gets the new cluster, and the others get empty disks."""
        self._restores += 1
        self._disks = {name: SimDisk() for name in self.names}
        name, content = backup
        with (
            tempfile.TemporaryDirectory() as directory,
            mock.patch.object(rebuild, "unix_time", return_value=int(self.clocks["n1"].wall_time())),
            mock.patch.object(rebuild, "seeded_by_the_system", return_value=self._random),
            mock.patch.object(rebuild, "_segment_bytes", return_value=LIMITS.segment_bytes),
            mock.patch.object(lost_indexes, "PLACEHOLDERS", 200),
        ):
            file, restored = Path(directory, name), Path(directory, "restored")
            file.write_bytes(content)
            recovery.restore_snapshot(file, to=restored, node_id="n1", cluster_id=self._cluster_id)
            _copy(restored, self._disks["n1"])

    async def grow(self):
        """After a restore."""
        for name in self.names[1:]:
            await self.start(name)
            await (await self.leader()).add_member(name, ADDRESSES[name])


def _copy(directory, disk):
    disk.make_directory(DIRECTORY)
    for file in sorted(directory.iterdir()):
        descriptor = disk.create(DIRECTORY / file.name)
        disk.write(descriptor, file.read_bytes(), offset=0)
        disk.sync(descriptor)
        disk.close(descriptor)
    disk.sync_directory(DIRECTORY)
