"""The programs of ``careless_deploys``.  Each sells numbered things, and its edits change the price."""

from typing import NamedTuple

import trio_raft

HOLD_SECONDS = 5


class Sales(trio_raft.Replicated):
    sales: dict[int, int] = {}

    @trio_raft.command
    def sell(self, number: int) -> int:
        return self.sales.setdefault(number, self.price())

    @trio_raft.query
    def all(self) -> dict[int, int]:
        return dict(self.sales)


class Holds(trio_raft.Replicated):
    """A sale gets its price when its hold expires.  The price also decides when that is."""

    sales: dict[int, int] = {}
    holds: dict[int, float] = {}

    @trio_raft.command
    def sell(self, number: int) -> None:
        self.holds[number] = self.entry.time

    @trio_raft.query
    def all(self) -> dict[int, int]:
        return dict(self.sales)

    def next_expiry(self) -> float | None:
        return min(self.holds.values()) + HOLD_SECONDS / self.price() if self.holds else None

    def expire(self, time: float) -> None:
        for number in [number for number, began in self.holds.items() if began + HOLD_SECONDS / self.price() <= time]:
            del self.holds[number]
            self.sales[number] = self.price()


class Table(trio_raft.ReplicatedSQLite):
    migrations = ["create table sales (number integer primary key, price integer)"]

    @trio_raft.command
    def sell(self, number: int) -> int:
        self.db.execute("insert or ignore into sales values (?, ?)", [number, self.price()])
        return self.db.execute("select price from sales where number = ?", [number]).fetchone()[0]

    @trio_raft.query
    def all(self) -> dict[int, int]:
        return {row[0]: row[1] for row in self.db.execute("select number, price from sales")}


class TableOfHolds(trio_raft.ReplicatedSQLite):
    """``Holds`` as a database."""

    migrations = ["create table sales (number integer primary key, began real, price integer)"]

    @trio_raft.command
    def sell(self, number: int) -> None:
        self.db.execute("insert or ignore into sales values (?, ?, null)", [number, self.entry.time])

    @trio_raft.query
    def all(self) -> dict[int, int]:
        return {row[0]: row[1] for row in self.db.execute("select number, price from sales where price is not null")}

    def next_expiry(self) -> float | None:
        query = "select min(began) + ? from sales where price is null"
        return self.db.execute(query, [HOLD_SECONDS / self.price()]).fetchone()[0]

    def expire(self, time: float) -> None:
        statement = "update sales set price = ? where price is null and began + ? <= ?"
        self.db.execute(statement, [self.price(), HOLD_SECONDS / self.price(), time])


class Code(NamedTuple):
    """One behaviour, in two classes whose code hashes differ."""

    plain: type
    reworded: type


def codes_of(program):
    """The program with the prices 1, 2 and 3."""

    class One(program):
        def price(self):
            return 1

    class OneReworded(program):
        def price(self):
            return 2 - 1

    class Two(program):
        def price(self):
            return 2

    class TwoReworded(program):
        def price(self):
            return 1 + 1

    class Three(program):
        def price(self):
            return 3

    class ThreeReworded(program):
        def price(self):
            return 2 + 1

    return [Code(One, OneReworded), Code(Two, TwoReworded), Code(Three, ThreeReworded)]


PROGRAMS = {
    "class": codes_of(Sales),
    "class with expire": codes_of(Holds)[:2],
    "database": codes_of(Table)[:2],
    "database with expire": codes_of(TableOfHolds)[:2],
}
