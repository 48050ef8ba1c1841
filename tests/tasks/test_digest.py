"""The hash of a state."""

import dataclasses
import datetime
import enum
import uuid
from collections import OrderedDict, deque
from decimal import Decimal

import attrs
import pytest

from tests.support.status import hashed
from trio_raft._values.digest import STEP, digest_of


@attrs.define
class Point:
    x: int
    cache: int = attrs.field(default=0, eq=False)


@dataclasses.dataclass
class Place:
    x: int
    cache: int = dataclasses.field(default=0, compare=False)


Colour = enum.Enum("Colour", "RED BLUE")
NOON = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)

EQUAL = [
    [None],
    [0, 0.0, -0.0, False],
    [1, 1.0, True],
    [-1],
    [0.1],
    [1 << 20000],
    [float("nan"), -float("nan")],
    [""],
    ["1"],
    ["\udc80"],
    [b"1", bytearray(b"1")],
    [[], ()],
    [[[]]],
    [{}, set()],
    [[1, 2], (1, 2), deque([1, 2])],
    [[2, 1]],
    [["ab", "c"]],
    [["a", "bc"]],
    [{1: 2, 3: 4}, {3: 4, 1: 2}, OrderedDict({3: 4.0, 1: 2})],
    [{1: 4, 3: 2}],
    [{2: 1, 4: 3}],
    [{0, 8}, {8, 0}, frozenset({0, 8})],
    [Point(1), Point(1, cache=5), Place(1), Place(1, cache=5)],
    [Point(2)],
    [Colour.RED],
    [Colour.BLUE],
    [Decimal("1.50"), Decimal("1.5"), Decimal("15e-1")],
    [Decimal("-1.5")],
    [Decimal(15)],
    [Decimal(0), Decimal("-0.00")],
    [Decimal("1e999999999")],
    [NOON, NOON.astimezone(datetime.timezone(datetime.timedelta(hours=2)))],
    [NOON.date()],
    [uuid.UUID(int=1)],
]


def test_only_equal_values_have_the_same_digest():
    """Whatever their order, and whatever a snapshot has done to their types (V1)."""
    digests = [{hashed(value) for value in values} for values in EQUAL]
    assert [len(each) for each in digests] == [1] * len(EQUAL)
    assert len(set().union(*digests)) == len(EQUAL)


def test_digest_never_changes():
    """Members with different versions compare it."""
    assert hashed(EQUAL).hex() == "eb141fadf5a78094746e7a3b11a669f8"


def test_what_cannot_be_hashed():
    with pytest.raises(TypeError, match="it has a object"):
        hashed({"a": [object()]})
    circle = []
    circle.append(circle)
    with pytest.raises(ValueError, match="contains itself"):
        hashed(circle)


@pytest.mark.parametrize("make", [list, set, dict.fromkeys, lambda items: [[[each]] for each in items]])
def test_large_value_is_hashed_in_steps(make):
    assert len(list(digest_of(make(range(10 * STEP))))) >= 9
