"""Whoever follows the advice of a refusal gets what the refused statement has asked for."""

import sqlite3

import pytest

import trio_raft
from tests.sqlite.machines import Sql, plain_rows, with_migrations
from trio_raft._runtime.environment import Worker

VALUES = {
    "analysis_limit": 123,
    "automatic_index": 0,
    "busy_timeout": 1234,
    "cache_size": 123,
    "cache_spill": 0,
    "cell_size_check": 1,
    "checkpoint_fullfsync": 1,
    "fullfsync": 1,
    "ignore_check_constraints": 1,
    "max_page_count": 12345,
    "mmap_size": 65536,
    "recursive_triggers": 1,
    "reverse_unordered_selects": 1,
    "secure_delete": 0,
    "temp_store": 2,
    "threads": 1,
}
WITHOUT_OWN_VALUE = {"case_sensitive_like", "wal_autocheckpoint", "hard_heap_limit", "soft_heap_limit"}
"""The first has none, the node takes over the second, and the others hold for the whole process."""


def refusal(call, sql):
    try:
        call(sql)
    except sqlite3.Error as error:
        return str(error)
    return ""


async def refusal_in_query(node, sql):
    with pytest.raises(trio_raft.MethodFailed, match="NotSupportedError") as caught:
        await node.query(Sql.rows(sql))
    return str(caught.value)


async def on_writer(node, sql):
    """In the machine's thread, which may be using that connection for an entry of the node's own."""
    return await node._server.environment.run_blocking(Worker.MACHINE, node.machine._raft_database.writer.db.run, sql)


@pytest.mark.real_clock
async def test_each_pragma_that_is_sent_to_connection_opened_lasts_there(one_node, path):
    machine = Sql(":memory:")
    names = [name for (name,) in plain_rows(":memory:", "pragma pragma_list")]
    sent = {name for name in names if "connection_opened" in refusal(machine.run, f"pragma {name} = 1")}
    assert sent == VALUES.keys() | WITHOUT_OWN_VALUE

    class Tuned(with_migrations("create table t (n)")):
        def connection_opened(self, db):
            for name, value in {**VALUES, "case_sensitive_like": 1, "wal_autocheckpoint": 7}.items():
                db.execute(f"pragma {name} = {value}")

    async with one_node(Tuned(path)) as node:
        assert await node.propose(Sql.run("select 'a' like 'A'")) == [(0,)]
        await node.snapshot()
        for name, value in VALUES.items():
            pragma = f"pragma {name}"
            assert await node.query(Sql.rows(pragma)) == await on_writer(node, pragma) == [(value,)], name
        [(wal_bytes,)] = await on_writer(node, "pragma journal_size_limit")
        assert wal_bytes // 4096 == 7
        for name in ("auto_vacuum", "page_size", "journal_mode", "synchronous", "optimize", "wal_checkpoint"):
            assert "connection_opened" not in await refusal_in_query(node, f"pragma {name} = 1")


@pytest.mark.real_clock
@pytest.mark.slow
async def test_what_is_sent_to_a_query_can_be_read_there(one_node, path):
    machine = Sql(":memory:")
    pragmas = [f"pragma {name}" for (name,) in plain_rows(":memory:", "pragma pragma_list")]
    others = ["sqlite_version()", "sqlite_source_id()", "total_changes()", "sqlite_compileoption_get(0)"]
    statements = [*pragmas, *(f"select {each}" for each in others), "select * from _trio_raft"]
    statements.append("select datetime('now', 'localtime')")
    sent = [each for each in statements if "a query" in refusal(machine.run, each)]
    assert set(statements) - set(pragmas) < set(sent)
    async with one_node(Sql(path)) as node:
        silent = [each for each in sent if not await node.query(Sql.rows(each))]
    assert set(silent) <= {"pragma case_sensitive_like", "pragma temp_store_directory"}


