"""An import that gives each line a savepoint, so that a bad line is skipped and the others stay."""

import csv
import sqlite3

import trio_raft

TABLES = """
create table members (id integer primary key autoincrement, name text not null);
create table emails (address text primary key check (address like '%@%'), member integer);
"""


class Club(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def load(self, text: str, dry_run: bool = False) -> dict[str, str]:
        problems = {}
        self.db.execute("savepoint whole")
        for name, *addresses in csv.reader(text.splitlines()):
            self.db.execute("savepoint line")
            try:
                member = self.db.execute("insert into members (name) values (?)", [name]).lastrowid
                self.db.executemany("insert into emails values (?, ?)", ((each, member) for each in addresses))
            except sqlite3.IntegrityError as error:
                self.db.execute("rollback to line")
                problems[name] = error.sqlite_errorname
            self.db.execute("release line")
        if dry_run:
            self.db.execute("rollback to whole")
        self.db.execute("release whole")
        return problems

    @trio_raft.query
    def members(self) -> list[tuple[int, str, str | None]]:
        sql = "select id, name, address from members left join emails on member = id order by id, address"
        return self.db.execute(sql).fetchall()


MACHINE = Club


def use():
    text = "ada,ada@example.org,al@example.org\nbob,bob@example.org,nonsense\neve"
    yield Club.load(text, dry_run=True)
    yield Club.members()
    yield Club.load(text)
    yield Club.members()
    yield Club.load("al,al@example.org\nbob,bob@example.org")
    yield Club.load("zoe,zoe@example.org\n\nyan")
    yield Club.load("")
    yield Club.members()
