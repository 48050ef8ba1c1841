"""No pragma of a command outlives it in the connection, or tells it something that differs between members."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from tests.sqlite.machines import Sql, plain_rows, together, with_migrations
from tests.sqlite.test_like_sqlite import Drawn, comparable, contents, plain_outcome
from tests.support.extent import seeds
from trio_raft.abc import Committed

KEYS = """
    pragma foreign_keys = on;
    create table parents (id integer primary key);
    create table children (parent references parents);
    create virtual table words using fts5 (text);
"""
DEFER = "pragma defer_foreign_keys = on"
ORPHAN = "insert into children values (7)"

SHARED = {
    *("table_info", "table_xinfo", "table_list", "index_list", "index_info", "index_xinfo", "foreign_key_list"),
    *("foreign_key_check", "integrity_check", "quick_check", "foreign_keys", "defer_foreign_keys"),
    *("user_version", "application_id", "page_size", "encoding"),
}


def answers(machine):
    """What a command reads from each pragma of this SQLite, in each form that is not refused."""
    found = {}
    for (name,) in plain_rows(":memory:", "pragma pragma_list"):
        for form in ("pragma #", "pragma main.#", "pragma temp.#", "select * from pragma_#", "pragma #(children)"):
            if not (form.endswith(")") and name in ("user_version", "application_id")):
                with suppress(sqlite3.Error):
                    found[name, form] = machine.run(form.replace("#", name))
    return found


def test_each_pragma_that_a_command_may_use_is_the_same_after_a_restart(path):
    kind = with_migrations(KEYS)
    machine = kind(path)
    machine.script("".join(f"create table t{n} (a unique); create index i{n} on children (parent);" for n in range(15)))
    machine.script("drop table t3; drop index i4; create view v as select 1; select * from words")
    for name in sorted(SHARED):
        machine.careless([f"pragma {schema}.{name} = 5" for schema in ("main", "temp")])
    running = answers(machine)
    machine.node_closed()
    assert running == answers(kind(path))
    assert {name for name, _ in running} <= SHARED
    assert running["user_version", "pragma #"] == [(5,)]


@pytest.mark.parametrize(
    "sql",
    [
        "pragma data_version",
        "/* why */ PRAGMA main.[DATA_VERSION]",
        "select * from pragma_data_version",
        "select count(*) from words join pragma_data_version()",
        "pragma temp.user_version = 1",
        "pragma temp.application_id",
    ],
)
def test_what_belongs_to_one_connection_is_refused_from_the_sixth_format_on(sql):
    machine = with_migrations(KEYS)(":memory:")
    machine.run("insert into words values ('tea')")
    database = machine._raft_database
    database.take_format(5, Committed(1, 1, None))
    machine.run(sql)  # Now Python has it in its cache.
    database.take_format(6, Committed(2, 1, None))
    with pytest.raises(sqlite3.NotSupportedError, match="between members"):
        machine.run(sql)
    assert machine.run("select text as data_version from words ('tea')") == [("tea",)]
    assert machine.run("pragma integrity_check") == [("ok",)]


@pytest.mark.real_clock
async def test_a_query_may_read_the_data_version(one_node, path):
    async with one_node(with_migrations(KEYS)(path)) as node:
        assert len(await node.query(Sql.rows("pragma data_version"))) == 1


def test_a_failed_deferral_fails_its_command_because_it_has_acted_already():
    with pytest.raises(sqlite3.ProgrammingError, match="one statement at a time"):
        with_migrations(KEYS)(":memory:").careless([f"{DEFER}; select 1"])


@pytest.mark.parametrize(
    ("deferral", "number"), [(f"explain {DEFER}", 7), (f"explain {DEFER}", 6), (f"{DEFER}; select 1", 6)]
)
def test_a_deferral_that_is_only_compiled_acts_on_cached_statements_too(deferral, number):
    machine = with_migrations(KEYS)(":memory:")
    machine.db.format = number
    machine.careless([ORPHAN])
    machine.careless([deferral, ORPHAN, "insert into parents values (7)"])
    assert machine.rows("select * from children") == [(7,)]


@pytest.mark.parametrize(("setting", "pragma"), [("on", "foreign_keys = ''"), ("off", "foreign_keys = 2")])
def test_next_expiry_cannot_change_whether_keys_are_enforced(setting, pragma):
    class Expiring(with_migrations(KEYS.replace("= on", f"= {setting}"))):
        def next_expiry(self):
            self.db.execute(f"pragma {pragma}")

        def expire(self, time):
            pass

    machine = Expiring(":memory:")
    machine.next_expiry()
    assert machine.run("pragma foreign_keys") == [(setting == "on",)]


# ------------------------------------------------------------------------------------ against plain SQLite

ACTIONS = ("cascade", "set null", "set default", "restrict", "no action")
TABLES = ("t0", "t1", "t2")

STATEMENTS = (
    "insert into # (parent) values (?)",
    "insert into # (id) values (?)",
    "update # set parent = ? where id % 2",
    "update # set id = id + 10 where id = ?",
    "delete from # where id = ?",
    "delete from # where id > ?",
)
"""They are few, so that commands with and without a deferral share them in Python's cache."""

