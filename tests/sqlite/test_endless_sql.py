"""Endless SQL ends: at the budget of steps, or by the program's progress handler."""

import itertools
import sqlite3
from contextlib import suppress

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Sql, together

NUMBERS = "with recursive numbers (n) as (select 1 union all select n + 1 from numbers)"
ENDLESS_READ = f"{NUMBERS} select count(*) from numbers"
ENDLESS_WRITE = f"{NUMBERS} update t set n = (select count(*) from numbers)"
LONG_READ = f"{NUMBERS} select count(*) from (select n from numbers limit 4000)"
"""It needs more than ``STEPS``."""

STEPS = 20_000

ROWS = Sql.rows("select n from t")


def add(number):
    return Sql.run("insert into t values (?)", (number,))


def small_statements(db):
    while True:
        db.execute("select 1")


def new_statements(db):
    for number in itertools.count():
        db.execute(f"select {number}")


def stubborn(db):
    while True:
        with suppress(Exception):
            db.execute(ENDLESS_WRITE)


def careless(db):
    with suppress(sqlite3.Error):
        db.execute(ENDLESS_WRITE)
    with suppress(sqlite3.Error):
        db.execute("insert into t values (98)")


def forgiving(db):
    with suppress(sqlite3.Error):
        db.execute(ENDLESS_READ)


WAYS = {
    "read": lambda db: db.execute(ENDLESS_READ),
    "write": lambda db: db.execute(ENDLESS_WRITE),
    "insert": lambda db: db.execute(f"{NUMBERS} insert into t select n from numbers"),
    "returning": lambda db: db.execute(f"{NUMBERS} insert into t select n from numbers returning n"),
    "fetchall": lambda db: db.execute(f"{NUMBERS} select n from numbers").fetchall(),
    "iteration": lambda db: sum(n for (n,) in db.execute(f"{NUMBERS} select n from numbers")),
    "executemany": lambda db: db.executemany("insert into t values (?)", itertools.repeat([1])),
    "dates": lambda db: db.execute(f"{NUMBERS} select max(date(n, 'unixepoch')) from numbers"),
    "small statements": small_statements,
    "stubborn": stubborn,
    "careless": careless,
    "forgiving": forgiving,
}


class Budgeted(Sql):
    migrations = ["create table t (n)"]
    max_command_steps = STEPS

    @trio_raft.command
    def spin(self, way: str) -> None:
        self.db.execute("insert into t values (99)")
        {**WAYS, "new statements": new_statements}[way](self.db)


class Handled(Budgeted):
    max_command_steps = 1

    def connection_opened(self, db):
        db.set_progress_handler(lambda: True, STEPS)


@pytest.mark.soak
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "ways", "text"),
    [
        (Budgeted, [*WAYS, "new statements"], "the command has used up its budget of 20,000 steps"),
        (Handled, WAYS, "interrupted"),
    ],
)
async def test_an_endless_command_is_rejected_and_its_neighbours_are_not(raft_cluster, cls, ways, text):
    async with raft_cluster(cls) as cluster:
        node = await cluster.wait_leader()
        expected = []
        for way in ways:
            first, second = len(expected), len(expected) + 1
            _, rejection, _ = await together(node, add(first), cls.spin(way), add(second))
            expected += [(first,), (second,)]
            assert str(rejection).startswith(f"spin raised OperationalError: {text}"), way
            assert await node.query(ROWS) == expected, way
        await cluster.restart(node.node_id, disk="wiped")
        await cluster.wait_leader()
        assert await cluster.client().query(ROWS) == expected


@pytest.mark.real_clock
@pytest.mark.slow
async def test_endless_recursion_with_sql_at_each_level_is_rejected(one_node, path):
    class Walking(Budgeted):
        def connection_opened(self, db):
            db.set_progress_handler(lambda: False, 1)

        @trio_raft.command
        def walk(self) -> None:
            self.db.execute("update t set n = n + 1")
            self.walk()

    async with one_node(Walking(path)) as node:
        _, rejection, _ = await together(node, add(1), Walking.walk(), add(2))
        assert isinstance(rejection, trio_raft.MethodFailed)
        assert await node.query(ROWS) == [(1,), (2,)]


