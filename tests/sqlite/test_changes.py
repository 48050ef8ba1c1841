"""The checksum of the rows that a command changes.  Its triggers change nothing that a command does or sees."""

import sqlite3
from contextlib import closing, contextmanager
from itertools import count

import pytest

import trio_raft
from tests.sqlite.machines import Sql, together, with_migrations
from trio_raft._server.machine.host import host_of
from trio_raft._sqlite import changes

TABLES = """
    create table t (id integer primary key, a unique, b real);
    create table other (id integer primary key, a unique, b real);
    create table keyed (a text collate nocase primary key, b, c as (b * 2)) without rowid;
    create virtual table texts using fts5(a);
    insert into t values (1, 'one', 1), (2, 'two', 2);
"""

WIDE = f"create table wide ({', '.join(f'c{n}' for n in range(2000))})"

MANY = 20
NUMBERS = f"with recursive n(i) as (select 10 union all select i + 1 from n limit {2 * MANY})"


@pytest.fixture(autouse=True)
def few_hashes(monkeypatch):
    monkeypatch.setattr("trio_raft._sqlite.write_connection.MOST_HASHES", MANY)


@contextmanager
def applying(kind, *, is_watched=True):
    """Yields a function that applies a command as a node does, and returns its outcome and its checksum."""
    with closing(_Member(kind(":memory:"), is_watched)) as member:
        yield member.apply


class _Member:
    def __init__(self, machine, is_watched):
        self.machine = machine
        self.close = machine.node_closed
        self.indexes = count(1)
        self.checksums = {}
        host_of(machine).take_format(3, self.entry(None))
        host_of(machine).switch_version(self.entry(None))
        if is_watched:
            machine._raft_database.writer.note_change = self.checksums.__setitem__

    def entry(self, command):
        return trio_raft.Committed(next(self.indexes), 1, command, 1.0, type(self.machine).state_version)

    def apply(self, command):
        entry = self.entry(command)
        try:
            result = self.machine.apply(entry)
        except trio_raft.Rejected as rejection:
            return str(rejection), self.checksums.get(entry.index)
        return getattr(result, "data", result), self.checksums.get(entry.index)


def checksum_of(script, kind=with_migrations(TABLES)):  # noqa: B008
    with applying(kind) as apply:
        outcome, checksum = apply(Sql.script(script))
    assert outcome is None
    return checksum


def test_the_checksum_is_the_same_in_every_release():
    assert (
        checksum_of("insert into t values (3, 'é', 0.1), (4, x'00ff', null); delete from t where id = 1") == 2859858384
    )


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("insert into t values (3, 3, 3), (4, 4, 4)", "insert into t values (4, 4, 4); insert into t values (3, 3, 3)"),
        ("update t set b = b + 2", "update t set b = b + 1; update t set b = b + 1.0"),
        ("insert into t values (3, 3, 3)", "insert into t (id) values (3); update t set a = 3, b = 3 where id = 3"),
        ("update t set b = 5 where id = 1", "delete from t where id = 1; insert into t values (1, 'one', '5')"),
        ("select 1", "update t set b = b; insert into keyed values (1, 2); delete from keyed"),
    ],
)
def test_statements_with_one_effect_have_one_checksum(one, other):
    assert checksum_of(one) == checksum_of(other)


def test_different_effects_have_different_checksums():
    scripts = [
        "select 1",
        *(f"insert into t values (3, {value}, 3)" for value in ("3", "3.0", "'3'", "null", "'3' || char(0)")),
        "insert into other values (3, 3, 3)",
        "insert into t values (4, 3, 3)",
        "update t set b = 3 - b",
        "delete from t",
        "insert into keyed values ('a', 1)",
        "insert into keyed values ('A', 1)",
        f"{NUMBERS} insert into t select i, i, 1 from n",
        f"{NUMBERS} insert into t select i, i, 2 from n",
        f"{NUMBERS} insert into keyed select i, 1 from n",
        f"{NUMBERS} insert into keyed select i, 2 from n",
    ]
    checksums = [checksum_of(script) for script in scripts]
    assert (checksums[0], len(set(checksums))) == (0, len(scripts))


