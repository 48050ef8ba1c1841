"""The database of a link shortener. fastapi_links.py serves it over HTTP."""

import sqlite3
from dataclasses import dataclass

import trio_raft

TABLES = """
create table links (
    name text primary key,
    url text not null,
    created text not null default current_timestamp
);
"""


@dataclass
class Link:
    name: str
    url: str
    created: str


class Links(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def add(self, name: str, url: str) -> None:
        insert = "insert into links (name, url) values (?, ?)"
        try:
            self.db.execute(insert, (name, url))
        except sqlite3.IntegrityError:
            raise trio_raft.Rejected("this name is taken") from None

    @trio_raft.query
    def find(self, name: str) -> Link | None:
        select = "select name, url, created from links where name = ?"
        row = self.db.execute(select, (name,)).fetchone()
        return Link(*row) if row else None