def test_an_instance_without_a_node_has_the_budget():
    machine = Budgeted(":memory:")
    with pytest.raises(sqlite3.OperationalError, match="raise max_command_steps"):
        machine.spin("stubborn")
    assert machine.rows("select n from t") == []
    assert machine.db.execute(LONG_READ).fetchall() == [(4000,)]


@pytest.mark.parametrize("steps", [None, 100 * STEPS, 2**63 - 1])
def test_a_class_can_raise_or_remove_the_budget(steps):
    cls = type("Generous", (Budgeted,), {"max_command_steps": steps})
    assert cls(":memory:").run(LONG_READ) == [(4000,)]


@pytest.mark.parametrize("steps", [0, -1, 1e9, True, "many", 2**63])
def test_a_wrong_budget_is_refused(steps):
    with pytest.raises(TypeError, match=r"Wrong\.max_command_steps must be"):
        type("Wrong", (Budgeted,), {"max_command_steps": steps})


@pytest.mark.parametrize("cls", [Budgeted, Handled])
def test_the_steps_of_earlier_commands_do_not_count(cls):
    """SQLite goes on counting in a cached statement."""
    machine = cls(":memory:")
    for _ in range(30):
        assert machine.run(LONG_READ.replace("4000", "400")) == [(400,)]


def test_an_entry_of_the_first_format_has_no_budget():
    machine = Budgeted(":memory:")
    machine.db.format = 1
    assert machine.run(LONG_READ) == [(4000,)]


def test_an_interrupt_in_the_first_format_is_still_a_fault():
    machine = Handled(":memory:")
    machine.db.format = 1
    with pytest.raises(trio_raft.StorageError, match="interrupted"):
        machine.run(LONG_READ)


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("base", [Budgeted, Handled])
async def test_what_has_no_caller_to_reject_is_not_interrupted(one_node, path, base):
    class Later(base):
        migrations = [*base.migrations, f"insert into t {LONG_READ}"]

        def switch_version(self, entry):
            if entry.version == 3:
                self.db.execute(f"insert into t {LONG_READ}")

        def next_expiry(self):
            self.db.execute(LONG_READ)
            return 0.0 if len(self.db.execute("select n from t").fetchall()) == 3 else None

        def expire(self, time):
            self.db.execute(f"insert into t {LONG_READ}")

    async with one_node(base(path)) as node:
        await node.propose(add(1))
    async with one_node(Later(path)) as node:
        while len(await node.query(ROWS)) < 4:  # noqa: ASYNC110
            await trio.sleep(0.01)
        with pytest.raises(trio_raft.MethodFailed, match=r"budget|interrupted"):  # Also after the trial.
            await node.propose(Sql.run(LONG_READ))


@pytest.mark.real_clock
async def test_only_a_handler_bounds_a_query(one_node, path):
    async with one_node(Budgeted(path)) as node:
        assert await node.query(Sql.rows(LONG_READ)) == [(4000,)]
    async with one_node(Handled(path)) as node:
        with pytest.raises(trio_raft.MethodFailed, match="interrupted"):
            await node.query(Sql.rows(ENDLESS_READ))
        assert await node.query(ROWS) == []


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_handler_spares_repetitions_and_the_statements_of_the_node(one_node, path):
    late = []

    class Deadline(Budgeted):
        def connection_opened(self, db):
            db.set_progress_handler(lambda: 1 / 0 if late else 0, 1)

        @trio_raft.command
        def be_late(self) -> None:
            late.append(True)
            self.db.execute(ENDLESS_WRITE)

    async with one_node(Deadline(path)) as node:
        await node.propose(add(0))
        _, rejection = await together(node, add(1), Deadline.be_late())
        assert "interrupted" in str(rejection)
        await node.snapshot()
        assert not (await node.verify()).missing
        late.clear()
        assert await node.query(ROWS) == [(0,), (1,)]
