"""What the scenarios add to the simulated cluster of ``trio_raft.testing``: a machine that records its commands,
control over each member's settings and first start, and a record of all events.

The simulator checks its invariants after every step.  At the end it repairs the cluster and compares the disks.
"""

import random
from collections import defaultdict
from contextlib import ExitStack, asynccontextmanager

import attrs
import trio

import trio_raft
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import EntryKind, LogIndex, Term, make_entry
from trio_raft.abc import Append, SaveBootstrap, SaveVote, StoreIdentity
from trio_raft.testing import Cluster, ClusterSettings, Latency, SimDisk
from trio_raft.testing._checks.run_checker import RunChecker
from trio_raft.testing._final_check import start_on_copy
from trio_raft.testing._running_cluster import checked_cluster
from trio_raft.testing._world.member import WIPED, SimulatedMember

SETTINGS = ClusterSettings(link=Latency(0.0001), snapshots=trio_raft.Snapshots(), max_clients=4, time_limit=450)


def limits_with(**changes):
    """The simulator's limits, which keep its files small, with these changes."""
    return attrs.evolve(SETTINGS.limits, **changes)


class Journal(trio_raft.StateMachine[bytes, int]):
    """A state machine that records its commands.  Returns how many there are."""

    def __init__(self):
        self.applied = []
        """(index, term, command)."""

    def __eq__(self, other):
        return self.applied == other.applied

    __hash__ = None

    def apply(self, entry: trio_raft.Committed[bytes]) -> int:
        self.applied.append((entry.index, entry.term, entry.command))
        return len(self.applied)

    @property
    def commands(self):
        """The commands without their positions."""
        return [command for _, _, command in self.applied]


class SavedJournal(Journal):
    """A ``Journal`` with snapshots: one entry in each chunk."""

    def __init__(self):
        super().__init__()
        self.restored = []
        """The last index of each snapshot that this life has restored."""

    def snapshot(self):
        return [b"%d %d %s\n" % entry for entry in self.applied]

    def restore(self, state):
        lines = [line.split(b" ", 2) for line in b"".join(state).splitlines()]
        self.applied = [(int(index), int(term), command) for index, term, command in lines]
        self.restored.append(state.index)


def prepared_commands(terms):
    """The commands that ``Scenario.prepare`` puts into a log with these terms."""
    return [b"%d of term %d" % position for position in enumerate(terms, start=1)]


class _Draws(random.Random):
    """Gives one server the shortest random timeouts, and all others at least 1.5 times as long ones."""

    shortest = False

    def random(self):
        return 0.0 if self.shortest else 0.5 + super().random() / 2


@attrs.define(eq=False)
class _Member(SimulatedMember):
    scenario: "Scenario" = attrs.field(kw_only=True)

    def environment(self, observe):
        environment = super().environment(observe)
        if self.scenario.favoured is None:
            return environment
        draws = _Draws(environment.random.random())
        draws.shortest = self.id == self.scenario.favoured
        return attrs.evolve(environment, random=draws)


