"""A vocabulary objects to a command exactly if its type cannot decode it (C5)."""

import enum
import random
import uuid
from datetime import date
from typing import Any, Literal, NotRequired, TypedDict

import attrs
import msgpack
import pytest

from tests.support.extent import seeds
from tests.support.generated_types import draw_record
from trio_raft import Replicated, command
from trio_raft._calls.command_codec import EXACT, CommandCodec
from trio_raft._values.refused_methods import refused_methods
from trio_raft._values.vocabulary import Vocabulary


def plain_of(kind, value):
    return msgpack.unpackb(CommandCodec(kind).encode(value).removeprefix(EXACT), strict_map_key=False)


def announced(kind):
    return Vocabulary(msgpack.unpackb(msgpack.packb(Vocabulary.of(kind).terms)))


@pytest.mark.parametrize("seed", seeds(15, 100))
def test_type_accepts_its_own_values(seed):
    """For random classes."""
    kind, make = draw_record(random.Random(seed), 3)
    assert [announced(kind).lack(plain_of(kind, make())) for _ in range(3)] == [""] * 3


def record(name="Put", /, **fields):
    return attrs.make_class(
        name, {key: each if hasattr(each, "counter") else attrs.field(type=each) for key, each in fields.items()}
    )


def in_field(old, new, value):
    kind = record(it=new)
    return record(it=old), kind, kind(value)


def new_class(old, new, *arguments):
    return old, new, new(*arguments)


A, B, WiderA = record("A"), record("B"), record("A", x=int)
Colour, MoreColours = enum.Enum("Colour", {"RED": "red"}), enum.Enum("Colour", {"RED": "red", "BLUE": "blue"})
Size, MoreSizes = enum.Enum("Size", {"S": 0.5}), enum.Enum("Size", {"S": 0.5, "L": 1.5})
Right, MoreRights = enum.Flag("Right", "READ", boundary=enum.STRICT), enum.Flag("Right", "READ WRITE")
Keys, MoreKeys = TypedDict("Keys", {"a": int}), TypedDict("Keys", {"a": int, "b": NotRequired[int]})
DERIVED = attrs.field(type=int, init=False, default=1)

CHANGES = [
    (*in_field(A | None, A | B | None, B()), "has the class 'B' in Put.it"),
    (*in_field(A | None, A | B | None, A()), ""),
    (*in_field(list[A], list[WiderA], [WiderA(1)]), "has the field 'x' of A"),
    (*in_field(list[A], list[WiderA], []), ""),
    (
        *in_field(dict[str, tuple[int, A]], dict[str, tuple[int, WiderA]], {"k": (1, WiderA(1))}),
        "has the field 'x' of A",
    ),
    (*in_field(WiderA, A, A()), "lacks the required field 'x' of A"),
    (*in_field(Colour, MoreColours, MoreColours.BLUE), "has the Colour 'blue' in Put.it"),
    (*in_field(Colour, MoreColours, MoreColours.RED), ""),
    (*in_field(dict[Colour, int], dict[MoreColours, int], {MoreColours.BLUE: 1}), "has the Colour 'blue' in Put.it"),
    (*in_field(Size, MoreSizes, MoreSizes.L), "has the Size 'L' in Put.it"),
    (*in_field(Right, MoreRights, MoreRights.READ | MoreRights.WRITE), "has the Right 2 in Put.it"),
    (*in_field(Literal["a"], Literal["a", "b"], "b"), "has the value 'b' in Put.it"),
    (*in_field(Keys, MoreKeys, {"a": 1, "b": 2}), "has the field 'b' of Keys"),
    (*in_field(Keys, MoreKeys, {"a": 1}), ""),
    (*in_field(list[int], list[int | None], [*range(50), None, 1]), "has a value of another type in Put.it"),
    (*in_field(int | None, int, 1), ""),
    (*in_field(Any, Any, {"B": ["B", {"x": 1}]}), ""),
    (*new_class(record(), record(x=DERIVED)), "has the field 'x' of Put"),
    (*new_class(record(x=attrs.field(type=int, default=0)), record()), ""),
    (
        *new_class(record(x=attrs.field(type=uuid.UUID, factory=uuid.uuid4)), record()),
        "lacks the required field 'x' of Put",
    ),
]


@pytest.mark.parametrize(("old", "new", "value", "lack"), CHANGES)
def test_changed_type(old, new, value, lack):
    """The decoder agrees."""
    plain = plain_of(new, value)
    assert announced(old).lack(plain) == lack
    if lack:
        with pytest.raises(ValueError):  # noqa: PT011
            CommandCodec(old).decode(EXACT + msgpack.packb(plain))
    else:
        CommandCodec(old).decode(EXACT + msgpack.packb(plain))


def test_flag_that_would_be_dropped():
    """Its decoder raises nothing, so members of two versions would diverge."""
    dropping = enum.Flag("Right", "READ", boundary=enum.CONFORM)
    old, new, value = in_field(dropping, MoreRights, MoreRights.READ | MoreRights.WRITE)
    assert announced(old).lack(plain_of(new, value)) == "has the Right 2 in Put.it"


@pytest.mark.parametrize("terms", [None, [], [["list", 7]], [["later", 1]], [["list", 1], 3]])
def test_malformed_or_later_terms(terms):
    """They object to nothing."""
    assert Vocabulary(terms).lack([1]) == ""


def taking(kind):
    class Shop(Replicated):
        @command
        def put(self, it: kind) -> None:
            pass

        @command
        def clear(self) -> None:
            pass

    return announced(Shop._raft_declaration().command_type)


@attrs.frozen
class Tree:
    children: "list[Tree]"


@attrs.frozen
class NamedTree:
    children: "list[NamedTree]"
    name: str = ""


NotedA = record("A", note=attrs.field(type=str, default=""))
WIDENED = [
    *((A, NotedA), (Tree, NamedTree), (Keys, MoreKeys), (A | None, NotedA | None), (A | None, A | B | None)),
    *((dict[str, tuple[int, A]], dict[str, tuple[int, NotedA]]), (int, int | None), (A, NotedA | None)),
    *((Colour, MoreColours), (Right, MoreRights), (Literal["a"], Literal["a", "b"])),
]
REPLACED = [(A, WiderA), (NotedA, WiderA), (int, str), (list[int], set[int]), (date, uuid.UUID)]


@pytest.mark.parametrize(("old", "new"), WIDENED + REPLACED)
def test_refused_methods(old, new):
    """A type that has only gained optional fields or values takes all the calls of its earlier self."""
    refused_by_new = {"put"} if (old, new) in REPLACED else set()
    old, new = taking(old), taking(new)
    assert refused_methods(caller=new, reader=old) == {"put"}
    assert refused_methods(caller=old, reader=new) == refused_by_new
    assert refused_methods(caller=new, reader=new) == set()
