"""A command of a replicated database is one transaction."""

import math
import sqlite3
from typing import ClassVar

import pytest

import trio_raft
from tests.sqlite.machines import Bank, Sql, plain_rows, together, with_migrations

pytestmark = pytest.mark.real_clock


def failed(outcomes):
    return [number for number, each in enumerate(outcomes) if isinstance(each, trio_raft.Rejected)]


async def test_an_error_of_sql_rolls_back_the_command_and_reaches_the_caller(one_node, path):
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("ada", 5))
        await node.propose(Bank.open("bob", 0))
        with pytest.raises(trio_raft.MethodFailed, match="transfer raised IntegrityError: CHECK constraint failed"):
            await node.propose(Bank.transfer("ada", "bob", 6))
        await node.propose(Bank.transfer("ada", "bob", 2))
        assert await node.query(Bank.balances()) == {"ada": 3, "bob": 2}


async def test_any_exception_rolls_back(one_node, path):
    class Careless(Bank):
        @trio_raft.command
        def open_and_fail(self, is_bug: bool) -> None:
            self.open("ada", 1)
            rows = self.db.execute("insert into accounts values ('x', 1), ('y', 1) returning name")
            raise KeyError(next(rows)) if is_bug else trio_raft.Rejected("no")

    async with one_node(Careless(path)) as node:
        outcomes = await together(
            node, Careless.open_and_fail(True), Bank.open("bob", 1), Careless.open_and_fail(False)
        )
        assert [type(each) for each in outcomes] == [trio_raft.MethodFailed, type(None), trio_raft.Rejected]
        assert await node.query(Bank.balances()) == {"bob": 1}


async def test_an_integer_beyond_64_bits_is_an_error_of_the_caller(one_node, path):
    async with one_node(Bank(path)) as node:
        await together(node, Bank.open("ada", 1), Bank.open("ada", 1))
        with pytest.raises(trio_raft.MethodFailed, match="too large to convert to SQLite INTEGER"):
            await node.propose(Bank.open("bob", 2**63))
        with pytest.raises(ValueError, match="expected an integer from"):
            await node.propose(Bank.open("bob", 2**64))
        assert await node.query(Bank.balances()) == {"ada": 1}


async def test_commands_that_are_committed_together_share_a_transaction(one_node, path):
    statements = []

    class Traced(Bank):
        def connection_opened(self, db):
            db.set_trace_callback(statements.append)

    async with one_node(Traced(path)) as node:
        await node.propose(Bank.open("first", 1))
        statements.clear()
        outcomes = await together(node, *(Bank.open(f"n{number}", number % 3 - 1) for number in range(30)))
        assert failed(outcomes) == list(range(0, 30, 3))
        assert len(await node.query(Bank.balances())) == 21
    assert 1 <= sum(each.endswith("commit") for each in statements) < 10


@pytest.mark.slow
async def test_a_restart_applies_no_command_twice_and_keeps_its_result(one_node, path):
    machine = with_migrations("create table t (n integer primary key)")
    insert = Sql.run("insert into t values (null) returning n")
    for count in (1, 2, 3):
        async with one_node(machine(path)) as node, node.session() as session:
            key = await session.new_key()
            assert await session.propose(insert, key=key) == [(count,)]
    async with one_node(machine(path)) as node, node.session() as session:
        assert await session.propose(insert, key=key) == [(3,)]
        assert await node.query(Sql.rows("select count(*) from t")) == [(3,)]


ROLLING_BACK = with_migrations("""
    create table t (n unique, r default (random()));
    create trigger no_13 before insert on t when new.n = 13 begin select raise(rollback, 'unlucky'); end;
""")


