"""Databases for the tests."""

import sqlite3
from contextlib import closing, suppress

import trio_raft

Value = int | float | str | bytes | None
Rows = list[tuple[Value, ...]]


class Bank(trio_raft.ReplicatedSQLite):
    migrations = ["create table accounts (name text primary key, balance integer check (balance >= 0))"]

    @trio_raft.command
    def open(self, name: str, balance: int) -> None:
        self.db.execute("insert into accounts (name, balance) values (?, ?)", (name, balance))

    @trio_raft.command
    def transfer(self, source: str, target: str, amount: int) -> None:
        self.db.execute("update accounts set balance = balance + ? where name = ?", (amount, target))
        self.db.execute("update accounts set balance = balance - ? where name = ?", (amount, source))

    @trio_raft.query
    def balances(self) -> dict[str, int]:
        return dict(self.db.execute("select name, balance from accounts"))


class Sql(trio_raft.ReplicatedSQLite):
    """Runs any SQL."""

    @trio_raft.command
    def run(self, sql: str, parameters: tuple[Value, ...] = ()) -> Rows:
        return self.db.execute(sql, parameters).fetchall()

    @trio_raft.command
    def many(self, sql: str, rows: Rows) -> None:
        self.db.executemany(sql, (rows.pop(0) for _ in range(len(rows))))

    @trio_raft.command
    def script(self, script: str) -> None:
        self.db.executescript(script)

    @trio_raft.command
    def careless(self, statements: list[str]) -> None:
        for statement in statements:
            with suppress(Exception):
                self.db.execute(statement).fetchall()

    @trio_raft.query
    def rows(self, sql: str, parameters: tuple[Value, ...] = ()) -> Rows:
        return self.db.execute(sql, parameters).fetchall()


def with_migrations(*migrations):
    return type("Sql", (Sql,), {"migrations": migrations})


def plain_rows(path, sql):
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        return db.execute(sql).fetchall()


async def together(node, *commands):
    """The result or the rejection of each command.  They are committed together."""
    outcomes = []
    for ticket in [node.submit_nowait(command) for command in commands]:
        try:
            outcomes.append(await ticket.wait())
        except trio_raft.Rejected as rejection:
            outcomes.append(rejection)
    return outcomes
