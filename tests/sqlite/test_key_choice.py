"""Scripts that declare a foreign key must say whether it is enforced."""

import pytest

import trio_raft
from tests.sqlite.machines import Sql, with_migrations
from trio_raft.testing import NodeFailed, check_machine

pytestmark = pytest.mark.real_clock

TABLES = "create table users (id integer primary key); create table notes (user REFERENCES users on delete cascade);"
ON = "PRAGMA foreign_keys=ON;"
OFF = "pragma foreign_keys = off;"
REBUILD = "create table new (id integer primary key, name); drop table users; alter table new rename to users;"
ORPHAN = Sql.run("insert into notes values (404)")


@pytest.mark.parametrize(
    "scripts",
    [
        [TABLES],
        ["create table users (id primary key); create table notes (n)", "alter table notes add user references users"],
        [f"-- {ON}\n{TABLES}"],
        [f"{OFF} begin; {TABLES} commit;"],
        [ON + TABLES, OFF + REBUILD],
        [TABLES, OFF + REBUILD],
        [TABLES, f"commit; {OFF} begin; {REBUILD}"],
        [TABLES, "alter table notes rename to kept; create table notes (n); drop table notes"],
        ["create table notes (user references made_by_a_command)"],
        ["create table notes (user collate unknown references notes)"],
        [f"-- +goose Up\n{TABLES}\n-- +goose Down\n{ON}"],
    ],
)
async def test_keys_without_a_choice_are_refused_before_any_file_is_made(config, path, scripts):
    machine = with_migrations(*scripts)
    with pytest.raises(trio_raft.ConfigurationError, match='Append the migration "pragma foreign_keys = on"'):
        async with trio_raft.open_node(config, machine(path)):
            pytest.fail("it has started")
    assert list(path.parent.iterdir()) == []
    with pytest.raises(trio_raft.ConfigurationError, match="declares a foreign key"):
        check_machine(machine, [ORPHAN])


async def test_the_simulator_refuses_them_too(raft_cluster):
    with pytest.raises(NodeFailed, match="declares a foreign key"):
        async with raft_cluster(with_migrations(TABLES)):
            pytest.fail("it has started")


@pytest.mark.parametrize(
    ("scripts", "is_enforced"),
    [
        ([TABLES, ON], True),
        ([TABLES, OFF], False),
        ([OFF + TABLES], False),
        ([ON + TABLES, f"commit; {OFF} begin; {REBUILD}"], True),
        ([TABLES, "drop table notes; create table notes (user)"], False),
        ([TABLES, "create table new (user); drop table Notes; alter table new rename to notes"], False),
        ([TABLES, "drop table users"], False),
        ([ON + TABLES, OFF + REBUILD + ON], True),
        ([ON + TABLES, f"{OFF} begin; {REBUILD} commit;"], True),
        ([ON + TABLES, OFF + REBUILD, f"-- as before\n{OFF}"], False),
        (["""create table notes ("references" default 'references users') -- references users"""], False),
    ],
)
async def test_a_choice_holds(one_node, path, scripts, is_enforced):
    async with one_node(with_migrations(*scripts)(path)) as node:
        await node.propose(Sql.careless([ORPHAN.sql]))
        assert await node.query(Sql.rows("select * from notes")) == ([] if is_enforced else [(404,)])
