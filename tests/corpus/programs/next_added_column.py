"""An address book whose second migration adds and fills a column, which a query's star then returns."""

import sqlite3

import trio_raft

TABLES = "create table people (id integer primary key, email text not null unique)"
DOMAINS = """
alter table people add column domain text;
update people set domain = substr(email, instr(email, '@') + 1);
create index by_domain on people (domain);
"""


class People(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    def connection_opened(self, db):
        db.row_factory = sqlite3.Row

    @trio_raft.command
    def add(self, email: str) -> int | None:
        return self.db.execute("insert into people (email) values (?)", [email]).lastrowid

    @trio_raft.query
    def everybody(self) -> list[dict[str, int | str | None]]:
        return [dict(row) for row in self.db.execute("select * from people order by id")]


class NewPeople(People):
    migrations = [TABLES, DOMAINS]

    @trio_raft.command
    def add(self, email: str) -> int | None:
        person = self.db.execute("insert into people (email) values (?)", [email]).lastrowid
        if self.state_version >= 3:
            self.db.execute("update people set domain = ? where id = ?", [email.partition("@")[2], person])
        return person


MACHINE = People
NEXT = NewPeople


def use():
    for email in ("ada@example.org", "bob@example.com", "ada@example.org"):
        yield People.add(email)
    yield People.everybody()


def use_next():
    yield NewPeople.everybody()
    yield NewPeople.add("eve@example.net")
    yield NewPeople.add("bob@example.com")
    yield NewPeople.everybody()
