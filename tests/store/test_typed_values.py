"""Typed values: what is stored, what comes back, and what is refused.  The calls are in ``test_typed_calls.py``."""

from __future__ import annotations

import dataclasses
import enum
import json
import math
import subprocess
import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Self,
    TypedDict,
    TypeVar,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from typing_extensions import TypeAliasType

from trio_raft.store import InvalidArgument
from trio_raft.store._client.values import pack, unpack
from trio_raft.store._typed.values import check_value_type, from_plain

T = TypeVar("T")
UserId = NewType("UserId", int)
Json = TypeAliasType("Json", "int | str | list[Json] | dict[str, Json]")
SECRET = "hunter2"
ID = UUID(int=7)
NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, 2)


class Level(enum.IntEnum):
    LOW = 1


class Mode(enum.StrEnum):
    FAST = "fast"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Style(enum.Enum):
    NORMAL = (Colour.RED, 0)


Untyped = attrs.make_class("Untyped", {"anything": attrs.field(), "day": attrs.field(type=date)})
Endless = list["Endless"]


class Point(NamedTuple):
    x: int
    y: int = 0


class Options(TypedDict):
    since: date
    note: NotRequired[str]


@dataclass(frozen=True)
class Mail:
    to: str
    copies: int = 1


@dataclass(frozen=True)
class UrgentMail(Mail):
    pager: str = ""


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


@dataclass
class Start:
    at: int
    kind: Literal["start"] = "start"


@dataclass
class Stop:
    at: int
    kind: Literal["stop"] = "stop"


@dataclass(slots=True)
class Box(Generic[T]):
    item: T
    more: list[T] = field(default_factory=list)
    label: str = ""


@dataclass
class Mailbox(Box[Mail]):
    date: date | None = None


@dataclass
class Tree:
    children: list[Tree]
    sibling: Self | None = None


@dataclass(frozen=True)
class Counted:
    count: int = field(init=False, default=0)
    LIMIT: ClassVar[int] = 3


@attrs.frozen
class Account:
    _owner: str
    balance: int = attrs.field(alias="cents", default=0, validator=attrs.validators.ge(0))
    port: str = attrs.field(default="1", converter=lambda text: str(int(text)))


@attrs.frozen
class Doubled:
    number: int = attrs.field(converter=lambda number: 2 * number)


@dataclass
class Checked:
    word: str

    def __post_init__(self):
        if self.word == SECRET:
            raise ValueError(self.word)


class User(pydantic.BaseModel, strict=True):
    user_id: int = pydantic.Field(alias="userId", gt=0)
    seen: datetime | None = None
    tags: set[str] = set()
    photo: bytes = b""


class Team(pydantic.BaseModel, extra="forbid"):
    size: int = 0
    users: list[User] = []
    mail: Mail | None = None
    motto: str = ""

    @pydantic.field_validator("motto")
    @classmethod
    def check(cls, motto):
        if motto == SECRET:
            raise ValueError(motto)
        return motto


class Migrated(pydantic.BaseModel):
    when: datetime
    pair: tuple[int, int]
    counts: dict[int, int]

    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, data):
        return dict(data)


class Renamed(pydantic.BaseModel, extra="allow"):
    read: int = pydantic.Field(validation_alias="in")
    written: int = pydantic.Field(serialization_alias="out")


class Bank(pydantic.BaseModel, arbitrary_types_allowed=True):
    accounts: list[Account]


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


Numbers = pydantic.RootModel[set[int]]


@pydantic.dataclasses.dataclass
class Site:
    url: pydantic.HttpUrl


def holder(kind):
    """A dataclass whose one field, ``it``, has this type."""
    return dataclasses.make_dataclass("Holder", [("it", kind)])


def stored(value):
    return unpack(pack(value, "k"))


def read(plain, kind):
    check_value_type(kind)
    return from_plain(plain, kind, "the key 'k'")


def refusal(function, *arguments):
    with pytest.raises(InvalidArgument) as caught:
        function(*arguments)
    text = str(caught.value)
    assert "'k'" in text
    assert SECRET not in text
    assert len(text) < 1000
    assert text.isprintable()
    assert caught.value.__context__ is caught.value.__cause__ is None
    return text


