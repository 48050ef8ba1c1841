"""A library that reads rows as dicts, has its own function and collation, and says no with a KeyError."""

import re

import trio_raft

TABLES = "create table books (code text primary key, title text, days integer, reader text)"
LOAN_DAYS = {"student": 14, "teacher": 60}


def as_dict(cursor, row):
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


def by_title(one, other):
    one, other = (title.removeprefix("The ").casefold() for title in (one, other))
    return (one > other) - (one < other)


class Library(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    def connection_opened(self, db):
        db.row_factory = as_dict
        db.create_collation("by_title", by_title)
        db.create_function("regexp", 2, lambda pattern, text: bool(re.search(pattern, text)), deterministic=True)

    @trio_raft.command
    def buy(self, code: str, title: str) -> None:
        self.db.execute("insert into books (code, title) values (?, ?)", [code, title])

    @trio_raft.command
    def lend(self, code: str, reader: str, kind: str) -> str:
        book = self.db.execute("select * from books where code = ? and reader is null", [code]).fetchone()
        if book is None:
            raise KeyError(code)
        self.db.execute("update books set reader = ?, days = ? where code = ?", [reader, LOAN_DAYS[kind], code])
        return book["title"]

    @trio_raft.query
    def find(self, pattern: str) -> list[dict[str, str | int | None]]:
        sql = "select * from books where title regexp ? order by title collate by_title"
        return self.db.execute(sql, [pattern]).fetchall()


MACHINE = Library


def use():
    yield Library.buy("a1", "The Atlas")
    yield Library.buy("m7", "Moths")
    yield Library.buy("b2", "bees")
    yield Library.lend("m7", "ada", "student")
    yield Library.lend("m7", "bob", "teacher")
    yield Library.lend("a1", "eve", "visitor")
    yield Library.find("^[A-Z]")
    yield Library.find("")
