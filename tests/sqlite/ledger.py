"""A ledger that uses the clock and ``random``, under faults: ``python -m tests.sqlite.ledger --seeds 0:500``.

Only the leader runs its commands.  Each payment reads before it writes, and its row names the row before it.  So the
rows show a payment that is lost or doubled, or that has run on another state.  Some payments write more than an entry
holds, some lose their batch's transaction, and some make something expire.  Each fault strikes just after a burst.
"""

import itertools
import random
import sys
import time
from collections import Counter
from contextlib import suppress

import attrs
import trio

import trio_raft
from tests.sqlite.evaluation_mutants import EVALUATION_MUTANTS
from tests.store.simulated import main
from tests.swarm.mutants import MUTANTS
from trio_raft import RaftError, Rejected, command, query
from trio_raft._types.entry import is_evaluated, is_part, recorded_in
from trio_raft.testing import SIMULATION_LIMITS, ClusterSettings, Latency, run, running_cluster
from trio_raft.testing._final_check import repair_and_check
from trio_raft.testing._world.determinism import divide

ACCOUNTS, FIRST_BALANCE = 3, 100

PAGES, PAGE_BYTES = 4, 3000
"""The size of a scan, which is larger than a frame."""

LIMITS = attrs.evolve(SIMULATION_LIMITS, max_command_bytes=1024, max_batch_bytes=2048, max_frame_body=5120)

KINDS = ("plain", "plain", "scan", "scan", "hold", "overdue hold", "rollback")

FAULTS = (
    *("crash", "crash", "kill", "crash all", "cut", "cut", "one way", "reset", "stop"),
    *("transfer", "pause writes", "job", "add member", "add member", "remove member"),
)

FAULTS_IN_A_RUN = 4

SCHEMA = f"""
    create table accounts (number integer primary key, balance integer);
    insert into accounts values {", ".join(f"({number}, {FIRST_BALANCE})" for number in range(ACCOUNTS))};
    create table journal (n integer primary key, number, source, target, amount, kind, receipt, previous, booked);
    create table holds (number, ends);
    create table scan (page integer primary key, receipt, body);
"""


class Ledger(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]

    @command
    def pay(self, number: int, source: int, target: int, amount: int, kind: str) -> float:
        """Returns a random receipt.  Each rejection comes after a change."""
        balances = dict(self.db.execute("select * from accounts"))
        receipt = self.book(number, source, target, amount, kind)
        if balances[source] < amount:
            raise Rejected("too little")
        changed = [(balances[source] - amount, source), (balances[target] + amount, target)]
        self.db.executemany("update accounts set balance = ? where number = ?", changed)
        if kind == "scan":
            pages = [(page, receipt, random.randbytes(PAGE_BYTES)) for page in range(PAGES)]
            self.db.executemany("replace into scan values (?, ?, ?)", pages)
        elif kind.endswith("hold"):
            self.db.execute(
                "insert into holds values (?, ?)", (number, self.entry.time + (0.3 if kind == "hold" else 0))
            )
        elif kind == "rollback":
            self.db.execute("insert or rollback into accounts values (0, 0)")
        return receipt

    def book(self, number, source, target, amount, kind):
        [(previous,)] = self.db.execute("select (select receipt from journal order by n desc limit 1)")
        receipt = random.random()
        row = number, source, target, amount, kind, receipt, previous, time.time()
        self.db.execute("insert into journal values (null, ?, ?, ?, ?, ?, ?, ?, ?)", row)
        return receipt

    def next_expiry(self):
        return self.db.execute("select min(ends) from holds").fetchone()[0]

    def expire(self, time):
        for (number,) in self.db.execute("delete from holds where ends <= ? returning number", (time,)).fetchall():
            self.book(-number, 0, 0, 0, "end of hold")

    @query
    def receipts(self) -> dict[int, float]:
        return dict(self.db.execute("select number, receipt from journal"))

    def tables(self):
        return [self.db.execute(f"select * from {each}").fetchall() for each in ("accounts", "journal", "scan")]