FORMS = [
    *((type(value), value, value) for value in (True, 2**64 - 1, 0.5, "é", b"\xff")),
    (None, None, None),
    (int | None, None, None),
    (int | float | str | bool, 1, 1),
    (int | float | str | bool, True, True),
    (int | Decimal, Decimal(5), "5"),
    (str | date | datetime, NOON, "2030-01-02T12:00:00+00:00"),
    (Colour | str, Colour.RED, "red"),
    (str | Path, "a", "a"),
    (Literal[1, True, Colour.RED], True, True),
    (Literal[1, True, Colour.RED], Colour.RED, "red"),
    (Colour, Colour.PAIR, [1, 2]),
    (Level, Level.LOW, 1),
    (Mode, Mode.FAST, "fast"),
    (Access, Access.READ | Access.WRITE, 3),
    (date, date(2030, 1, 2), "2030-01-02"),
    (time, time(1, 2), "01:02:00"),
    (timedelta, timedelta(minutes=-1.5), -90.0),
    (Decimal, Decimal("1.10"), "1.10"),
    (UUID, ID, str(ID)),
    (Path, Path("/a/b"), "/a/b"),
    (bytearray, bytearray(b"\xff"), b"\xff"),
    (Fraction, Fraction(-1, 3), "-1/3"),
    (int | Decimal | Fraction, Fraction(2), "2/1"),
    (IPv4Address | IPv6Address | str, IPv6Address("fe80::1%eth0"), "fe80::1%eth0"),
    (IPv4Address | IPv4Network, IPv4Address("192.0.2.1"), "192.0.2.1"),
    (IPv4Address | IPv4Network, IPv4Network("192.0.2.1/32"), "192.0.2.1/32"),
    (IPv4Network | IPv4Interface, IPv4Interface("192.0.2.1/24"), "192.0.2.1/24"),
    (dict[IPv6Network, IPv6Interface], {IPv6Network("::/64"): IPv6Interface("::1/64")}, {"::/64": "::1/64"}),
    (Colour | None, None, None),
    (Mode | None, None, None),
    (Style, Style.NORMAL, ["red", 0]),
    (Untyped, Untyped([1], date(2030, 1, 2)), {"anything": [1], "day": "2030-01-02"}),
    (tuple[int, str], (1, "a"), [1, "a"]),
    (tuple[()], (), []),
    (tuple[Mode, ...], (Mode.FAST,), ["fast"]),
    (tuple, (1, "a"), [1, "a"]),
    (set[int], {10, 9, -1}, [-1, 9, 10]),
    (frozenset[str | None], frozenset(["b", None, "a"]), [None, "a", "b"]),
    (set[Mail], {Mail("b"), Mail("a")}, [{"to": "a", "copies": 1}, {"to": "b", "copies": 1}]),
    (Sequence[int], [1], [1]),
    (Mapping[UserId, str], {-1: "a"}, {"-1": "a"}),
    (dict[Level | Mode, int], {Level.LOW: 1, Mode.FAST: 2}, {"1": 1, "fast": 2}),
    (dict[UUID, bool], {ID: True}, {str(ID): True}),
    (dict[tuple[int, int], int], {(1, 2): 3}, {"[1, 2]": 3}),
    (dict, {"a": [1]}, {"a": [1]}),
    (Any, {"a": [None, b""]}, {"a": [None, b""]}),
    (Json, {"a": [1, ["b"]]}, {"a": [1, ["b"]]}),
    (Annotated[int, []], 1, 1),
    (Final[int], 1, 1),
    (Point, Point(1, 2), {"x": 1, "y": 2}),
    (Options, {"since": date(2030, 1, 2)}, {"since": "2030-01-02"}),
    (Start | Stop, Stop(1), {"at": 1, "kind": "stop"}),
    (Mail | UrgentMail | None, Mail("a"), {"to": "a", "copies": 1}),
    (Mail | UrgentMail | None, UrgentMail("a"), {"to": "a", "copies": 1, "pager": ""}),
    (Cat | dict[str, str], {"name": "a", "b": "c"}, {"name": "a", "b": "c"}),
    (Box[Cat], Box(Cat("a")), {"item": {"name": "a"}, "more": [], "label": ""}),
    (Mailbox, Mailbox(Mail("a")), {"item": {"to": "a", "copies": 1}, "more": [], "label": "", "date": None}),
    (Tree, Tree([], Tree([])), {"children": [], "sibling": {"children": [], "sibling": None}}),
    (Account, Account("ann", cents=5), {"owner": "ann", "cents": 5, "port": "1"}),
    (
        User,
        User(userId=1, seen=NOON, tags=set("cabde")),
        {"userId": 1, "seen": "2030-01-02T12:00:00Z", "tags": [*"abcde"], "photo": ""},
    ),
    (
        User | Cat,
        User(userId=1, seen=NOON, tags={"a"}, photo=b"\xff"),
        {"userId": 1, "seen": NOON.isoformat(), "tags": ["a"], "photo": b"\xff"},
    ),
    (Team, Team(mail=Mail("a")), {"size": 0, "users": [], "mail": {"to": "a", "copies": 1}, "motto": ""}),
    (
        Migrated,
        Migrated(when=NOON, pair=(1, 2), counts={1: 2}),
        {"when": "2030-01-02T12:00:00Z", "pair": [1, 2], "counts": {"1": 2}},
    ),
    (Bank, Bank(accounts=[Account("a")]), {"accounts": [{"owner": "a", "cents": 0, "port": "1"}]}),
    (Numbers, Numbers({8, 1}), [1, 8]),
    (Site, Site("http://localhost/"), {"url": "http://localhost/"}),
]


