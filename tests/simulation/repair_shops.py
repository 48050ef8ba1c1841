"""The shops of the accidents in ``repairs``.  ``sell`` books a sale, and returns its price.

Members refuse each other if their code hashes conflict.  So each edit is one that a hash misses: of a value or function
that a factory gets, as from a file or a library.  Only the correction of a clock is an edit of the source.
"""

import sqlite3
from contextlib import closing

import attrs

from trio_raft import Replicated, ReplicatedSQLite, command, query

SCHEMA = "create table sales (number integer primary key, price integer)"
NEW_COLUMN = "alter table sales add column tax integer default 20"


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


def priced_class(book, sale_class=Sale, base=ClassShop):
    class Shop(base):
        sold: dict[int, sale_class] = {}

        @command
        def sell(self, number: int) -> int:
            return book(self, number, sale_class)

    return Shop


def booking(price, *more):
    def book(shop, number, sale_class):
        shop.sold[number] = sale_class(price, *more)
        return price

    return book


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


def class_with_attribute():
    class TaxingShop(ClassShop):
        tax: int = 0

    def book(shop, number, sale_class):
        shop.tax += 20
        return booking(120)(shop, number, sale_class)

    return priced_class(book, base=TaxingShop)


def class_with_version():
    class NextShop(ClassShop):
        state_version = 2

    return priced_class(booking(120), base=NextShop)


def class_with_field():
    sale_class = attrs.make_class("Sale", {"price": attrs.field(type=int), "tax": attrs.field(type=int, default=0)})
    return priced_class(booking(120, 20), sale_class)


# ---------------------------------------------------------------------------------------- databases


def priced_database(price, *scripts):
    class Shop(DatabaseShop):
        migrations = (SCHEMA, *scripts)

        @command
        def sell(self, number: int) -> int:
            return self.book(number, price)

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


USUAL = {"class": priced_class(booking(100)), "database": priced_database(100)}
COUNTING = {"class": counting_class(), "database": counting_database()}
"""Their prices depend on the earlier sales, so that damage shows in the results."""
WITH_CLOCK = {"class": class_with_clock, "database": database_with_clock}
EDITS = {
    "class": {
        "a price": priced_class(booking(120)),
        "an attribute": class_with_attribute(),
        "a field": class_with_field(),
        "a version": class_with_version(),
    },
    "database": {"a price": priced_database(120), "a column": priced_database(120, NEW_COLUMN)},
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
    # On the node's own connection, because a write of another one would stop the node.
    machine._raft_database.writer.db.run("delete from sales")
