"""The proof of a database's file fits the program's settings, and what other programs do beside the node."""

import sqlite3
import threading
from contextlib import closing

import attrs
import pytest
import trio

import trio_raft
from tests.sqlite.machines import plain_rows
from tests.sqlite.test_exactly_once import REBUILT, Ledger, balance_after_start, fill, kill

pytestmark = pytest.mark.real_clock

__all__ = ["kill"]


async def settle(node):
    """Until the node has no entry of its own to append.  One would notice the change before a reader does."""
    await node.query(Ledger.balance())
    for _ in range(3):  # The leader looks once in each interval, however long a stall makes it.
        await trio.sleep(trio_raft.Timeouts().heartbeat_interval)
        await node.query(Ledger.balance())


async def test_a_checkpoint_keeps_the_busy_timeout_of_the_program(one_node, path):
    class Patient(Ledger):
        def connection_opened(self, db):
            super().connection_opened(db)
            db.execute("pragma busy_timeout = 60000")

        def node_closed(self):
            timeouts.extend(self.db.run("pragma busy_timeout"))

    timeouts = []
    async with one_node(Patient(path)) as node:
        await fill(node)
    assert timeouts == [(60000,)]


async def test_a_checkpoint_leaves_an_attached_database_alone(one_node, path, tmp_path):
    class Attaching(Ledger):
        def connection_opened(self, db):
            db.execute("attach ? as reference", [f"{(tmp_path / 'reference.db').as_uri()}?mode=ro"])

    with closing(sqlite3.connect(tmp_path / "reference.db")) as other:
        other.executescript("pragma journal_mode = wal; create table countries (name)")
        async with one_node(Attaching(path)) as node:
            await node.propose(Ledger.deposit())
            assert await node.query(Ledger.balance()) == 1


async def test_a_commit_that_has_failed_is_no_reason_to_build_again(one_node, path, caplog, monkeypatch):
    is_mended = threading.Event()

    class Unlucky(Ledger):
        def meanwhile(self):
            run = self.db.run

            def failing(sql, *parameters):
                if sql == "commit" and not is_mended.is_set():
                    raise sqlite3.OperationalError("disk I/O error")
                return run(sql, *parameters)

            monkeypatch.setattr(self.db, "run", failing)

    with pytest.raises(trio_raft.StorageError):
        async with one_node(Unlucky(path)) as node:
            await node.propose(Ledger.deposit())
    caplog.clear()
    is_mended.set()
    assert await balance_after_start(one_node, path, Unlucky) == 1
    assert REBUILT not in caplog.text


async def test_an_earlier_checkpoint_of_another_program_is_no_reason_to_build_again(one_node, path, kill, caplog):
    async with one_node(Ledger(path)) as node:
        await node.propose(Ledger.deposit())
        plain_rows(path, "pragma wal_checkpoint(truncate)")
        await node.propose(Ledger.deposit())
        await kill.take(node)
    kill.go_back()
    assert await balance_after_start(one_node, path) == 2
    assert REBUILT not in caplog.text


async def test_the_file_of_another_node_is_not_served_at_a_fitting_index(one_node, config, path, tmp_path):
    class Idle(Ledger):
        @trio_raft.command
        def idle(self) -> None:
            pass

    other = tmp_path / "other.db"
    async with trio_raft.open_node(attrs.evolve(config, data_directory=tmp_path / "other"), Ledger(other)) as node:
        await settle(node)
        for _ in range(4):
            await node.propose(Ledger.deposit())
    async with one_node(Idle(path)) as node:
        await settle(node)
    async with one_node(Idle(path)) as node:
        await settle(node)
        while plain_rows(path, "select applied from _trio_raft") < plain_rows(other, "select applied from _trio_raft"):
            await node.propose(Idle.idle())
        await trio.run_process(["cp", other, path])
        with pytest.raises(OSError, match="removed or replaced"):
            await node.query(Ledger.balance())
    async with one_node(Idle(path)) as node:
        assert await node.query(Ledger.balance()) == 0


async def test_a_backup_that_is_restored_through_sqlite_is_neither_served_nor_stored(one_node, path):
    async with one_node(Ledger(path)) as node:
        await settle(node)
        with closing(sqlite3.connect(path)) as shell, closing(sqlite3.connect(":memory:")) as backup:
            shell.backup(backup)
            await node.propose(Ledger.deposit())
            backup.backup(shell)
        with pytest.raises(OSError, match="removed or replaced"):
            await node.query(Ledger.balance())
        with pytest.raises(trio_raft.SnapshotUnavailable):
            await node.snapshot()
    assert await balance_after_start(one_node, path) == 1