@pytest.mark.parametrize(("kind", "value", "form"), FORMS, ids=range(len(FORMS)))
def test_a_field_is_stored_in_its_form_and_comes_back(kind, value, form):
    cls = holder(kind)
    assert repr(stored(cls(value))) == repr({"it": form})
    for found in (read({"it": form}, cls).it, read(form, kind)):
        assert (found, type(found)) == (value, type(value))


def test_a_model_with_separate_aliases_is_stored_by_its_names():
    value, form = Renamed(**{"in": 1}, written=2, other=3), {"read": 1, "written": 2, "other": 3}
    if pydantic.VERSION.startswith("2.10."):  # It cannot read a field by its name.
        assert "in: Field required" in refusal(stored, value)
    else:
        assert (repr(stored(value)), read(form, Renamed)) == (repr(form), value)


def test_typed_values_may_be_inside_plain_ones():
    value = {"a": [Mail("a"), None], "b": [User(userId=1), Numbers({1})]}
    assert read(stored(value), dict[str, list[Mail | User | Numbers | None]]) == value


def test_the_reader_names_the_arguments_of_a_generic_class():
    box = Box(Mail("a"), [Mail("b")])
    assert read(stored(box), Box[Mail]) == box
    assert read(stored(box), Box).item == {"to": "a", "copies": 1}
    assert "more[0].to: expected str" in refusal(stored, Box(Mail("a"), [Mail(5)]))
    assert "label: expected str" in refusal(stored, Box(1, label=5))


def test_a_field_outside_the_constructor_is_kept():
    object.__setattr__(value := Counted(), "count", 2)
    assert (read(stored(value), Counted).count, read({}, Counted).count) == (2, 0)


def test_the_default_of_a_model_that_uses_enum_values_is_stored():
    model = pydantic.create_model("Model", __config__={"use_enum_values": True}, colour=(Colour, Colour.RED))
    assert stored(model()) == {"colour": "red"}


def test_an_int_is_a_float():
    assert repr(read(stored(holder(float)(1))["it"], float)) == "1.0"


def test_a_time_keeps_its_offset():
    twice = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert stored(holder(datetime)(twice)) == {"it": "2030-10-27T02:30:00+01:00"}


