"""A slow state machine on a real thread, with real files."""

import contextvars
import gc
import math
import sqlite3
import threading
import time
from contextlib import closing

import pytest
import trio

import trio_raft
from tests.support.ports import held_ports
from trio_raft._runtime import threads
from trio_raft._server.machine.hooks import expire_of

pytestmark = pytest.mark.real_clock

TENANT = contextvars.ContextVar("TENANT", default="")


@pytest.fixture
def config(tmp_path):
    with held_ports() as [port]:
        yield trio_raft.Config(
            node_id="n1", cluster_id="c", members={"n1": f"127.0.0.1:{port}"}, data_directory=tmp_path / "n1"
        )


class Watched(trio_raft.StateMachine[int, int]):
    runs_in_thread = True

    def __init__(self):
        self.calls, self.ends, self.index = set(), math.inf, 0

    def note(self, name, result=None):
        self.calls.add((name, threading.current_thread()))
        return result

    def applied_index(self):
        return self.note("applied_index", self.index)

    def apply(self, entry):
        self.ends, self.index = 0, entry.index
        return self.note("apply", entry.index)

    def next_expiry(self):
        return self.note("next_expiry", self.ends)

    def expire(self, time):
        self.ends = self.note("expire", math.inf)

    def snapshot(self):
        return self.note("snapshot", (bytes(700_000) for _ in range(3)))

    def restore(self, state):
        assert len(b"".join(state)) == 2_100_000
        self.note("restore")

    def node_closed(self):
        self.note("node_closed")


@pytest.mark.soak
def test_one_thread_for_life(config):
    """Every call runs in one thread, across nodes and Trio runs, and that thread ends with the machine."""

    async def use(machine):
        machine.index = 0
        async with trio_raft.open_node(config, machine) as node:
            await node.propose(1)
            await node.read(lambda machine: machine.note("read"))
            await node.snapshot()

    machine = Watched()
    trio.run(use, machine)
    trio.run(use, machine)
    [thread] = {thread for _, thread in machine.calls}
    assert thread is not threading.current_thread()
    assert len(machine.calls) == 8
    key = id(machine)
    del machine
    deadline = time.monotonic() + 30
    while key in threads._pinned:  # The thread drops its last call only after it has woken the caller.
        assert time.monotonic() < deadline
        time.sleep(0.001)
        gc.collect()


async def test_thread_has_trios_context(config):
    """Context variables and ``trio.from_thread`` work in the machine's thread."""
    async with trio_raft.open_node(config, Watched()) as node:
        TENANT.set("a")
        assert await node.read(lambda _: trio.from_thread.run_sync(TENANT.get)) == "a"


async def test_key_after_a_restart(config):
    """The data directory keeps the result of a command that the machine has stored (C1)."""
    machine = Watched()
    async with trio_raft.open_node(config, machine) as node, node.session() as session:
        key = await session.new_key()
        first = await session.propose(1, key=key)
    async with trio_raft.open_node(config, machine) as node, node.session() as session:
        assert await session.propose(1, key=key) == first


@pytest.mark.parametrize(
    ("method", "error"), [("applied_index", trio_raft.ConfigurationError), ("apply", trio_raft.StateMachineError)]
)
async def test_connection_of_another_thread(config, method, error):
    """The error says where to connect instead."""
    early = type("Early", (Watched,), {method: lambda *_: db.execute("select 0").fetchone()[0]})
    with closing(sqlite3.connect(":memory:")) as db, pytest.raises(error, match="not in __init__"):
        async with trio_raft.open_node(config, early()) as node:
            await node.propose(1)


def test_signatures_of_expire():
    """``expire`` gets the arguments that it names, and one that needs others is refused."""
    machine, calls = Watched(), []
    for machine.expire in (
        lambda now, **more: calls.append((now, more)),
        lambda time, term: calls.append((time, term)),
        lambda time, index, /, *, term: calls.append((time, index, term)),
    ):
        expire_of(machine)(1.0, 2, 3)
    assert calls == [(1.0, {}), (1.0, 3), (1.0, 2, 3)]
    machine.expire = lambda time, position: None
    with pytest.raises(trio_raft.ConfigurationError, match="position"):
        expire_of(machine)


def test_from_thread_in_a_second_run(config):
    """``trio.from_thread`` reaches the run of the present call, and the end of an earlier run cancels nothing."""

    def token(_):
        trio.from_thread.check_cancelled()
        return trio.from_thread.run_sync(trio.lowlevel.current_trio_token)

    async def use():
        async with trio_raft.open_node(config, machine) as node:
            assert await node.read(token) is trio.lowlevel.current_trio_token()

    machine = Watched()
    trio.run(use)
    trio.run(use)


async def test_read_sees_its_cancellation(config):
    """A long read that polls ``check_cancelled`` frees the thread when its caller gives up."""
    gave_up, went_on = threading.Event(), []

    def scan(_):
        trio.from_thread.run_sync(scope.cancel)
        gave_up.wait()
        trio.from_thread.check_cancelled()
        went_on.append(True)

    async with trio_raft.open_node(config, Watched()) as node:
        with trio.CancelScope() as scope:
            await node.read(scan)
        gave_up.set()
        await node.propose(1)
    assert not went_on


@pytest.mark.parametrize("culprit", ["machine", "notes"])
async def test_storage_errors_name_their_cause(config, monkeypatch, culprit):
    """A StorageError of ``apply`` is an error of the machine, and one of the node's own files is not (X4)."""

    def fail(*_, **__):
        raise trio_raft.StorageError(config.data_directory, "writing", "broken")

    class Failing(Watched):
        def apply(self, entry):
            if culprit == "machine":
                fail()
            monkeypatch.setattr("trio_raft._storage.log_store.FileLogStore.write_notes", fail)
            return super().apply(entry)

    with pytest.raises(trio_raft.StateMachineError if culprit == "machine" else trio_raft.StorageError):
        async with trio_raft.open_node(config, Failing()) as node:
            await node.propose(1)


@pytest.mark.parametrize(("journal", "is_bound"), [("delete", False), ("wal", True)])
async def test_snapshot_from_a_cursor(config, tmp_path, journal, is_bound):
    """A snapshot may hold a lock that ``apply`` waits for, or use a connection that is bound to its thread."""

    def execute(script):
        with closing(sqlite3.connect(tmp_path / "db")) as db:
            db.executescript(script)

    class Table(Watched):
        def apply(self, entry):
            execute("insert into t values (x'')")
            return super().apply(entry)

        def snapshot(self):
            readers.append(sqlite3.connect(tmp_path / "db", check_same_thread=is_bound))
            return (chunk for [chunk] in readers[-1].execute("select * from t"))

        def node_closed(self):
            while readers:
                readers.pop().close()

    readers = []
    execute(f"pragma journal_mode = {journal}; create table t (b);" + "insert into t values (zeroblob(700000));" * 3)
    async with trio_raft.open_node(config, Table()) as node, trio.open_nursery() as nursery:
        await node.propose(1)
        nursery.start_soon(node.snapshot)
        while nursery.child_tasks:
            await node.propose(1)
    async with trio_raft.open_node(config, Table()) as node:
        assert "restore" in await node.read(lambda machine: dict(machine.calls))