class Customers:
    """Each member has a session, and also calls without one."""

    def __init__(self, draws, counts):
        self.draws = draws
        self.counts = counts
        self.told = {}
        """The receipt of each payment with a known outcome; None if it was refused."""
        self.next_burst = trio.Event()

    def burst(self):
        self.next_burst.set()
        self.next_burst = trio.Event()

    async def run(self, node):
        async with node.session() as session, trio.open_nursery() as nursery:
            while True:
                await self.next_burst.wait()
                for caller in (session, session, node):
                    nursery.start_soon(self.pay, node, caller)

    async def pay(self, node, caller):
        draws = self.draws
        self.counts["calls"] += 1
        number, kind = self.counts["calls"], draws.choice(KINDS)
        payment = Ledger.pay(number, *draws.sample(range(ACCOUNTS), 2), draws.randrange(1, 70), kind)
        await trio.sleep(draws.uniform(0, 0.02))
        try:
            self.told[number] = await caller.propose(payment)
        except Rejected as error:
            if "too little" not in str(error) and not (kind == "rollback" and "UNIQUE" in str(error)):
                raise
            self.told[number] = None
            self.counts["refused"] += 1
        except RaftError:
            self.counts["without an outcome"] += 1
        else:
            self.counts["acknowledged"] += 1
            with suppress(RaftError):
                receipts = await node.query(Ledger.receipts(), consistency="stale")
                assert receipts[number] == self.told[number], "a caller's member lacks its payment"
                assert kind != "overdue hold" or -number in receipts, "a read has seen an overdue hold (L8)"

    def check(self, accounts, journal, scan):
        _, numbers, sources, targets, amounts, kinds, receipts, previous, _ = zip(*journal, strict=True)
        stored = dict(zip(numbers, receipts, strict=True))
        assert len(stored) == len(journal), "a payment is stored twice (L4)"
        assert {number: stored.get(number) for number in self.told} == self.told, (
            "a caller was told what is not stored (L2)"
        )
        assert previous == (None, *receipts[:-1]), "a row rests on another state (L1)"
        held = {number for number, kind in zip(numbers, kinds, strict=True) if kind in ("hold", "overdue hold")}
        assert held == {-number for number in numbers if number < 0}, "a hold has not ended"
        balances = dict.fromkeys(range(ACCOUNTS), FIRST_BALANCE)
        for source, target, amount in zip(sources, targets, amounts, strict=True):
            balances[source] -= amount
            balances[target] += amount
            assert balances[source] >= 0, "an account was overdrawn"
        assert balances == dict(accounts), "the balances do not follow from the journal"
        last_scan = [receipt for receipt, kind in zip(receipts, kinds, strict=True) if kind == "scan"][-1:]
        assert [receipt for _, receipt, _ in scan] == PAGES * last_scan, "a scan is not whole (L5)"


async def strike(cluster, draws, fault, leader):
    members = list(cluster.configuration.members)
    victim = leader.node_id if draws.random() < 0.85 else draws.choice(members)
    others = [each for each in cluster.ids if each != victim]
    if fault in ("crash", "kill", "crash all"):
        victims = members if fault == "crash all" else [victim]
        await (cluster.kill if fault == "kill" else cluster.crash)(*victims)
        await trio.sleep(draws.uniform(0, 0.5))
        await cluster.start(*victims)
    elif fault in ("cut", "one way"):
        cluster.partition(others, [victim], one_way=fault == "one way")
        await trio.sleep(draws.uniform(0.5, 2.2))
        cluster.heal()
    elif fault == "stop":
        cluster.pause(victim)
        await trio.sleep(draws.uniform(0.5, 2.2))
        cluster.resume(victim)
    elif fault == "reset":
        for other in others:
            cluster.network.reset(victim, other)
    else:
        with suppress(RaftError):
            await operate(cluster, fault, leader, victim)


async def operate(cluster, fault, leader, victim):
    """What an operator does appends entries of other kinds, which must wait for a running batch."""
    if fault == "transfer":
        await leader.transfer_leadership()
    elif fault == "pause writes":
        await leader.pause_writes()
        await leader.resume_writes()
    elif fault == "job":
        with trio.move_on_after(2):
            async with leader.leadership():
                pass
    elif fault == "remove member" and len(cluster.configuration.voters) > 2:
        cluster.expect_failure(victim, trio_raft.Removed)
        await leader.remove_member(victim)
        await cluster.until(lambda: cluster.leader() not in (None, cluster.nodes[victim]), "a member leads")
    else:
        new = await cluster.start_new()
        await leader.add_member(new, f"{new}:1")


def count_entries(cluster, counts):
    slots = cluster.invariants.truth.committed
    for slot, following in itertools.pairwise(slots[1:]):
        if is_part(slot.record):
            counts["groups that a next leader has cut"] += following.term != slot.term
        elif is_evaluated(slot.record):
            counts["commands that span entries"] += recorded_in(slot.record).parts > 0
            counts["copies that were skipped"] += not recorded_in(slot.record).has_run


async def simulate(seed):
    draws = divide(seed, "ledger")
    counts = Counter()
    customers = Customers(draws, counts)
    settings = ClusterSettings(
        limits=LIMITS,
        heals=False,
        inline_writes=draws.random() < 0.3,
        link=Latency(draws.choice((0.001, 0.004))),
        disk=Latency(draws.choice((0.0005, 0.003))),
        snapshots=trio_raft.Snapshots(threshold_entries=40, trailing_entries=5, keep=1, chunk_bytes=4096),
    )
    async with running_cluster(Ledger, settings) as cluster:
        await (await cluster.wait_leader()).propose(Ledger.pay(10**6, 0, 1, 1, "plain"))
        cluster.run_beside(customers.run)
        for fault in draws.choices(FAULTS, k=FAULTS_IN_A_RUN):
            leader = await cluster.wait_leader()
            await trio.sleep(0.1)
            customers.burst()
            await trio.sleep(draws.uniform(0.005, 0.05))
            counts[f"fault: {fault}"] += 1
            await strike(cluster, draws, fault, leader)
        if seed % 10 == 0:  # The simulator's final check takes as long as all the rest.
            await repair_and_check(cluster)
        await cluster.wait_leader()
        await trio.sleep(1.5)
        first, *others = [await cluster.nodes[each].read(Ledger.tables) for each in cluster.configuration.members]
        assert others == [first] * len(others), "the members' rows differ"
        customers.check(*first)
        count_entries(cluster, counts)
    return counts


def run_seed(seed):
    """Raises SimulationFailed and AssertionError.  Returns how often each thing happened."""
    return run(simulate, seed, seed=seed)


if __name__ == "__main__":
    MUTANTS.update(EVALUATION_MUTANTS)
    sys.exit(main(run_seed, __doc__))