@pytest.mark.parametrize("value", [Mail("a"), Account("a"), User(userId=1), Point(1)])
def test_new_fields_are_ignored_and_missing_ones_get_their_defaults(value):
    name, first = next(iter(stored(holder(type(value))(value))["it"].items()))
    assert read({name: first, "new": 1}, type(value)) == value


@pytest.mark.parametrize(
    ("kind", "plain", "problem"),
    [
        (int, "5", "expected int, found str"),
        (int, True, "expected int, found bool"),
        (int, 5.0, "expected int, found float"),
        (float, True, "expected float, found bool"),
        (bool, "no", "expected bool, found str"),
        (bool, 0, "expected bool, found int"),
        (str, 5, "expected str, found int"),
        (str, None, "expected str, found None"),
        (bytes, SECRET, "expected bytes, found str"),
        (list[int], [1, 2, True], "[2]: expected int, found bool"),
        (list[str], SECRET, "expected list[str], found str"),
        (list[str], {"a": 1}, "expected list[str], found dict"),
        (tuple[int, int], [1], "expected 2 items, found 1"),
        (int | None, SECRET, "expected int | None, found str"),
        (Level, True, "no member of Level"),
        (Mode, SECRET, "no member of Mode"),
        (Literal[1], True, "no member of Literal[1]"),
        (datetime, "2030-01-02", "no valid datetime"),
        (datetime | None, SECRET, "no valid datetime"),
        (Decimal, SECRET, "no valid Decimal"),
        (Decimal, 0.1, "expected Decimal, found float"),
        (timedelta, 1e300, "no valid timedelta"),
        (UUID, SECRET, "no valid UUID"),
        (bytearray, 5, "expected bytearray, found int"),
        (Fraction, 0.5, "expected Fraction, found float"),
        *((Fraction, text, "no valid Fraction") for text in (SECRET, "1/0", "1e999999999")),
        (IPv4Address, 1, "expected IPv4Address, found int"),
        (IPv4Address, SECRET, "no valid IPv4Address"),
        (IPv4Network, "192.0.2.1/24", "no valid IPv4Network"),
        (Mail, [SECRET], "expected Mail, found list"),
        (Mail, {}, "to: it is missing"),
        (Options, {}, "since: it is missing"),
        (Mail | None, {"to": "a", "copies": SECRET}, "copies: expected int, found str"),
        (Mail | UrgentMail, {"to": "a", "pager": 5}, "pager: expected str"),
        (Start | Stop, {"at": SECRET, "kind": "stop"}, "at: expected int"),
        (Start | Stop, {"at": 1, "kind": SECRET}, "kind: it is no member"),
        (Cat | Dog, {"name": "a"}, "it fits Cat and Dog"),
        (dict[str, list[Mail]], {"a\n\x1b": [{"to": 5}]}, r"['a\n\x1b'][0].to: expected str"),
        (dict[str, int], {"k" * 10_000: SECRET}, "kkk"),
        (dict[int, int], {"a": 1}, "['a']: expected int as the key"),
        (dict[int, int], {"1": 1, " 1": 2}, "two of its keys"),
        (set[Any], [[SECRET]], "TypeError"),
        (Account, {"owner": SECRET, "cents": -1}, "cents: Account refused it with ValueError"),
        (Account, {"owner": "a", "port": SECRET}, "port: Account refused it with ValueError"),
        (Checked, {"word": SECRET}, "Checked refused it with ValueError"),
        (Team, {"size": "5"}, "size: Input should be a valid integer"),
        (Team, {"size": True}, "size: Input should be a valid integer"),
        (Team, {"users": [{"userId": 0}]}, "users[0].userId: Input should be greater than 0"),
        (Team, {"users": [{"userId": 1, "seen": 5}]}, "users[0].seen: "),
        (Team, {"motto": SECRET}, "motto: pydantic refused it"),
        (Team, {"new\n": SECRET}, r"['new\n']: Extra inputs"),
        (Bank, {"accounts": [{"owner": 5}]}, "accounts[0].owner: expected str"),
    ],
)
def test_a_read_names_the_field_but_not_the_value(kind, plain, problem):
    assert problem in refusal(read, plain, kind)


