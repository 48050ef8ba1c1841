"""A node stops if another program writes to its database, but lets it read."""

import sys

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Bank


async def in_other_program(path, *statements):
    program = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None); *map(db.execute, sys.argv[2:]),"
    )
    await trio.run_process([sys.executable, "-IS", "-c", program, path, *statements])


@pytest.mark.parametrize("statement", ["update accounts set balance = 99", "vacuum"])
async def test_no_command_runs_on_edited_rows(one_node, path, statement):
    with pytest.raises(trio_raft.StorageError, match="another program has written to it"):
        async with one_node(Bank(path)) as node:
            await node.propose(Bank.open("ada", 10))
            await in_other_program(path, statement)
            node.submit_nowait(Bank.open("bob", 0))
            await trio.sleep_forever()
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10, "bob": 0}


async def test_an_edit_just_before_the_close_is_undone(one_node, path):
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("ada", 10))
        await in_other_program(path, "update accounts set balance = 99")
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}


async def test_another_program_may_read_and_checkpoint(one_node, path):
    statements = ["select * from accounts", "begin immediate", "vacuum into ':memory:'"]
    statements += [f"pragma wal_checkpoint({mode})" for mode in ("passive", "full", "restart", "truncate")]
    async with one_node(Bank(path)) as node:
        await node.propose(Bank.open("first", 0))
        for statement in statements:
            await in_other_program(path, statement)
            await node.propose(Bank.open(statement, 0))
        assert len(await node.query(Bank.balances())) == 1 + len(statements)