@pytest.mark.parametrize(
    "spoiler",
    [
        Sql.run("insert or rollback into t (n) values (1)"),
        Sql.run("insert into t (n) values (13)"),
        Sql.careless(["insert into t (n) values (7)", "insert into t (n) values (13)", "insert into t (n) values (8)"]),
    ],
)
async def test_sql_that_rolls_back_the_transaction_undoes_only_its_command(one_node, path, spoiler):
    async with one_node(ROLLING_BACK(path)) as node:
        await node.propose(Sql.run("select 1"))
        outcomes = await together(
            node,
            Sql.run("insert into t (n) values (1) returning n, r"),
            Sql.many("insert into t (n) values (?)", [(2,), (3,)]),
            spoiler,
            Sql.run("insert into t (n) values (4)"),
            spoiler,
        )
        assert failed(outcomes) == [2, 4]
        assert await node.query(Sql.rows("select n from t order by n")) == [(1,), (2,), (3,), (4,)]
        assert await node.query(Sql.rows("select n, r from t where n = 1")) == outcomes[0]


@pytest.mark.parametrize(
    ("clause", "first"), [("deferrable initially deferred", ""), ("", "pragma defer_foreign_keys = on;")]
)
async def test_a_deferred_foreign_key_is_checked_at_the_end_of_its_command(one_node, path, clause, first):
    machine = with_migrations(f"""
        pragma foreign_keys = on;
        create table parents (id integer primary key);
        create table children (parent references parents {clause});
    """)
    async with one_node(machine(path)) as node:
        await node.propose(Sql.run("select 1"))
        outcomes = await together(
            node,
            Sql.run("insert into parents values (1)"),
            Sql.script(f"{first} insert into children values (2)"),
            Sql.run("insert into children values (3)"),
            Sql.script(f"{first} insert into children values (2); insert into parents values (2)"),
        )
        assert failed(outcomes) == [1, 2]
        assert "FOREIGN KEY constraint failed" in str(outcomes[1])
        assert await node.query(Sql.rows("select id from parents")) == [(1,), (2,)]
        assert await node.query(Sql.rows("select parent from children")) == [(2,)]


@pytest.mark.slow
async def test_savepoints_work_inside_a_command_and_end_with_it(one_node, path):
    async with one_node(with_migrations("create table t (n)")(path)) as node:
        script = "insert into t values (1); savepoint s; insert into t values (2); rollback to s"
        outcomes = await together(node, Sql.script(script), Sql.run("rollback to s"), Sql.run("release _trio_raft"))
        assert failed(outcomes) == [1, 2]
        assert await node.query(Sql.rows("select n from t")) == [(1,)]


async def test_a_script_is_split_only_between_its_statements(one_node, path):
    script = """\ufeff-- it's a comment;
        create table "a;b" ([c;d] text); /* ; ' */ create table log (text);
        create trigger copy after insert on "a;b" begin insert into log values (new.[c;d]); select 1; end;
        insert into "a;b" values ('one; ''two''; -- three')  -- the end
    """
    async with one_node(Sql(path)) as node:
        await node.propose(Sql.script(script))
        assert await node.query(Sql.rows("select text from log")) == [("one; 'two'; -- three",)]


@pytest.mark.slow
async def test_expire_is_a_transaction_with_the_time_of_its_entry(raft_cluster):
    class Holds(Sql):
        migrations = ["create table holds (ends real); create table ended (at default current_timestamp)"]

        def next_expiry(self):
            return self.db.execute("select min(ends) from holds").fetchone()[0] or math.inf

        def expire(self, time):
            self.db.execute("delete from holds where ends <= ?", (time,))
            self.db.execute("insert into ended default values")
            self.notify("ended")

        @trio_raft.query
        def wait(self) -> str:
            for (at,) in self.db.execute("select at from ended"):
                return at
            raise trio_raft.NotYet("ended")

    async with raft_cluster(Holds) as cluster:
        node = await cluster.wait_leader()
        [(due,)] = await node.propose(
            Sql.run("insert into holds values (strftime('%s', 'now') + 5) returning datetime(ends, 'unixepoch')")
        )
        assert await node.query(Holds.wait()) == due


