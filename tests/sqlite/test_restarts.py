"""A member that has restarted behaves like one that has not: nothing on a connection outlives its method."""

import sqlite3
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Sql, with_migrations

HIGHEST_ROWID = 2**63 - 1

TABLE = "create table t (n integer primary key, a); insert into t (a) values ('a'), ('b'), ('c'), ('bad'), ('d')"


class Calling(with_migrations(TABLE)):
    @trio_raft.command
    def call(self) -> str:
        try:
            return repr(type(self).function(self.db))
        except Exception as error:
            return repr(error)


def calling(function, connection_opened=lambda db: None):
    members = {"function": function, "connection_opened": staticmethod(connection_opened)}
    return type("Calling", (Calling,), members)


# ------------------------------------------------------------------------------------ Python's cache of statements


class Unadaptable:
    def __conform__(self, protocol):
        raise ValueError("no value for SQL")


UNBOUND = [2**63, "\ud800", object(), memoryview(b"abcd")[::2], Unadaptable()]


@pytest.mark.parametrize("value", UNBOUND, ids=lambda value: type(value).__name__)
@pytest.mark.parametrize("before", ["select * from t", "insert into t values (1, 1)"])
@pytest.mark.parametrize(
    "statement",
    [
        lambda db, value: db.execute("update t set a = ?", [value]),
        lambda db, value: db.execute("update t set a = :a", {"a": value}),
        lambda db, value: db.executemany("update t set a = ?", [[value]]),
    ],
)
def test_a_value_that_cannot_be_bound_has_one_error(statement, before, value):
    def function(db):
        with suppress(sqlite3.IntegrityError):
            _unfinished = db.execute(before)
        statement(db, value)

    machine = calling(function)(":memory:")
    first = machine.call()
    assert "Error" in first
    assert machine.call() == first


@pytest.mark.parametrize(
    "function",
    [
        lambda db: db.executemany("insert into t (a) values (?)", []).rowcount,
        lambda db: db.executemany("insert into t (a) values (?)", ([1 / 0] for _ in range(1))),
        lambda db: db.execute("insert into t (a) values (?)"),
        lambda db: db.execute("insert into t (a) values (:a)", {}),
        lambda db: db.execute("insert into t (a) values (?)", [2**63]),
        lambda db: db.execute("insert into t (a) values (?)", [Unadaptable()]),
    ],
)
def test_a_statement_misses_its_table_also_if_it_never_runs(function):
    machine = calling(function)(":memory:")
    machine.call()
    machine.run("drop table t")
    assert machine.call() == "OperationalError('no such table: t')"


def test_an_error_while_another_is_handled_stays_itself():
    def function(db):
        try:
            db.execute("select ?", [2**63])
        except OverflowError:
            db.execute("insert into t values (1, 1)")

    assert "IntegrityError" in calling(function)(":memory:").call()


def test_a_row_that_cannot_be_bound_hides_no_highest_rowid():
    machine = calling(lambda db: db.executemany("insert into t (n) values (?)", [[HIGHEST_ROWID], [2**63]]))
    with pytest.raises(sqlite3.DataError, match="rowid"):
        machine(":memory:").call()


@pytest.mark.parametrize(
    ("columns", "rowid"), [("_rowid_", "rowid"), ("_ROWID_, rowid, oid, n integer primary key", "n")]
)
def test_a_column_is_not_taken_for_the_rowid(columns, rowid):
    machine = with_migrations(f"create table t ({columns})")(":memory:")
    machine.run("insert into t (_rowid_) values (?)", (HIGHEST_ROWID,))
    with pytest.raises(sqlite3.DataError, match="rowid"):
        machine.run(f"update t set {rowid} = ?", (HIGHEST_ROWID,))


# ------------------------------------------------------------------------------------ callbacks


