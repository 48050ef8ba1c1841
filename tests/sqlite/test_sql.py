"""The SQL of a command does the same on every member, or is refused."""

import datetime
import importlib
import sqlite3
from contextlib import closing

import pytest

import trio_raft
from tests.sqlite.machines import Sql, plain_rows, together, with_migrations

TIME = datetime.datetime(2031, 2, 3, 4, 5, 6, 250_000, tzinfo=datetime.UTC).timestamp()


@pytest.fixture
def sql():
    sql = Sql(":memory:")
    sql.entry = trio_raft.Committed(1, 1, None, TIME)
    return sql


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("current_timestamp", "2031-02-03 04:05:06"),
        ("current_date", "2031-02-03"),
        ("current_time", "04:05:06"),
        ("date()", "2031-02-03"),
        ("datetime('NOW', '+1 day')", "2031-02-04 04:05:06"),
        ("time(cast('now' as blob))", "04:05:06"),
        ("strftime('%f')", "06.250"),
        ("strftime('now %s', 'now')", f"now {int(TIME)}"),
        ("datetime(julianday('now'))", "2031-02-03 04:05:06"),
    ],
)
def test_the_present_time_is_that_of_the_entry(sql, expression, expected):
    assert sql.run(f"select {expression}") == [(expected,)]


@pytest.mark.parametrize(
    "expression",
    [
        *("date('2020-01-31', '+1 month')", "date(null)", "date('nonsense')", "strftime()", "strftime(null, 0)"),
        *("datetime(1e9, 'unixepoch')", "julianday('2020-01-01T01:02+03:00')", "date('now!')", "date(x'ff')"),
        *(f"length(randomblob({size}))" for size in ("16", "0", "-1", "null", "'7 bytes'", "2.9")),
        "typeof(random())",
    ],
)
def test_other_calls_have_the_results_of_sqlite(sql, expression):
    assert sql.run(f"select {expression}") == plain_rows(":memory:", f"select {expression}")


def test_a_blob_beyond_the_limit_of_sqlite_is_its_error(sql):
    with pytest.raises(sqlite3.DataError, match="too big"):
        sql.run("select randomblob(1000000001)")


def test_the_random_numbers_of_an_entry_never_change(path):
    """A replay of the log must give the rows that other members have stored."""
    entry = trio_raft.Committed(7, 1, Sql.script("create table t as select random(), hex(randomblob(4))"), TIME)
    Sql(path).apply(entry)
    assert plain_rows(path, "select * from t") == [(-3063430393494919434, "7021D4D7")]


@pytest.mark.slow
async def test_members_have_equal_rows_also_after_a_replay(raft_cluster):
    machine = with_migrations("""
        create table t (n integer primary key, id default (hex(randomblob(8))), at default current_timestamp, x);
        create table log (r, at);
        create trigger logged after insert on t begin insert into log values (random(), julianday('now')); end;
        create virtual table words using fts5 (text);
        create table pairs (a, b, primary key (b, a)) without rowid;
        insert into t (x) values ('by the migration');
    """)
    async with raft_cluster(machine) as cluster:
        leader = await cluster.wait_leader()
        for number in range(6):
            await together(
                leader,
                Sql.run("insert or ignore into t (n) values (1)"),
                Sql.run("insert into t (x) values (last_insert_rowid() || ' ' || changes())"),
                Sql.run("insert into words values (?)", (f"word {number}",)),
                Sql.run("insert into pairs values (random(), cast(x'ff' as text))"),
            )
        follower = next(name for name in cluster.nodes if name != leader.node_id)
        await cluster.crash(follower)
        await cluster.restart(follower, disk="wiped")
        everything = Sql.rows("select * from t join log on log.rowid = t.n")
        rows = await leader.query(everything)
        assert len({row[1] for row in rows}) == len({row[4] for row in rows}) == 7
        assert await cluster.nodes[follower].query(everything) == rows
        assert await cluster.nodes[follower].query(Sql.rows("select text from words('4')")) == [("word 4",)]
        report = await leader.verify()
        assert (len(report.digests), report.diverged, report.missing) == (3, (), ())


async def test_a_query_has_the_present_log_time(raft_cluster):
    async with raft_cluster(Sql, size=1) as cluster:
        node = await cluster.wait_leader()
        [(then,)] = await node.propose(Sql.run("select julianday('now')"))
        [(seconds,)] = await node.query(Sql.rows("select (julianday('now') - ?) * 86400", (then,)))
        assert 0 <= seconds < 1