async def test_only_the_node_uses_the_connection_of_its_commands(one_node, path):
    async with one_node(Bank(path)) as node:
        with pytest.raises(RuntimeError, match=r"node\.query or node\.read"):
            node.machine.db.execute("delete from accounts")
        with pytest.raises(RuntimeError, match=r"node\.propose"):
            node.machine.open("ada", 1)
        await node.propose(Bank.open("ada", 1))
        with pytest.raises(sqlite3.NotSupportedError, match="a query must not change the database"):
            await node.read(lambda bank: bank.open("bob", 1))
        with pytest.raises(RuntimeError, match="known only in a command"):
            await node.read(lambda bank: bank.entry)


async def test_a_read_cannot_use_its_connection_afterwards(one_node, path):
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("ada", 1))
        view, db = await node.read(lambda bank: (bank, bank.db))
        for use in (view.balances, lambda: db.execute("select 1")):
            with pytest.raises(RuntimeError, match="the query has ended"):
                use()


async def test_a_failed_method_leaves_no_cursor_to_the_garbage_collector(one_node, path):
    """Closing it there would block the event loop for as long as the connection runs another statement."""
    cursors = []

    def fail(bank):
        cursors.append(bank.db.cursor())
        cursors[0].execute("select abs(-9223372036854775807 - 1)")

    async with one_node(Bank(path)) as node:
        with pytest.raises(sqlite3.OperationalError, match="overflow"):
            await node.read(fail)
        with pytest.raises(sqlite3.ProgrammingError, match="closed cursor"):
            cursors[0].fetchone()


# ------------------------------------------------------------------------------------ without a node


@pytest.mark.parametrize("in_memory", [True, False])
def test_on_an_instance_a_command_is_a_transaction_too(path, in_memory):
    bank = Bank(":memory:" if in_memory else path)
    bank.open("ada", 5)
    bank.open("bob", 0)
    with pytest.raises(sqlite3.IntegrityError):
        bank.transfer("ada", "bob", 6)
    assert bank.balances() == {"ada": 5, "bob": 0}
    assert path.exists() != in_memory


def test_on_an_instance_sql_has_the_time_of_its_entry_and_new_random_numbers():
    sql = Sql(":memory:")
    sql.entry = trio_raft.Committed(1, 1, None, 86_400.0)
    assert sql.run("select date('now')") == sql.rows("select date('now')") == [("1970-01-02",)]
    assert sql.run("select random()") != sql.run("select random()")


@pytest.mark.slow
async def test_an_instance_only_reads_the_file_of_a_member(one_node, path):
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("ada", 1))
    bank = Bank(path)
    assert bank.balances() == {"ada": 1}
    with pytest.raises(RuntimeError, match="belongs to a member"):
        bank.open("bob", 1)
    with pytest.raises(sqlite3.NotSupportedError):
        bank.db.execute("delete from accounts")
    async with one_node(bank) as node:
        await node.propose(Bank.open("bob", 1))
    assert plain_rows(path, "select name from accounts") == [("ada",), ("bob",)]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({"__annotations__": {"count": int}, "count": 0}, "Keep it in a table"),
        ({"migrations": "create table t (n)"}, "list of SQL scripts"),
        ({"state_version": 2}, "follows from the migrations"),
        ({"runs_in_thread": False}, "must stay True"),
        ({"switch_version": lambda self, e: None}, "no migration would run"),
        ({"db": None}, "needs another name"),
        ({"snapshot": lambda self: []}, "needs another name"),
    ],
)
def test_the_class_statement_refuses_what_would_not_work(body, text):
    with pytest.raises(TypeError, match=text):
        type("Wrong", (trio_raft.ReplicatedSQLite,), body)


@pytest.mark.parametrize("annotation", [list[str], ClassVar[list[str]]])
def test_migrations_may_have_an_annotation(annotation):
    body = {"__annotations__": {"migrations": annotation}, "migrations": ["", ""]}
    assert type("Annotated", (trio_raft.ReplicatedSQLite,), body).state_version == 3
