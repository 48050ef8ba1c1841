"""The examples of docs/sqlite-guarantees.md do what the page says."""

import textwrap

import trio

import trio_raft
from tests.support.manual import blocks


def with_example(base, title):
    """A subclass with the methods that this section shows."""
    [methods] = blocks("sqlite-guarantees", title)
    names = {"__name__": __name__, "trio_raft": trio_raft, "Base": base}
    exec(f"class Example(Base):\n{textwrap.indent(methods, '    ')}", names)
    return names["Example"]


class Holds(trio_raft.ReplicatedSQLite):
    migrations = ["create table holds (until)"]

    def expire(self, time):
        self.db.execute("delete from holds where until <= ?", [time])


class Prices(trio_raft.ReplicatedSQLite):
    migrations = ["create table prices (euros); insert into prices values (3)"]


class LaterPrices(Prices):
    migrations = [*Prices.migrations, "alter table prices add column cents", "update prices set cents = cents + 1"]


async def rows(node, table):
    return await node.read(lambda machine: machine.db.execute(f"select * from {table}").fetchall())


async def test_a_hold_expires(raft_cluster):
    machine = with_example(Holds, "Commands and errors")
    async with raft_cluster(machine, size=1) as cluster:
        node = await cluster.wait_leader()
        await node.propose(machine.hold(2))
        assert len(await rows(node, "holds")) == 1
        await trio.sleep(4)
        assert await rows(node, "holds") == []


async def test_the_guarded_step_runs_once_after_the_second_script(raft_cluster):
    async with raft_cluster(Prices, size=1) as cluster:
        assert await rows(await cluster.wait_leader(), "prices") == [(3,)]
        await cluster.deploy(with_example(LaterPrices, "Migrations"))
        assert await rows(await cluster.wait_leader(), "prices") == [(3, 301)]
