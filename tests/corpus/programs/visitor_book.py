"""A visitor book whose helper makes its own cursor, and deletes a blank entry if it cannot roll back."""

import sqlite3

import trio_raft


class Book(trio_raft.ReplicatedSQLite):
    migrations = ["create table visitors (name text)"]

    @trio_raft.command
    def sign(self, name: str) -> None:
        self.db.execute("insert into visitors values (?)", [name])
        if not name:
            try:
                sqlite3.Cursor(self.db).execute("rollback")
            except sqlite3.Error:
                self.db.execute("delete from visitors where name = ''")

    @trio_raft.query
    def names(self) -> list[str]:
        return [name for (name,) in self.db.execute("select name from visitors order by rowid")]


MACHINE = Book


def use():
    for name in "first", "", "second":
        yield Book.sign(name)
    yield Book.names()
