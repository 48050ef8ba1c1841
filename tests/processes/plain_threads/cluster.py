"""Three child processes, and their faults.

House rule: a fault lasts until the other members have acknowledged enough writes, and not for a time.  So however busy
the machine is, a leader is replaced before it goes on, and a victim falls behind by several snapshots.
"""

import json
import os
import signal
import sys
import time
from collections import Counter, defaultdict
from contextlib import asynccontextmanager, contextmanager
from itertools import takewhile
from operator import itemgetter

import trio

from cluster_demo.processes import open_child
from tests.processes.plain_threads import member
from tests.processes.plain_threads.network import OUTSIDE, open_network
from tests.processes.programs import ROOT, TIMEOUT_SECONDS

IDS = ("member1", "member2", "member3")

WRITES_PER_FAULT = 3 * member.SNAPSHOTS.threshold_entries

WRITES_BETWEEN_FAULTS = 8
"""Of each member."""


class Cluster:
    """What the children have said, and what was done to them."""

    def __init__(self, nursery, directory, network, faults, options):
        self.said = defaultdict(list)
        """By event, oldest first.  Each message also has its ``member``, ``process`` and the time it was ``heard``."""
        self.faults = Counter(dict.fromkeys(faults, 0))
        """How often each was injected."""
        self.reads = Counter(dict.fromkeys(member.KINDS_OF_READS, 0))
        self._nursery = nursery
        self._directory = directory
        self._network = network
        self._options = options
        self._starts = Counter()
        self._children = {}
        self._writers = [*IDS]
        """Those that must write again after each fault."""
        self._changed = trio.lowlevel.ParkingLot()

    async def run(self, seconds, random):
        """Inject each fault in turn, for at least so many seconds.  Then collect the receipts."""
        end = time.monotonic() + seconds
        for each in IDS:
            self._start(each)
        await self._recover()
        while not self.faults.total() or time.monotonic() < end:
            for name in random.sample([*self.faults], len(self.faults)):
                fault, role = FAULTS[name]
                leader = self._leader()
                victim = leader if role == "leader" else random.choice([each for each in IDS if each != leader])
                async with fault(self, victim):
                    await self._go_on_without(victim)
                self.faults[name] += 1
                await self._recover()
        # On a busy machine, few reads find the event loop asleep.
        await self._until(lambda: all(self.reads.values()), "a read of each kind")
        await self._tell(IDS)
        await self._until(lambda: len(self.said["receipts"]) == len(IDS), "the final receipts")

    def _leader(self):
        return max(self.said["elected"], key=itemgetter("term"))["member"]

    # ------------------------------------------------------------------------------------ faults

    @asynccontextmanager
    async def killed(self, victim):
        process, _ = self._children.pop(victim)
        process.kill()
        await process.wait()
        yield
        self._start(victim)

    @asynccontextmanager
    async def paused(self, victim):
        process, _ = self._children[victim]
        process.send_signal(signal.SIGSTOP)
        yield
        process.send_signal(signal.SIGCONT)

    @asynccontextmanager
    async def cut_off(self, victim):
        with self._closed(lambda *pair: victim in pair and OUTSIDE not in pair):
            began = time.monotonic()
            yield
            assert self._writes_since(began)[victim] == 0, f"{victim} has acknowledged a write while it was cut off"

    @contextmanager
    def _closed(self, is_closed):
        """``is_closed`` takes a sender and a receiver.  Afterwards, the messages that were held back arrive."""
        gates = [gate for pair, gate in self._network.gates.items() if is_closed(*pair)]
        for gate in gates:
            gate.clear()
        try:
            yield
        finally:
            for gate in gates:
                gate.set()

    @asynccontextmanager
    async def paused_and_cut_off(self, victim):
        """When it goes on, no message tells it that it was replaced.  Only its clock does."""
        async with self.cut_off(victim):
            async with self.paused(victim):
                yield
            await self._go_on_without(victim, writes=WRITES_BETWEEN_FAULTS)

    @asynccontextmanager
    async def overslept(self, _victim):
        """The event loop of whoever has a lease first stays asleep, while its threads go on."""
        earlier = len(self.said["asleep"])
        await self._tell(IDS, oversleep=True)
        await self._until(lambda: self.said["asleep"][earlier:], "a leader that sleeps")
        sleeper = self.said["asleep"][earlier]["member"]
        await self._tell({*IDS} - {sleeper}, oversleep=False)
        yield
        await self._tell([sleeper], oversleep=False)

    async def _tell(self, members, **order):
        for each in members:
            _, channel = self._children[each]
            await channel.send(order)

    # ------------------------------------------------------------------------------------ waits

    async def _go_on_without(self, victim, writes=WRITES_PER_FAULT):
        began = time.monotonic()
        await self._until(lambda: self._writes_since(began).total() >= writes, f"writes without {victim}")

    async def _recover(self):
        began = time.monotonic()

        def all_write():
            writes = self._writes_since(began)
            return all(writes[each] >= WRITES_BETWEEN_FAULTS for each in self._writers)

        await self._until(all_write, "writes of each member")

    def _writes_since(self, moment):
        """How many acknowledged writes of each member began after it."""
        recent = takewhile(lambda each: each["heard"] > moment, reversed(self.said["acknowledged"]))
        return Counter(each["member"] for each in recent if each["began"] > moment)

    async def _until(self, condition, what):
        with trio.move_on_after(TIMEOUT_SECONDS):
            while not self.said["failed"] and not condition():
                await self._changed.park()
        assert not self.said["failed"], "{process} failed: {problem}\n".format(**self.said["failed"][0]) + self._logs()
        so_far = {**self.faults, **self.reads}
        assert condition(), f"waited {TIMEOUT_SECONDS:g} s for {what}, after {so_far}\n{self._logs()}"

    def _logs(self):
        return "\n".join(f"{log.name}: ...{log.read_text()[-3000:]}" for log in sorted(self._directory.glob("*.log")))

    # ------------------------------------------------------------------------------------ children

    def _start(self, node_id):
        self._starts[node_id] += 1
        self._nursery.start_soon(self._run_child, node_id, f"{node_id}.{self._starts[node_id]}")

    def _program_of(self, node_id, name):
        """The command and the environment variables of a child."""
        addresses = {"members": self._network.members, "listen": self._network.listen[node_id]}
        options = {"process": name, "directory": str(self._directory), **addresses, **self._options}
        command = [sys.executable, "-m", member.__name__, json.dumps(options)]
        return command, {**os.environ, "PYTHONPATH": str(ROOT)}

    async def _run_child(self, node_id, name):
        command, variables = self._program_of(node_id, name)
        async with open_child(command, log=self._directory / f"{node_id}.log", env=variables) as child:
            self._children[node_id] = child
            async for message in child[1]:
                self._note({**message, "member": node_id, "process": name, "heard": time.monotonic()})
            if self._children.get(node_id) is child:
                self._note({"event": "failed", "process": name, "problem": "it has ended by itself"})

    def _note(self, message):
        self.said[message["event"]].append(message)
        if message["event"] == "read":
            self.reads[message["kind"]] += 1
        else:
            self._changed.unpark_all()


OUTER_FAULTS = {
    "kills of the leader": (Cluster.killed, "leader"),
    "kills of a follower": (Cluster.killed, "follower"),
    "pauses of the leader": (Cluster.paused, "leader"),
    "pauses of a follower": (Cluster.paused, "follower"),
    "partitions of the leader": (Cluster.cut_off, "leader"),
    "partitions of a follower": (Cluster.cut_off, "follower"),
    "pauses of the leader in a partition": (Cluster.paused_and_cut_off, "leader"),
}
"""Those that need no help of the child."""

FAULTS = OUTER_FAULTS | {"long sleeps of the leader's event loop": (Cluster.overslept, "leader")}


async def run_cluster(directory, seconds, random, faults=FAULTS, **options):
    """``options`` are those of ``member.main``.  Returns the cluster, whose processes have ended."""
    with open_network(IDS) as network:
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, directory, network, faults, options)
            await cluster.run(seconds, random)
            nursery.cancel_scope.cancel()
    return cluster
