"""Draws batches of commands with keys, and restarts between and within them.  Each repeat must get the first outcome.

An outcome is stored in the database's column or in the notes, and moves when the column is full.  So the sizes of
results lie around that room.  Each run draws only some kinds of commands, because one that succeeds renews the column.
"""

import sqlite3
from random import Random

import trio

import trio_raft
from tests.sqlite.power_cuts import LONG, power_cuts, restart_from
from trio_raft._sqlite.connections.own_tables import OUTCOME_BYTES, PAGE_BYTES
from trio_raft.testing import ClusterSettings, run, running_cluster

ROUNDS = 6
KEYS = 4

RARE_SNAPSHOTS = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=2, chunk_bytes=4096))
"""A snapshot has the outcomes too, and would hide a wrong one."""

ENDINGS = [
    "returns",
    "is due",
    "defers",
    "violates",
    "defers and violates",
    "raises",
    "defers and raises",
    "rolls back",
]


def shop(*, key="", room=OUTCOME_BYTES):
    """``key``: the rest of the foreign key's clause.  ``room``: the bytes of the column for outcomes."""

    class Shop(trio_raft.ReplicatedSQLite):
        migrations = [
            f"""pragma foreign_keys = on;
            create table customers (id integer primary key);
            create table orders (id integer primary key, is_due, customer references customers {key});
            insert into customers values (1)"""
        ]

        def connection_opened(self, db):
            if room < OUTCOME_BYTES:
                db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, PAGE_BYTES + room)

        @trio_raft.command
        def order(self, ending: str, size: int = 0) -> str:
            if "defers" in ending:
                self.db.execute("pragma defer_foreign_keys = on")
            row = ending == "is due", 7 if "violates" in ending else 1
            number = self.db.execute("insert into orders (is_due, customer) values (?, ?)", row).lastrowid
            text = str(number).ljust(size)
            if "raises" in ending:
                raise trio_raft.Rejected(text)
            if ending == "rolls back":
                self.db.execute("insert or rollback into customers values (1)")
            return text

        @trio_raft.query
        def orders(self) -> list[int]:
            return [number for (number,) in self.db.execute("select id from orders order by id")]

    return Shop


def expiring(base):
    class Shop(base):
        def next_expiry(self):
            return self.db.execute("select min(1.0) from orders where is_due").fetchone()[0]

        def expire(self, time):
            self.db.execute("update orders set is_due = false")

    return Shop


async def outcomes_on(node, commands):
    """They are proposed together, each under its key.  An outcome is a kind and a text."""
    outcomes = {}

    async def propose(key, command):
        try:
            outcomes[key] = "result", await session.propose(command, key=key)
        except trio_raft.Rejected as error:
            outcomes[key] = type(error).__name__, str(error)

    with trio.fail_after(60):
        async with node.session() as session, trio.open_nursery() as nursery:
            for key, command in commands.items():
                nursery.start_soon(propose, key, command)
    return outcomes


class Repeats:
    def __init__(self, cluster, machine, room, random):
        self.cluster = cluster
        self.machine = machine
        self.room = room
        self.random = random
        self.endings = [*random.sample(ENDINGS, random.randint(1, 3)), "defers and violates"]
        self.keys = []
        """The next one of each caller."""
        self.commands = {}
        """The last one of each caller, by its key."""
        self.first = {}

    async def run(self):
        async with (await self.cluster.wait_leader()).session() as session:
            self.keys = [await session.new_key() for _ in range(KEYS)]
        for _ in range(ROUNDS):
            await self.propose_batch()
            for _ in range(self.random.choice([0, 1, 1, 1, 2])):
                await self.disturb(self.random.choice(self.cluster.ids))
            await self.cluster.wait_leader()
            for node in self.cluster.nodes.values():
                await self.check(node)

    def draw_command(self):
        random = self.random
        size = random.choice([0, 0, 0, random.randint(0, self.room), self.room - random.randrange(150), LONG])
        return self.machine.order(random.choice(self.endings), size)

    def draw_batch(self):
        batch = {}
        for caller in self.random.sample(range(KEYS), self.random.choice([1, 2, KEYS])):
            batch[self.keys[caller]] = self.draw_command()
            self.keys[caller] = self.keys[caller].next()
        return batch

    async def propose_batch(self):
        batch = self.draw_batch()
        self.commands = {key: command for key, command in self.commands.items() if key.next() not in batch} | batch
        leader = await self.cluster.wait_leader()
        if len(self.cluster.ids) > 1 or self.random.random() < 0.5:
            self.first |= await outcomes_on(leader, batch)
            return
        with power_cuts(self.cluster.members["n1"]) as images:
            self.first |= await outcomes_on(leader, batch)
        await restart_from(self.cluster, self.random.choice(images))

    async def disturb(self, member):
        cluster = self.cluster
        match self.random.choice(["close", "kill", "kill", "power cut", "snapshot", "lost database"]):
            case "close":
                await cluster.deploy(self.machine, member, orderly=True)
            case "kill":
                await cluster.kill(member)
            case "power cut":
                await cluster.crash(member)
            case "snapshot":
                await cluster.wait_leader()
                await cluster.nodes[member].query(self.machine.orders())
                await cluster.nodes[member].snapshot()
            case "lost database":
                await cluster.kill(member)
                cluster.members[member].storage.directory.go_back({})
        await cluster.start(member)

    async def check(self, node):
        for key, again in (await outcomes_on(node, self.commands)).items():
            first = self.first[key]
            assert again == first, f"{self.commands[key]} got {first!r:.100}, but its repeat got {again!r:.100}"
        accepted = sorted(int(text) for kind, text in self.first.values() if kind == "result")
        assert await node.query(self.machine.orders()) == accepted


async def repeat_commands(seed):
    random = Random(seed)
    key = random.choice(["", "deferrable initially deferred"])
    room = random.choice([random.randrange(100), random.randrange(400), OUTCOME_BYTES])
    machine = shop(key=key, room=room)
    if random.random() < 0.3:
        machine = expiring(machine)
    async with running_cluster(machine, RARE_SNAPSHOTS, size=random.choice([1, 1, 1, 3]), seed=seed) as cluster:
        await Repeats(cluster, machine, room, random).run()


def run_repeats(seed):
    run(repeat_commands, seed, seed=seed)
