"""A hotel, and the ways to change it rightly and wrongly.  Each booking has its own number, and never changes again."""

import sys
import types
from functools import cache

HOTEL = """
import dataclasses

import trio_raft
from trio_raft import Rejected, command, query


@dataclasses.dataclass
class Booking:
    price: int
    breakfast: bool = False


@dataclasses.dataclass
class Gift:
    price: int
    breakfast: bool = False


@dataclasses.dataclass
class Room:
    nights: int


@dataclasses.dataclass
class Receipt:
    price: int


class Hotel(trio_raft.Replicated):
    bookings: dict[int, Booking | Gift] = {}
    floors: set[int] = set()
    rooms: dict[int, Room] = {}

    @command
    def book(self, number: int, nights: int) -> Receipt:
        if not nights <= 3:
            raise Rejected("too long")
        self.bookings[number] = Booking(50 * nights)
        self.floors.add(64 * (number % 7))
        self.rooms[number % 5] = Room(nights)
        return Receipt(50 * nights)

    @command
    def walk_in(self, number: int, nights: int) -> None:
        self.bookings[number] = Booking(70 * nights)

    @query
    def ledger(self) -> dict[int, str]:
        return {n: f"{type(b) is Gift} {b.price} {b.breakfast}" for n, b in self.bookings.items()}
"""

INN = """
import time
import uuid

import trio_raft
from trio_raft import Rejected, command, query

SCHEMA = "create table bookings (number integer primary key, price integer not null, note)"
LEDGER = "select number, price, note from bookings"


class Hotel(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]

    def connection_opened(self, db):
        db.create_function("with_tax", 1, lambda price: price)

    @command
    def book(self, number: int, nights: int) -> None:
        if not nights <= 3:
            raise Rejected("too long")
        self.db.execute("insert into bookings (number, price) values (?, ?)", (number, 50 * nights))

    @command
    def walk_in(self, number: int, nights: int) -> None:
        sql = "insert into bookings (number, price, note) values (?, with_tax(?) + 0, ?)"
        self.db.execute(sql, (number, 70 * nights, None))

    @query
    def ledger(self) -> dict[int, str]:
        if self.state_version == 1:
            return {}
        return {n: f"False {price} {note or False}" for n, price, note in self.db.execute(LEDGER)}
"""

INSIDE_SQLITE = "a function of SQL"
"""This change leaves the statements and their parameters as they were, so only a digest finds it."""

WRONG = {
    "an amount without a result": (HOTEL, "70 * nights", "75 * nights"),
    "a comparison": (HOTEL, "nights <= 3", "nights < 3"),
    "a default": (
        HOTEL,
        "class Booking:\n    price: int\n    breakfast: bool = False",
        "class Booking:\n    price: int\n    breakfast: bool = True",
    ),
    "another record class": (HOTEL, "Booking(70", "Gift(70"),
    "an amount in a database": (INN, "70 * nights", "75 * nights"),
    "a literal of SQL": (INN, "+ 0", "+ 5"),
    "a uuid4 in a parameter": (INN, "nights, None)", "nights, uuid.uuid4().hex)"),
    "a clock in a parameter": (INN, "nights, None)", "nights, time.time())"),
    INSIDE_SQLITE: (INN, "lambda price: price", "lambda price: price + 5"),
}
"""A program, and pairs of an old text and a new one."""

REWRITES = {
    "another spelling of SQL": (INN, "insert into bookings (number, price", "INSERT INTO bookings(number,price"),
    "a product that SQL computes": (INN, '(?, ?)", (number, 50 * nights)', '(?, 50 * ?)", (number, nights)'),
    "two statements for one": (
        INN,
        "(number, 70 * nights, None))",
        """(number, 0, None))
        self.db.execute("update bookings set price = ? where number = ?", (70 * nights, number))""",
    ),
}
"""They change the checksum of a command, but not its rows."""

RIGHT = {
    "a new attribute": (HOTEL, "    floors: set", "    notes: list[str] = []\n    floors: set"),
    "a new field": (
        HOTEL,
        "class Booking:\n    price: int\n    breakfast: bool = False",
        "class Booking:\n    price: int\n    breakfast: bool = False\n    pets: int = 0",
    ),
    "an added default": (HOTEL, "class Booking:\n    price: int", "class Booking:\n    price: int = 50"),
    "a renamed record class": (HOTEL, "Room", "Suite"),
    "a guarded change": (
        HOTEL,
        "    bookings: dict",
        "    state_version = 2\n    bookings: dict",
        "70 * nights",
        "(70 if self.entry.version < 2 else 75) * nights",
    ),
    "another order of a set": (
        HOTEL,
        "self.floors.add(64 * (number % 7))",
        "self.floors = {64 * (number % 7), *sorted(self.floors, reverse=True)}",
    ),
    "another result": (
        HOTEL,
        "class Receipt:\n    price: int",
        "class Receipt:\n    price: int\n    nights: int = 0",
        "Receipt(50 * nights)",
        "Receipt(50 * nights, nights)",
    ),
    "a migration": (
        INN,
        "[SCHEMA]",
        '[SCHEMA, "alter table bookings add column nights integer"]',
        "(number, 70 * nights, None))",
        """(number, 70 * nights, None))
        if self.entry.version > 2:
            self.db.execute("update bookings set nights = ? where number = ?", (nights, number))""",
    ),
    **REWRITES,
}

PROGRAMS = {"class": HOTEL, "database": INN}


def changes_of(program, changes):
    """Those of the program with this name, or all for None."""
    return {kind: change for kind, change in changes.items() if program is None or change[0] == PROGRAMS[program]}


@cache
def hotel(source=HOTEL, *changes):
    """The class of this program, after the changes."""
    for old, new in zip(changes[::2], changes[1::2], strict=True):
        assert old in source
        source = source.replace(old, new)
    module = types.ModuleType(f"hotel_{hotel.cache_info().misses}")
    sys.modules[module.__name__] = module
    exec(source, vars(module))
    return module.Hotel
