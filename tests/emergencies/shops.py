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
{orders}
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
{orders}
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

ORDER = """
    @trio_raft.command
    def {command}(self, number: int) -> tuple[int, int]:
        total = {formula}
        {store}
        return total, self.entry.index
"""
IN_CLASS = "self.orders[number] = total"
IN_DATABASE = """self.db.execute("insert into orders (id, total) values (?, ?)", [number, total])"""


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
    methods: str = ""
    """The source of further methods."""
    put_back: tuple[tuple[str, str], ...] = ()
    """The name and formula of each further command that takes an order."""

    def __str__(self):
        return self.name

    def fitted_to(self, others):
        """This code's commands, in a class that also has the state and the other commands of ``others``."""
        formulas = dict(each for code in others for each in [*code.put_back, (code.command, code.formula)])
        put_back = tuple(sorted((name, formula) for name, formula in formulas.items() if name != self.command))
        is_later = any(code.is_later for code in [self, *others])
        name = "_".join([self.name, "fitted_to", *(code.name for code in others)])
        return attrs.evolve(self, name=name, is_later=is_later, put_back=put_back)

    def followed_by(self, later, *, after):
        """The ``later`` code, with a branch that keeps this one's formula up to the entry ``after``."""
        formula = f"({self.formula}) if self.entry.index <= {after} else ({later.formula})"
        return attrs.evolve(later, name=f"{self}_to_{after}_then_{later}", formula=formula)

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
    store, later = (IN_DATABASE, 3) if is_database else (IN_CLASS, 2)
    orders = [
        ORDER.format(command=command, formula=formula.format(later=later), store=store)
        for command, formula in [(code.command, code.formula), *code.put_back]
    ]
    source = (DATABASE if is_database else CLASS).format(
        orders="".join([*orders, code.methods]),
        pad=code.pad,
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