def test_a_command_learns_nothing_from_those_before_it(sql):
    sql.script("create table t (n integer primary key); insert into t values (5), (6), (7)")
    assert sql.run("select last_insert_rowid(), changes()") == [(0, 1)]
    assert sql.db.total_changes == 0


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("release _trio_raft_nested", "belong to trio_raft"),
        ("attach ':memory:' as other", "only one database"),
        ("create temp table u (n)", "temporary tables"),
        ("create table temp.u as select 1", "temporary tables"),
        ("create temp view u as select 1", "temporary tables"),
        ("create temp trigger u after insert on t begin select 1; end", "temporary tables"),
        ("create virtual table temp.u using fts5 (text)", "temporary tables"),
        ("pragma journal_mode = delete", "Leave it out"),
        ("pragma writable_schema = on", "Leave it out"),
        ("pragma page_count", "Read it in a query"),
        ("select * from pragma_database_list", "Read it in a query"),
        ("pragma foreign_keys = on", "Put it into a migration"),
        ("select sqlite_version()", "only a query"),
        ("select total_changes()", "only a query"),
        ("select * from _trio_raft", "only a query"),
        ("delete from _trio_raft_migrations", "belong to trio_raft"),
        ("create index _trio_raft_index on t (n)", "belong to trio_raft"),
        ("drop table _trio_raft", "belong to trio_raft"),
        ("alter table _trio_raft rename to u", "belong to trio_raft"),
        ("create trigger u after insert on _trio_raft begin select 1; end", "belong to trio_raft"),
        ("select datetime('now', 'localtime')", "time zone"),
        ("select date('2020-01-01', 'UTC')", "time zone"),
    ],
)
def test_what_would_differ_between_members_is_refused(sql, statement, text):
    sql.run("create table t (n)")
    for _ in range(2):  # The second time, Python may have it in its cache.
        with pytest.raises(sqlite3.NotSupportedError, match=text):
            sql.run(statement)
    assert sql.run("select name from sqlite_temp_master") == []


@pytest.mark.parametrize(
    "misuse",
    [
        lambda db: db.close(),
        lambda db: db.create_function("one", 0, lambda: 1),
        lambda db: db.set_authorizer(None),
        lambda db: setattr(db, "isolation_level", None),
    ],
)
def test_a_method_cannot_change_the_connection(misuse):
    class Misusing(with_migrations("create table t (n)")):
        @trio_raft.command
        def misuse(self) -> None:
            self.db.execute("insert into t values (1)")
            misuse(self.db)

    machine = Misusing(":memory:")
    with pytest.raises(sqlite3.NotSupportedError):
        machine.misuse()
    assert machine.run("select n from t") == []


def test_a_row_factory_lasts_until_the_end_of_its_method():
    class Named(Sql):
        @trio_raft.command
        def named(self) -> bytes:
            self.db.row_factory = sqlite3.Row
            self.db.text_factory = bytes
            return self.db.execute("select 'a' as letter").fetchone()["letter"]

    machine = Named(":memory:")
    assert machine.named() == b"a"
    assert machine.run("select 'a'") == [("a",)]


def test_everyday_statements_are_not_refused(sql):
    sql.script("""
        pragma foreign_keys = off;
        pragma user_version = 3;
        create table t (n integer primary key autoincrement, data text, old);
        create view v as select n from t;
        insert into t (data) values ('[1, 2]') on conflict do nothing;
        alter table t add column price integer not null default 1 check (price > 0);
        alter table t rename column data to list;
        alter table t rename to items;
        create index by_price on items (price);
        create virtual table places using rtree (id, low, high);
        insert into places values (1, 0, 1);
        create virtual table old_words using fts4 (text);
        insert into old_words values ('a');
        analyze;
        reindex;
        drop table places;
    """)
    assert sql.run("select value from items, json_each(list) where n in v order by 1") == [(1,), (2,)]
    assert sql.run("select count(*) from pragma_table_info('items')") == [(4,)]


