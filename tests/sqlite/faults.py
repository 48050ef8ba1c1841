"""A bank in SQLite under random faults, and through a migration: ``python -m tests.sqlite.faults --seeds 0:500``.

Each query must find its total.  In the end, all members must have equal rows, with each acknowledged transfer once, and
none that was rejected.
"""

import sys
from collections import Counter

import trio

from tests.replicated.faults import after_faults
from tests.sqlite.bank import CLOSED, TOTAL, Bank, NewBank, draw_transfer
from tests.store.simulated import main
from trio_raft import MethodFailed, RaftError
from trio_raft.testing import Trace, run
from trio_raft.testing._final_check import required_members
from trio_raft.testing._world.determinism import divide

MOST_TOGETHER = 3
"""Transfers of one member, so that a batch has several."""


ALWAYS = ("crash", "left behind", "wiped disk")

COUNTED = ("its power is cut", "its process is killed", "installs the snapshot", "restores the state")


class CountingTrace(Trace):
    def __init__(self, counts):
        super().__init__()
        self.counts = counts

    def note(self, who, what):
        super().note(who, what)
        self.counts.update(each for each in COUNTED if what.startswith(each))


class Customers:
    def __init__(self, random):
        self.random = random
        self.counts = Counter()
        self.told = {}
        """For each receipt with a known outcome, the ids that it must have in the ledger."""

    async def call(self, node, session):
        async with trio.open_nursery() as nursery:
            for _ in range(self.random.randint(1, MOST_TOGETHER)):
                nursery.start_soon(self.transfer, type(node.machine), session)
        has_tables = bool(self.told)
        try:
            total = await node.query(Bank.total())
        except MethodFailed as failure:
            if has_tables or "no such table" not in str(failure):
                raise
            self.counts["queries before the first migration"] += 1
        else:
            assert total == TOTAL

    async def transfer(self, bank, session):
        self.counts["calls"] += 1
        receipt = self.counts["calls"]
        source, target, amount = draw_transfer(self.random)
        try:
            self.told[receipt] = [await session.propose(bank.transfer(receipt, source, target, amount))]
            self.counts["acknowledged"] += 1
        except MethodFailed as failure:
            self.told[receipt] = []
            if "balance >= 0" in str(failure):
                self.counts["overdrawn"] += 1
            elif target == CLOSED and "target !=" in str(failure):
                self.counts["rejected by a rollback"] += 1
            else:
                raise
        except RaftError:
            self.counts["without an outcome"] += 1

    def check(self, bank):
        ids = bank.ids_by_receipt()
        assert {receipt: found for receipt, found in ids.items() if len(found) > 1} == {}
        assert {receipt: ids.get(receipt, []) for receipt in self.told} == self.told
        assert bank.unexplained_balances() == []
        assert bank.total() == TOTAL
        assert bank.integrity() == ["ok"]


def rows_in(bank):
    return [bank.db.execute(f"select rowid, * from {table}").fetchall() for table in ("accounts", "ledger", "notes")]


async def simulate(seed):
    random = divide(seed, "bank")
    customers = Customers(random)
    counts = customers.counts
    trace = CountingTrace(counts)
    async with after_faults(seed, random, Bank, NewBank, customers.call, always=ALWAYS, trace=trace) as cluster:
        nodes = [cluster.nodes[member] for member in required_members(cluster)]
        for node in nodes:
            await node.read(customers.check)
        first, *others = [await node.read(rows_in) for node in nodes]
        assert others == [first] * len(others)
        counts["transfers after the migration"] = len(first[-1])
    return counts


def run_seed(seed):
    """Raises SimulationFailed and AssertionError.  Returns how often each thing happened."""
    return run(simulate, seed, seed=seed)


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
