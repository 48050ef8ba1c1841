"""A database whose process has no free file descriptors for a while."""

import errno
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.support.formats import held_at
from tests.support.ports import held_ports
from tests.support.without_descriptors import no_descriptors
from trio_raft._formats import LATEST_FORMAT
from trio_raft._sqlite.connections import descriptors
from trio_raft._sqlite.queries import reads
from trio_raft._sqlite.storage import DatabaseStorage

pytestmark = pytest.mark.real_clock

ROWS = 100

TABLES = f"""
    create table large (number, filler);
    create table small (number);
    create table due (time);
    insert into large with recursive rows (n) as (select 1 union all select n + 1 from rows limit {ROWS})
        select 0, zeroblob(3000) from rows;
"""

GROW = "update large set number = number + 2"
"""Its savepoint outgrows SQLite's memory for it."""


class Counters(trio_raft.ReplicatedSQLite):
    migrations = (TABLES,)

    @trio_raft.command
    def add(self, numbers: list[int]) -> None:
        self.db.execute("insert into small values (?)", (numbers.pop(),))

    @trio_raft.command
    def grow(self, results: list[int]) -> int:
        result = results.pop()
        self.db.execute("insert into small values (?)", (result,))
        self.db.execute(GROW)
        return result

    @trio_raft.command
    def grow_at_expiry(self) -> None:
        self.db.execute("insert into due values (0)")

    def next_expiry(self):
        return self.db.execute("select min(time) from due").fetchone()[0]

    def expire(self, time):
        self.db.execute("delete from due")
        self.db.execute(GROW)

    @trio_raft.query
    def state(self) -> tuple[list[int], int]:
        small = [number for (number,) in self.db.execute("select number from small")]
        return small, self.db.execute("select sum(number) from large").fetchone()[0] // (2 * ROWS)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch, short_first_start):
    monkeypatch.setattr(descriptors, "PAUSE_SECONDS", 0.01)


@asynccontextmanager
async def lone_node(directory, number=LATEST_FORMAT):
    with held_ports() as [port], held_at(number):
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="test", members=members, data_directory=directory / "n1")
        async with trio_raft.open_node(config, Counters(directory / "state.db")) as node:
            await node.barrier()
            yield node


async def until_it_waits(caplog):
    with trio.fail_after(30):
        while "state.db must wait" not in caplog.text:  # noqa: ASYNC110
            await trio.sleep(0.01)
    assert "too many open files" in caplog.text


async def test_batch_waits_for_a_temporary_file(tmp_path, caplog):
    """Each command has its effect once, with its original arguments."""
    async with lone_node(tmp_path) as node:
        await node.propose(Counters.add([0]))
        with no_descriptors():
            commands = [Counters.add([1]), Counters.add([2]), Counters.grow([3]), Counters.add([4])]
            tickets = [node.submit_nowait(command) for command in commands]
            await until_it_waits(caplog)
        assert [await ticket.wait() for ticket in tickets] == [None, None, 3, None]
        assert await node.query(Counters.state()) == ([0, 1, 2, 3, 4], 1)


async def test_expiry_waits_for_a_temporary_file(tmp_path, caplog):
    async with lone_node(tmp_path) as node:
        await node.propose(Counters.add([0]))
        with no_descriptors():
            ticket = node.submit_nowait(Counters.grow_at_expiry())
            await until_it_waits(caplog)
        await ticket.wait()
        assert await node.query(Counters.state()) == ([0], 1)


@pytest.mark.parametrize(("number", "state"), [(6, ([0, 1, 2], 1)), (7, ([0], 0))])
async def test_close_ends_the_wait(tmp_path, caplog, number, state):
    """From format 7 on, a command that cannot run is not logged."""
    async with lone_node(tmp_path, number) as node:
        await node.propose(Counters.add([0]))
        with no_descriptors():
            node.submit_nowait(Counters.add([1]))
            node.submit_nowait(Counters.grow([2]))
            await until_it_waits(caplog)
            await node.aclose()
    async with lone_node(tmp_path) as node:
        assert await node.query(Counters.state()) == state


async def test_query_waits_for_a_connection(tmp_path, monkeypatch):
    # To measure the database would leave an idle connection, which the query would take.
    monkeypatch.setattr(DatabaseStorage, "measure", lambda _: None)
    async with lone_node(tmp_path) as node, trio.open_nursery() as nursery:
        await node.propose(Counters.add([0]))
        with no_descriptors():
            with monkeypatch.context() as patch:
                patch.setattr(reads, "DESCRIPTOR_PAUSES", [0.01])
                with pytest.raises(OSError, match="too many open files") as failure:
                    await node.query(Counters.state())
            assert failure.value.errno == errno.EMFILE
            with pytest.raises(trio_raft.SnapshotUnavailable, match="too many open files"):
                await node.snapshot()
            nursery.start_soon(node.query, Counters.state())
            await trio.sleep(0.1)