class Scenario(Cluster):
    """A simulated cluster; made by ``running_scenario``.  A test may replace ``make_machine`` between two starts."""

    def __init__(self, nursery, machine, settings):
        super().__init__(nursery, lambda: self.make_machine(), settings)  # noqa: PLW0108
        self.make_machine = machine
        self.members.update({name: _Member(name, settings, scenario=self) for name in self.ids})
        self.random = random.Random(settings.seed)
        self.favoured = None
        """From its next start on, this server draws the shortest timeouts."""
        self.adjust_config = lambda config: config
        """Gets the ``Config`` of each server that starts, and returns the one to use."""
        self.lives = defaultdict(list)
        """Server → the state machine of each of its lives."""
        self.events = []
        """(time, server, event), oldest first."""
        self.written = []
        """The commands that ``write`` has seen acknowledged."""
        self.other_cluster = ()
        """These servers form a second cluster with the same id, whose terms and entries have invariants of their own.

        Change it only for servers that are down.  Before the final check they lose their disks, and ask to join.
        """
        self.other_checker = None
        self._named_members = {}
        self.checker.observers.append(self._note_life)

    # ------------------------------------------------------------------------------------ starting and stopping

    async def start(self, *ids, members=None):
        """Start these servers (default: all), one after the other.

        ``members`` is their setting of that name; if it is empty, they ask to join.  Default: as at their last start,
        or else all servers.
        """
        for name in ids or self.ids:
            if members is not None:
                self._named_members[name] = list(members)
            await super().start(name)

    def config(self, name):
        """The settings with which this server would start now."""
        return self._config_of(self.members[name])

    def _config_of(self, member):
        named = [] if member.joins else self._named_members.get(member.id, self.ids)
        members = {name: self.address(name) for name in named}
        join = [] if named else [self.address(name) for name in self.ids if name != member.id]
        usual = super()._config_of(
            SimulatedMember(member.id, self.settings, cluster_id=member.cluster_id, joins=member.joins)
        )
        return self.adjust_config(attrs.evolve(usual, members=members, join=join, address=self.address(member.id)))

    def _checker_of(self, member):
        if member.id not in self.other_cluster:
            return self.checker
        if self.other_checker is None:
            first = self.checker
            other = RunChecker(self.seed, self.members, make_machine=None, clock=self.clock, trace=self.trace)
            self.other_checker = other
            for name in self.ids:
                first.invariants.observed(name)  # The first checker bounds the tasks of all servers.
            other.on_failure = lambda: first.fail(other.failure)
            other.refuses, other.expected, other.observers = first.refuses, first.expected, first.observers
            self._nursery.start_soon(other.sweep)
        return self.other_checker

    async def end_other_cluster(self):
        """Start the servers of the second cluster with empty disks, so that they ask to join the first."""
        for name in self.other_cluster:
            await self.kill(name)
        names, self.other_cluster = self.other_cluster, ()
        for name in names:
            self.replace_disk(name)
            await self.start(name, members=[])

    def address(self, name):
        """Where this server listens from its next start on.  Change it in ``members[name].address``."""
        return (name in self.members and self.members[name].address) or f"{name}:1"

    def _note_life(self, name, life, server):
        self.lives[name].append(life.machine)
        stack = ExitStack()
        self._nursery.start_soon(self._record, name, stack.enter_context(server.events.subscribe(100_000)), stack)

    async def _record(self, name, events, stack):
        with stack:
            async for event in events:
                self.events.append((trio.current_time(), name, event))
        assert events.dropped == 0

    async def stopped(self, name):
        """Wait until this server has stopped by itself, and return its error."""
        await self.until(lambda: self.members[name].life is None, f"{name} stops")
        return self.members[name].failure

    def replace_disk(self, name, disk=None):
        """Give a server that is down another disk (default: an empty one), and return the one that it had."""
        member = self.members[name]
        assert member.life is None, f"{name} runs"
        self._checker_of(member).invariants.disk_replaced(name)
        before, member.disk = member.disk, disk or SimDisk()
        member.disk_damage = WIPED if disk is None else "its disk was replaced"
        return before

    def prepare(self, logs, *, current_terms=None, votes=None):
        """Fill the disks before the first start.  ``logs``: server → the terms of its entries from index 1 on.

        Entries with the same index and term are equal.  By default, a server is in the term of its last entry.
        """
        incarnations = {name: f"incarnation-{name}" for name in logs}
        for name, terms in logs.items():
            term = (current_terms or {}).get(name, terms[-1] if terms else 0)
            items = [SaveBootstrap(incarnations, done=True), SaveVote(Term(term), (votes or {}).get(name))]
            for index, (term, data) in enumerate(zip(terms, prepared_commands(terms), strict=True), start=1):
                entry = make_entry(index=LogIndex(index), term=Term(term), kind=EntryKind.COMMAND, data=data)
                items.append(Append([entry], entry.index, len(entry.record)))
            self.write_to_disk(name, items, incarnation=incarnations[name])

    def write_to_disk(self, name, items, *, incarnation="unused"):
        """Add journal items to the log of a server that is down."""
        member = self.members[name]
        store = member.store()
        store.open(StoreIdentity(member.cluster_id, name, incarnation), memory_bytes=0)
        while (plan := store.plan(items)) is None:
            upkeep = store.plan_upkeep()
            store.execute_upkeep(upkeep)
            store.done_upkeep(upkeep)
        store.execute(plan)
        store.close()

    # ------------------------------------------------------------------------------------ looking

    @property
    def configuration(self):
        """As ``Cluster.configuration``.  The first one is that on which the founders have agreed."""
        truth = self.invariants.truth
        if truth.settled and truth.committed[-1].configuration is None:
            return Configuration(tuple(sorted(truth.settled[-1][1].incarnations)))
        return super().configuration

    def running(self):
        """All running nodes."""
        return [node for node in self.nodes.values() if node is not None]

    def others(self, node):
        """The ids of all other servers."""
        return [name for name in self.ids if name != node.node_id]

    def commands(self, name):
        """The commands that the last life of this server has applied."""
        return self.lives[name][-1].commands

    def on_disk(self, name):
        """The ``Recovered`` that this server would find after a power failure."""
        return start_on_copy(self.members[name]).log

    def stored(self, name):
        """(term, data) of the commands on this server's disk."""
        return [(entry.term, entry.data) for entry in self.on_disk(name).tail if entry.kind is EntryKind.COMMAND]

    def seen(self, name, kind):
        """The events of one type from this server so far."""
        return [event for _, server, event in self.events if server == name and isinstance(event, kind)]

    def leaders_by_term(self):
        """Term → the servers that became its leader."""
        found = {}
        for _, name, event in self.events:
            if isinstance(event, trio_raft.RoleChanged) and event.role == "leader":
                found.setdefault(event.term, []).append(name)
        return found

    # ------------------------------------------------------------------------------------ waiting and writing

    async def until(self, condition, what="the condition holds", *, within=60.0, step=0.005, check=""):
        """As ``Cluster.until``, but looks every ``step`` seconds."""
        with trio.move_on_after(within):
            while not condition():  # noqa: ASYNC110  # any state at all, and virtual time
                await trio.sleep(step)
            return
        raise self.too_slow(f"timeout after {within:g} virtual seconds: {what}", check=check)

    async def elected(self, *among, within=30.0):
        """Wait until one of these servers (default: any) leads, has committed in its term, and all others follow it."""

        def leader():
            nodes = [node for node in self.running() if not among or node.node_id in among]
            found = [node for node in nodes if node.role == "leader" and _has_committed(node._server)]
            views = {(node.leader, node.term) for node in nodes}
            return found[0] if len(found) == 1 and views == {(found[0].node_id, found[0].term)} else None

        await self.until(leader, "all follow one leader", within=within, step=0.03)
        return leader()

    async def write(self, node, command):
        """Propose a command, and return its result.  The final check looks for it on every disk."""
        ticket = await node.submit(command)
        result = await ticket.wait()
        self.acknowledged.append((ticket.index, ticket.term))
        self.written.append(command)
        return result

    async def write_many(self, node, commands):
        """Propose all these commands at once, and wait for all results."""
        async with trio.open_nursery() as nursery:
            for command in commands:
                nursery.start_soon(self.write, node, command)

    async def converged(self, *, within=60.0):
        """Heal the network.  Wait until all nodes follow one leader and have applied the same, with all writes."""
        self.heal()
        leader = await self.elected(within=within)
        log = leader._server.state.log
        await self.until(
            lambda: {node.last_applied for node in self.running()} == {log.last_index}, "all agree", within=within
        )
        for node in self.running():
            commands = self.commands(node.node_id)
            assert [command for command in self.written if commands.count(command) != 1] == []
        return leader


def _has_committed(server):
    return server.state.commit_index >= server.leadership.no_op_index


@asynccontextmanager
async def running_scenario(size=3, *, machine=None, start=True, **settings):
    """Run the servers n1, n2 and so on during a block.  ``settings`` are those of ``ClusterSettings``.

    The default ``machine`` is a ``Journal``; with the setting ``snapshots``, a ``SavedJournal``.
    """
    machine = machine or (SavedJournal if "snapshots" in settings else Journal)
    settings = attrs.evolve(SETTINGS, size=size, **settings)
    async with checked_cluster(lambda nursery: Scenario(nursery, machine, settings)) as cluster:
        if start:
            await cluster.start()
        yield cluster
        await cluster.end_other_cluster()
        # The final check starts every server.  One that the test had no use for stays out of it.
        cluster.ids = tuple(
            name for name in cluster.ids if cluster.lives[name] or name in cluster.configuration.members
        )
