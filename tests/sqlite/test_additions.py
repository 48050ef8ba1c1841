"""A release whose migrations only add need not wait for all members.  Each other one says why it does."""

import sqlite3
from contextlib import closing

import pytest

import trio_raft
from trio_raft import command, query
from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._formats import LATEST_FORMAT
from trio_raft._sqlite.database import IN_MEMORY
from trio_raft._sqlite.tools import offline
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import Committed

FIRST = (
    "pragma foreign_keys = on; create table users (id integer primary key autoincrement, name, cents default 0);"
    "create index by_name on users (name); create view names as select name from users"
)


class Scripted(trio_raft.ReplicatedSQLite):
    migrations = [FIRST]


def why_release_waits(kind, done):
    """Why the migrations of ``kind`` after the first ``done`` wait for all members; empty if they only add."""
    machine = offline.instance_of(kind, IN_MEMORY)
    host = machine._raft_host()
    entry = Committed(LogIndex(0), Term(0), None, version=FIRST_VERSION + done)
    try:
        machine._raft_open().take_format(LATEST_FORMAT, entry)
        host.switch_version(entry)
        return host.why_migrations_wait()
    finally:
        machine._raft_close()


@pytest.fixture
def why_waits(monkeypatch):
    def judge(*scripts):
        monkeypatch.setattr(Scripted, "migrations", [FIRST, *scripts])
        return why_release_waits(Scripted, 1)

    return judge


@pytest.mark.parametrize(
    "script",
    [
        "alter table users add column email text",
        "alter table users add column team integer not null default 1",
        "alter table users add column euros as (cents / 100.0)",
        "alter table users add column email; create unique index one_email on users (email)",
        "create index by_cents on users (cents) where cents > 0",
        "create table logins (user references users, at); create unique index once on logins (user, at)",
        "create table plans (name); insert into plans values ('free'); update plans set name = 'basic'",
        "create table a (b); create trigger t after insert on a begin delete from users; end",
        "create table a (b); alter table a rename to c",
        "create table a (oid)",
        "create view rich as select id from users where cents > 100",
        "create virtual table words using fts5 (text)",
        "begin; create table a (b); commit;\n-- +goose Down\ndrop table a",
    ],
)
def test_a_script_that_only_adds_does_not_wait(why_waits, script):
    """(D4)"""
    assert why_waits(script) == ""


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("update users set cents = cents * 100", "writes to users"),
        ("alter table users add column euros; update users set euros = cents / 100.0", "users"),
        ("delete from sqlite_sequence", "writes to sqlite_sequence"),
        ("create table totals as select sum(cents) from users", "reads users"),
        (
            "create table copy (id integer primary key, name, cents default 0); insert into copy select * from users",
            "reads",
        ),
        ("create table copy as select * from names", "reads "),
        ("alter table users rename cents to euros", "renames a table or a column"),
        ("alter table users rename to people", "renames a table or a column"),
        ("alter table users rename cents to euros; update users set euros = 0", "writes to users"),
        (
            "alter table users drop column cents; alter table users add column cents default 0",
            "drops a column of users",
        ),
        ("drop index by_name", "drops by_name"),
        ("drop view names; create view names as select 1", "drops names"),
        ("create unique index one_name on users (name)", "gives users a unique index"),
        ("alter table users add team default 1; create unique index i on users (team)", "gives users a unique index"),
        ("create trigger t after insert on users begin select 1; end", "gives users a trigger"),
        ("create table a (b); pragma foreign_keys = off", "sets pragma foreign_keys"),
        ("insert into unknown values (1)", "cannot be tried on empty tables"),
        ("", "adds nothing"),
    ],
)
def test_any_other_script_waits_and_is_named(why_waits, script, reason):
    """(D4)"""
    found = why_waits("create table other (a)", script)
    assert found.startswith("migration 3 ")
    assert reason in found


@pytest.mark.parametrize("name", ["rowid", "OID", '"_rowid_"'])
def test_a_column_that_hides_the_rowid_waits(why_waits, name):
    """(D4)  Older code that selects the rowid would get null."""
    script = f"alter table users add column {name}"
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(FIRST)
        try:
            db.execute(script)
        except sqlite3.OperationalError:  # The newest SQLite refuses such a column.
            reason = "cannot be tried on empty tables"
        else:
            reason = "gives users a column that hides its rowid"
    assert why_waits(script) == f"migration 2 {reason}"


class Added(trio_raft.ReplicatedSQLite):
    migrations = [FIRST, "alter table users add column a", "alter table users add column b"]


def is_new(entry):
    return entry.version >= 4


class Branched(Added):
    @command
    def add(self) -> bool:
        return self.entry.version > 3


class BranchedInQuery(Added):
    @query
    def has_b(self) -> bool:
        return self.state_version == 4


class BranchedInHelper(Added):
    @command
    def add(self) -> bool:
        return is_new(self.entry)


class UpToDate(Added):
    @command
    def add(self) -> bool:
        return self.entry.version == type(self).state_version


class Converts(Added):
    def switch_version(self, entry):
        if self.state_version < 4 <= entry.version:
            self.db.execute("update users set b = a")


class WithLeftovers(Added):
    def switch_version(self, entry):
        if self.state_version < 3 <= entry.version:
            self.db.execute("update users set a = 0")

    @command
    def add(self) -> bool:
        return self.entry.version >= 3


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (Added, ""),
        (WithLeftovers, ""),
        (Branched, "Branched tests its version, with `self.entry.version > 3`"),
        (BranchedInQuery, "BranchedInQuery tests its version, with `self.state_version == 4`"),
        (BranchedInHelper, "BranchedInHelper tests its version, with `entry.version >= 4`"),
        (UpToDate, "UpToDate tests its version, with `self.entry.version`"),
        (Converts, "switch_version runs SQL for it"),
    ],
)
def test_a_class_that_awaits_its_version_waits(kind, reason):
    """(D4)"""
    assert why_release_waits(kind, 2) == reason