@pytest.mark.slow
def test_each_column_of_the_widest_table_counts():
    with applying(with_migrations(WIDE)) as apply:
        apply(Sql.run("insert into wide default values"))
        for column in ("c0", f"c{changes.MOST_COLUMNS}", "c1999"):
            assert apply(Sql.run(f"update wide set {column} = 1"))[1]


def test_a_statement_that_was_undone_does_not_count():
    with applying(with_migrations(TABLES)) as apply:
        assert apply(Sql.careless(["insert into t values (3, 3, 3), (4, 'one', 4)"])) == (None, 0)


def test_a_column_or_a_table_that_a_command_has_added_counts_afterwards():
    with applying(with_migrations(TABLES)) as apply:
        apply(Sql.script("alter table t add column c; create table u (n)"))
        assert apply(Sql.run("update t set c = 1"))[1]
        assert apply(Sql.run("insert into u values (1)"))[1]


class Odd(with_migrations(TABLES)):
    def connection_opened(self, db):
        for name in ("typeof", "length", "iif"):
            db.create_function(name, -1, lambda *_: 1 / 0)
        db.setlimit(sqlite3.SQLITE_LIMIT_FUNCTION_ARG, 4)


def test_commands_do_and_see_the_same_as_without_triggers():
    statements = [
        "insert into t values (3, cast(x'ff' as text), 1e999) returning id",
        "update t set b = zeroblob(2000000) where id = 3",
        "replace into t values (3, 'two', 3)",
        "select changes(), last_insert_rowid()",
        "insert into t (a) values (7), (last_insert_rowid() + 100)",
        "insert into t (a) select last_insert_rowid() + 200 from (select 1 union select 2)",
        "insert into texts (rowid, a) values (last_insert_rowid(), 'some words')",
        "insert into keyed values ('a', 1) returning c",
        f"{NUMBERS} insert into other select i, random(), 1 from n",
        "select * from other",
        "delete from other",
        "select name from sqlite_temp_master",
        "select count(*) from temp.sqlite_master",
        "drop trigger _trio_raft_insert_0",
        "alter table t drop column b" if sqlite3.sqlite_version_info >= (3, 35) else "select 1",
        "alter table t rename to u",
        "drop table other",
        "create table other (n)",
        "insert into other values (1)",
        "select * from u",
        "select name from sqlite_master",
    ]
    for kind in (with_migrations(TABLES), Odd):
        with applying(kind) as watched, applying(kind, is_watched=False) as plain:
            for statement in statements:
                assert plain(Sql.run(statement))[0] == watched(Sql.run(statement))[0], statement


class Counting(with_migrations(TABLES)):
    @trio_raft.command
    def count(self) -> tuple[int, int, int, int]:
        cursor = self.db.execute("insert into t (a) values (3), (4)")
        [(changed,)] = self.db.execute("select changes()")
        return cursor.rowcount, cursor.lastrowid, changed, self.db.total_changes

    def next_expiry(self):
        return 0.0 if self.db.execute("select 1 from other").fetchone() else None

    def expire(self, time):
        self.db.execute("delete from other")


async def test_bulk_statements_run_once_among_other_commands_and_in_expire(one_node, path):
    async with one_node(Counting(path)) as node:
        await node.wait_applied(3)
        bulk = [f"{NUMBERS} insert into {table} select i, i, 1 from n" for table in ("t", "other")]
        outcomes = await together(node, Counting.count(), Sql.run(bulk[0]), Sql.careless(bulk), Sql.run("select 1"))
        assert outcomes == [(2, 4, 2, 2), [], None, [(1,)]]
        counts = "select (select count(*) from t), (select count(*) from other)"
        assert await node.query(Sql.rows(counts)) == [(4 + 2 * MANY, 0)]
