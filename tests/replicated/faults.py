"""A replicated bank under random faults, and through a deploy: ``python -m tests.replicated.faults --seeds 0:500``.

Its accounts stand in two dicts, some of its commands have a bug, and its second version has all that may be new.
"""

import dataclasses
import sys
from collections import Counter
from contextlib import asynccontextmanager, suppress

import attrs
import trio

import trio_raft
from tests.simulation.deploys import ALWAYS, OTHER_FAULTS, ShortFaults
from tests.store.simulated import main
from trio_raft import RaftError, Rejected, command, query
from trio_raft.testing import SIMULATION_LIMITS, run, running_cluster
from trio_raft.testing._final_check import repair_and_check, required_members
from trio_raft.testing._swarm.plan import Overrides, draw_plan
from trio_raft.testing._swarm.seed_run import FAULT_FUNCTIONS
from trio_raft.testing._world.determinism import divide

ACCOUNTS, FIRST_BALANCE = 4, 100


@dataclasses.dataclass
class Account:
    balance: int
    receipts: list[int]


class Bank(trio_raft.Replicated):
    by_number: dict[int, Account] = {}
    by_name: dict[str, Account] = {}

    @command
    def transfer(self, receipt: int, source: int, target: str) -> Account:
        if not self.by_number:
            for number in range(ACCOUNTS):
                self.by_number[number] = self.by_name[str(number)] = Account(FIRST_BALANCE, [])
        self.by_number[source].receipts.append(receipt)
        self.by_name[target].balance += self.amount()  # There may be no such account.
        self.by_number[source].balance -= self.amount()
        return self.by_number[source]

    def amount(self):
        return 1

    @query
    def total(self) -> int:
        return sum(each.balance for each in self.by_number.values())


class NewBank(Bank):
    state_version = 2
    notes: list[str] = []

    @command
    def transfer(self, receipt: int, source: int, target: str, note: str = "") -> Account:
        if self.entry.version > 1:
            self.notes.append(note)
        return super().transfer(receipt, source, target)

    def amount(self):
        return self.entry.version


@asynccontextmanager
async def after_faults(seed, random, old, new, call, *, always=ALWAYS, trace=None, watch=bool, tune=None, back=True):
    """Deploy the new class under faults, while each member makes calls.  The block gets the repaired cluster.

    ``watch`` gets the cluster before the first fault.  ``tune`` changes the plan.
    ``back``: a first deploy is partly rolled back.
    """
    others = [each for each in OTHER_FAULTS if each not in always]
    plan = draw_plan(seed, Overrides(size=3, faults=(*always, *random.sample(others, 4)), snapshots=True))
    snapshots = attrs.evolve(plan.settings.snapshots, bytes_per_second=0)
    settings = attrs.evolve(plan.settings, limits=SIMULATION_LIMITS, snapshots=snapshots, timeouts=trio_raft.Timeouts())
    plan = attrs.evolve(plan, settings=settings, fault_pause=1.0, most_faults=1)
    plan = plan if tune is None else tune(plan)
    done = trio.Event()

    async def write(node):
        async with node.session() as session:
            while not done.is_set():
                with suppress(RaftError), trio.move_on_after(10):
                    await call(node, session)
                await trio.sleep(random.expovariate(4))

    async with running_cluster(old, plan.settings, trace=trace) as cluster:
        watch(cluster)
        cluster.run_beside(write)
        nemesis = ShortFaults(cluster, plan, FAULT_FUNCTIONS, lambda what: cluster.trace.note("sim", what), bool)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nemesis.run)
            await trio.sleep(random.uniform(3, 5))
            if back:
                await cluster.deploy(new, "n1", "n2")
                await cluster.deploy(old, "n1")
            await cluster.deploy(new)
            await trio.sleep(random.uniform(2, 4))
            nemesis.stop()
        done.set()
        nemesis.use_typical_latencies()
        await repair_and_check(cluster)
        yield cluster


async def simulate(seed):
    random = divide(seed, "bank")
    counts, acknowledged = Counter(), []

    async def call(node, session):
        counts["calls"] += 1
        receipt, target = counts["calls"], random.randrange(ACCOUNTS + 1)
        try:
            account = await session.propose(type(node.machine).transfer(receipt, receipt % ACCOUNTS, str(target)))
            assert account.receipts[-1] == receipt
        except Rejected as refusal:
            counts[str(refusal).partition(":")[0].partition(" ")[2]] += 1
            assert target == ACCOUNTS
        acknowledged.append(receipt)
        assert await node.query(Bank.total()) == ACCOUNTS * FIRST_BALANCE

    async with after_faults(seed, random, Bank, NewBank, call) as cluster:
        for member in required_members(cluster):
            bank = cluster.machines[member]
            receipts = [receipt for account in bank.by_name.values() for receipt in account.receipts]
            assert len(receipts) == len(set(receipts))
            assert set(receipts) >= set(acknowledged)
        counts["acknowledged"], counts["calls in version 2"] = len(acknowledged), len(bank.notes)
    return counts


def run_seed(seed):
    """Raises SimulationFailed and AssertionError.  Returns how often each thing happened."""
    return run(simulate, seed, seed=seed)


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
