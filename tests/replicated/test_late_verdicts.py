"""A wrong member is fenced although its links are slow, or although it has missed the last comparison."""

import itertools
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.status import problems
from trio_raft import NoLeader, Timeouts
from trio_raft.testing import ClusterSettings, running_cluster

pytestmark = pytest.mark.slow


def shop(price):
    class Shop(trio_raft.Replicated):
        income: int = 0

        @trio_raft.command
        def sell(self) -> int:
            self.income += price
            return self.income

        @trio_raft.query
        def total(self) -> int:
            return self.income

    return Shop


Shop = shop(10)


def raised(seconds, **others):
    return Timeouts(heartbeat_timeout=seconds, election_timeout=seconds, dial_timeout=seconds, **others)


@asynccontextmanager
async def shops(timeouts, *wrong_prices):
    """Gives the cluster, its leader, and the follower that has the first wrong price."""
    settings = ClusterSettings(timeouts=timeouts, heals=False, snapshots=trio_raft.Snapshots(chunk_bytes=4096))
    async with running_cluster(Shop, settings) as cluster:
        cluster.expect_divergence()
        leader = await cluster.wait_leader(within=100)
        followers = sorted({*cluster.ids} - {leader.node_id})
        for follower, price in zip(followers, wrong_prices, strict=False):
            await cluster.deploy(shop(price), follower, orderly=True)
        await trio.sleep(timeouts.heartbeat_timeout)
        yield cluster, leader, followers[0]


def move_away(cluster, member, round_trip):
    for link in itertools.permutations(cluster.ids, 2):
        if member in link:
            cluster.network.set_delay(*link, round_trip / 2)


async def miss_comparison(cluster, leader, member, *groups):
    await leader.propose(Shop.sell())
    sold_at = leader.last_applied
    await cluster.until(lambda: cluster.nodes[member].last_applied > sold_at, "the mark is applied")
    cluster.partition([member], *groups)
    await trio.sleep(12)
    cluster.heal()


async def assert_no_more_marks(leader):
    index = leader.last_applied
    await trio.sleep(30)
    assert index == leader.last_applied


@pytest.mark.soak
@pytest.mark.parametrize(
    ("round_trip", "timeouts"),
    [
        (0.35, Timeouts()),
        pytest.param(0.32, raised(4), marks=pytest.mark.soak),
        pytest.param(0.6, Timeouts(dial_timeout=3), marks=pytest.mark.soak),
        (2, raised(10)),
    ],
)
async def test_a_distant_wrong_member_is_fenced(autojump_clock, round_trip, timeouts):
    async with shops(timeouts, 11) as (cluster, leader, wrong):
        move_away(cluster, wrong, round_trip)
        await leader.propose(Shop.sell())
        await trio.sleep(25 * round_trip)
        with pytest.raises(NoLeader, match="differed from other members"):
            await cluster.nodes[wrong].query(Shop.total())
        assert {*cluster.ids} == {*(await leader.verify()).digests}


@pytest.mark.soak
@pytest.mark.parametrize("verify_interval", extent([3600], [10, 3600]))
@pytest.mark.parametrize("hears_leader", [False, True])
async def test_a_wrong_member_that_missed_the_comparison_is_fenced(autojump_clock, verify_interval, hears_leader):
    """If it hears only the leader, it first finds a tie."""
    async with shops(raised(3, verify_interval=verify_interval), 11) as (cluster, leader, wrong):
        third = {*cluster.ids} - {wrong, leader.node_id}
        await miss_comparison(cluster, leader, wrong, *([third] if hears_leader else []))
        await trio.sleep(30)
        with pytest.raises(NoLeader, match="differed from other members"):
            await cluster.nodes[wrong].query(Shop.total())
        assert await leader.query(Shop.total()) == 10
        await assert_no_more_marks(leader)


@pytest.mark.soak
@pytest.mark.parametrize("prices", [(), (11, 12)], ids=["healthy", "tied"])
@pytest.mark.parametrize("loses_member", extent([True], [False, True]))
async def test_an_idle_cluster_stops_writing_marks(autojump_clock, prices, loses_member):
    async with shops(raised(3), *prices) as (cluster, leader, follower):
        await miss_comparison(cluster, leader, follower)
        if loses_member:
            await cluster.crash(follower)
        await trio.sleep(40)
        await assert_no_more_marks(leader)
        assert "fenced" not in {code for code, _ in problems(await leader.status())}


@pytest.mark.parametrize("round_trip", [pytest.param(0.32, marks=pytest.mark.soak), 0.75])
async def test_the_status_hears_a_distant_member(autojump_clock, round_trip):
    async with shops(raised(4, verify_interval=3600)) as (cluster, _, distant):
        move_away(cluster, distant, round_trip)
        for node in cluster.nodes.values():
            await node.status()  # The link has only just become slow.
            await trio.sleep(2)
            with trio.fail_after(2.8):
                assert set() == problems(await node.status())


@pytest.mark.parametrize("round_trip", extent([0.32], [0.001, 0.32]))
async def test_a_silent_member_does_not_delay_the_status_during_comparisons(autojump_clock, round_trip):
    async with shops(raised(10)) as (cluster, leader, silent):
        move_away(cluster, silent, round_trip)
        await leader.verify()
        cluster.partition([silent])
        for _ in range(20):
            await leader.propose(Shop.sell())
            with trio.fail_after(1.5):
                assert (await leader.status()).health == "degraded"