FIRST = ("replace into marks values (1)", [[]], False)
"""A new connection and a node differ in ``lastrowid`` until the first insert."""


def draw_schema(chance):
    schema = "pragma foreign_keys = on; create table marks (id integer primary key);"
    for number, table in enumerate(TABLES):
        actions = f"on delete {chance.choice(ACTIONS)} on update {chance.choice(ACTIONS)}"
        deferred = "deferrable initially deferred" if chance.random() < 0.2 else ""
        key = f"references {chance.choice(TABLES[: number + 1])} {actions} {deferred}"
        schema += f"create table {table} (id integer primary key, parent default 1 {key});"
        schema += f"insert into {table} values (1, null), (2, 1), (3, 2), (4, 2);"
    return schema


def draw_command(chance):
    """Its statements, and whether it catches their errors."""
    statements = [
        (chance.choice(STATEMENTS).replace("#", chance.choice(TABLES)), [[chance.randint(1, 8)]], False)
        for _ in range(chance.randint(1, 4))
    ]
    if chance.random() < 0.3:
        statements.insert(chance.choice([0, 0, 1]), (DEFER, [[]], False))
    return [FIRST, *statements], chance.random() < 0.7


def fresh_connection(path):
    db = sqlite3.connect(path, isolation_level=None)
    db.executescript("pragma foreign_keys = on; pragma synchronous = off")
    return closing(db)


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.usefixtures("without_syncs")
@pytest.mark.parametrize("seed", seeds(3, 200))
async def test_drawn_commands_and_restarts_agree_with_a_fresh_connection_for_each_command(seed, one_node, path):
    chance = random.Random(seed)
    schema = draw_schema(chance)
    kind = type("Drawn", (Drawn,), {"migrations": [schema]})
    plain = path.with_name("plain.db")
    with fresh_connection(plain) as db:
        db.executescript(schema)
    for _restart in range(3):
        async with one_node(kind(path)) as node:
            for _ in range(chance.randint(5, 15)):
                batch = [draw_command(chance) for _ in range(chance.choice([1, 3, 8]))]
                outcomes = await together(node, *(Drawn.run(*command) for command in batch))
                for command, outcome in zip(batch, outcomes, strict=True):
                    with fresh_connection(plain) as db:
                        assert plain_outcome(db, *command) == comparable(outcome), f"{schema}\n{command}"
                with fresh_connection(plain) as db:
                    assert contents(db) == await node.read(lambda view: contents(view.db)), f"{schema}\n{batch}"
        if chance.random() < 0.3:
            path.unlink()  # The next start applies the whole log, in other batches.
