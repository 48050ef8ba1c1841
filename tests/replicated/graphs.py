"""Random graphs of all that a state may hold, and a comparison that shares no code with the snapshots."""

import dataclasses
import enum
import ipaddress
import math
import pathlib
import random
import re
import types
import uuid
from collections import ChainMap, Counter, OrderedDict, UserDict, UserList, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from typing import Any, Generic, NamedTuple, TypeVar
from zoneinfo import ZoneInfo

import attrs
import pydantic

import trio_raft
from tests.replicated.node_snapshots import node_snapshot
from trio_raft._classes.snapshots import to_the_end
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import packed, parts_of, without_traits

T = TypeVar("T")


@dataclasses.dataclass
class Plain:
    a: Any = None
    b: Any = 0
    note: Any = dataclasses.field(default="", compare=False)

    @cached_property
    def cached(self):
        return object()


@dataclasses.dataclass
class Derived(Plain):
    c: Any = dataclasses.field(default_factory=list)


@dataclasses.dataclass(slots=True)
class Slotted:
    a: Any = None
    b: Any = None


@dataclasses.dataclass(eq=False)
class Unique:
    name: int
    a: Any = None
    b: Any = None


@dataclasses.dataclass(eq=False)
class Named:
    """Its hash reads a tuple, a frozen set and a set, whose members are objects."""

    name: int
    path: tuple = ()
    tags: set = dataclasses.field(default_factory=set)
    a: Any = None
    b: Any = None

    def __hash__(self):
        return hash((self.name, repr(self.path[0]), self.path[1], frozenset(self.tags)))

    def __eq__(self, other):
        return type(other) is Named and (self.name, self.tags) == (other.name, other.tags)


@dataclasses.dataclass(frozen=True)
class Frozen:
    a: Any
    b: Any


@attrs.frozen(cache_hash=True)
class Cached:
    a: Any
    b: Any


@attrs.define
class Converted:
    count: int = attrs.field(default=0, converter=lambda count: count + 1)
    a: Any = None
    b: Any = None


class Pair(NamedTuple):
    a: Any
    b: Any = None


class Model(pydantic.BaseModel, extra="allow"):
    a: Any = None
    b: Any = None
    _secret: Any = None


class Box(pydantic.BaseModel, Generic[T]):
    a: T | None = None
    b: Any = None


class Numbers(pydantic.RootModel[list[int]]):
    pass


class Color(enum.Enum):
    RED = 1
    BLUE = "blue"


class Planet(enum.Enum):
    EARTH = (1, 2.5)
    MARS = None


class Corner(tuple, enum.Enum):
    ORIGIN = (0, 0)


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


class Stack(list):
    def append(self, item):
        raise AssertionError("a restore calls no method of a subclass")


class Table(dict):
    pass


class Recent(OrderedDict):
    pass


class Row(tuple):
    __slots__ = ()


class Text(str):
    pass


class Count(int):
    pass


class World(trio_raft.Replicated):
    """Most values do not have their annotated types."""

    anything: Any = None
    numbers: dict[str, int] = {}
    records: list[Plain] = []
    box: Box[int] | pydantic.AnyUrl | pydantic.SecretStr | None = None
    nested: defaultdict[str, list[int]] = defaultdict(lambda: [0])

    @trio_raft.command
    def change(self, seed: int) -> None:
        chance = random.Random(seed)
        found = mutable_objects(vars(self))
        for each in chance.sample(found, min(5, len(found))):
            link(each, chance.choice(found), chance)
        self.nested[str(seed)].append(seed)


BERLIN = ZoneInfo("Europe/Berlin")

LEAVES = [
    *(None, True, False, 0, -1, 1 << 63, -(1 << 64), 10**5000, 1.5, -0.0, math.inf, "", "é\ud800", "long " * 100),
    *(b"", b"\xff" * 300, 1 - 2j, range(-3, 1 << 70, 7), Decimal("1.10"), Decimal("-0"), Fraction(-1, 3)),
    *(uuid.UUID(int=5), date(2020, 2, 29), timedelta.max, time(1, 2, fold=1), time(1, tzinfo=BERLIN), UTC, BERLIN),
    *(datetime(2020, 10, 25, 2, 30, tzinfo=BERLIN, fold=fold) for fold in (0, 1)),
    *(datetime(1, 1, 1, fold=1), datetime(2020, 1, 1, tzinfo=timezone(timedelta(hours=2), "my zone"))),
    *(pathlib.Path("/a b"), pathlib.PureWindowsPath("c:/a"), ipaddress.ip_interface("::1/64"), re.compile("a+", re.I)),
    *(
        *Color,
        *Planet,
        *Corner,
        Rights(0),
        Rights(3),
        Rights(9),
        Text("text"),
        Count(7),
        pydantic.AnyUrl("https://a.test/b"),
    ),
]

NO_KEYS = [math.nan, Decimal("sNaN"), pydantic.SecretStr("secret")]

EMPTY = [
    *(list, dict, set, deque, Counter, OrderedDict, ChainMap, UserDict, UserList, types.SimpleNamespace),
    *(Stack, Table, Recent, Plain, Derived, Slotted, Converted, Model, Box, Box[int]),
    *(lambda: deque(maxlen=2), lambda: defaultdict(list), lambda: defaultdict(Plain), defaultdict),
    *(lambda: bytearray(b"ab"), lambda: Numbers([1, 2]), lambda: KeyError("key"), lambda: OSError(2, "gone")),
]

_WITH_FIELDS = (Plain, Slotted, Unique, Named, Converted, Model, Box, types.SimpleNamespace)


