"""A node stops if another program writes to its database, but lets it read."""

import resource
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


async def open_first_account(node):
    """Returns once the leader has no more entries of its own to append.  One of those would notice an edit first."""
    await node.wait_applied(3)  # The record of its migrations follows the leader's no-op and the switch.
    await node.propose(Bank.open("ada", 10))


@pytest.mark.parametrize("statement", ["update accounts set balance = 99", "vacuum"])
async def test_no_command_runs_on_edited_rows(one_node, path, statement):
    with pytest.raises(trio_raft.StorageError, match="another program has written to it"):
        async with one_node(Bank(path)) as node:
            await open_first_account(node)
            await in_other_program(path, statement)
            node.submit_nowait(Bank.open("bob", 0))
            await trio.sleep_forever()
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10, "bob": 0}


async def test_an_edit_just_before_the_close_is_undone(one_node, path):
    async with one_node(Bank(path)) as node:
        await open_first_account(node)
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


async def test_a_write_that_the_disk_refuses_is_not_taken_for_an_edit(one_node, path):
    """SQLite drops its cache after such an error, as after another program's write."""
    sizes = []

    class Archive(trio_raft.ReplicatedSQLite):
        migrations = ("create table files (data blob)",)

        @trio_raft.command
        def add(self, size: int) -> None:
            sizes.append(size)
            is_full = len(sizes) == 2
            usual = resource.getrlimit(resource.RLIMIT_FSIZE)
            resource.setrlimit(resource.RLIMIT_FSIZE, (4 << 20, usual[1]) if is_full else usual)
            try:
                self.db.execute("insert into files values (zeroblob(?))", [size if is_full else 1])
            finally:
                resource.setrlimit(resource.RLIMIT_FSIZE, usual)

    with pytest.raises(trio_raft.StorageError):
        async with one_node(Archive(path)) as node:
            await node.propose(Archive.add(1))
            node.submit_nowait(Archive.add(100 << 20))
            await trio.sleep_forever()
    async with one_node(Archive(path)) as node:
        await node.propose(Archive.add(0))
    assert sizes.count(1) == 1, "the file was rebuilt from the log"
