"""The real client in a simulated cluster."""

from contextlib import AsyncExitStack

import pytest
import trio

import trio_raft
from trio_raft.testing import ClusterSettings, InvariantViolation, run, running_cluster

SETTINGS = ClusterSettings(max_clients=200)


class Total(trio_raft.StateMachine[int, int]):
    total = 0

    def apply(self, entry):
        self.total += entry.command
        self.notify("total")
        return self.total

    def query(self, at_least: int) -> int:
        if self.total < at_least:
            raise trio_raft.NotYet("total")
        return self.total


@pytest.mark.soak
async def test_each_client_has_links_of_its_own(raft_cluster):
    """A client that is cut off waits, while another one goes on through a failover.  Then it gets its answer (Q6)."""
    answers = []

    async def wait(client):
        answers.append(await client.query(2))

    async with raft_cluster(Total, SETTINGS) as cluster:
        async with cluster.open_client() as first, cluster.open_client("app") as app, trio.open_nursery() as nursery:
            assert type(app) is trio_raft.Client
            assert cluster.client_names == ("client1", "app")
            nursery.start_soon(wait, first)
            assert await app.propose(1) == 1
            cluster.partition(["client1"])
            await cluster.kill((await cluster.wait_leader()).node_id)
            assert await app.propose(1) == 2
            await trio.sleep(2)
            assert not answers
            cluster.heal()
        assert answers == [2]
        assert cluster.client_names == ()


async def test_client_knows_one_member(raft_cluster):
    """It reaches no other member before that one has answered."""
    async with raft_cluster(Total, SETTINGS) as cluster, cluster.open_client("app", members=["n2"]) as client:
        cluster.partition(["app"], ["n2"])
        with pytest.raises(trio_raft.NoLeader, match="n2"):
            await client.query(0)
        cluster.heal()
        assert await client.query(0) == 0


async def test_repair_includes_the_links_of_clients(raft_cluster):
    """A slow link of a client is fast again."""
    async with raft_cluster(Total, SETTINGS) as cluster, cluster.open_client("app"):
        cluster.network.set_delay("app", "n1", 5.0)
        cluster.repair()
        assert cluster.network.delay("app", "n1") == SETTINGS.link.typical


async def test_final_check_looks_for_acknowledged_writes(raft_cluster):
    """It knows the entries of the opening, each write and the closing; a query has none (S1)."""

    async def lose_a_write():
        async with raft_cluster(Total, SETTINGS) as cluster:
            async with cluster.open_client() as client:
                await client.propose(1)
                await client.query(1)
            leader = await cluster.wait_leader()
            assert cluster.acknowledged == [(leader.commit_index - back, leader.term) for back in (2, 1, 0)]
            cluster.acknowledged[1] = leader.commit_index - 1, leader.term + 1

    with pytest.raises(InvariantViolation, match="was acknowledged to a client"):
        await lose_a_write()


@pytest.mark.soak
async def test_many_clients_and_calls_are_no_leak_of_tasks(raft_cluster):
    """The bound on tasks allows for connections, and for commands that wait for a leader."""
    async with raft_cluster(Total, SETTINGS, size=1) as cluster, AsyncExitStack() as stack:
        for _ in range(20):
            await (await stack.enter_async_context(cluster.open_client())).query(0)
        await trio.sleep(2)
    async with raft_cluster(Total, SETTINGS) as cluster, cluster.open_client() as client:
        await client.propose(0)
        cluster.partition(["n1"], ["n2"], ["n3"])
        await trio.sleep(3)
        async with trio.open_nursery() as nursery:
            for _ in range(600):
                nursery.start_soon(client.propose, 1)
            await trio.sleep(2)
            cluster.heal()
        assert await client.query(0) == 600


async def test_mistakes(raft_cluster):
    """Each error says what is wrong."""
    async with raft_cluster(Total) as cluster:
        with pytest.raises(ValueError, match=r"ClusterSettings\(max_clients"):
            await cluster.open_client().__aenter__()
    async with raft_cluster(Total, SETTINGS) as cluster, cluster.open_client("app"):
        for name in ("app", "n1", "n4"):
            with pytest.raises(ValueError, match=f"{name} is the name of"):
                await cluster.open_client(name).__aenter__()
        with pytest.raises(ValueError, match="unknown member n9"):
            await cluster.open_client(members=["n9"]).__aenter__()
        with pytest.raises(ValueError, match="unknown member ap;"):
            cluster.partition(["ap"])


def test_seed_repeats_the_run():
    """The client's choices come from the seed."""

    async def main():
        async with running_cluster(Total, SETTINGS, seed=5) as cluster:
            for _ in range(4):
                async with cluster.open_client("app") as client:
                    await client.propose(1)
            return cluster.trace.digest()

    assert run(main, seed=5) == run(main, seed=5)


async def test_cancel_does_not_replace_the_error_of_the_block(raft_cluster):
    async def fail_while_cancelled(cluster):
        with trio.CancelScope() as scope:
            async with cluster.open_client() as client:
                await client.propose(1)
                scope.cancel()
                raise KeyError("of the block")

    async with raft_cluster(Total, SETTINGS) as cluster:
        with pytest.raises(KeyError, match="of the block"):
            await fail_while_cancelled(cluster)
