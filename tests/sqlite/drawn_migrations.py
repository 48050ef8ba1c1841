"""Drawn migrations and hooks that may break foreign keys.

``python -m tests.sqlite.drawn_migrations 0 5000`` prints the verdict on each seed, to compare two releases.
"""

import logging
import random
import sqlite3
import sys
from contextlib import contextmanager

import trio_raft
from trio_raft._sqlite.migrations.handovers import Handover
from trio_raft._sqlite.migrations.migrations import MigrationFailed
from trio_raft._sqlite.switching import HookViolatesKey
from trio_raft.abc import Committed

TABLES = """
create table P (id integer primary key, u unique, v);
create unique index pv on P (v);
create table q (id integer primary key, u unique, v unique);
create table c (id integer primary key, p references p on delete cascade, x);
create table "Ünï" (k primary key, u references P (u), v references P (v), "Ö") without rowid;
create table "ünï" (u, v);
create table tree (id integer primary key, up references tree);
create table g (a, b as (a + 0) references q);
create table pair (a, b, name unique on conflict replace, primary key (a, b));
create table "x add y" (a, b, z, foreign key (a, b) references pair deferrable initially deferred);
create table free (a);
create table hot (a);
create table late (m references missing);
create trigger t after insert on hot begin delete from P where id = new.a; end;
create view w as select * from c;
create trigger wi instead of insert on w begin insert into c (p) values (new.p); end;
create trigger wu instead of update on w begin update c set p = new.x; end;
insert into P values (1, 1, 1), (2, 2, 2), (3, 3, 3), (4, 4, 4);
insert into q values (1, 7, 7), (9, 9, 9);
insert into c values (1, 1, 0), (2, 2, 0);
insert into "Ünï" values (1, 1, 2, 0);
insert into tree values (1, null), (2, 1);
insert into g values (1);
insert into pair values (1, 1, 1), (2, 2, 2);
insert into "x add y" values (1, 1, 0);
insert into free values (5);
"""
ON = "pragma foreign_keys = on"

STEPS = [
    # New tables, columns and indexes.
    "alter table P add column n#",
    "alter table c add n# default 1",
    "alter table free add column r# references P",
    "alter table free add column r# references P default #",
    "alter table c add column r# as (x + #) references P",
    "create index i# on c (x)",
    "create table n# (a references P)",
    "create table missing (a)",
    "create table missing (a primary key)",
    "create view missing as select 1",
    "create trigger missing after insert on free begin select 1; end",
    "create virtual table missing using fts5 (a)",
    # Rows.
    "insert into free values (#)",
    "insert into c (p) values (#)",
    "insert into late values (#)",
    "insert into c values (1, 1, 0) on conflict (id) do update set p = #",
    "replace into P values (8, #, 8)",
    "delete from P where id = #",
    "delete from p",
    "delete from c",
    "delete from q returning id",
    "delete from tree where id = #",
    "update P set id = id + 10 where id = #",
    "update P set rowid = 20 where id = #",
    "update P set v = v + #0",
    "update c set x = #",
    "update c set P = #",
    "update c set (x, p) = (#, a) from free",
    'update "Ünï" set u = #',
    'update "Ünï" set "Ö" = #',
    'update "x add y" set b = #',
    "update g set a = #",
    'alter table P add column "ROWID"; update P set oid = 20 where id = #',
    # Updates that delete rows.
    "update or replace P set u = # where id = 4",
    "update pair set name = # where a = 2",
    "alter table P add m; update P set m = #",
    "alter table P add m; create unique index pm on P (m); update or replace P set m = #",
    "alter table P add m; create unique index pm on P (m); update or replace P set m = #; drop index pm",
    "alter table P add m; create unique index pm on P (m + 1); update or replace P set m = #",
    (
        "alter table P add m; alter table P add o default 0; create unique index pm on P (o) where m;"
        "update or replace P set m = #"
    ),
    "alter table P add m; alter table P add o as (m); create unique index pm on P (o); update or replace P set m = #",
    # Triggers, views and temporary tables.
    "insert into hot values (#)",
    "insert into w (p) values (#)",
    "update w set x = #",
    "update w set x = #; drop table c",
    "create trigger ct after update of x on c begin delete from P; end; update c set x = #",
    "create temp table c (p); update main.c set p = #",
    (
        "create temp table y (a); create temp trigger yt after insert on y begin delete from q; end;"
        "insert into y values (1)"
    ),
    # Drops, renames and rebuilds.
    "drop index pv",
    "drop table P",
    "drop table q",
    "drop table c",
    'drop table "Ünï"',
    "drop table q; create table q (id integer primary key)",
    "alter table c drop column x",
    "drop view w; alter table c drop column p; alter table c add column p references p on delete cascade default #",
    "alter table tree /* add */ drop up; alter table tree add up references tree default #",
    "alter table P rename to old",
    "alter table q rename to P",
    "alter table P rename column u to uu",
    "alter table c rename to cc",
    "alter table free rename to missing",
    "alter table P rename to z; alter table q rename to P; alter table z rename to q",
    "update c set p = #; alter table c rename to z; alter table z rename to c",
    "alter table c rename to z; update z set p = #; alter table z rename to c",
    "alter table q rename to z; delete from z; alter table z rename to q",
    'alter table "x add y" rename to z; update z set a = #; alter table z rename to "x add y"',
    (
        "alter table c rename x to y; alter table c rename p to x; update c set x = #;"
        "alter table c rename x to p; alter table c rename y to x"
    ),
    (
        "create table q2 (id integer primary key, u unique, v unique); insert into q2 select * from q where id != #;"
        "drop table q; alter table q2 rename to q"
    ),
    (
        "create table f2 (a references P); insert into f2 select * from free;"
        "drop table free; alter table f2 rename to free"
    ),
    # Others.
    "savepoint s; delete from P; rollback to s; release s",
    "update c set p = #; savepoint s; update c set p = 1",
    "rollback to s",
    "analyze",
    "reindex",
]
"""The parts of drawn scripts.  ``#`` stands for a number from 1 to 6, of which ``P`` has the first four."""