@pytest.mark.parametrize(
    ("kind", "value", "problem"),
    [
        (int, SECRET, "it: expected int, found str"),
        (int, True, "it: expected int, found bool"),
        (int, 2**64, "it: a number must"),
        (float, math.nan, "it: a number must"),
        (float, 2**53 + 1, "it: it would come back changed"),
        (str, "\ud800", "it: a text must not"),
        (str, Path(SECRET), "it: its PosixPath would come back as str"),
        (str, Colour.RED, "it: its Colour would come back as str"),
        (date, NOON, "it: it is no valid date"),
        (bytes, bytearray(1), "it: its bytearray would come back as bytes"),
        (bytearray, bytearray(2 << 20), "it: the value has more than 1048576 bytes"),
        (Fraction, 1, "it: its int would come back as Fraction"),
        (IPv4Address, IPv4Interface("192.0.2.1/24"), "it: it is no valid IPv4Address"),
        (list[int], (1,), "it: its tuple would come back as list"),
        (dict[str, int], {1: 1}, "it: its keys would come back changed"),
        (dict[Any, int], {1: 1, "1": 2}, "it: its keys would come back changed"),
        (dict[bytes, int], {b"a": 1}, "it: bytes cannot be the key"),
        (Options, {"since": date.min, "other": 1}, "it: its keys would come back changed"),
        (Any, [NOON], "it[0]: its datetime would come back as str"),
        (Any, Mail(SECRET), "it: its Mail would come back as dict"),
        (Any, object(), "it: the type object cannot be stored"),
        (list[Mail], [UrgentMail(SECRET)], "it[0]: its UrgentMail would come back as Mail"),
        (Mail, {"to": SECRET}, "it: its dict would come back as Mail"),
        (Cat | Dog, Dog(SECRET), "it: it fits Cat and Dog"),
        (Colour | str, "red", "it: its str would come back as Colour"),
        (Doubled, Doubled(1), "it.number: it would come back changed"),
        (Login, Login(password=SECRET), "it.password: it would come back changed"),
        (Team, Team.model_construct(size=SECRET), "it.size: Input should be a valid integer"),
        (Team, Team(mail=UrgentMail(SECRET)), "it.mail: its UrgentMail would come back as Mail"),
    ],
)
def test_a_write_refuses_what_would_not_come_back(kind, value, problem):
    assert problem in refusal(stored, holder(kind)(value))


@pytest.mark.parametrize("value", [(1,), {1}, Point(1), NOON, Colour.RED, Mail, [User]])
def test_other_values_need_a_class_around_them(value):
    with pytest.raises(TypeError, match="make it a field"):
        stored(value)


def test_cyclic_deep_and_huge_values_are_refused():
    cycle, deep, team = Tree([]), Tree([]), Team()
    cycle.children += [cycle, cycle]
    team.users.append(team)
    for _ in range(5000):
        deep = Tree([deep])
    assert all("contains itself, or is nested" in refusal(stored, value) for value in (cycle, deep, team))
    wide = Tree([])
    for _ in range(30):
        wide = Tree([wide, wide])
    many = [Mail("x" * 500_000)] * 100_000
    assert all("more than 1048576 bytes" in refusal(stored, value) for value in (wide, many, Mail("x" * (2 << 20))))


def test_a_deep_value_of_another_program_is_refused():
    plain = []
    for _ in range(1000):
        plain = [plain]
    assert "nested too deeply" in refusal(read, plain, Json)


@dataclass
class Left:
    inner: Left | Right | None
    side: list[int]


@dataclass
class Right:
    inner: Left | Right | None
    side: list[str]


def test_nested_unions_do_not_take_exponential_time():
    value = None
    for _ in range(60):
        value = Right(value, ["a"])
    assert read(stored(value), Left | Right) == value


@pytest.mark.parametrize(
    "kind",
    [5, "Mail", Mail("a"), [int], complex, Callable[[], int], list[complex], threading.Thread, type[int], dict[str]],
)
def test_an_unsupported_value_type_is_a_type_error(kind):
    with pytest.raises(TypeError, match="value_type"):
        check_value_type(kind)