@pytest.mark.parametrize("place", ["__init__", "step", "inverse", "value", "finalize"])
@pytest.mark.parametrize("error", [ImportError, ValueError])
def test_only_a_fault_of_the_host_in_a_window_function_cannot_be_caught(place, error):
    def fail(*_):
        raise error

    methods = dict.fromkeys(["step", "inverse", "value", "finalize"], lambda *_: 0)
    window = type("Window", (), {**methods, place: fail})
    machine = calling(
        lambda db: db.execute("select mine(n) over (rows 1 preceding) from t").fetchall(),
        lambda db: db.create_window_function("mine", 1, window),
    )(":memory:")
    if error is ImportError:
        with pytest.raises(ImportError):
            machine.call()
    else:
        machine.call()


@pytest.mark.parametrize("place", ["__init__", "step", "finalize"])
def test_a_fault_of_the_host_in_an_aggregate_cannot_be_caught(place):
    def fail(*_):
        raise ImportError

    aggregate = type("Aggregate", (), {"step": lambda *_: 0, "finalize": lambda _: 0, place: fail})
    machine = calling(
        lambda db: db.execute("select mine(n) from t"), lambda db: db.create_aggregate("mine", 1, aggregate)
    )
    with pytest.raises(ImportError):
        machine(":memory:").call()


def with_collation(error):
    def compare(one, other):
        if "bad" in (one, other):
            raise error("cannot compare")
        return (one > other) - (one < other)

    return lambda db: db.create_collation("mine", compare)


COLLATING = [
    "select n from t order by a collate mine",
    "select n from t where a collate mine > ''",
    "select n from t where a collate mine > '' and date(n) not null",
    "create index by_a on t (a collate mine)",
    "create unique index by_a on t (a collate mine)",
]


@pytest.mark.parametrize("statement", COLLATING)
@pytest.mark.parametrize(("error", "raised"), [(ImportError, ImportError), (ValueError, sqlite3.OperationalError)])
def test_a_command_cannot_go_on_after_an_exception_in_a_collation(statement, error, raised):
    machine = calling(lambda db: list(db.execute(statement)), with_collation(error))(":memory:")
    with pytest.raises(raised, match="cannot compare"):
        machine.call()
    assert machine.run("select * from pragma_index_list('t')") == []


def test_a_text_that_no_collation_can_take_gets_into_no_index():
    machine = calling(lambda db: db.execute(COLLATING[3]), with_collation(ValueError))(":memory:")
    machine.run("update t set a = cast(x'ff' as text) where a = 'bad'")
    with pytest.raises(sqlite3.OperationalError, match="UnicodeDecodeError"):
        machine.call()


@pytest.mark.real_clock
@pytest.mark.parametrize(("bad", "text"), [("'bad'", "ValueError"), ("cast(x'ff' as text)", "UnicodeDecodeError")])
async def test_an_exception_in_a_collation_fails_only_its_call(one_node, path, bad, text):
    class Iterating(calling(None, with_collation(ValueError))):
        @trio_raft.command
        def count(self, sql: str) -> int:
            return len(list(self.db.execute(sql)))

        @trio_raft.query
        def counted(self, sql: str) -> int:
            return len(list(self.db.execute(sql)))

    async with one_node(Iterating(path)) as node:
        await node.propose(Iterating.run(f"update t set a = {bad} where a = 'bad'"))
        for statement in COLLATING[:2]:
            with pytest.raises(trio_raft.MethodFailed, match=text):
                await node.propose(Iterating.count(statement))
            with pytest.raises(trio_raft.MethodFailed, match=text):
                await node.query(Iterating.counted(statement))
        assert await node.query(Iterating.counted("select n from t")) == 5


# ------------------------------------------------------------------------------------ next_expiry and status_figures


def probing(function):
    class Probing(with_migrations(TABLE)):
        def next_expiry(self):
            return function(self.db)

        def status_figures(self, time):
            yield function(self.db)

    return Probing


PROBES = pytest.mark.parametrize(
    "probe", [lambda machine: machine.next_expiry(), lambda machine: next(machine.status_figures(86400.0))]
)


