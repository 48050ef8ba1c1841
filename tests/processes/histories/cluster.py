"""Three founders, a newcomer and two clients go through a plan of faults and changes of members.

In a mixed cluster, the first founder and the first client run the release, and the second ones this version.  The other
members draw their version at each start.  They may go back, because the first founder keeps the format from changing.
"""

import itertools
import json
import math
import os
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import trio

from tests.processes.histories import child
from tests.processes.plain_threads import checks
from tests.processes.plain_threads import cluster as plain
from tests.processes.plain_threads.network import OUTSIDE, open_network
from tests.processes.programs import ROOT

FOUNDERS, NEWCOMER, CLIENTS = plain.IDS, "member4", ("client1", "client2")

JOIN, PROMOTION, REMOVAL = "joins of a learner", "promotions", "removals"

STUTTER_SECONDS = 0.03


class Cluster(plain.Cluster):
    def __init__(self, nursery, directory, network, random, release, mutant, overload):
        super().__init__(nursery, directory, network, (), {})
        self.reads = Counter()
        self.removal_began = math.inf
        self._writers += CLIENTS
        self._random = random
        self._release = release
        self._mutant = mutant
        self._overload = overload
        self._old_members = set()
        self._order_numbers = itertools.count()

    async def follow(self, plan):
        """Each step of the plan is a fault, and the change of members that it disturbs, or None."""
        for each in self._writers:
            self._start(each)
        await self._recover()
        for fault, change in plan:
            await (self._change_during(fault, change) if change else self._inject(fault))
        if self._release:
            await self._upgrade()
        for _, channel in self._children.values():
            await channel.send({})
        await self._until(lambda: len(self.said["receipts"]) == len(self._children), "the final receipts")

    async def _inject(self, name):
        fault, role = (FAULTS | FAULTS_WITH_A_LEARNER)[name]
        leader = self._leader()
        followers = [each for each in self._writers if each not in (leader, *CLIENTS)]
        victim = leader if role == "leader" else self._random.choice(followers)
        async with fault(self, victim):
            await self._go_on_without(victim)
        self.faults[name] += 1
        await self._recover()

    async def _change_during(self, fault, change):
        adding = {"member": NEWCOMER, "address": self._network.members[NEWCOMER], "voter": change == PROMOTION}
        call = ("remove_member", {"member": NEWCOMER}) if change == REMOVAL else ("add_member", adding)
        caller = self._random.choice(FOUNDERS)
        if change == JOIN:
            self._start(NEWCOMER)
            await self._until(lambda: NEWCOMER in self._children, "the start of the newcomer")
        elif change == REMOVAL:
            self._writers.remove(NEWCOMER)
            self.removal_began = time.monotonic()
        await self._order(caller, *call)
        await self._inject(fault)
        number = await self._order(caller, *call)  # The fault may have killed the caller.
        await self._until(lambda: any(each["number"] == number for each in self.said["changed"]), change)
        if change == JOIN:
            self._writers.append(NEWCOMER)
        elif change == REMOVAL:
            process, _ = self._children.pop(NEWCOMER)
            process.kill()
        self.faults[change] += 1
        await self._recover()

    async def _order(self, caller, method, arguments):
        number = next(self._order_numbers)
        _, channel = self._children[caller]
        await channel.send({"method": method, "arguments": arguments, "number": number})
        return number

    async def _upgrade(self):
        """The format changes under the clients' sessions, whose results must then survive a kill."""
        self._release = None
        for each in sorted(self._old_members & {*self._children}):
            async with self.killed(each):
                pass
            await self._recover()
        self.faults["upgrades of all members"] += 1
        await self._inject("kills of all, with lost replies")

    # ------------------------------------------------------------------------------------ faults

    @asynccontextmanager
    async def mute(self, victim):
        with self._closed(lambda sender, _: sender == victim):
            yield

    @asynccontextmanager
    async def deaf(self, victim):
        with self._closed(lambda _, receiver: receiver == victim):
            yield

    @asynccontextmanager
    async def deaf_to_leader(self, victim):
        link = (self._leader(), victim)
        with self._closed(lambda *pair: pair == link):
            yield

    @asynccontextmanager
    async def stuttering(self, _victim):
        """Half of the links stand still at any time, so that several rounds of reads and writes are in flight."""

        async def stutter():
            while True:
                with self._closed(lambda *_: self._random.random() < 0.5):
                    await trio.sleep(self._random.uniform(0, STUTTER_SECONDS))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(stutter)
            yield
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def all_killed(self, victim):
        """The clients repeat commands that were applied, whose results are now only on the members' disks."""
        with self._closed(lambda _, receiver: receiver == OUTSIDE):
            await self._go_on_without(victim, writes=plain.WRITES_BETWEEN_FAULTS)
            async with AsyncExitStack() as kills:
                for each in sorted({*self._children} - {*CLIENTS}):
                    await kills.enter_async_context(self.killed(each))
                for door in self._network.doors:
                    door.cut()
        yield

    @asynccontextmanager
    async def cut_off_with_learner(self, victim):
        side = {victim, NEWCOMER}
        with self._closed(lambda *pair: OUTSIDE not in pair and len(side & {*pair}) == 1):
            yield

    @asynccontextmanager
    async def paused_with_learner(self, victim):
        """The replaced leader wakes up to the learner's reads, which must not confirm its leadership."""
        async with self.cut_off_with_learner(victim):
            async with self.paused(victim):
                yield
            await self._go_on_without(victim, writes=plain.WRITES_BETWEEN_FAULTS)

    # ------------------------------------------------------------------------------------ children

    def _program_of(self, node_id, name):
        package = self._release if self._runs_release(node_id) else ROOT
        founders = {each: self._network.members[each] for each in FOUNDERS}
        options = {"process": name, "package": str(package / "trio_raft"), "overload": self._overload}
        if node_id == NEWCOMER:
            options |= {"address": self._network.members[node_id], "join": [*founders.values()]}
        else:
            options |= {"members": founders}
        if node_id not in CLIENTS:
            options |= {"listen": self._network.listen[node_id], "directory": str(self._directory)}
            options |= {"mutant": self._mutant, "inline_writes": self._random.choice((False, True))}
        variables = {"PYTHONPATH": str(ROOT)}
        self._old_members.discard(node_id)
        if package != ROOT:
            variables = {"PYTHONPATH": f"{package}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}
            self._old_members |= {node_id} - {*CLIENTS}
        return [sys.executable, "-m", child.__name__, json.dumps(options)], os.environ | variables

    def _runs_release(self, node_id):
        if not self._release or node_id in (FOUNDERS[1], CLIENTS[1]):
            return False
        return node_id in (FOUNDERS[0], CLIENTS[0]) or self._random.choice((False, True))


FAULTS = plain.OUTER_FAULTS | {
    "kills of all, with lost replies": (Cluster.all_killed, "leader"),
    "one-way partitions from the leader": (Cluster.mute, "leader"),
    "one-way partitions from a follower": (Cluster.mute, "follower"),
    "one-way partitions to the leader": (Cluster.deaf, "leader"),
    "one-way partitions to a follower": (Cluster.deaf, "follower"),
    "one-way partitions of one link": (Cluster.deaf_to_leader, "follower"),
    "spells of stuttering links": (Cluster.stuttering, "leader"),
}

FAULTS_WITH_A_LEARNER = {
    "partitions of the leader and the learner": (Cluster.cut_off_with_learner, "leader"),
    "pauses of the leader in a partition with the learner": (Cluster.paused_with_learner, "leader"),
}


def plan_of_all_faults(random):
    """Most faults strike three voters, where one follower is a majority with the leader."""
    faults = random.sample([*FAULTS], len(FAULTS))
    with_newcomer = [
        (faults.pop(), JOIN),
        *((each, None) for each in FAULTS_WITH_A_LEARNER),
        (faults.pop(), None),
        (faults.pop(), PROMOTION),
        (faults.pop(), None),
        (faults.pop(), REMOVAL),
    ]
    others = [(each, None) for each in faults]
    return others[::2] + with_newcomer + others[1::2]


async def run_cluster(directory, plan, random, release=None, mutant=None, overload=False):
    """``release`` is the directory of its package.  Returns the cluster, whose processes have ended."""
    with open_network((*FOUNDERS, NEWCOMER)) as network:
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, directory, network, random, release, mutant, overload)
            await cluster.follow(plan)
            nursery.cancel_scope.cancel()
    return cluster


def check(cluster):
    """Returns how often each thing happened."""
    said = cluster.said
    places = checks.places_of_receipts(said)
    checks.check_writes(said, places)
    checks.check_states(said["read"], places)
    checks.check_history(said, places)
    for event, problem in ("unknown", "a session has lost an outcome"), ("error", "an error was logged"):
        for each in said[event]:
            was_removed = each["member"] == NEWCOMER and each["heard"] > cluster.removal_began
            assert was_removed, f"{problem}: {each}"
    readers = Counter(read["member"] for read in said["read"])
    assert {*readers} == {write["member"] for write in said["write"]}, f"only these have read: {readers}"

    counts = cluster.faults.copy()
    counts.update({f"reads of {reader}": times for reader, times in readers.items()})
    counts.update(f"leaderships of {each['version']}" for each in said["elected"])
    counts["acknowledged writes"] = len(said["acknowledged"])
    counts["refused writes"] = len(said["refused"])
    counts["installed snapshots"] = len(said["installed"])
    return counts