def database(first, *later, hook="", opening=""):
    """A class with these migrations.  It runs the script ``hook`` after each later one, and ``opening`` to connect."""

    class Drawn(trio_raft.ReplicatedSQLite):
        migrations = [first, *later]

        def connection_opened(self, db):
            db.executescript(opening)

        def switch_version(self, entry):
            if 2 <= self.state_version < entry.version:
                self.db.executescript(hook)

    return Drawn


def draw(seed):
    chance = random.Random(seed)

    def script(*more):
        steps = chance.choices([*STEPS, *more], k=chance.choice([1, 1, 2, 3]))
        return ";".join(step.replace("#", str(chance.randint(1, 6))) for step in steps)

    first = TABLES + ON
    later = [script(ON, "pragma foreign_keys = off") for _ in range(chance.choice([1, 1, 2]))]
    if chance.random() < 0.15:
        first = f"{TABLES} update c set p = {chance.randint(3, 6)}"
        later[-1] += f"; {ON}"
    hook = script() if chance.random() < 0.3 else ""
    return database(first, *later, hook=hook, opening=f"pragma legacy_alter_table = {chance.random() < 0.2}")


@contextmanager
def after_first_migration(kind):
    machine = kind(":memory:")
    host = machine._raft_host()
    try:
        machine._raft_open().take_format(4, Committed(1, 1, None, version=1))
        host.switch_version(Committed(2, 1, None, version=2))
        yield host, machine._raft_open().writer.db
    finally:
        machine._raft_close()


def verdict(kind, before="", *, is_tried=sqlite3.sqlite_version_info < (3, 38)):
    """How the switch to the last version ends.  Past all keys, the statement ``before`` may leave an old orphan.

    With ``is_tried``, the leader's trial comes first.  Before SQLite 3.38, only that notices a dropped column.
    """
    entry = Committed(3, 1, None, version=kind.state_version)
    with after_first_migration(kind) as (host, db):
        if before:
            db.run("pragma foreign_keys = off")
            db.run(before)
        try:
            if is_tried:
                host.rehearse(entry, checks_all_keys=False)
            host.switch_version(entry)
        except (MigrationFailed, HookViolatesKey, Handover, sqlite3.Error) as error:
            cause = next((each for each in ("violates", "mismatch") if each in str(error)), "other")
            return f"{type(error).__name__}: {cause}"
        return "has an orphan" if db.has_foreign_keys and db.run("pragma foreign_key_check") else "passes"


if __name__ == "__main__":
    logging.disable()
    for number in range(int(sys.argv[1]), int(sys.argv[2])):
        print(number, verdict(draw(number)))  # noqa: T201