@PROBES
@pytest.mark.parametrize(
    "statement",
    [
        *("insert into t (a) values (1)", "update t set a = 1", "delete from t where n = 1", "analyze", "savepoint s"),
        *("create table if not exists u (n)", "pragma user_version = 3", "pragma defer_foreign_keys = on"),
        *("insert into places values (null, 0, 1)", "select changes()", "select last_insert_rowid()"),
    ],
)
def test_a_probe_neither_writes_nor_sees_the_last_write(probe, statement):
    machine = probing(lambda db: db.execute(statement))(":memory:")
    with pytest.raises(sqlite3.Error):
        probe(machine)
    machine.run("create virtual table places using rtree (id, low, high)")
    machine.run(statement)  # Now Python has it in its cache.
    machine.run("drop table if exists u")
    machine.run(statement.replace("create table if not exists u (n)", "select 1"))
    with pytest.raises(sqlite3.NotSupportedError, match=r"must not change|outside a command"):
        probe(machine)


@PROBES
@pytest.mark.parametrize("table", ["rtree (id, low, high)", "fts4 (text)", "fts5 (text)"])
def test_a_probe_may_be_the_first_to_read_a_virtual_table(path, probe, table):
    machine = probing(lambda db: db.execute("select count(*) from v, json_each('[1]')").fetchone()[0])(path)
    machine.script(f"create virtual table v using {table}; insert into v default values")
    machine.node_closed()
    assert probe(machine) == 1


@pytest.mark.parametrize("expression", ["date('now')", "date()", "current_date"])
def test_the_present_time_of_a_probe_without_a_node(expression):
    machine = probing(lambda db: db.execute(f"select {expression}").fetchone()[0])(":memory:")
    assert list(machine.status_figures(86400.0)) == ["1970-01-02"]
    machine.entry = trio_raft.Committed(1, 1, None, 2 * 86400.0)
    assert machine.next_expiry() == "1970-01-03"


@pytest.mark.soak
@pytest.mark.slow
async def test_next_expiry_has_the_time_of_the_state_after_a_restart_and_a_restore(raft_cluster):
    class Periodic(with_migrations("create table ticks (at)")):
        def next_expiry(self):
            return self.db.execute("select (strftime('%s', 'now') / 3 + 1) * 3").fetchone()[0]

        def expire(self, time):
            self.db.execute("insert into ticks values (?)", (int(time) // 3,))

    async with raft_cluster(Periodic) as cluster:
        await cluster.wait_leader()
        for options in ({}, {"disk": "wiped"}):
            await trio.sleep(6)
            await cluster.nodes["n1"].snapshot()
            await cluster.restart("n1", **options)
        await trio.sleep(6)
        ticks = [at for (at,) in await cluster.nodes["n1"].query(Sql.rows("select at from ticks"))]
        assert len(ticks) >= 6
        assert ticks == list(range(ticks[0], ticks[-1] + 1))


@PROBES
def test_a_probe_always_draws_the_same_numbers(probe):
    machine = probing(lambda db: (db.execute("select random(), randomblob(4)").fetchone(), db.total_changes))
    machine = machine(":memory:")
    first = probe(machine)
    machine.run("update t set a = random()")
    assert probe(machine) == first


@PROBES
def test_a_probe_leaves_nothing_on_the_connection(probe):
    def function(db):
        db.text_factory = bytes
        return db.execute("select * from t")

    machine = probing(function)(":memory:")
    _unfinished = probe(machine)
    assert machine.run("select 'a'") == [("a",)]
    machine.run("drop table t")


@PROBES
def test_a_probe_may_catch_a_mistake(probe):
    def function(db):
        with suppress(sqlite3.OperationalError):
            db.execute("select * from later")
        return 5

    assert probe(probing(function)(":memory:")) == 5


def test_the_figures_before_an_exception_still_count():
    class Failing(with_migrations(TABLE)):
        def status_figures(self, time):
            for (number,) in self.db.execute("select n from t"):
                yield 1 / (2 - number)

    figures = Failing(":memory:").status_figures(0.0)
    assert next(figures) == 1
    with pytest.raises(ZeroDivisionError):
        next(figures)


def test_a_command_may_call_a_probe():
    class Asking(probing(lambda db: db.execute("select max(n) from t").fetchone()[0])):
        @trio_raft.command
        def ask(self) -> int:
            return self.db.execute("insert into t values (? + 1, 0)", [self.next_expiry()]).lastrowid

    assert Asking(":memory:").ask() == 6


# ------------------------------------------------------------------------------------ earlier entries


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda db: db.execute(COLLATING[3]), "ValueError('cannot compare')"),
        (lambda db: db.execute(COLLATING[4]), "IntegrityError('UNIQUE constraint failed: t.a')"),
        (lambda db: db.executemany("insert into t (n) values (?)", [[HIGHEST_ROWID], [2**63]]), "OverflowError"),
        (lambda db: db.executescript(f"create table u (_rowid_); insert into u values ({HIGHEST_ROWID})"), "DataError"),
    ],
)
def test_an_entry_of_the_first_format_keeps_its_outcome(function, expected):
    outcomes = []

    def recording(db):
        try:
            function(db)
        except Exception as error:
            outcomes.append(repr(error))

    machine = calling(recording, with_collation(ValueError))(":memory:")
    machine.db.format = 1
    with suppress(sqlite3.DataError):
        machine.call()
    assert outcomes[0].startswith(expected)