def drawn_world(seed, size):
    """First come the mutable objects, then immutable ones that hold them, and then links in all directions."""
    chance = random.Random(seed)
    keyed = [Unique(name) for name in range(size // 8)]
    keyed += [
        Named(name, ((Color.RED, name), frozenset([Fraction(1, 2)])), {(name, Planet.MARS), Color.BLUE})
        for name in range(size // 8)
    ]
    mutable = [chance.choice(EMPTY)() for _ in range(size)] + keyed
    keys = chance.sample(LEAVES, 15) + keyed
    values = mutable + NO_KEYS
    for _ in range(size // 2):
        make = chance.choice([lambda *parts: parts, lambda *parts: Row(parts), Frozen, Cached, Pair])
        keys.append(make(*chance.choices(keys, k=2)))
        keys.append(frozenset(chance.choices(keys, k=chance.randrange(3))))
        values.append(make(*chance.choices(values + keys, k=2)))
    values += keys
    for _ in range(3 * size):
        link(chance.choice(mutable), chance.choice(values), chance, keys)
    for each in mutable:
        if isinstance(each, Plain | Slotted) and chance.random() < 0.2:
            del each.b
        if isinstance(each, Plain) and chance.random() < 0.2:
            assert each.cached
    world = World()
    world.anything = chance.sample(values, len(values) // 2)
    world.numbers, world.records, world.box = chance.choices(values, k=3)
    return world


def link(owner, value, chance, keys=("a", 1, (2, 3))):
    key = chance.choice(keys)
    if isinstance(owner, Stack | Table | Recent) and chance.random() < 0.3:
        owner.extra = value
    elif isinstance(owner, list | deque | UserList):
        owner.extend([value])
    elif isinstance(owner, dict | ChainMap | UserDict):
        owner[key] = value
        if isinstance(owner, OrderedDict):
            owner.move_to_end(key, last=False)
    elif isinstance(owner, set):
        owner.add(key)
    elif isinstance(owner, _WITH_FIELDS):
        more = ["note", "extra"] if isinstance(owner, Plain) else ["_secret", "extra"] if type(owner) is Model else []
        setattr(owner, chance.choice(["a", "b", *more]), value)


def mutable_objects(state):
    """In an order that depends only on the graph.  Without those that a hash or pydantic reads."""
    found = list(state.values())
    seen = set()
    for each in found:
        if id(each) not in seen and not isinstance(each, set | frozenset):
            seen.add(id(each))
            found += [part for name, part in parts_in(each) if not name.startswith("__pydantic")]
    return list({id(each): each for each in found if isinstance(each, (list, deque, *_WITH_FIELDS))}.values())


# ---------------------------------------------------------------------------------------------- comparing


def restored(machine, pieces=None):
    replica = type(machine)()
    replica.restore(trio_raft.SavedState(1, 1, 1, iter(node_snapshot(machine) if pieces is None else pieces)))
    return replica


def digest(machine):
    return packed(without_traits(to_the_end(parts_of(host_of(machine).capture_for_digest()))[0]))


def is_leaf(value):
    return type(value) in _LEAF_TYPES or callable(value)


_LEAF_TYPES = {*map(type, [*LEAVES, *NO_KEYS, bytearray()])}


def text_of(value):
    """Tells apart the leaves of one type, and the members of a set."""
    if isinstance(value, Unique | Named):
        return f"{type(value).__name__} {value.name}"
    if not is_leaf(value):
        return f"{type(value).__name__} {[text_of(part) for _, part in parts_in(value)]}"
    if isinstance(value, pydantic.SecretStr):
        return value.get_secret_value()
    return hex(value) if type(value) is int else repr(value)


def parts_in(value):
    if is_leaf(value):
        return []
    slots = [name for base in type(value).__mro__ for name in vars(base).get("__slots__", ())]
    names = [*slots, "maxlen", "default_factory", "args", "errno"]
    ignored = ("__dict__", "__weakref__", "_attrs_cached_hash", "cached")
    found = [(name, getattr(value, name)) for name in names if name not in ignored and hasattr(value, name)]
    found += [each for each in getattr(value, "__dict__", {}).items() if each[0] not in ignored]
    if isinstance(value, dict):
        found += [("", part) for pair in value.items() for part in pair]
    elif isinstance(value, set | frozenset):
        found += [("", each) for each in sorted(value, key=text_of)]
    elif isinstance(value, list | tuple | deque):
        found += [("", each) for each in value]
    return found


def assert_same_graph(one, other):
    """In value, type, order and identity."""
    twins = {}
    backwards = {}
    compared = set()
    pairs = [(vars(one), vars(other))]
    for expected, actual in pairs:
        if (id(expected), id(actual)) in compared:  # A long text may be in each item.
            continue
        compared.add((id(expected), id(actual)))
        assert type(expected) is type(actual)
        if is_leaf(expected):
            assert text_of(expected) == text_of(actual)
            if type(expected) is not bytearray:
                continue
        is_new = id(expected) not in twins
        assert twins.setdefault(id(expected), actual) is actual
        assert backwards.setdefault(id(actual), expected) is expected
        if is_new:
            if isinstance(actual, dict | set | frozenset):
                assert all(key in actual for key in actual), "a key has the wrong hash"
            if isinstance(actual, Exception):
                assert expected.args[1:] == () or str(expected) == str(actual)
            expected_parts = parts_in(expected)
            actual_parts = parts_in(actual)
            assert [name for name, _ in expected_parts] == [name for name, _ in actual_parts]
            pairs += [(first[1], second[1]) for first, second in zip(expected_parts, actual_parts, strict=True)]
