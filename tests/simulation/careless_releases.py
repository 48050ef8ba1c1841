"""The releases of a database for ``careless_databases``.  Each sells at its own price, at once or when a hold expires.

A row has that price twice: in euros, and in the unit of the tables.  So a wrong conversion shows in the row itself.
"""

from typing import NamedTuple

import trio_raft

HOLD_SECONDS = 1

TABLES = """
    create table sales (number, euros, price);
    create table holds (number, ends);
    create table units (per_euro);
    insert into units values (1);
"""
TAXES = "alter table sales add column tax; create index by_number on sales (number)"
CENTS = "update sales set price = price * 100; update units set per_euro = 100"
RECEIPTS = "create table receipts (number); alter table holds add column is_extended default 0"


class Books(NamedTuple):
    sales: list[tuple[int, int, int]]
    """The number, the euros and the price of each."""
    holds: list[int]
    per_euro: int


class First(trio_raft.ReplicatedSQLite):
    migrations = [TABLES]

    @trio_raft.command
    def sell(self, number: int) -> int:
        return self.book(number)

    @trio_raft.command
    def hold(self, number: int) -> None:
        self.db.execute("insert into holds (number, ends) values (?, ?)", [number, self.entry.time + HOLD_SECONDS])

    @trio_raft.query
    def books(self) -> Books:
        return Books(
            self.db.execute("select number, euros, price from sales").fetchall(),
            [number for (number,) in self.db.execute("select number from holds")],
            self.db.execute("select per_euro from units").fetchone()[0],
        )

    def next_expiry(self) -> float | None:
        return self.db.execute("select min(ends) from holds").fetchone()[0]

    def expire(self, time: float) -> None:
        for (number,) in self.db.execute("delete from holds where ends <= ? returning number", [time]).fetchall():
            self.book(number)

    def book(self, number):
        self.db.execute("insert into sales (number, euros, price) values (?, 10, 10)", [number])
        return 10


class Fixed(First):
    def book(self, number):
        self.db.execute("insert into sales (number, euros, price) values (?, 11, 11)", [number])
        return 11


class WithGifts(Fixed):
    @trio_raft.command
    def sell_more(self, number: int) -> int:
        return self.book(number)


class Taxed(First):
    migrations = [TABLES, TAXES]

    def book(self, number):
        self.db.execute("insert into sales (number, euros, price, tax) values (?, 12, 12, 1)", [number])
        return 12


class GuardedCents(First):
    migrations = [TABLES, TAXES, CENTS]

    def book(self, number):
        price = 13 if self.entry.version < 4 else 1300
        self.db.execute("insert into sales (number, euros, price) values (?, 13, ?)", [number, price])
        return 13


class Cents(First):
    """Nothing in its SQL fails before the conversion."""

    migrations = [TABLES, TAXES, CENTS]

    def book(self, number):
        self.db.execute("insert into sales (number, euros, price) values (?, 14, 1400)", [number])
        return 14


class Receipts(Cents):
    """It keeps the commands of a release that the cluster may never have run."""

    migrations = [TABLES, TAXES, CENTS, RECEIPTS]

    @trio_raft.command
    def sell_more(self, number: int) -> int:
        self.db.execute("insert into receipts (number) values (?)", [number])
        return self.book(number)


class Extensible(Cents):
    migrations = [TABLES, TAXES, CENTS, RECEIPTS]

    def next_expiry(self) -> float | None:
        return self.db.execute("select min(ends) from holds where not is_extended").fetchone()[0]

    def book(self, number):
        self.db.execute("insert into receipts (number) values (?)", [number])
        self.db.execute("insert into sales (number, euros, price) values (?, 15, 1500)", [number])
        return 15


IN_EUROS = {First: 10, Fixed: 11, WithGifts: 11, Taxed: 12}
"""The releases before the conversion, with their prices.  Each can replace any other by a rolling restart."""

IN_CENTS = {GuardedCents: 13, Cents: 14, Receipts: 14, Extensible: 15}
"""Likewise, those that have the conversion."""

PRICES = IN_EUROS | IN_CENTS
