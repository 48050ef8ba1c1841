"""One recipe deploys any edit of a command: pause, restart all members, and repeat ``resume`` until it succeeds."""

from contextlib import asynccontextmanager, suppress
from itertools import count, permutations

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from trio_raft.testing import ClusterSettings

MEMBERS = ("n1", "n2", "n3")
SCHEMA = "create table sales (number, rate)"

NO_SNAPSHOTS = trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)


class Shop(trio_raft.Replicated):
    sales: list[tuple[int, int]] = []

    @trio_raft.command
    def sell(self, number: int) -> None:
        self.sales.append((number, 1))

    @trio_raft.query
    def ledger(self) -> list[tuple[int, int]]:
        return self.sales


class EditedShop(Shop):
    @trio_raft.command
    def sell(self, number: int) -> None:
        self.sales.append((number, 10))


class ShopOfVersion2(EditedShop):
    state_version = 2


class Database(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]

    @trio_raft.command
    def sell(self, number: int) -> None:
        self.db.execute("insert into sales values (?, 1)", [number])

    @trio_raft.query
    def ledger(self) -> list[tuple[int, int]]:
        return self.db.execute("select number, rate from sales order by rowid").fetchall()


class EditedDatabase(Database):
    @trio_raft.command
    def sell(self, number: int) -> None:
        self.db.execute("insert into sales values (?, 10)", [number])


class MigratedDatabase(Database):
    migrations = [SCHEMA, "alter table sales add column note"]

    @trio_raft.command
    def sell(self, number: int) -> None:
        self.db.execute("insert into sales (number, rate, note) values (?, 10, 'new')", [number])


class FailingDatabase(EditedDatabase):
    migrations = [SCHEMA, "create unique index rates on sales (rate)"]


SAME_VERSION = [pytest.param(Shop, EditedShop, id="class"), pytest.param(Database, EditedDatabase, id="database")]
HIGHER_VERSION = [
    pytest.param(Shop, ShopOfVersion2, id="class with a higher version"),
    pytest.param(Database, MigratedDatabase, id="database with a migration"),
]


class Deploy:
    """A client that knows nothing of the pause, and the operator."""

    def __init__(self, cluster, old):
        self.cluster, self.old = cluster, old
        self.acknowledged = []
        self.before_the_pause = []

    async def write(self, client):
        for number in count():
            await client.propose(self.old.sell(number))
            self.acknowledged.append(number)
            await trio.sleep(0.2)

    async def wait_for_writes(self):
        goal = len(self.acknowledged) + 3
        await self.cluster.until(lambda: len(self.acknowledged) >= goal, "the writes go on")

    async def pause(self):
        await self.wait_for_writes()
        node = await self.cluster.wait_leader()
        await node.pause_writes()
        self.before_the_pause = await node.query(self.old.ledger())

    async def resume_until_it_succeeds(self, member):
        with trio.fail_after(30):
            while True:
                if node := self.cluster.nodes[member]:
                    with suppress(ValueError, trio_raft.RaftError, trio.ClosedResourceError):
                        return await node.resume_writes()
                await trio.sleep(0.005)

    async def check_members(self, rate=10):
        """All states are equal.  The old code has applied each write before the pause, and the new code all others."""
        await self.wait_for_writes()
        ledger = await (await self.cluster.wait_leader()).query(self.old.ledger())
        later = [(number, rate) for number in range(len(self.before_the_pause), len(ledger))]
        assert later
        assert ledger == self.before_the_pause + later
        for node in self.cluster.nodes.values():
            assert (await node.query(self.old.ledger()))[: len(ledger)] == ledger
        digests = (await (await self.cluster.wait_leader()).verify()).digests
        assert digests.keys() == self.cluster.nodes.keys()
        assert len(set(digests.values())) == 1


