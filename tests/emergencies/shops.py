"""The codes of one program, each as a class and as a database.  An order's total shows which code has computed it."""

import functools
import linecache
import sys
import types

import attrs

CLASS = """
import trio_raft

class Shop(trio_raft.Replicated):
    state_version = {version}
    orders: dict[int, int] = {{}}
    {attribute}

    @trio_raft.command
    def {command}(self, number: int) -> tuple[int, int]:
        total = {formula}
        self.orders[number] = total
        return total, self.entry.index

    @trio_raft.command
    def pad(self, padding: bytes) -> None:
        {pad}

    @trio_raft.command
    def poison(self) -> None:
        raise MemoryError

    @trio_raft.query
    def totals(self) -> list[tuple[int, int]]:
        return sorted(self.orders.items())
"""

DATABASE = """
import trio_raft

class Shop(trio_raft.ReplicatedSQLite):
    migrations = ["create table orders (id integer primary key, total integer)", {migration}]

    @trio_raft.command
    def {command}(self, number: int) -> tuple[int, int]:
        total = {formula}
        self.db.execute("insert into orders (id, total) values (?, ?)", [number, total])
        return total, self.entry.index

    @trio_raft.command
    def pad(self, padding: bytes) -> None:
        {pad}

    @trio_raft.command
    def poison(self) -> None:
        raise MemoryError

    @trio_raft.query
    def totals(self) -> list[tuple[int, int]]:
        return [(number, total) for number, total in self.db.execute("select id, total from orders order by id")]
"""


@attrs.frozen
class Code:
    name: str
    formula: str
    fees: tuple[int, ...]
    """What its formula can add to the price of an order."""
    is_later: bool = False
    """Has it the second version of the state?"""
    command: str = "order"
    pad: str = "pass"

    def __str__(self):
        return self.name

    def has_wrong_branch_for(self, running):
        """Has it a branch that does not keep the behaviour of the ``running`` code?"""
        return len(self.fees) > 1 and self.fees[0] not in running.fees


OLD = Code("old", "100 * number", (0,))
EDITED = Code("edited", "100 * number + 5", (5,))
CODES = (
    OLD,
    EDITED,
    Code("harmless", "number * 100", (0,)),
    Code("renamed", "100 * number", (0,), command="place"),
    Code("new", "100 * number + 7 if self.entry.version >= {later} else 100 * number", (0, 7), is_later=True),
    Code("new_edited", "100 * number + 9", (9,), is_later=True),
)


def fee_in(total):
    return total % 100


@functools.cache
def shop_of(code, *, is_database):
    """The class of this code.  Its module can be imported, and has a source, as that of a user's program."""
    source = (DATABASE if is_database else CLASS).format(
        command=code.command,
        pad=code.pad,
        formula=code.formula.format(later=3 if is_database else 2),
        version=2 if code.is_later else 1,
        migration='"alter table orders add column note text"' if code.is_later else "",
        attribute='note: str = ""' if code.is_later else "",
    )
    module = types.ModuleType(f"shop_{'database' if is_database else 'class'}_{code}")
    module.__file__ = f"{module.__name__}.py"
    module.__loader__ = types.SimpleNamespace(get_data=lambda _: source.encode())  # The code hashes read it so.
    linecache.cache[module.__file__] = len(source), None, source.splitlines(keepends=True), module.__file__
    sys.modules[module.__name__] = module
    exec(compile(source, module.__file__, "exec"), vars(module))
    return module.Shop