@pytest.mark.parametrize(
    "schema",
    [
        "create table t (due, n); create index by_day on t (date(due))",
        "create table t (due, n); create index late on t (n) where DATE (due) > '2000'",
        "create table t (due, n); create index by_day on t (date /* the day */ (due))",
        "create table t (due, n, day as (date(due))); create index by_day on t (day)",
    ],
)
def test_the_present_time_never_gets_into_an_index(sql, schema):
    sql.script(f"{schema}; create table u (n)")
    for statement in ("insert into t (due) values (?)", "insert into t (due) values (date(?))"):
        with pytest.raises(sqlite3.NotSupportedError, match="Use current_timestamp"):
            sql.run(statement, ("now",))
    sql.run("insert into t (due) values (date(current_timestamp, '-1 day'))")
    sql.run("insert into u values (date('now')), ('now')")
    with pytest.raises(sqlite3.NotSupportedError, match="Use current_timestamp"):
        sql.run("create index by_n on u (date(n))")
    assert sql.run("delete from t where date(due) < date('now') returning due") == [("2031-02-02",)]


def test_an_index_that_was_rolled_back_refuses_nothing(sql):
    sql.run("create table t (due)")
    insert = "insert into t values ('now')"
    with pytest.raises(sqlite3.NotSupportedError):
        sql.script(f"create index by_day on t (date(due)); {insert}")
    sql.run("insert into t values (date('now'))")
    sql.script(
        "savepoint s; create index by_day on t (date(due)); select 1; rollback to s; insert into t select date()"
    )
    assert sql.run("select due from t") == [("2031-02-03",)] * 2


@pytest.mark.real_clock
@pytest.mark.parametrize("key", ["integer primary key", "integer primary key autoincrement"])
@pytest.mark.parametrize(
    "command",
    [
        Sql.run("insert into t values (?)", (2**63 - 1,)),
        Sql.run("update t set n = ?", (2**63 - 1,)),
        Sql.many("insert into t values (?)", [(2**63 - 1,), (None,)]),
        Sql.careless([f"insert into t values ({2**63 - 1})", "insert into t values (null)"]),
    ],
)
async def test_the_highest_rowid_is_refused(one_node, path, key, command):
    """After it, SQLite chooses random rowids, or says that the disk is full."""
    async with one_node(with_migrations(f"create table t (n {key})")(path)) as node:
        await node.propose(Sql.run("select 1"))
        insert = Sql.run("insert into t values (null)")
        _, refusal, _ = await together(node, insert, command, insert)
        assert f"the rowid {2**63 - 1} is refused" in str(refusal)
        assert await node.query(Sql.rows("select n from t")) == [(1,), (2,)]


@pytest.mark.parametrize(
    ("schema", "statement"),
    [
        ("table t (n integer primary key autoincrement, b unique)", "insert or ignore into t values (?, 'first')"),
        ("table t (n integer primary key autoincrement, b)", "update sqlite_sequence set seq = ?"),
        ("virtual table t using fts5 (b)", "insert into t (rowid) values (?)"),
        ("virtual table t using fts5 (b, content = '')", "insert into t (rowid) values (?)"),
        ("virtual table t using fts5 (b); create table t_tags (n)", "insert into t_tags (rowid) values (?)"),
    ],
)
def test_the_highest_rowid_is_refused_where_no_row_shows_it(sql, schema, statement):
    sql.script(f"create {schema}; insert into t (b) values ('first')")
    with pytest.raises(sqlite3.DataError, match="rowid"):
        sql.run(statement, (2**63 - 1,))
    sql.run("insert into t (b) values ('second')")
    assert sql.run("select rowid from t") == [(1,), (2,)]


def test_a_comment_hides_no_table_without_rowid(sql):
    sql.script("create table t (key primary key) -- small rows\n without rowid; insert into t values (1)")
    assert sql.run("select * from t") == [(1,)]


@pytest.mark.real_clock
async def test_a_full_text_index_that_is_out_of_date_stops_neither_node_nor_snapshot(one_node, path):
    machine = with_migrations("""
        create table texts (body);
        create virtual table words using fts5 (body, content = texts);
        create virtual table old_words using fts4 (body, content=texts);
        insert into texts values ('not indexed');
    """)
    async with one_node(machine(path)) as node:
        with pytest.raises(trio_raft.MethodFailed):
            await node.propose(Sql.run("insert into words (words, rowid, body) values ('delete', 1, 'not indexed')"))
        await node.snapshot()


