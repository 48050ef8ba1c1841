"""A failed command leaves nothing, and stops no node, even where SQLite's own rollback falls short."""

import sqlite3
from contextlib import suppress

import pytest

import trio_raft
from tests.sqlite.machines import Sql, together
from tests.support.formats import held_at
from trio_raft._formats import LATEST_FORMAT

pytestmark = pytest.mark.usefixtures("without_syncs")

KEPT = Sql.run("insert into uses values ('kept')")
USES = Sql.rows("select tag from uses order by rowid")
TABLES = Sql.rows("select name from sqlite_master where name glob 'words*'")


class Failing(Sql):
    explicit_commits = False
    migrations = ["create table tags (name unique on conflict rollback); create table uses (tag)"]

    @trio_raft.command
    def build(self, module: str, ending: str) -> None:
        self.db.execute("savepoint before")
        if ending == "raise beside a cursor":
            _unfinished = self.db.execute("insert into uses values (1), (2) returning tag")
        self.db.execute(f"create virtual table words using {module} (text)")
        self.db.execute("insert into words values ('first')")
        if ending.startswith("raise"):
            raise trio_raft.Rejected("no")
        self.db.execute(ending)

    @trio_raft.command
    def use(self, way: str) -> None:
        def tag_twice(*_):
            with suppress(sqlite3.IntegrityError):
                self.db.execute("insert into tags values ('a'), ('a')")
            return "left"

        insert = "insert into uses values (?)"
        if way == "generator":
            self.db.executemany(insert, ([tag_twice()] for _ in range(2)))
        else:
            self.db.execute(insert, [type("Adapted", (), {"__conform__": tag_twice})()])


@pytest.mark.real_clock
@pytest.mark.parametrize("number", [6, LATEST_FORMAT])
@pytest.mark.parametrize("module", ["fts4", "fts5"])
async def test_a_rejected_command_leaves_no_full_text_table(one_node, path, module, number):
    with held_at(number):
        async with one_node(Failing(path)) as node:
            for ending in ("raise", "raise beside a cursor"):
                _, rejection, _ = await together(node, KEPT, Failing.build(module, ending), KEPT)
                assert str(rejection) == "no"
        path.unlink()
        async with one_node(Failing(path)) as node:
            assert await node.query(TABLES) == []
            assert await node.query(USES) == [("kept",)] * 4


@pytest.mark.real_clock
async def test_a_command_may_roll_back_its_full_text_table(one_node, path):
    async with one_node(Failing(path)) as node:
        for ending in ("rollback", "rollback to before"):
            assert await together(node, Failing.build("fts5", ending), KEPT) == [None, []]
        assert await node.query(TABLES) == []


@pytest.mark.real_clock
async def test_in_format_6_such_a_rollback_stops_no_node(one_node, path):
    with held_at(6):
        async with one_node(Failing(path)) as node:
            for ending in ("rollback", "rollback to before"):
                await together(node, Failing.build("fts5", ending), KEPT)
            assert await node.query(TABLES) == []
            assert await node.query(USES) == [("kept",)] * 2


@pytest.mark.real_clock
@pytest.mark.parametrize("way", ["generator", "adapter"])
async def test_a_statement_writes_nothing_after_a_caught_rollback(one_node, path, way):
    async with one_node(Failing(path)) as node:
        _, failure, _ = await together(node, KEPT, Failing.use(way), KEPT)
        assert failure.exception == "IntegrityError"
        assert await node.query(USES) == [("kept",)] * 2


@pytest.mark.real_clock
async def test_an_entry_of_format_6_replays_with_the_rows_that_it_has_left(one_node, path):
    with held_at(6):
        async with one_node(Failing(path)) as node:
            await together(node, Failing.use("generator"))
    path.unlink()
    async with one_node(Failing(path)) as node:
        assert await node.query(USES) == [("left",)] * 2
