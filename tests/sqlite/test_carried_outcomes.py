"""The result of a command in a session is as durable as its rows, without a sync of its own."""

import sqlite3

import pytest

from tests.sqlite.machines import plain_rows
from tests.sqlite.power_cuts import BATCHES, LONG, WAYS, Orders, after_each_write, run_batch
from tests.sqlite.test_exactly_once import kill
from tests.support.formats import held_at
from trio_raft import StorageFull
from trio_raft._formats import LATEST_FORMAT
from trio_raft._server.notes import NotesFile

pytestmark = pytest.mark.real_clock

__all__ = ["kill"]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("batch", BATCHES)
@pytest.mark.parametrize("way", WAYS)
def test_each_outcome_survives_a_power_cut_at_any_point_and_a_second_one(batch, way):
    """Only calls commit in mid-batch for a rollback or an expiry, and so have more points."""
    assert run_batch(batch, 0, way) > (2 if way == "as calls" else 0)


class Later(Orders):
    migrations = [*Orders.migrations, "alter table orders add column note"]


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("earlier", [2, 3])
async def test_a_result_survives_a_kill_at_any_point_of_an_upgrade(one_node, path, kill, tmp_path_factory, earlier):
    """The second start brings the latest format and a migration."""
    images = []

    def copy():
        kill.image = tmp_path_factory.mktemp("killed")
        kill.take_now()
        images.append(kill.image)

    with held_at(earlier):
        async with one_node(Orders(path)) as node, node.session() as session:
            key = await session.new_key()
            first = await session.propose(Orders.add(), key=key)
    assert plain_rows(path, "select format from _trio_raft") == [(earlier,)]
    with after_each_write(copy):
        async with one_node(Later(path)) as node:
            await node.barrier()
    assert len(images) > 2
    for kill.image in images:
        kill.go_back()
        async with one_node(Later(path)) as node, node.session() as session:
            assert await session.propose(Orders.add(), key=key) == first
        assert plain_rows(path, "select format, count(note is null) from _trio_raft, orders") == [(LATEST_FORMAT, 1)]


async def propose_again_after_restart(one_node, machine, path, command):
    async with one_node(machine(path)) as node, node.session() as session:
        key = await session.new_key()
        first = await session.propose(command, key=key)
    async with one_node(machine(path)) as node, node.session() as session:
        assert await session.propose(command, key=key) == first


async def test_a_query_cannot_read_the_results_of_other_callers(one_node, path):
    sql = "select outcomes from _trio_raft"
    async with one_node(Orders(path)) as node, node.session() as session:
        await session.propose(Orders.add())
        assert await node.read(lambda orders: [tuple(row) for row in orders.db.execute(sql)]) == [(None,)]
        assert plain_rows(path, sql) != [(None,)]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1000, 5000])
async def test_outcomes_keep_to_the_programs_limit_of_length(one_node, path, limit):
    class Limited(Orders):
        def connection_opened(self, db):
            db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)

    await propose_again_after_restart(one_node, Limited, path, Limited.add(1500))


@pytest.fixture
def full_notes(monkeypatch):
    """The notes of the machine have no room, but its database has."""
    write = NotesFile._write

    def refuse(notes, data, **options):
        if notes._name == "machine":
            raise StorageFull(notes._directory, len(data))
        return write(notes, data, **options)

    monkeypatch.setattr(NotesFile, "_write", refuse)


async def test_the_column_keeps_a_long_result_while_the_notes_have_no_room(one_node, path, full_notes):
    await propose_again_after_restart(one_node, Orders, path, Orders.add(LONG))


async def test_outcomes_take_no_page_of_a_database_with_a_limit(one_node, path, full_notes):
    """Or this member alone would reject a command."""

    class Limited(Orders):
        def connection_opened(self, db):
            db.execute("pragma max_page_count = 30")

    async with one_node(Limited(path)) as node, node.session() as session:
        await node.propose(Limited.add())
        before = plain_rows(path, "pragma page_count")
        await session.propose(Limited.add(LONG))
        assert plain_rows(path, "pragma page_count") == before


@pytest.mark.slow
async def test_a_lost_database_gets_its_outcomes_from_the_snapshot_and_the_log(one_node, path):
    results = {}
    async with one_node(Orders(path)) as node, node.session() as session:
        await node.barrier()
        for _ in range(2):
            await node.snapshot()
            key = await session.new_key()
            results[key] = await session.propose(Orders.add(), key=key)
    path.unlink()
    for _ in range(2):
        async with one_node(Orders(path)) as node, node.session() as session:
            assert {key: await session.propose(Orders.add(), key=key) for key in results} == results


async def test_a_snapshot_has_no_outcomes_in_its_database(one_node, path):
    async with one_node(Orders(path)) as node, node.session() as session:
        result = await session.propose(Orders.add(50), key=await session.new_key())
        snapshot = await node._server.machine_thread.run("snapshot", lambda: b"".join(node.machine.snapshot()))
    [(outcomes,)] = plain_rows(path, "select outcomes from _trio_raft")
    assert result.encode() in outcomes
    assert result.encode() not in snapshot
