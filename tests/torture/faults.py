"""The faults, and how everything is repaired after each.

A fault is an asynchronous function of the ``Machines``. It does its damage while others write, then repairs it, and
returns when all nodes run again. ``FAULTS`` lists them by their names in the table.
"""

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence

import attrs
import trio

from cluster_demo.child import Child, Condition
from cluster_demo.cluster import Cluster
from tests.torture.file_systems import FileSystem
from tests.torture.injection import injected

MAX_SECONDS_OFF = 0.5
"""A machine without power comes back after at most this time."""

SECONDS_FULL = 5.0
"""A disk stays full for this long. The nodes have prepared log files for about two seconds of writes."""

SECONDS_SLOW = 3.0

SYNC_DELAYS_MS = (50, 200, 1000)

SECONDS_OF_LIES = 2.0
"""In the control run, all disks lie for this long before the power cut."""

WRITING, SYNCING = "pwrite64,pwritev,pwritev2", "fdatasync,fsync,pwritev2"
"""The system calls that write to a disk, and those that wait for it. ``pwritev2`` can do both."""


@attrs.frozen
class Machines:
    """The nodes of one cluster, each with a disk of its own."""

    cluster: Cluster
    disks: Mapping[str, FileSystem]
    """By the node's name; empty if this machine cannot cut their power."""
    chance: random.Random

    def all(self) -> list[Child]:
        """Every node."""
        return list(self.cluster.children.values())

    def one(self) -> list[Child]:
        """Any node."""
        return [self.chance.choice(self.all())]

    async def cut_power(self, nodes: Sequence[Child], *, flush_journal: bool) -> None:
        """Stop the disks and the processes of these nodes in the same moment, then start them again."""
        for node in nodes:
            self.disks[node.name].cut_power(flush_journal=flush_journal)
        await self.kill(nodes)
        await trio.sleep(self.chance.uniform(0, MAX_SECONDS_OFF))
        for node in nodes:
            await trio.to_thread.run_sync(self.disks[node.name].power_on)
        await self.cluster.start()

    async def kill(self, nodes: Sequence[Child]) -> None:
        """Kill these nodes at once."""
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(self.cluster.kill, node)


async def cut_power_of_one(machines: Machines) -> None:
    """A power cut of one node; ext4 may or may not have written its journal."""
    await machines.cut_power(machines.one(), flush_journal=machines.chance.random() < 0.5)


async def cut_power_of_all(machines: Machines) -> None:
    """A power cut of all nodes in the same moment."""
    await machines.cut_power(machines.all(), flush_journal=machines.chance.random() < 0.5)


async def kill_one(machines: Machines) -> None:
    """SIGKILL for one node."""
    await machines.kill(machines.one())
    await machines.cluster.start()


async def kill_all(machines: Machines) -> None:
    """SIGKILL for all nodes in the same moment."""
    await machines.kill(machines.all())
    await machines.cluster.start()


async def fill_disk(machines: Machines) -> None:
    """The disk of one node, or of each, is full for some seconds."""
    nodes = machines.chance.choice([machines.one(), machines.all()])
    for node in nodes:
        await trio.to_thread.run_sync(machines.disks[node.name].fill)
    await trio.sleep(SECONDS_FULL)
    for node in nodes:
        await trio.to_thread.run_sync(machines.disks[node.name].free)


async def fail_disk(machines: Machines) -> None:
    """The next write or sync of one node fails. The node must stop by itself, and is started again."""
    [node] = machines.one()
    async with injected(node.process_id, machines.chance.choice([WRITING, SYNCING]), "error=EIO"):
        with trio.move_on_after(machines.cluster.timeout_seconds):
            while node.condition is not Condition.STOPPED:
                await machines.cluster.wait_change()
    if node.condition is not Condition.STOPPED:
        raise machines.cluster.timed_out(f"{node.name} did not stop after a disk error")
    await machines.cluster.start()


async def slow_disk(machines: Machines) -> None:
    """Each sync of one node takes longer for some seconds."""
    [node] = machines.one()
    delay = f"delay_enter={machines.chance.choice(SYNC_DELAYS_MS) * 1000}"
    async with injected(node.process_id, SYNCING, delay):
        await trio.sleep(SECONDS_SLOW)


async def lie_and_cut_power(machines: Machines) -> None:
    """The control run: all disks forget what they reported as synced. So a power cut of all nodes must lose writes."""
    for disk in machines.disks.values():
        await trio.to_thread.run_sync(disk.begin_lying)
    await trio.sleep(SECONDS_OF_LIES)
    await machines.cut_power(machines.all(), flush_journal=False)


@attrs.frozen
class Fault:
    """One kind of fault."""

    happen: Callable[[Machines], Awaitable[None]]
    times: int
    """How often it happens in the life of one cluster."""
    ends_nodes: int = 0
    """How many nodes end by themselves, as they should. In all other cases that is a failure."""
    needs_disks: bool = False
    """Is it impossible without file systems whose power can be cut?"""
    fills_disks: bool = False


FAULTS: Mapping[str, Fault] = {
    "power cut of one node": Fault(cut_power_of_one, 8, needs_disks=True),
    "power cut of all nodes at once": Fault(cut_power_of_all, 8, needs_disks=True),
    "SIGKILL for one node": Fault(kill_one, 1),
    "SIGKILL for all nodes at once": Fault(kill_all, 1),
    "full disk": Fault(fill_disk, 1, needs_disks=True, fills_disks=True),
    "disk error": Fault(fail_disk, 1, ends_nodes=1),
    "slow disk": Fault(slow_disk, 1),
}

CONTROL = Fault(lie_and_cut_power, 1, needs_disks=True)