def test_an_unsupported_field_is_a_type_error():
    with pytest.raises(TypeError, match=r"'k' cannot be stored: Holder\.it has complex"):
        stored(holder(list[complex])([]))
    with pytest.raises(TypeError, match=r"annotations of Holder.*'Missing'"):
        check_value_type(list[holder("Missing")])
    with pytest.raises(TypeError, match="annotations of Nested have no end"):
        check_value_type(type("Nested", (holder(Any),), {"__annotations__": {"it": Endless}}))


def test_a_local_class_means_itself_by_its_name():
    @dataclass
    class Mail:
        answer: Mail | None

    assert read(stored(Mail(Mail(None))), Mail) == Mail(Mail(None))


def test_a_model_may_have_attrs_classes_in_collections_that_only_pydantic_knows():
    class Branch(pydantic.BaseModel, arbitrary_types_allowed=True):
        accounts: OrderedDict[str, Account]

    branch = Branch(accounts=OrderedDict(a=Account("ann")))
    assert read(stored(branch), Branch) == branch


def test_an_older_pydantic_is_named(monkeypatch):
    model = pydantic.create_model("Model", number=(int, 1))
    monkeypatch.delattr(pydantic.TypeAdapter, "rebuild")
    with pytest.raises(TypeError, match=r"Model needs pydantic 2\.10 or newer"):
        stored(model())


@pytest.mark.real_clock
def test_threads_may_meet_a_new_class_at_once():
    def convert(cls):
        start.wait(30)
        return read(stored(cls([Tree([Tree([])])])), cls).it

    start, interval = threading.Barrier(4), sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(4) as pool:
            for _ in range(20):
                assert [*pool.map(convert, [holder(list[Tree | Mail])] * 4)] == [[Tree([Tree([])])]] * 4
    finally:
        sys.setswitchinterval(interval)


@pytest.mark.real_clock
@pytest.mark.slow
def test_pydantic_is_not_imported():
    program = """
import dataclasses, sys
from trio_raft.store._client.values import pack
pack(dataclasses.make_dataclass("A", [("a", int)])(1), "k")
assert "pydantic" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


OFFSETS = st.sampled_from([None, UTC, timezone(timedelta(minutes=-90))])
KEYS = [
    (bool, st.booleans()),
    (int, st.integers(-(2**63), 2**64 - 1)),
    (float, st.floats(allow_nan=False, allow_infinity=False)),
    (str, st.text("a1é\0😀")),
    (datetime, st.datetimes(timezones=OFFSETS)),
    (time, st.times(timezones=OFFSETS)),
    (timedelta, st.timedeltas(timedelta(days=-36500), timedelta(days=36500))),
    (Decimal, st.decimals(allow_nan=False)),
    (UUID, st.uuids()),
    (Colour, st.sampled_from(Colour)),
    (Point, st.builds(Point, st.integers(0, 9), st.integers(0, 9))),
]


def around(inner, key):
    """Each argument and each result is a type with a strategy for its values."""
    (kind, values), (key_kind, keys), cls = inner, key, holder(inner[0])
    return [
        (list[kind], st.lists(values, max_size=3)),
        (kind | None, st.none() | values),
        (tuple[kind, key_kind], st.tuples(values, keys)),
        (dict[key_kind, kind], st.dictionaries(keys, values, max_size=3)),
        (set[key_kind], st.sets(keys, max_size=2)),
        (Box[kind], st.builds(Box, values)),
        (cls, st.builds(cls, values)),
    ]


@seed(1)
@given(st.data())
def test_any_value_comes_back_also_through_json(data):
    typed = data.draw(st.sampled_from(KEYS))
    for _ in range(data.draw(st.integers(0, 3))):
        typed = data.draw(st.sampled_from(around(typed, data.draw(st.sampled_from(KEYS)))))
    value = holder(typed[0])(data.draw(typed[1]))
    assert read(json.loads(json.dumps(stored(value))), type(value)) == value
