"""Values that skip a part of the codec give the same bytes, values and errors as those that pass all of it."""

import enum
import random
from typing import Any, Literal

import attrs
import msgpack
import pytest

from tests.support.extent import extent, seeds
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._values.shapes import Shapes


class Level(enum.IntEnum):
    LOW = 1


class Text(str):
    __slots__ = ()


class Items(list):
    pass


@attrs.frozen
class Point:
    x: int


ITEM_TYPES = [
    *(int, str, bytes, float, bool, type(None), Any, Level, Point),
    *(bytes | int, bytes | str | int, float | None, float | int, int | Point, int | list[int]),
    *(Literal["a", 1], Literal["a"] | int),
]
PLAIN_ITEMS = [0, 1, -1, (1 << 64) - 1, 0.5, float("inf"), True, None, "", "a", "é", b"", b"a" * 300]
ODD_ITEMS = [1 << 64, -(1 << 63) - 1, "\ud800", Text("a"), Level.LOW, bytearray(b"a"), Point(1), [1], {}]


def draw_list(chance, choices):
    """Few kinds of items, so that a long list is often valid."""
    items = chance.sample(choices, chance.randint(1, 3))
    return chance.choices(items, k=chance.choice([0, 1, 2, 16, 17, 40]))


def decoded(codec, plain):
    try:
        return repr(codec.decode(msgpack.packb(plain)))
    except ValueError as error:
        return str(error)


@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("item", ITEM_TYPES, ids=str)
def test_a_list_as_a_result_has_the_outcome_of_the_general_codec(item, seed):
    chance = random.Random(seed)
    for kind in list[item], list[item] | None, list[item] | Point, tuple[item, ...], frozenset[int] | list[item]:
        short = OutcomeCodec(kind)
        general = OutcomeCodec(kind)
        general._before_list = b""
        for _ in range(60):
            items = draw_list(chance, PLAIN_ITEMS + ODD_ITEMS)
            result = chance.choice([list, list, list, tuple, Items])(items)
            assert general.encode(result) == short.encode(result), (kind, result)


def test_the_store_s_results_and_answers_skip_the_general_codec():
    for kind in list[bytes | int] | None, list[bytes | str | int]:
        codec = OutcomeCodec(kind)
        expected = codec.encode([b"a", 1])
        codec._codec.encode = None
        assert expected == codec.encode([b"a", 1])
        assert expected[0] == 0


@pytest.mark.gate_cases(17)
@pytest.mark.parametrize("is_lenient", [False, True])
@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("item", ITEM_TYPES, ids=str)
def test_primitives_decode_as_if_each_passed_its_shape(item, seed, is_lenient, monkeypatch):
    chance = random.Random(seed)
    kind = attrs.make_class("Record", {"one": attrs.field(type=item), "many": attrs.field(type=list[item])})
    short = CommandCodec(kind, is_lenient=is_lenient)
    shape_of = Shapes._of
    monkeypatch.setattr(
        Shapes, "_of", lambda *given, **named: attrs.evolve(shape_of(*given, **named), primitives=frozenset())
    )
    general = CommandCodec(kind, is_lenient=is_lenient)
    choices = [*PLAIN_ITEMS, [1], {}, {"x": 1}, ["Point", {"x": 1}], msgpack.ExtType(1, b"")]
    for _ in range(extent(60, 150)):
        many = draw_list(chance, choices)
        plain = ["Record", {"one": chance.choice(many or choices), "many": many}]
        assert decoded(general, plain) == decoded(short, plain), plain


def test_an_error_names_each_wrong_field_by_its_path():
    kind = attrs.make_class("Line", {"name": attrs.field(type=str), "attrs": attrs.field(type=Point)})
    text = decoded(CommandCodec(kind), ["Line", {"name": 1, "attrs": {"x": True}}])
    assert "expected str, got 1 (int) @ Line.name; expected int, got True (bool) @ Line.attrs.x." in text
