"""Random types of commands.  Each function returns a type, and a function that makes random values of it."""

import dataclasses
import datetime
import enum
import itertools
import math
import uuid
from collections.abc import Sequence
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar

import attrs
import pydantic
from typing_extensions import TypeAliasType

T = TypeVar("T")
Rights = enum.Flag("Rights", "READ WRITE RUN")
Colour = enum.Enum("Colour", {"RED": "r", "CRIMSON": "r", "BLUE": 2})


@dataclasses.dataclass
class Tree(Generic[T]):
    item: T
    children: "list[Tree[T]]"


KEYS = [
    (int, [0, -1, 2**64 - 1, -(2**63)]),
    (NewType("Name", str), ["", "é", "list"]),
    (bytes, [b"", b"\xc1"]),
    (Rights, [Rights(bits) for bits in range(8)]),
    (Colour, [Colour.CRIMSON, Colour.BLUE]),
    (uuid.UUID, [uuid.UUID(int=7)]),
    (Decimal, [Decimal("1.50"), Decimal("-1E+40")]),
    (datetime.date, [datetime.date.min, datetime.date.max]),
    (datetime.time, [datetime.time.max, datetime.time(1, tzinfo=datetime.UTC)]),
    (datetime.timedelta, [datetime.timedelta.min, datetime.timedelta.max]),
    (datetime.datetime, [datetime.datetime.fromisoformat("2026-01-02T03:04:05.000006+05:30")]),
]
LEAVES = [
    *KEYS,
    (float, [-0.0, math.inf, math.nan]),
    (bool | int | None, [True, 1, None]),
    (Literal["on", 1, None, Colour.RED], ["on", 1, None, Colour.RED]),
    (dict[str, Any], [{}, {"b": [1, None, {"c": 0.5}], "a": ["x"] * 20}]),
]


def draw_leaf(random, choices):
    kind, values = random.choice(choices)
    return kind, lambda: random.choice(values)


def draw_type(random, depth):
    if depth <= 0 or random.random() < 0.3:
        return draw_leaf(random, LEAVES)
    kind, make = random.choice([draw_type, draw_record])(random, depth - 1)
    key, make_key = draw_leaf(random, KEYS)

    def several():
        return [make() for _ in range(random.choice([0, 1, 20 if depth == 1 else 2]))]

    return random.choice(
        [
            (list[kind], several),
            (tuple[kind, ...], lambda: tuple(several())),
            (Sequence[kind], lambda: random.choice([list, tuple])(several())),
            (tuple[kind, key], lambda: (make(), make_key())),
            (dict[key, kind], lambda: {make_key(): item for item in several()}),
            (set[key] | frozenset[key], lambda: random.choice([set, frozenset])([make_key()])),
            (kind | None, lambda: random.choice([make(), None])),
            (Annotated[kind, "note"], make),
            (TypeAliasType("Many", list[T], type_params=(T,))[kind], several),
            (Tree[kind], lambda: Tree(make(), [Tree(make(), [])])),
        ]
    )


def draw_record(random, depth):
    names = random.sample(["a", "b", "cl", "converter", "value"], random.randint(1, 3))
    drawn = {name: draw_type(random, depth) for name in names}
    kinds, name = {name: kind for name, (kind, _) in drawn.items()}, f"Record{random.getrandbits(32)}"
    options = {option: random.random() < 0.5 for option in ("frozen", "slots", "kw_only")}
    serial, is_plain = itertools.count().__next__, random.random() < 0.3
    # Each of these constructors would make another value if it ran again.
    replace = {name: lambda _, make=make: make() for name, (_, make) in drawn.items()}
    match random.choice(["attrs", "attrs", "dataclass", "dataclass", "pydantic", "tuple", "dict"]):
        case "attrs":
            fields = {
                random.choice(["", "_"]) + each: attrs.field(type=kind, converter=None if is_plain else replace[each])
                for each, kind in kinds.items()
            }
            fields |= {} if is_plain else {"serial": attrs.field(type=int, init=False, factory=serial)}
            make = kind = attrs.make_class(name, fields, **options)
        case "dataclass":
            fields = [*kinds.items(), *([] if is_plain else [("serial", int, dataclasses.field(init=False))])]
            hooks = {} if is_plain else {"__post_init__": lambda self: object.__setattr__(self, "serial", serial())}
            make = kind = dataclasses.make_dataclass(name, fields, namespace=hooks, **options)
        case "pydantic":
            fields = {each: (kind, ...) for each, kind in kinds.items()}
            fields["serial"] = (int, pydantic.Field(default_factory=serial))
            kind = pydantic.create_model(name, __config__={"defer_build": True}, **fields)
            make = kind.model_construct
        case "tuple":
            make = kind = NamedTuple(name, list(kinds.items()))
        case _:
            make = kind = TypedDict(name, kinds)
    return kind, lambda: make(**{name: make_field() for name, (_, make_field) in drawn.items()})