@pytest.mark.real_clock
async def test_the_refusals_of_a_query_lead_to_what_works(one_node, path):
    keys = "create table p (id integer primary key); create table c (p references p); pragma foreign_keys = on"
    async with one_node(with_migrations(keys)(path)) as node:
        assert "into a migration" in await refusal_in_query(node, "pragma foreign_keys = on")
        with pytest.raises(trio_raft.MethodFailed, match="FOREIGN KEY"):
            await node.propose(Sql.run("insert into c values (1)"))

        assert "in the command" in await refusal_in_query(node, "pragma defer_foreign_keys = on")
        await node.propose(
            Sql.script("pragma defer_foreign_keys = 1; insert into c values (1); insert into p values (1)")
        )

        assert "Run analyze in a command" in await refusal_in_query(node, "pragma optimize(2)")
        await node.propose(Sql.run("analyze"))
        assert await node.query(Sql.rows("select stat from sqlite_stat1 where tbl = 'c'")) == [("1",)]

        for write in ("savepoint s", "pragma user_version = 3", "delete from c"):
            assert "Use @trio_raft.command" in await refusal_in_query(node, write)
            await node.propose(Sql.run(write))


@pytest.mark.parametrize(
    ("refused", "advice", "followed"),
    [
        ("attach ':memory:' as other", "into this one", "create table u as select 1; insert into t select * from u"),
        ("create temp table u (n)", "common table", "with u as (select 1) insert into t select * from u"),
        ("insert into d values (date('now'))", "current_timestamp", "insert into d values (date(current_timestamp))"),
    ],
)
def test_the_refusals_of_a_command_lead_to_what_works(refused, advice, followed):
    machine = with_migrations("create table t (n); create table d (n); create index i on d (date(n))")(":memory:")
    assert advice in refusal(machine.run, refused)
    machine.script(followed)
    assert machine.rows("select n from t union all select n = '1970-01-01' from d") == [(1,)]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_pragma_that_is_in_vain_in_connection_opened_is_reported(one_node, path, caplog):
    class Hopeful(with_migrations("create table t (n primary key); insert into t values (1)")):
        def connection_opened(self, db):
            db.executescript("pragma auto_vacuum = full; pragma page_size = 8192; select * from sqlite_master")
            db.execute("pragma optimize = 0x10002")

    for _ in range(2):
        async with one_node(Hopeful(path)) as node:
            assert await node.query(Sql.rows("select name from sqlite_master where name like '%stat%'")) == []
            await node.snapshot()
    for name in ("auto_vacuum", "page_size", "optimize"):
        assert f"pragma {name} has no effect in connection_opened" in caplog.text


def test_a_table_under_a_view_is_rebuilt_without_the_legacy_pragma():
    tables = "create table t (n); insert into t values (1); create view v as select n from t"
    assert "drop the views and triggers" in refusal(Sql(":memory:").run, "pragma legacy_alter_table = on")
    rebuild = "create table u as select * from t; drop table t; alter table u rename to t"
    machine = with_migrations(tables, f"drop view v; {rebuild}; create view v as select n from t")(":memory:")
    assert machine.rows("select n from v") == [(1,)]


def test_deferred_keys_replace_turning_them_off_but_cascade():
    keys = "create table p (id primary key); create table c (p references p on delete cascade); pragma foreign_keys = 1"
    machine = with_migrations(keys)(":memory:")
    with pytest.raises(sqlite3.NotSupportedError, match=r"defer_foreign_keys = on.* Cascades still run"):
        machine.run("pragma foreign_keys = off")
    machine.script("pragma defer_foreign_keys = on; insert into c values (1), (2); insert into p values (1), (2)")
    machine.script("pragma defer_foreign_keys = on; delete from p where id = 1")
    assert machine.rows("select p from c") == [(2,)]


@pytest.mark.parametrize(
    ("pragma", "advice"),
    [
        ("legacy_alter_table = on", "Set it in connection_opened"),
        ("ignore_check_constraints = on", "Set it in connection_opened"),
        ("foreign_keys = off", "Put it into a migration"),
    ],
)
def test_the_third_format_keeps_its_advice(pragma, advice):
    machine = with_migrations("pragma foreign_keys = on")(":memory:")
    assert advice not in refusal(machine.run, f"pragma {pragma}")
    machine.db.format = 3
    assert refusal(machine.run, f"pragma {pragma}").endswith(advice)


def test_the_first_format_keeps_the_text_that_a_method_may_have_stored():
    machine = Sql(":memory:")
    machine.db.format = 1
    assert refusal(machine.run, "pragma optimize").endswith("Set it in connection_opened, or read it in a query")
