"""A shop beside each member runs the runbook's recipe that stops the writes in a tie."""

import itertools
from contextlib import asynccontextmanager, suppress

import pytest
import trio

import trio_raft
from tests.advice.test_deploys import repair
from tests.replicated.doubts import WITH_LOG, lead, problems
from tests.support import manual


def shop(price, version=1):
    """The second version adds an attribute, which it changes only once that version is in force."""

    class Shop(trio_raft.Replicated):
        state_version = version
        prices: dict[int, int] = {}
        if version == 2:
            income: int = 0

        @trio_raft.command
        def sell(self, number: int) -> int:
            if self.entry.version >= 2:
                self.income += price
            return self.prices.setdefault(number, price)

        @trio_raft.query
        def sales(self) -> dict[int, int]:
            return dict(self.prices)

    return Shop


def recipe():
    [block] = manual.blocks("runbook", "A state in doubt")
    names = {"trio": trio}
    exec(block, names)
    return names["watch_for_ties"]


class Sellers:
    """The program beside each member.  It sells once a second, while the recipe allows it."""

    def __init__(self):
        self.numbers = itertools.count()
        self.told = {}
        """The price that was acknowledged for each sale."""
        self.stopped = set()
        """The members on which the recipe has ever stopped the writes."""

    async def run(self, node):
        is_allowed = False

        def allow_writes(allowed):
            nonlocal is_allowed
            is_allowed = allowed
            if not allowed:
                self.stopped.add(node.node_id)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(recipe(), node, allow_writes)
            while True:
                await trio.sleep(1)
                if is_allowed:
                    number = next(self.numbers)
                    with suppress(trio_raft.RaftError):
                        self.told[number] = await node.propose(type(node.machine).sell(number))

    async def sales_in(self, seconds):
        before = len(self.told)
        await trio.sleep(seconds)
        return len(self.told) - before


@pytest.fixture
def open_shops(raft_cluster):
    @asynccontextmanager
    async def open_shops():
        async with raft_cluster(shop(100), WITH_LOG) as cluster:
            await lead(cluster, "n3")
            sellers = Sellers()
            cluster.run_beside(sellers.run)
            assert await sellers.sales_in(3) > 0
            yield cluster, sellers

    return open_shops


async def test_the_writes_stop_in_a_tie_and_go_on_after_the_repair(open_shops):
    async with open_shops() as (cluster, sellers):
        cluster.expect_divergence()
        for name in "n1", "n2":  # The first is outvoted, and the other two are then in a tie.
            await cluster.deploy(shop(120), name, orderly=True)
            await trio.sleep(5)
        assert sellers.stopped >= {"n2", "n3"}
        assert await sellers.sales_in(30) == 0

        await cluster.deploy(shop(100), "n1", "n2", orderly=True)
        assert await sellers.sales_in(5) == 0, "a restart ends no tie"
        await repair(await cluster.wait_leader())
        await trio.sleep(3)
        sellers.stopped.clear()
        assert await sellers.sales_in(5) > 0
        assert sellers.stopped == set()

        told, leader = dict(sellers.told), await cluster.wait_leader()
        sales = await leader.query(type(leader.machine).sales())
        assert sum(sales[number] != price for number, price in told.items()) <= 6


async def test_nothing_stops_in_a_healthy_cluster_or_when_a_member_fails(open_shops):
    async with open_shops() as (cluster, sellers):
        for disk in "same", "wiped":
            await cluster.restart("n3", disk=disk)
            assert await sellers.sales_in(5) > 0
            assert not (await (await cluster.wait_leader()).verify()).diverged
        assert await sellers.sales_in(3) > 0
        assert sellers.stopped == set()


async def test_nothing_stops_in_a_correct_deploy(open_shops):
    async with open_shops() as (cluster, sellers):
        for name in cluster.ids:
            await cluster.deploy(shop(100, version=2), name, orderly=True)
            await (await cluster.wait_leader()).verify()
            assert await sellers.sales_in(3) > 0
        assert (await cluster.nodes["n1"].status()).state_version == 2
        assert sellers.stopped == set()


async def test_the_majority_goes_on_beside_an_outvoted_member(open_shops):
    async with open_shops() as (cluster, sellers):
        cluster.expect_divergence()
        await cluster.deploy(shop(120), "n1", orderly=True)
        await trio.sleep(5)
        assert list(await problems(await cluster.wait_leader(), "fenced")) == ["n1"]
        assert await sellers.sales_in(10) > 0
        assert sellers.stopped <= {"n1"}
        await cluster.deploy(shop(100), "n1", orderly=True)
