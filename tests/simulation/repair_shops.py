"""The shops of the accidents in ``repairs``.  ``sell`` books a sale, and returns its price.

Each edit is written out, because only other source gives another code hash.
"""

import sqlite3
from contextlib import closing

import attrs

from trio_raft import Replicated, ReplicatedSQLite, command, query

SCHEMA = "create table sales (number integer primary key, price integer)"


@attrs.define
class Sale:
    price: int


class ClassShop(Replicated):
    sold: dict[int, Sale] = {}

    @query
    def sales(self) -> dict[int, int]:
        return {number: sale.price for number, sale in self.sold.items()}


class DatabaseShop(ReplicatedSQLite):
    migrations = (SCHEMA,)

    def book(self, number, price):
        self.db.execute("insert into sales (number, price) values (?, ?)", (number, price))
        return price

    @query
    def sales(self) -> dict[int, int]:
        return dict(self.db.execute("select number, price from sales"))


# ---------------------------------------------------------------------------------------- classes


def usual_class():
    class Shop(ClassShop):
        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(100)
            return 100

    return Shop


def counting_class():
    class Shop(ClassShop):
        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(len(self.sold))
            return self.sold[number].price

    return Shop


def class_with_clock(now):
    class Shop(ClassShop):
        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(now())
            return self.sold[number].price

    return Shop


def dearer_class():
    class Shop(ClassShop):
        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(120)
            return 120

    return Shop


def class_with_attribute():
    class Shop(ClassShop):
        tax: int = 0

        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(120)
            self.tax += 20
            return 120

    return Shop


def class_with_field():
    @attrs.define
    class Sale:
        price: int
        tax: int = 0

    class Shop(ClassShop):
        sold: dict[int, Sale] = {}

        @command
        def sell(self, number: int) -> int:
            self.sold[number] = Sale(120, 20)
            return 120

    return Shop


# ---------------------------------------------------------------------------------------- databases


def usual_database():
    class Shop(DatabaseShop):
        @command
        def sell(self, number: int) -> int:
            return self.book(number, 100)

    return Shop


def counting_database():
    class Shop(DatabaseShop):
        @command
        def sell(self, number: int) -> int:
            return self.book(number, self.db.execute("select count(*) from sales").fetchone()[0])

    return Shop


def database_with_clock(now):
    class Shop(DatabaseShop):
        @command
        def sell(self, number: int) -> int:
            return self.book(number, now())

    return Shop


def dearer_database():
    class Shop(DatabaseShop):
        @command
        def sell(self, number: int) -> int:
            return self.book(number, 120)

    return Shop


def database_with_column():
    class Shop(DatabaseShop):
        migrations = (SCHEMA, "alter table sales add column tax integer default 20")

        @command
        def sell(self, number: int) -> int:
            return self.book(number, 120)

    return Shop


USUAL = {"class": usual_class(), "database": usual_database()}
COUNTING = {"class": counting_class(), "database": counting_database()}
"""Their prices depend on the earlier sales, so that damage shows in the results."""
WITH_CLOCK = {"class": class_with_clock, "database": database_with_clock}
EDITS = {
    "class": {"a price": dearer_class(), "an attribute": class_with_attribute(), "a field": class_with_field()},
    "database": {"a price": dearer_database(), "a column": database_with_column()},
}


# ---------------------------------------------------------------------------------------- behind a member's back


def sales_of(cluster, member):
    """The price of each sale in the state of ``member``, even if that is fenced."""
    machine = cluster.machines[member]
    if isinstance(machine, ClassShop):
        return {number: sale.price for number, sale in machine.sold.items()}
    with closing(sqlite3.connect(cluster.members[member].storage.value, timeout=0)) as connection:
        return dict(connection.execute("select number, price from sales"))


def delete_sales(cluster, member):
    machine = cluster.machines[member]
    if isinstance(machine, ClassShop):
        machine.sold.clear()
        return
    with closing(sqlite3.connect(cluster.members[member].storage.value, timeout=0)) as connection, connection:
        connection.execute("delete from sales")
