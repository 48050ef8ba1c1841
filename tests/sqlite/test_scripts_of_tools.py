"""Scripts that leave a tool's transaction, do upkeep, or hold their own undoing under an unknown heading."""

import sqlite3
from contextlib import closing

import pytest
import trio

from tests.sqlite.machines import Sql, with_migrations
from tests.sqlite.test_scripts import TABLES, migrated
from trio_raft._sqlite.migrations.migrations import MigrationFailed

FAMILY = """
pragma foreign_keys = on;
create table p (id integer primary key);
create table c (p references p on delete cascade);
insert into p values (1); insert into c values (1);
"""
REBUILD = "create table n (id integer primary key, name); insert into n select id, 'a' from p; drop table p;"
REBUILD += "alter table n rename to p;"
OF_SQLX = [
    f"commit; pragma foreign_keys = off; begin; {REBUILD}",
    f"""insert into c values (1);
    COMMIT TRANSACTION; PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; {REBUILD}
    PRAGMA foreign_key_check; COMMIT; PRAGMA foreign_keys=ON; BEGIN TRANSACTION; -- For sqlx.""",
    "create index i on c (p); PRAGMA optimize;",
    "pragma analysis_limit = 400; pragma main.optimize(0x10002)",
    "end; VACUUM; pragma wal_checkpoint(TRUNCATE); pragma incremental_vacuum; begin",
]
CONTENTS = ["select sql from sqlite_master where tbl_name in ('p', 'c') order by name", "select * from p, c"]


@pytest.mark.parametrize("script", OF_SQLX)
def test_a_script_of_sqlx_does_what_it_does_there(script):
    machine = migrated(FAMILY, script)
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(f"{FAMILY} begin; {script}\n; commit")
        for sql in CONTENTS:
            assert machine.rows(sql) == plain.execute(sql).fetchall() != []
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        machine.run("insert into c values (404)")


@pytest.mark.parametrize(
    "script",
    [
        "create table u (n); commit;",
        "commit; commit; begin;",
        "begin; commit; commit; begin;",
        "commit; begin; begin;",
        "pragma optimize\ncreate table u (n);",
        "vacuum into 'copy.db';",
    ],
)
def test_a_mistake_beside_them_still_fails(script):
    with pytest.raises(MigrationFailed, match="line 1"):
        migrated(script).rows(TABLES)


@pytest.mark.gate_cases(17)
@pytest.mark.parametrize(
    ("up", "down"),
    [
        ("-- upgrade --", "-- downgrade --"),
        ("-- Up Migration", "-- Down Migration\n-- Drop it; its rows are lost."),
        ("-- !Ups", "-- !Downs\n-- drop index i;"),
        ("-- rambler up", "-- rambler down"),
        ("-- +mig Up", "-- +mig Down"),
        ("-- ==== UP ====", "-- ==== DOWN (rollback) ===="),
        ("/* up */", "/* down */"),
        ("-- Up: add a table", "-- Down: remove it"),
        ("-- Up", "-- Down (drop the table)"),
        ("-- Up - adds a table", "-- Down - removes it"),
        ("-- dbmate:up", "-- dbmate:down"),
        ("-- Apply changes", "-- Revert changes"),
        ("-- // add a table", "-- //@UNDO"),
        ("", "---- create above / drop below ----"),
        ("", "-- Down"),
        ("", "-- ROLLBACK SQL:"),
        ("", "-- revert\nbegin; commit;"),
        ("", "-- Rollback: drop the table"),
        ("", "-- Rollback: DROP TABLE u;"),
        ("", "-- Rolling back:"),
        ("", "-- Rolling back: drop the table"),
        ("", "-- Reversal:"),
        ("", "-- Reverting this migration"),
        ("", "-- Teardown:"),
        ("", "-- ==== TEARDOWN ===="),
        ("", "-- DOWN MIGRATION (run by hand if needed)"),
        ("", "-- Down \u2014 remove u"),
        ("", "-- Undo - the table goes"),
        ("", "-- Rollback script for migration 003"),
        ("", "-- 003_add_u (down)"),
        ("", "-- ROLLBACK PROCEDURES\n-- Run these in reverse order"),
        ("", "/* Rollback:\n   removes the table */"),
        ("", "-- To roll back, run this\nbegin; commit;"),
        ("", "-- Revert the changes above"),
        ("", "-- Undo the new table"),
        ("", "-- Rollback this migration\ndelete from u;"),
        ("", "-- Undo all of the above\nupdate u set n = null;"),
    ],
)
@pytest.mark.parametrize("end", [";\n", ""])
def test_a_down_section_under_another_heading_is_refused_and_each_cure_works(up, down, end):
    script = f"{up}\ncreate table u (n);\n{down}\ndrop table u{end}"
    with pytest.raises(MigrationFailed, match=r"seems to begin a down section.*line 3") as refusal:
        migrated(script).rows(TABLES)
    replacement, beginning, keep = str(refusal.value).split('"')[1::2]
    assert migrated(script.replace(down, replacement)).rows(TABLES) == [("u",)]
    assert migrated(f"{beginning}\n{script}").rows(TABLES) == []
    assert migrated(script, keep).rows(TABLES) == []