@pytest.mark.real_clock
async def test_ranking_with_a_stale_index_fails_only_its_command(one_node, path):
    machine = with_migrations("""
        create table texts (body);
        create virtual table words using fts5 (body, content = texts);
        insert into texts values ('red');
        insert into words (words) values ('rebuild');
        insert into words (words, rowid, body) values ('delete', 1, 'blue');
    """)
    async with one_node(machine(path)) as node:
        await node.propose(Sql.run("select 1"))
        insert = Sql.run("insert into texts values ('more')")
        outcomes = await together(node, insert, Sql.run("select rowid from words('red') order by rank"), insert)
        assert isinstance(outcomes[1], trio_raft.MethodFailed)
        assert await node.query(Sql.rows("select count(*) from texts")) == [(3,)]


@pytest.mark.parametrize(("row", "text"), [((2**63 - 1, None), "rowid"), ((1, "now"), "Use current_timestamp")])
def test_statements_in_the_generator_of_executemany_hide_nothing(row, text):
    class Nested(with_migrations("create table t (n integer primary key, at); create index day on t (date(at))")):
        @trio_raft.command
        def insert(self) -> None:
            rows = (self.db.execute("select ?, ?, date('now')", row).fetchone()[:2] for _ in range(1))
            self.db.executemany("insert into t values (?, ?)", rows)

    with pytest.raises(sqlite3.Error, match=text):
        Nested(":memory:").insert()


@pytest.mark.real_clock
@pytest.mark.parametrize(
    "script",
    [
        "update t set a = 0, b = id; analyze; select no_such_function()",
        "savepoint s; update t set a = 0, b = id; analyze; rollback to s",
        "delete from sqlite_stat1",
        "drop table sqlite_stat1",
        "insert into words (words, rank) values ('rank', 'bm25(5.0)'); select no_such_function()",
    ],
)
async def test_a_member_that_runs_on_answers_like_one_that_has_restarted(one_node, path, script):
    machine = with_migrations("""
        create table t (id integer primary key, a, b, c);
        create index by_a on t (a);
        create index by_b on t (b, c desc);
        with recursive s (n) as (select 1 union all select n + 1 from s limit 200)
        insert into t select n, n / 4, 0, n from s;
        analyze;
        create virtual table words using fts5 (text);
        insert into words values ('a'), ('b'), ('c');
    """)
    ask = Sql.run("select (select id from t where a = 0 and b = 0 limit 1), rank from words('a')")
    async with one_node(machine(path)) as node:
        await node.propose(ask)
        _, answer = await together(node, Sql.script(script), ask)
    async with one_node(machine(path)) as node:
        assert await node.propose(ask) == answer


def test_a_fault_of_the_host_in_a_function_cannot_be_caught():
    class Reading(Sql):
        def connection_opened(self, db):
            db.create_function("read", 0, lambda: importlib.import_module("no_such_module"))

    with pytest.raises(ImportError):
        Reading(":memory:").careless(["select read()"])


@pytest.mark.real_clock
async def test_each_connection_gets_the_functions_and_settings_of_the_class(one_node, path):
    class Custom(Sql):
        migrations = ["create table t (name collate backwards, n); create index doubled on t (twice(n))"]

        def connection_opened(self, db):
            db.row_factory = sqlite3.Row
            db.create_function("twice", 1, lambda number: 2 * number, deterministic=True)
            db.create_function("random", 0, lambda: 4)
            db.create_collation("backwards", lambda one, other: (one < other) - (one > other))
            db.execute("pragma cache_size = -100")

        @trio_raft.query
        def names(self) -> list[str]:
            return [row["name"] for row in self.db.execute("select name from t where twice(n) = 8 order by name")]

    async with one_node(Custom(path)) as node:
        await node.propose(Sql.script("insert into t values ('a', random()), ('b', random())"))
        await node.snapshot()
    path.unlink()
    async with one_node(Custom(path)) as node:
        assert await node.query(Custom.names()) == ["b", "a"]
        assert not (await node.verify()).missing
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("select count(n) from t not indexed").fetchall() == [(2,)]


@pytest.mark.real_clock
async def test_foreign_keys_are_no_setting_of_a_connection(one_node, path):
    class Local(Sql):
        def connection_opened(self, db):
            db.execute("pragma foreign_keys = on")

    with pytest.raises(sqlite3.NotSupportedError, match="Put it into a migration"):
        async with one_node(Local(path)):
            pass