@pytest.fixture
def paused(raft_cluster):
    @asynccontextmanager
    async def start(old, **settings):
        async with (
            raft_cluster(old, ClusterSettings(max_clients=1, **settings)) as cluster,
            cluster.open_client() as client,
            trio.open_nursery() as nursery,
        ):
            deploy = Deploy(cluster, old)
            nursery.start_soon(deploy.write, client)
            await deploy.pause()
            yield deploy
            nursery.cancel_scope.cancel()

    return start


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("old", "new"), SAME_VERSION + HIGHER_VERSION)
@pytest.mark.parametrize("order", extent([MEMBERS[::-1]], list(permutations(MEMBERS))), ids="-".join)
@pytest.mark.parametrize("orderly", extent([True], [True, False]), ids="orderly={}".format)
async def test_members_restart_in_any_order(paused, old, new, order, orderly):
    """With a higher version, the switch has ended the pause before ``resume``, which must still succeed (C9)."""
    async with paused(old) as deploy:
        for member in order:
            await deploy.cluster.deploy(new, member, orderly=orderly)
        await deploy.cluster.nodes[order[0]].resume_writes()
        await deploy.check_members()


@pytest.mark.soak
@pytest.mark.parametrize(("old", "new"), SAME_VERSION + HIGHER_VERSION)
@pytest.mark.parametrize("settings", [{}, pytest.param({"snapshots": NO_SNAPSHOTS}, marks=pytest.mark.soak)])
async def test_members_restart_together_and_later_members_get_the_same_state(paused, old, new, settings):
    async with paused(old, **settings) as deploy:
        cluster = deploy.cluster
        await cluster.kill(*MEMBERS)
        await cluster.deploy(new)
        await cluster.start(*MEMBERS)
        await deploy.resume_until_it_succeeds("n1")
        await deploy.check_members()

        joiner = await cluster.start_new()
        await (await cluster.wait_leader()).add_member(joiner, f"{joiner}:1")
        await cluster.restart("n2", disk="wiped")
        await cluster.restart("n3")
        await deploy.check_members()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("old", "new"), HIGHER_VERSION)
async def test_resume_does_not_overtake_the_switch(paused, old, new):
    async with paused(old) as deploy:
        await deploy.cluster.deploy(new, "n1", "n2")
        await deploy.cluster.kill("n3")
        await deploy.cluster.deploy(new, "n3")
        with pytest.raises(ValueError, match="the writes stay paused"):
            await (await deploy.cluster.wait_leader()).resume_writes()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(deploy.cluster.start, "n3")
            await deploy.resume_until_it_succeeds("n1")
            assert deploy.cluster.nodes["n1"].machine.state_version == new.state_version
        await deploy.check_members()


@pytest.mark.parametrize(("old", "new"), extent(SAME_VERSION[:1], SAME_VERSION))
async def test_without_a_higher_version_a_member_may_return_after_the_resume(paused, old, new):
    async with paused(old) as deploy:
        await deploy.cluster.kill("n3")
        await deploy.cluster.deploy(new)
        await deploy.resume_until_it_succeeds("n1")
        await deploy.wait_for_writes()
        await deploy.cluster.start("n3")
        await deploy.check_members()


@pytest.mark.parametrize(("old", "new"), extent(SAME_VERSION[:1], SAME_VERSION))
async def test_without_a_higher_version_the_recipe_is_also_the_way_back(paused, old, new):
    async with paused(old) as deploy:
        await deploy.cluster.deploy(new)
        await deploy.resume_until_it_succeeds("n1")
        await deploy.pause()
        await deploy.cluster.deploy(old)
        await deploy.resume_until_it_succeeds("n1")
        await deploy.check_members(rate=1)


@pytest.mark.soak
async def test_after_a_failed_trial_resume_succeeds_only_with_the_earlier_code(paused):
    async with paused(Database) as deploy:
        await deploy.cluster.deploy(FailingDatabase)
        leader = await deploy.cluster.wait_leader()
        assert "migration_failed" in {each.code for each in (await leader.status()).problems}
        with pytest.raises(ValueError, match="the writes stay paused"):
            await leader.resume_writes()
        await deploy.cluster.deploy(Database)
        await deploy.resume_until_it_succeeds("n1")
        await deploy.check_members(rate=1)
