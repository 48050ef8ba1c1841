"""The recipe for a preferred leader, beside each member of a simulated cluster."""

import runpy
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

import trio_raft
from tests.support.manual import DOCS

RECIPE = runpy.run_path(str(DOCS.parent / "examples/recipes/preferred_leader.py"))

pytestmark = pytest.mark.slow

CALM = trio_raft.Timeouts(heartbeat_timeout=5.0, election_timeout=5.0, leader_lease_timeout=2.5)
"""Fewer heartbeats, because the tests wait for minutes."""


class Total(trio_raft.Replicated):
    total: int = 0

    @trio_raft.command
    def add(self, number: int) -> None:
        self.total += number


@pytest.fixture
def preferring(raft_cluster):
    """Yields the cluster, its first leader, and the preferred member, which follows."""

    @asynccontextmanager
    async def start():
        async with raft_cluster(Total, trio_raft.testing.ClusterSettings(timeouts=CALM)) as cluster:
            leader = await cluster.wait_leader()
            name = next(each for each in cluster.ids if each != leader.node_id)
            cluster.run_beside(partial(RECIPE["prefer_leader"], name=name))
            yield cluster, leader, name

    return start


def record_transfers(monkeypatch, *, error=None):
    """The times of all calls."""
    times = []
    transfer = trio_raft.Node.transfer_leadership

    async def recording(node, to):
        times.append(trio.current_time())
        if error:
            raise error
        return await transfer(node, to)

    monkeypatch.setattr(trio_raft.Node, "transfer_leadership", recording)
    return times


@pytest.mark.soak
async def test_it_leads_after_a_wait_and_the_next_wait_is_longer(preferring):
    async with preferring() as (cluster, leader, name):
        for wait in (30, 60):
            await trio.sleep(wait - 1)
            assert cluster.leader() is leader
            await trio.sleep(12)
            assert cluster.leader().node_id == name
            await cluster.leader().transfer_leadership(leader.node_id)


@pytest.mark.soak
async def test_not_to_a_member_that_keeps_failing(preferring, monkeypatch):
    transfers = record_transfers(monkeypatch)
    async with preferring() as (cluster, _, name):
        for _ in range(2):
            await trio.sleep(20)
            await cluster.kill(name)
            await trio.sleep(7)
            await cluster.restart(name)
        assert transfers == []
        await trio.sleep(50)
        assert (cluster.leader().node_id, len(transfers)) == (name, 1)


@pytest.mark.soak
async def test_not_to_a_member_that_lags(preferring, monkeypatch):
    """It answers heartbeats, but still restores a snapshot."""
    transfers = record_transfers(monkeypatch)
    async with preferring() as (cluster, leader, name):
        await cluster.kill(name)
        for _ in range(20):
            await leader.propose(Total.add(1))
        cluster.slow_restores(60, name)
        await cluster.restart(name)
        await trio.sleep(55)
        assert cluster.nodes[name].last_applied < leader.last_applied
        assert transfers == []


async def test_not_to_a_fenced_member(preferring, monkeypatch):
    """A halted member has the same problem in the status."""
    transfers = record_transfers(monkeypatch)
    async with preferring() as (cluster, leader, name):
        cluster.expect_divergence()
        await leader.propose(Total.add(1))
        cluster.machines[name].__dict__["total"] = 99
        assert (await leader.verify()).diverged == (name,)
        await trio.sleep(45)
        assert ("fenced", name) in {(each.code, each.member) for each in (await leader.status()).problems}
        assert transfers == []
        await cluster.restart(name, disk="wiped")


@pytest.mark.soak
async def test_a_failed_transfer_is_repeated_later(preferring, monkeypatch):
    transfers = record_transfers(monkeypatch, error=trio_raft.TransferFailed("n1", "n2", "no answer"))
    async with preferring():
        await trio.sleep(105)
        first, second = transfers
        assert second - first > 60
