"""A command may use its host's clock and random numbers, but only once no other member runs it."""

import time
import uuid
from contextlib import ExitStack

import pytest
import trio

import trio_raft
from tests.replicated.doubts import WITH_LOG, lead
from tests.support.formats import held_at
from trio_raft import ConfigurationError, NotDeployed, command, query
from trio_raft.testing import ClusterSettings


class Tickets(trio_raft.ReplicatedSQLite):
    migrations = ["create table tickets (id)"]

    @command
    def add(self, name: str) -> None:
        self.db.execute("insert into tickets values (?)", (name,))

    @query
    def ids(self) -> list[str]:
        return [each for (each,) in self.db.execute("select id from tickets")]


class DrawnTickets(Tickets):
    @command
    def draw(self) -> None:
        self.db.execute("insert into tickets values (?)", (uuid.uuid4().hex,))


class HiddenDraw(Tickets):
    """No source shows what its command does, as with a library."""

    @command
    def draw(self) -> None:
        self.add(getattr(uuid, "uuid" + "4")().hex)


@pytest.fixture
def hold():
    """Keeps format 6 until it is closed."""
    with ExitStack() as stack:
        stack.enter_context(held_at(6))
        yield stack


async def require_equal(cluster, count):
    first, *others = [await node.query(Tickets.ids()) for node in cluster.nodes.values()]
    assert len(first) == count
    assert all(each == first for each in others)


@pytest.mark.real_clock
async def test_a_lone_node_of_format_6_starts_at_once(one_node, path, hold, caplog):
    async with one_node(Tickets(path)) as node:
        await node.propose(Tickets.add("old"))
    hold.close()
    async with one_node(DrawnTickets(path)) as node:
        await node.propose(DrawnTickets.draw())
        assert len(await node.query(Tickets.ids())) == 2
    assert "from this host" not in caplog.text


@pytest.mark.slow
async def test_a_member_of_format_6_starts_only_after_the_switch(raft_cluster, hold):
    async with raft_cluster(Tickets, WITH_LOG) as cluster:
        await cluster.client().propose(Tickets.add("old"))
        await trio.sleep(1)
        cluster.expect_failure("n3", ConfigurationError)
        await cluster.kill("n3")
        await cluster.deploy(DrawnTickets, "n3")
        await cluster.start("n3")
        assert "DrawnTickets.draw keeps a random value of the host" in str(cluster.failures["n3"])
        assert "First upgrade trio_raft on all members with the earlier code" in str(cluster.failures["n3"])

        hold.close()
        await cluster.deploy(Tickets, "n3")
        await cluster.start("n3")
        await trio.sleep(5)
        await cluster.deploy(DrawnTickets)
        await cluster.client().propose(DrawnTickets.draw())
        await require_equal(cluster, 2)


@pytest.mark.slow
async def test_a_leader_refuses_the_command_until_the_switch(raft_cluster, hold):
    """Empty members start, because they cannot know the cluster's format."""
    async with raft_cluster(DrawnTickets, ClusterSettings(max_clients=1)) as cluster:
        await lead(cluster, "n1")
        async with cluster.open_client() as client:
            for caller in (cluster.nodes["n1"], cluster.nodes["n2"], client):
                with pytest.raises(NotDeployed, match=r"draw keeps a random value .* format 7"):
                    await caller.propose(DrawnTickets.draw())
                await caller.propose(Tickets.add("plain"))
            hold.close()
            await client.propose(DrawnTickets.draw())
        await require_equal(cluster, 4)


@pytest.mark.slow
async def test_no_command_becomes_a_call_between_the_last_upgrade_and_the_switch(raft_cluster, hold):
    async with raft_cluster(HiddenDraw, WITH_LOG) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Tickets.add("old"))
        hold.close()
        await leader.propose(HiddenDraw.draw())
        await require_equal(cluster, 2)


@pytest.mark.slow
async def test_calls_go_on_if_a_member_that_is_down_delays_the_switch(raft_cluster, hold):
    async with raft_cluster(Tickets, WITH_LOG) as cluster:
        leader = await lead(cluster, "n1")
        await leader.propose(Tickets.add("old"))
        await cluster.kill("n3")
        await trio.sleep(2)
        hold.close()
        with trio.fail_after(1.5 * cluster.settings.timeouts.heartbeat_timeout):
            for _ in range(5):
                await leader.propose(Tickets.add("new"))
        assert not leader._server.host.records_effects


async def test_a_function_that_is_declared_deterministic_is_still_watched(raft_cluster, caplog):
    class Stamped(Tickets):
        def connection_opened(self, db):
            db.create_function("stamp", 0, lambda: time.time() * 0, deterministic=True)

        @command
        def stamp(self) -> None:
            self.db.execute("insert into tickets values (stamp())")

    async with raft_cluster(Stamped) as cluster:
        await cluster.client().propose(Stamped.stamp())
    assert "an SQL function or collation of Stamped takes the time from this host" in caplog.text
