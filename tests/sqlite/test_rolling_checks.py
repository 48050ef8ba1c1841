"""``check_machine`` and ``Cluster.deploy`` show whether a release of a database can roll."""

import pytest

import trio_raft
from trio_raft import ConfigurationError, MethodFailed, command, query
from trio_raft.testing import MachineCheckFailed, NodeFailed, check_machine, run, running_cluster

pytestmark = pytest.mark.slow

TABLE = "create table sales (id integer primary key, price)"
TAX = "alter table sales add column tax; create table holds (ends)"


class Old(trio_raft.ReplicatedSQLite):
    migrations = [TABLE]

    @command
    def sell(self, price: int) -> int:
        self.db.execute("insert into sales (price) values (?)", [price])
        return price

    @command
    def give(self, number: int) -> None:
        self.db.execute("insert into sales (id, price) values (?, 0)", [number])

    @command
    def copy(self) -> None:
        self.db.execute("insert into sales values (null, 1)")

    @command
    def total(self) -> int:
        return sum(self.prices())

    @query
    def prices(self) -> list[int]:
        return [price for _id, price in self.db.execute("select * from sales")]


class Taxed(Old):
    migrations = [TABLE, TAX]

    @command
    def sell(self, price: int) -> int:
        self.db.execute("insert into sales (price, tax) values (?, 1)", [price])
        self.db.execute("insert into holds (ends) values (?)", [self.entry.time + 1])
        return price + 1

    @command
    def broken(self) -> None:
        self.db.execute("select pries from sales")

    def next_expiry(self):
        return self.db.execute("select min(ends) from holds").fetchone()[0]

    def expire(self, time):
        self.db.execute("delete from holds where ends <= ?", [time])


class Positive(Old):
    migrations = [TABLE, "alter table sales add column tax check (price > 0)"]


class Dated(Taxed):
    migrations = [TABLE, f"{TAX}; alter table sales add column sold default current_timestamp"]


class Cents(Old):
    migrations = [TABLE, "alter table sales add column cents; update sales set cents = price * 100"]

    @command
    def sell(self, price: int) -> int:
        self.db.execute("insert into sales (price, cents) values (?, ?)", [price, price * 100])
        return price


class Versioned(Taxed):
    migrations = [TABLE, TAX]

    @query
    def has_taxes(self) -> bool:
        return self.state_version > 2

    def next_expiry(self):
        return None


@pytest.fixture(autouse=True)
def one_process(hash_seeds):
    hash_seeds(0)


def failure_of(kind, *commands):
    with pytest.raises(MachineCheckFailed) as caught:
        check_machine(kind, commands)
    return str(caught.value)


@pytest.mark.real_clock
def test_commands_and_expire_may_need_a_migration_that_only_adds():
    """A command that fails on the old tables too is no matter of the deploy.  (D4)"""
    check_machine(Taxed, [Taxed.give(1), Taxed.sell(5), Taxed.broken(), Taxed.give(1)])


@pytest.mark.real_clock
def test_an_added_constraint_may_refuse_a_command():
    check_machine(Positive, [Positive.sell(5), Positive.give(7)])


@pytest.mark.real_clock
def test_an_addition_is_tried_on_the_rows_of_the_commands_that_do_not_need_it():
    failure = failure_of(Dated, Dated.give(1), Dated.sell(5))
    assert "the switch from version 2 to 3 after command 1 of 2" in failure
    assert "non-constant default" in failure


@pytest.mark.real_clock
@pytest.mark.parametrize(("call", "error"), [(Taxed.total(), "too many values"), (Taxed.copy(), "has 3 columns")])
def test_a_command_that_an_added_column_breaks_is_named(call, error):
    failure = failure_of(Taxed, Taxed.give(1), call)
    assert "command 2 of 2" in failure
    assert "it works only without the last migration" in failure
    assert error in failure


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("kind", "reason"), [(Cents, "migration 2 writes to sales"), (Versioned, "Versioned tests its version")]
)
def test_a_release_that_waits_runs_on_the_old_tables(kind, reason):
    failure = failure_of(kind, kind.sell(5))
    assert f"waits for all members, because {reason}" in failure
    assert "if self.entry.version < 3" in failure


async def test_a_deployed_addition_is_used_at_once_and_old_code_meets_it(raft_cluster):
    """Once ``deploy`` has returned, the new build is in force.  (D2, D4)"""
    async with raft_cluster(Old) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Old.sell(5))
        canary = next(each for each in cluster.ids if each != leader.node_id)
        await cluster.deploy(Taxed, canary)
        assert await leader.propose(Old.sell(5)) == 6
        with pytest.raises(MethodFailed, match="too many values"):
            await leader.query(Old.prices())
        await cluster.deploy(Old, canary)
        assert await leader.propose(Old.sell(5)) == 5


async def test_the_final_check_accepts_a_snapshot_after_an_addition(raft_cluster):
    async with raft_cluster(Old) as cluster:
        await (await cluster.wait_leader()).propose(Old.sell(5))
        await cluster.deploy(Positive)
        await (await cluster.wait_leader()).snapshot()
        assert {each.state_version for each in cluster.machines.values()} == {3}


def test_an_edit_beside_a_conversion_is_refused_unless_the_writes_are_paused():
    async def deploy(is_paused):
        async with running_cluster(Old) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(Old.sell(5))
            if is_paused:
                await leader.pause_writes()
            await cluster.deploy(Cents)
            leader = await cluster.wait_leader()
            await leader.resume_writes()
            return await leader.propose(Cents.sell(7))

    with pytest.raises(NodeFailed, match=r"migration 2 writes to sales(.|\n)*first run trio-raft pause") as caught:
        run(deploy, False, seed=1)
    assert isinstance(caught.value.__cause__, ConfigurationError)
    assert run(deploy, True, seed=1) == 7
