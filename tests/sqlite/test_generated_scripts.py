"""The scripts of Drizzle and Django that would lose values in silence, and the ordinary ones that look like them."""

import sqlite3
from contextlib import closing

import pytest
import trio

from tests.sqlite.machines import Sql, with_migrations
from tests.sqlite.test_handovers import deployed
from tests.sqlite.test_scripts import migrated
from tests.sqlite.test_scripts_of_tools import problems_of
from trio_raft._sqlite.migrations.migrations import MigrationFailed

EMPTY = "create table users (id integer primary key, name);"
FILLED = f"{EMPTY} insert into users values (1, 'ada');"
USERS = "select * from users"


def rebuild(copy):
    return f"""PRAGMA foreign_keys=OFF;--> statement-breakpoint
        CREATE TABLE `__new_users` (`id` integer PRIMARY KEY NOT NULL, `name` text, `code` text);
        --> statement-breakpoint
        {copy};--> statement-breakpoint
        DROP TABLE `users`;--> statement-breakpoint
        ALTER TABLE `__new_users` RENAME TO `users`;--> statement-breakpoint
        PRAGMA foreign_keys=ON;"""


OF_DRIZZLE = 'INSERT INTO `__new_users`("id", "name", "code") SELECT "id", "name", "code" FROM `users`'


def keeping(refusal):
    """The migration that the refusal advises for a script that has run."""
    return str(refusal.value).split('"')[-2]


@pytest.mark.parametrize(
    "copy",
    [
        OF_DRIZZLE,
        "insert into __new_users (id, name, `code`) select id, coalesce(name, ','), \"Code\" from users",
        'insert or ignore into main."__new_users" select distinct "id", "name", /* new */ "code" as "code" from users',
        'replace into [__new_users] ("code", "id")\nselect "code", (select id from users) from users where true',
    ],
)
def test_a_copy_of_a_missing_column_is_refused_and_each_cure_works(copy):
    with pytest.raises(MigrationFailed, match=r'(?i)no column "code", so.*line 4') as refusal:
        migrated(FILLED, rebuild(copy)).rows(USERS)
    assert migrated(FILLED, rebuild(copy), keeping(refusal)).rows("select lower(code) from users") == [("code",)]
    assert migrated(FILLED, rebuild(OF_DRIZZLE.replace(', "code"', ""))).rows(USERS) == [(1, "ada", None)]


def test_only_a_trial_refuses_such_a_copy_of_no_rows():
    assert migrated(EMPTY, rebuild(OF_DRIZZLE)).rows(USERS) == []
    with pytest.raises(MigrationFailed, match='no column "code"'):
        deployed(with_migrations(EMPTY, rebuild(OF_DRIZZLE)), USERS)


@pytest.mark.parametrize(
    "copy",
    [
        f"alter table users add code default 7; {OF_DRIZZLE}",
        'insert into __new_users ("id", "name", "code") select "id", "name", "none" from users',
        'insert into __new_users ("id", "name", "code") select id, "code", name from users',
        'insert into __new_users ("id", "name", "code") select id, name, iif(id, "code", "other") from users',
        'insert into __new_users ("id", "name", "code") select id, name, \'code\' as "code" from users',
        'insert into __new_users ("id", "name", "code") values (1, "name", "code")',
        'insert into __new_users ("id", "name", "code") select 1, "name", "code" where not exists (select 1 where 0)',
        'insert into __new_users select 2, "name", "code" union select id, name, null from users',
        'insert into __new_users select *, "x" from users where name != "code"',
    ],
)
def test_other_double_quotes_give_the_result_of_plain_sqlite(copy):
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(FILLED + rebuild(copy))
        expected = plain.execute(USERS).fetchall()
    assert migrated(FILLED, rebuild(copy)).rows(USERS) == expected != []
    assert deployed(with_migrations(FILLED, rebuild(copy)), USERS) == expected


COMMENT = "-- THIS OPERATION CANNOT BE WRITTEN AS SQL"
ADD = 'ALTER TABLE "users" ADD COLUMN "code" text NULL;'
OF_DJANGO = f"BEGIN;\n--\n-- Raw Python operation\n--\n{COMMENT}\n--\n{ADD}\nCOMMIT;\n"


@pytest.mark.parametrize(
    ("script", "line"),
    [
        (OF_DJANGO, 5),
        (OF_DJANGO.replace("\n", "\r\n    "), 5),
        (f"BEGIN;\n{ADD}\n{COMMENT}\nCOMMIT;", 3),
        (f"{ADD}\n\n{COMMENT}\n", 3),
        (f"--\n-- MIGRATION NOW PERFORMS OPERATION THAT CANNOT BE WRITTEN AS SQL:\n-- Raw Python operation\n{ADD}", 2),
    ],
)
def test_a_step_that_django_has_left_out_is_refused(script, line):
    with pytest.raises(MigrationFailed, match=rf"step in Python.*line {line}\)") as refusal:
        migrated(EMPTY, script).rows(USERS)
    with pytest.raises(MigrationFailed, match="step in Python"):
        deployed(with_migrations(FILLED, script), USERS)
    assert migrated(FILLED, script, keeping(refusal)).rows(USERS) == [(1, "ada", None)]


@pytest.mark.parametrize(
    "script",
    [
        OF_DJANGO.replace(COMMENT, "-- (no-op)"),
        f"{ADD} select '\n{COMMENT}\n'",
        f"-- This operation cannot be written as SQL in one statement\n{ADD}",
        f"-- migrate:up\n{ADD}\n-- migrate:down\n{COMMENT}\n",
    ],
)
def test_other_mentions_of_such_a_step_pass(script):
    assert migrated(FILLED, script).rows(USERS) == [(1, "ada", None)]


@pytest.mark.slow
async def test_scripts_of_the_sixth_format_replay_and_its_trial_refuses_new_ones(raft_cluster, monkeypatch):
    titled = "create table b (x);\n-- Rollback: drop the table\ndrop table b;"
    old = [FILLED, rebuild(OF_DRIZZLE), COMMENT, titled]
    with monkeypatch.context() as older:
        older.setattr("trio_raft._server.raft.core.server.LATEST_FORMAT", 6)
        async with raft_cluster(with_migrations(*old)) as cluster:
            assert await (await cluster.wait_leader()).query(Sql.rows(USERS)) == [(1, "ada", "code")]
            await cluster.deploy(with_migrations(*old, titled))
            assert "down section" in (await problems_of(cluster))["migration_failed"]
            older.undo()
            await cluster.deploy(with_migrations(*old, "alter table users drop name"))
            assert await (await cluster.wait_leader()).migrate() == 6
            await cluster.restart("n3", disk="wiped")
            await trio.sleep(5)
            assert await cluster.nodes["n3"].query(Sql.rows(USERS)) == [(1, "code")]
