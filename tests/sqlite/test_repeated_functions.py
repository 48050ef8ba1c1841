"""Each member calls a deterministic SQL function, which must find there what it has found on the leader."""

import decimal

import trio

import trio_raft
from tests.sqlite.machines import Sql

ROWS = Sql.rows("select * from t")


class Till(Sql):
    migrations = ["create table t (a unique on conflict rollback); create table due (at, expression)"]

    def connection_opened(self, db):
        functions = {
            "third": lambda: str(decimal.Decimal(1) / 3),
            "stamp": lambda: f"{self.entry.time} {self.entry.token} {self.entry.version}",
            "draw": lambda: f"{self.entry.uuid()} {self.entry.uuid()} {self.entry.random.random()}",
        }
        for name, function in functions.items():
            db.create_function(name, 0, function, deterministic=True)

    @trio_raft.command
    def store(self, expression: str) -> str:
        self.entry.uuid()
        self.db.execute(f"insert into t values ({expression})")
        return f"{self.entry.time} {self.entry.token} {self.entry.version}"

    def next_expiry(self):
        return self.db.execute("select min(at) from due").fetchone()[0]

    def expire(self, time):
        for (expression,) in self.db.execute("delete from due returning expression").fetchall():
            self.store(expression)


async def rows_everywhere(cluster):
    first, *others = [await each.query(ROWS) for each in cluster.nodes.values()]
    assert others == [first] * len(others)
    return [value for (value,) in first]


async def test_a_function_reads_the_entry_of_a_command_or_an_expiry(raft_cluster):
    async with raft_cluster(Till) as cluster:
        leader = await cluster.wait_leader()
        stamp = await leader.propose(Till.store("stamp()"))
        await leader.propose(Till.store("draw()"))
        await leader.propose(Sql.run("insert into due values (0, 'stamp()'), (0, 'draw()')"))
        first, *others = await rows_everywhere(cluster)
        assert (first, len(others)) == (stamp, 3)
        assert len(set(others[0].split())) == 3


async def test_a_function_has_the_decimal_context_in_which_the_node_was_opened(raft_cluster):
    """Also if the leader repeats its SQL, because the next command has lost the transaction."""
    with decimal.localcontext(prec=5) as context:
        async with raft_cluster(Till) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(Till.store("1"))
            await trio.sleep(0.1)
            context.prec = 2
            tickets = [leader.submit_nowait(Till.store(each)) for each in ("third()", "1", "2")]
            await tickets[-1].wait()
            assert await rows_everywhere(cluster) == [1, "0.33333", 2]
            context.prec = 5  # The simulator ends with a replica of its own.


async def test_a_function_does_not_see_the_decimal_context_of_its_command(raft_cluster):
    class Rounding(Till):
        @trio_raft.command
        def store_rounded(self) -> None:
            with decimal.localcontext(prec=2):
                self.store("third()")

    async with raft_cluster(Rounding) as cluster:
        await (await cluster.wait_leader()).propose(Rounding.store_rounded())
        assert await rows_everywhere(cluster) == [str(decimal.Decimal(1) / 3)]
