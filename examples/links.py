"""The database of a link shortener. fastapi_links.py serves it over HTTP."""

import sqlite3
from dataclasses import dataclass

import trio_raft

TABLES = """
create table links (
    name text primary key,
    url text not null,
    password_hash blob not null,
    created text not null default current_timestamp
);
"""


@dataclass
class Link:
    name: str
    url: str
    created: str


class NotFound(trio_raft.Rejected):
    http_status = 404


class Links(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def add(self, name: str, url: str, password_hash: bytes) -> None:
        insert = "insert into links (name, url, password_hash) values (?, ?, ?)"
        try:
            self.db.execute(insert, (name, url, password_hash))
        except sqlite3.IntegrityError:
            raise trio_raft.Rejected("this name is taken") from None
        self.publish("links", [name])

    @trio_raft.query
    def find(self, name: str) -> Link:
        select = "select name, url, created from links where name = ?"
        row = self.db.execute(select, (name,)).fetchone()
        if row is None:
            raise NotFound("there is no such link")
        return Link(*row)

    @trio_raft.query
    def newest(self) -> list[str]:
        select = "select name from links order by rowid desc limit 10"
        return [name for (name,) in self.db.execute(select)]