def test_next_expiry_keeps_its_freedom_in_the_first_format():
    machine = probing(lambda db: db.execute("select date('now') not null").fetchone()[0])(":memory:")
    machine.db.format = 1
    assert machine.next_expiry() == 1


# ------------------------------------------------------------------------------------ statistics

Pairs = with_migrations("""
    create table t (id integer primary key, a, b, c);
    create index by_a on t (a);
    create index by_b on t (b, c desc);
    with recursive s (n) as (select 1 union all select n + 1 from s limit 200)
    insert into t select n, 0, n / 4, n from s;
    analyze;
    drop table if exists sqlite_stat4;
""")

FIRST_BY_PLAN = Sql.rows("select id from t where a = 0 and b = 0 limit 1")

REVERSED = "update t set a = b, b = 0; analyze"


@pytest.mark.real_clock
@pytest.mark.parametrize(
    "script",
    [REVERSED, "update sqlite_stat1 set stat = iif(idx = 'by_a', '200 1', '200 200 200')"],
)
async def test_a_query_uses_the_stored_statistics(one_node, path, script):
    async with one_node(Pairs(path)) as node:
        await node.propose(Sql.run("select 1"))
        assert await node.query(FIRST_BY_PLAN) == [(3,)]
        await node.propose(Sql.script(script))
        assert await node.query(FIRST_BY_PLAN) == [(1,)]


@pytest.mark.slow
async def test_a_query_uses_the_statistics_of_a_restored_snapshot(raft_cluster):
    snapshots = trio_raft.Snapshots(trailing_entries=0, pinned_entries=0)
    async with raft_cluster(Pairs, trio_raft.testing.ClusterSettings(snapshots=snapshots)) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Sql.run("select 1"))
        name = next(name for name in cluster.nodes if name != leader.node_id)
        follower = cluster.nodes[name]
        assert await follower.query(FIRST_BY_PLAN) == [(3,)]
        cluster.partition([name])
        await trio.sleep(20)  # The connections end, and with them what is on its way.
        await leader.propose(Sql.script(REVERSED))
        await leader.snapshot()
        cluster.heal()
        assert await follower.query(FIRST_BY_PLAN) == [(1,)]
        assert any(isinstance(event, trio_raft.StateRestored) for _, event in follower.recent_events())
