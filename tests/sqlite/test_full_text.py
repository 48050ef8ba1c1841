"""A full-text index holds its writes in memory.  If they do not fit, only the method that has made them fails.

It also keeps the words of deleted rows, which must not reach a snapshot.
"""

import sqlite3

import pytest

from tests.sqlite.machines import Sql, together, with_migrations
from tests.sqlite.test_operator_sql import sql
from trio_raft._sqlite.file import room
from trio_raft._sqlite.operator_sql.operator_requests import SqlFailed

pytestmark = pytest.mark.real_clock

TABLES = ["fts5 (text, content = '')", "fts4 (text, content='')"]

NUMBERS = "with recursive numbers (n) as (select 1 union all select n + 1 from numbers limit 2000)"
TEXT = f"({NUMBERS} select group_concat(hex(randomblob(40)), ' ') from numbers)"
FILL = f"insert into words (rowid, text) values (9, {TEXT})"
FOUND = Sql.rows("select rowid from words where words match 'tea'")


def add(number):
    return Sql.run("insert into words (rowid, text) values (?, 'tea')", (number,))


def limited(table, *later, hook=""):
    class Limited(Sql):
        migrations = [f"create virtual table words using {table}", *later]

        def connection_opened(self, db):
            db.execute("pragma max_page_count = 30")

        def switch_version(self, entry):
            if entry.version > 2:
                self.db.executescript(hook)

    return Limited


@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES)
async def test_an_index_that_does_not_fit_rejects_its_own_command(one_node, path, table):
    async with one_node(limited(table)(path)) as node:
        first, in_the_middle, second, at_the_end = await together(node, add(1), Sql.run(FILL), add(2), Sql.run(FILL))
        assert first == second == []
        assert "the database is full, but not the disk" in str(in_the_middle)
        assert "the database is full, but not the disk" in str(at_the_end)
        assert await node.query(FOUND) == [(1,), (2,)]


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize(("script", "hook"), [(FILL, ""), ("", FILL)], ids=["script", "hook"])
async def test_an_index_that_does_not_fit_fails_the_trial_of_its_migration(one_node, path, table, script, hook):
    async with one_node(limited(table)(path)) as node:
        await node.propose(add(1))
    async with one_node(limited(table, script, hook=hook)(path)) as node:
        with pytest.raises(ValueError, match="the database is full, but not the disk"):
            await node.migrate()
        await node.propose(add(2))
        assert await node.query(FOUND) == [(1,), (2,)]


@pytest.mark.parametrize("table", TABLES)
async def test_an_index_that_does_not_fit_fails_an_operators_dry_run(one_node, path, table):
    async with one_node(limited(table)(path)) as node:
        await node.propose(add(1))
        with pytest.raises(SqlFailed, match="the database is full, but not the disk"):
            await sql(node, "dry run", FILL)


@pytest.mark.slow
@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 35), reason="this SQLite has no returning")
async def test_an_unfinished_cursor_passes_the_trial(one_node, path):
    cursors = []

    class Careless(limited(TABLES[0], "create table t (n)")):
        def switch_version(self, entry):
            if entry.version > 2:
                cursors.append(self.db.execute("insert into t values (1), (2), (3) returning n"))

    async with one_node(limited(TABLES[0])(path)) as node:
        await node.propose(add(1))
    async with one_node(Careless(path)) as node:
        assert await node.migrate() == 3


INSERT = "insert into words (rowid, text) values (1, 'swordfish'); insert into words (rowid, text) values (2, 'tea');"
DELETE = "delete from words where rowid = 1"


@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.usefixtures("without_syncs")
@pytest.mark.parametrize("is_one_command", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    ("table", "delete"),
    [
        ("fts3 (text)", DELETE),
        ("fts4 (text, prefix=9)", DELETE),
        ("fts5 (text, prefix = 9)", DELETE),
        ("fts5 (text)", "update words set text = 'herring' where rowid = 1"),
        ("fts5 (text, content = '')", "insert into words (words, rowid, text) values ('delete', 1, 'swordfish')"),
    ],
)
async def test_a_snapshot_has_no_words_of_deleted_rows(one_node, config, path, table, delete, is_one_command):
    machine = with_migrations(f"create virtual table words using {table}")
    async with one_node(machine(path)) as node:
        for script in [INSERT + delete] if is_one_command else [INSERT, delete]:
            await node.propose(Sql.script(script))
        await node.snapshot()
        digests = (await node.verify()).digests
    stored = b"".join(each.read_bytes() for each in config.data_directory.rglob("*.snap*") if each.is_file())
    assert b"tea" in stored
    assert b"wordfish" not in stored
    path.unlink()
    async with one_node(machine(path)) as node:
        assert await node.query(FOUND) == [(2,)]
        assert digests == (await node.verify()).digests
        await node.propose(Sql.run("insert into words (words) values ('integrity-check')"))


async def test_an_index_that_cannot_be_merged_still_gets_its_snapshot(one_node, path, monkeypatch, caplog):
    machine = with_migrations("create virtual table words using fts5 (text, content = '')")
    async with one_node(machine(path)) as node:
        await together(node, Sql.run(FILL), add(1))
        monkeypatch.setattr(room, "SPARE_BYTES", 0)
        monkeypatch.setattr(room, "free_bytes", lambda _path: 300_000)
        await node.snapshot()
    assert "may hold words of rows that were deleted from words" in caplog.text
