"""Attributes that constructors or callers add, and the value classes of libraries."""

import datetime
import enum
import functools
import ipaddress
import re
import threading
import tracemalloc
import uuid
import zoneinfo
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path, PurePath
from typing import NamedTuple, Self

import attrs
import pydantic
import pytest

from trio_raft import Rejected
from trio_raft._calls.command_codec import CommandCodec, basic_form
from trio_raft._calls.command_encoder import MAX_STEPS
from trio_raft._calls.outcome_codec import OutcomeCodec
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
    assert codec.encode_within(patterns[:1] * 200, Budget(steps=MAX_STEPS // 100))
    with pytest.raises(Exhausted):
        codec.encode_within(patterns, Budget(steps=MAX_STEPS // 100))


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


@dataclass
class Note:
    number: int


@attrs.frozen(slots=False)
class FrozenNote:
    number: int


class Signed:
    __slots__ = ("user",)


@attrs.define
class SlottedNote(Signed):
    number: int


class Model(pydantic.BaseModel):
    number: int


def signed(kind, user):
    note = kind(number=1)
    object.__setattr__(note, "user", user)
    return note


@pytest.mark.parametrize("kind", [Note, FrozenNote, SlottedNote])
def test_attribute_set_from_outside(kind):
    """It arrives at any depth, and earlier versions, which would drop it, are not given the command (W5)."""
    codec = CommandCodec(dict[str, list[kind | None]])
    data = codec.encode({"a": [kind(2), signed(kind, ("ann", Color.RED))]})
    plain, back = codec.decode(data)["a"]
    assert (plain, back, back.user, hasattr(plain, "user")) == (kind(2), kind(1), ("ann", Color.RED), False)
    assert codec.downgrade(data) is None


@pytest.mark.parametrize(
    ("kind", "user"), [(Note, threading.Lock()), (SlottedNote, print), (Model, "ann"), (Note, defaultdict(lambda: 1))]
)
def test_attribute_from_outside_that_cannot_be_sent(kind, user):
    """A command is refused with its name.  A result arrives without it, because its command is applied (W5)."""
    with pytest.raises(TypeError, match=rf"^{kind.__name__}\.user: "):
        round_trip([signed(kind, user)], list[kind])
    results = OutcomeCodec(kind)
    assert results.encode(signed(kind, user)) == results.encode(kind(number=1))


def test_attribute_of_a_collection():
    """It is refused, because only the items would arrive (W5)."""
    counts = Counter("a")
    counts.unit = "m"
    with pytest.raises(TypeError, match="'unit' of a Counter"):
        round_trip(signed(Note, counts))


class cached_property:  # noqa: N801
    """As libraries define it."""

    def __init__(self, function):
        self.function = function

    def __get__(self, instance, _):
        return self if instance is None else vars(instance).setdefault("lock", self.function(instance))


@pytest.mark.parametrize(
    ("decorate", "cache"),
    [
        (dataclass, functools.cached_property),
        (dataclass, cached_property),
        (attrs.define, functools.cached_property),
        (attrs.frozen(cache_hash=True), functools.cached_property),
    ],
)
def test_cached_property_is_not_sent(decorate, cache):
    """Using it changes no byte of the command, and does not keep another attribute from arriving."""

    @decorate
    class Cached(Signed):
        number: int

        @cache
        def lock(self):
            return threading.Lock()

    codec, command = CommandCodec(Cached), Cached(1)
    before = codec.encode(command)
    assert not command.lock.locked()
    assert codec.encode(command) == before
    object.__setattr__(command, "user", "ann")
    assert round_trip(command).user == "ann"


def test_cached_property_of_a_model():
    """It is no undeclared attribute."""

    class Cached(Model):
        @functools.cached_property
        def double(self):
            return 2 * self.number

    command = Cached(number=1)
    assert command.double == round_trip(command).double == 2


REPEATED = datetime.datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=datetime.UTC)


@pytest.mark.parametrize("value", [REPEATED.time(), REPEATED.timetz()])
def test_fold_is_refused(value):
    """No stored form has it (W5)."""
    with pytest.raises(ValueError, match=r"fold=1.*replace\(fold=0\)"):
        round_trip(value)
    for attribute in (value, REPEATED.replace(tzinfo=None)):
        with pytest.raises(TypeError, match="fold=1"):
            round_trip(signed(Note, attribute))


def test_fold_in_an_outcome():
    """A result or a rejection still arrives."""
    codec, value = OutcomeCodec(datetime.time), REPEATED.time()
    assert codec.decode(codec.encode(value)) == value
    with pytest.raises(Rejected) as caught:
        codec.decode(codec.encode_rejection(Rejected(value)))
    assert caught.value.args == (value,)


def test_fold_that_the_offset_shows():
    """The second 2:30 of a night arrives as that instant."""
    value = REPEATED.replace(tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
    assert round_trip(value).isoformat() == "2026-10-25T02:30:00+01:00"
