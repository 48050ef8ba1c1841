"""Attributes that constructors add, and the value classes of libraries."""

import datetime
import enum
import ipaddress
import re
import threading
import tracemalloc
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path, PurePath
from typing import NamedTuple, Self

import pydantic
import pytest

from trio_raft._calls.command_codec import CommandCodec, basic_form
from trio_raft._calls.command_encoder import MOST_STEPS
from trio_raft._values.plain import Budget, Exhausted


def round_trip(value, kind=None):
    codec = CommandCodec(kind or type(value))
    return codec.decode(codec.encode(value))


class Color(enum.Enum):
    RED = "r"


@dataclass
class Link:
    next: Self | None = None


class Guard:
    def __init__(self, owner):
        self.owner, self.lock, self.count = owner, threading.Lock(), 0


@dataclass
class Job:
    is_guarded: bool

    def __post_init__(self):
        self.value = None
        if self.is_guarded:
            self.guard = Guard(self)


VALUES = [
    Path("a/b"),
    re.compile("a", re.IGNORECASE),
    re.compile(b"a"),
    ipaddress.ip_network("::1/128"),
    Fraction(1, 3),
]
VALUES += [Counter("aab"), OrderedDict(a=1), defaultdict(list, a=[1]), deque([1], 2), range(3), 1j, bytearray(b"a")]
VALUES += [-(1 << 100), datetime.datetime.fromisoformat("2020-01-01"), uuid.UUID(int=1), Color.RED, Link(Link())]


@pytest.mark.parametrize("is_guarded", [False, True])
def test_attributes_are_sent(is_guarded):
    """They arrive as data, even beside one that the constructor has to make (W5)."""
    job = Job(is_guarded)
    job.value = VALUES
    back = round_trip(job)
    assert repr(back.value) == repr(VALUES)
    assert not is_guarded or back.guard.owner is back


def test_rebuilt_attribute():
    """Earlier versions can read it, and it is refused if its state would be lost (W5)."""
    codec, job = CommandCodec(Job), Job(is_guarded=True)
    assert codec.downgrade(codec.encode(job)) == basic_form(codec.encode(job))
    job.guard.count = 1
    with pytest.raises(TypeError, match=r"Job\.guard"):
        codec.encode(job)


def test_cost_of_patterns():
    """Compilation is charged once for each different pattern (K1)."""
    codec, patterns = CommandCodec(list[re.Pattern]), [re.compile(rf"^/api/{n}/(\w+)$") for n in range(200)]
    assert codec.encode_within(patterns[:1] * 200, Budget(steps=MOST_STEPS // 100))
    with pytest.raises(Exhausted):
        codec.encode_within(patterns, Budget(steps=MOST_STEPS // 100))


def test_self_in_a_subclass():
    """``Self`` means the class of the value, not the one that declares the field."""

    @dataclass
    class Child(Link): ...

    assert round_trip(Child(Child())) == Child(Child())


def test_declared_paths():
    """A path keeps its class."""
    paths = {Path("a"): [PurePath("b"), Path("c")]}
    assert repr(round_trip(paths, dict[Path, list[PurePath]])) == repr(paths)


def test_pydantic_types():
    """A model's values arrive as its validation left them."""

    class Hook(pydantic.BaseModel, use_enum_values=True):
        colors: list[Color]
        at: pydantic.AwareDatetime
        url: pydantic.HttpUrl | None
        key: pydantic.SecretStr
        color: Color = Color.RED
        _pattern: re.Pattern = re.compile("a")

    hook = Hook(colors=[Color.RED], at="2020-01-01T00:00:00Z", url="http://localhost", key="k")
    assert round_trip(hook) == hook


@pytest.mark.parametrize(("base", "fill"), [(dict, dict.update), (list, list.extend), (set, set.update)])
@pytest.mark.parametrize("is_attribute", [False, True])
def test_record_that_is_also_a_collection(base, fill, is_attribute, monkeypatch):
    """Its content arrives if the constructor makes it, and is refused if not (W5)."""

    @dataclass
    class Tags(base):
        name: str

        def __post_init__(self):
            fill(self, {self.name: 1})

    @dataclass
    class Tagged:
        def __post_init__(self):
            self.tags = Tags("a")

    Tags.__qualname__ = "Tags"
    monkeypatch.setitem(globals(), "Tags", Tags)
    command, tags_of = (Tagged(), lambda each: each.tags) if is_attribute else (Tags("a"), lambda each: each)
    assert list(tags_of(round_trip(command))) == ["a"]
    fill(tags_of(command), {"b": 2})
    with pytest.raises(TypeError, match="the constructor does not make the same value again"):
        round_trip(command)


def test_named_tuple_with_another_attribute():
    """It is refused, because only the fields would arrive (W5)."""

    class Point(NamedTuple("Fields", [("x", int)])):
        pass

    point = Point(1)
    assert round_trip(point) == point
    point.label = "a"
    with pytest.raises(TypeError, match="'label' must be one of its fields"):
        round_trip(point)


@pytest.mark.parametrize("make", [deque, Counter, OrderedDict.fromkeys])
def test_oversized_attribute_is_not_copied(make):
    """Copying millions of items would block the event loop before the command is refused (K1)."""
    codec, job = CommandCodec(Job), Job(is_guarded=False)
    job.value = make(range(100_000))
    tracemalloc.start()
    try:
        with pytest.raises(Exhausted):
            codec.encode_within(job, Budget(steps=1000))
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()
