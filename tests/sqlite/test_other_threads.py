"""A program that calls a machine's methods from its own threads does not disturb the node."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.sqlite.machines import Sql, plain_rows

pytestmark = pytest.mark.real_clock

ROWS = "select x from t"


class Pause:
    """Holds the first thread that calls it."""

    def __init__(self):
        self.reached = threading.Event()
        self.ended = threading.Event()

    def __call__(self, *_):
        if not self.reached.is_set():
            self.reached.set()
            assert self.ended.wait(60)


@pytest.fixture
def amid_a_command(one_node, path):
    """Gives the machine while a command has written half of its rows.  The node must then go on as usual."""
    pause = Pause()

    class Halves(Sql):
        migrations = ["create table t (x); insert into t values (1)"]

        @trio_raft.command
        def add_both(self) -> None:
            self.db.execute("insert into t values (2)")
            pause()
            self.db.execute("insert into t values (3)")

    @asynccontextmanager
    async def paused():
        async with one_node(Halves(path)) as node:
            await node.query(Sql.rows(ROWS))
            ticket = await node.submit(Halves.add_both())
            try:
                assert await trio.to_thread.run_sync(pause.reached.wait, 60)
                yield node.machine
                assert plain_rows(path, ROWS) == [(1,)]
            finally:
                pause.ended.set()
            await ticket.wait()
            assert await node.query(Sql.rows(ROWS)) == [(1,), (2,), (3,)]

    return paused


def rows_in(snapshot, copy):
    copy.write_bytes(snapshot.partition(b"\n")[2])
    return plain_rows(copy, ROWS)


async def test_the_index_is_the_committed_one(amid_a_command, path):
    async with amid_a_command() as machine:
        assert [(machine.applied_index(),)] == plain_rows(path, "select applied from _trio_raft")


async def test_a_snapshot_has_the_committed_rows(amid_a_command, tmp_path):
    async with amid_a_command() as machine:
        assert rows_in(b"".join(machine.snapshot()), tmp_path / "copy.db") == [(1,)]


@pytest.mark.parametrize("method", ["state_digest", "node_closed"])
async def test_the_running_command_stays_whole(amid_a_command, method):
    async with amid_a_command() as machine:
        getattr(machine, method)()


async def test_changes_are_refused(amid_a_command):
    async with amid_a_command() as machine:
        with pytest.raises(RuntimeError, match="a node runs this database"):
            machine.apply(trio_raft.Committed(99, 1, Sql.run("delete from t"), 1.0, 2))
        with pytest.raises(RuntimeError, match="a node runs this database"):
            machine.restore(machine.snapshot())


def overlapping(pause, call):
    """The results of two calls.  The second begins while the first is held, and must wait for it."""
    with ThreadPoolExecutor() as pool:
        try:
            first = pool.submit(call)
            assert pause.reached.wait(60)
            second = pool.submit(call)
            assert not wait([second], timeout=0.2).done
        finally:
            pause.ended.set()
        return [first.result(), second.result()]


def test_threads_take_turns_until_a_node_has_the_database(path):
    pause = Pause()

    class Slow(Sql):
        def connection_opened(self, db):
            pause()

    machine = Slow(path)
    assert overlapping(pause, machine.applied_index) == [0, 0]
    machine.node_closed()


def test_two_snapshots_do_not_share_their_temporary_file(path, tmp_path, monkeypatch):
    monkeypatch.setattr("trio_raft._sqlite.snapshots.drop_outcomes", pause := Pause())
    machine = Sql(path)
    machine.script("create table t (x); insert into t values (1)")
    for snapshot in overlapping(pause, lambda: b"".join(machine.snapshot())):
        assert rows_in(snapshot, tmp_path / "copy.db") == [(1,)]
    machine.node_closed()