@pytest.mark.parametrize(
    ("up", "down"),
    [
        ("create unique index if not exists `I` on c (p)", 'drop index if exists main."i"'),
        ("create view v as select 1", "drop view v"),
        ("alter table p add column name", "alter table p drop name"),
        ("alter table p add column name", REBUILD),
        (REBUILD, REBUILD.replace(" n ", " m ")),
        ("alter table c rename to d", "alter table d rename to c"),
        ("alter table p rename id to n", "alter table p rename column n to id"),
        ("insert or ignore into p values (2)", "delete from p where id = 2"),
        ("delete from c", "insert into c values (1)"),
        ("update c set p = null", "update c set p = 1"),
        ("drop table c", "create table c (p)"),
    ],
)
def test_a_titled_heading_is_refused_above_any_kind_of_undoing(up, down):
    with pytest.raises(MigrationFailed, match=r"down section.*line 2"):
        migrated(FAMILY, f"{up};\n-- Rollback: as it was\n{down}").rows(TABLES)
    assert migrated(FAMILY, f"{up};\n-- Then: as it was\n{down}").rows(TABLES)


@pytest.mark.parametrize(
    "heading", ["-- Tear down", "-- TEAR-DOWN: drop the table", "/* Tearing down */", "-- 003 (tear down)"]
)
def test_tear_down_is_a_heading_only_above_an_undoing(heading):
    with pytest.raises(MigrationFailed, match=r"down section.*line 2"):
        migrated(f"create table u (n);\n{heading}\ndrop table u").rows(TABLES)
    assert migrated("create table v (n)", f"create table u (n);\n{heading}\ndrop table v").rows(TABLES) == [("u",)]


@pytest.mark.parametrize(
    "script",
    [
        "-- downgrade --\ndrop table if exists u;\n-- upgrade --\ncreate table u (n);",
        "-- upgrade --\n\n-- downgrade --\ncreate table u (n);",
    ],
)
def test_a_down_section_before_any_change_is_refused(script):
    with pytest.raises(MigrationFailed, match="down section"):
        migrated(script).rows(TABLES)


@pytest.mark.parametrize(
    "script",
    [
        "-- upgrade --\ncreate table u (n);\n-- downgrade --\n-- drop table u;\n",
        "-- Upgrade:\n--   adds u\n-- Downgrade:\n--   drops u\ncreate table u (n);",
        "-- Rollback\ncreate table u (n);",
        "create table v (n);\n-- Rollback:\n--   drop table v;\n\nalter table v rename to u;",
        "create table v (n);\n-- Downgrade: not supported\n-- Round down\n-- rollback;\nalter table v rename to u;",
        "begin; create table u (n);\n-- undo\nalter table u add undone; create index i on u (undone); commit;\n-- End",
        "-- Rollback: drop the table\ncreate table u (n); create table v (n); drop table v",
        "create table u (n);\n-- Undo: an earlier script has made v\ndrop table if exists v",
        "create table u (n); create table v (n);\n-- Tear down: v was only a helper\ndrop table v",
        "create table u (n); create table v (n);\n-- Teardown helper tables\ndrop table v",
        "create table v (n);\n-- Rollback: not possible\ncreate table u as select * from v; drop table v",
        "create table v (n);\n-- Rollback: drop table u;\ncreate table u as select * from v; drop table v",
        "create table v (n);\n-- Reverse the order\ncreate table u as select -n from v; drop table v",
        "create table u (n, m); update u set n = 1;\n-- Downgrade expired plans\nupdate u set n = 0",
        "create table u (n, m); update u set n = 1;\n-- Downgrade: expired plans\nupdate u set m = 0",
        "create table u (n); create temp table v (n);\n-- Undo: the helper\ndrop table v",
        "create table v (n);\n-- A copy (for rollback)\ncreate table u as select * from v; drop table v",
        "create table u (n, m); alter table u drop m;\n-- Backwards-compatible column\nalter table u add m as (n)",
        (
            "--liquibase formatted sql\n--changeset a:1\ncreate table v (n);\n--changeset a:2\n"
            "create table u as select * from v;\n--rollback drop table u;\n--changeset a:3\ndrop table v;"
        ),
        (
            "-- Liquibase formatted SQL\n-- changeset a:1\ncreate table u (n); alter table u add m;\n"
            "-- rollback alter table u drop m\n-- changeset a:2\nalter table u drop m;"
        ),
        "create table v (n); -- undo\nalter table v rename to u;",
        "create table u (\n  -- upgrade\n  a,\n  -- downgrade\n  b default '\n-- undo\n');",
    ],
)
def test_an_ordinary_comment_is_no_heading(script):
    assert migrated(script).rows(TABLES) == [("u",)]


async def problems_of(cluster):
    await trio.sleep(5)
    return {each.code: each.text for each in (await (await cluster.wait_leader()).status()).problems}


@pytest.mark.slow
async def test_an_old_down_section_replays_and_new_scripts_wait_for_the_sixth_format(raft_cluster, monkeypatch):
    both = f"{FAMILY} create table u (n);\n-- downgrade --\ndrop table u;"
    with monkeypatch.context() as older:
        older.setattr("trio_raft._server.raft.core.server.LATEST_FORMAT", 5)
        async with raft_cluster(with_migrations(both)) as cluster:
            assert await (await cluster.wait_leader()).query(Sql.rows(TABLES)) == [("c",), ("p",)]
            await cluster.deploy(with_migrations(both, "create table u (n);\n-- undo\ndrop table u;"))
            assert "down section" in (await problems_of(cluster))["migration_failed"]
            await cluster.deploy(with_migrations(both, OF_SQLX[0]))
            assert "Upgrade all members first" in (await problems_of(cluster))["migration_failed"]
            older.undo()
            await cluster.deploy(with_migrations(both, OF_SQLX[0]))
            assert await (await cluster.wait_leader()).migrate() == 3
            await cluster.restart("n3", disk="wiped")
            await trio.sleep(5)
            assert await cluster.nodes["n3"].query(Sql.rows(TABLES)) == [("c",), ("p",)]
            assert await cluster.nodes["n3"].query(Sql.rows("select * from p, c")) == [(1, "a", 1)]
