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
import trio_raft
from trio_raft import Rejected, command, query

SCHEMA = "create table bookings (number integer primary key, price integer not null)"


class Hotel(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]

    @command
    def book(self, number: int, nights: int) -> None:
        if not nights <= 3:
            raise Rejected("too long")
        self.db.execute("insert into bookings (number, price) values (?, ?)", (number, 50 * nights))

    @command
    def walk_in(self, number: int, nights: int) -> None:
        self.db.execute("insert into bookings (number, price) values (?, ?)", (number, 70 * nights))

    @query
    def ledger(self) -> dict[int, str]:
        if self.state_version == 1:
            return {}
        return {n: f"False {price} False" for n, price in self.db.execute("select number, price from bookings")}
"""

WRONG = {
    "a comparison": (HOTEL, "nights <= 3", "nights < 3"),
    "an amount without a result": (HOTEL, "70 * nights", "75 * nights"),
    "a default": (
        HOTEL,
        "class Booking:\n    price: int\n    breakfast: bool = False",
        "class Booking:\n    price: int\n    breakfast: bool = True",
    ),
    "another record class": (HOTEL, "Booking(70", "Gift(70"),
    "an amount in a database": (INN, "70 * nights", "75 * nights"),
}
"""A program, and pairs of an old text and a new one."""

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
        "(number, 70 * nights))",
        """(number, 70 * nights))
        if self.entry.version > 2:
            self.db.execute("update bookings set nights = ? where number = ?", (nights, number))""",
    ),
}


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
