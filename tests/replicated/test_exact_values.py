"""A value comes back from a snapshot exactly, or the node says so."""

import dataclasses
import datetime
import http
import math
import re
import signal
import urllib.parse
import zoneinfo
from decimal import Decimal
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

import attrs
import dateutil.tz
import pydantic
import pytest

import trio_raft
from tests.replicated.graphs import digest, restored
from tests.replicated.node_snapshots import node_snapshot
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import totals, unpacked
from trio_raft.testing import check_machine

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Meal:
    dish: Any
    UNKNOWN: ClassVar[str] = "an unknown dish"


@attrs.frozen
class Seat:
    row: int


class Model(pydantic.BaseModel, frozen=True):
    size: int


class Box(pydantic.BaseModel, Generic[T]):
    item: T


class Point(NamedTuple):
    x: int


NOBODY = "nobody at all"
SOUP, ALSO_SOUP = Meal("soup"), Meal("soup")
INHERIT, _unset = object(), object()
PLANS = {"free": Seat(1000)}
BASKET = Meal(["bread"])
CONSTANTS = [
    *(NOBODY, "long " * 100, b"no bytes", 10**6, 1 << 80, math.nan, -math.inf, Decimal("1.50"), Meal.UNKNOWN),
    *(SOUP, ALSO_SOUP, Model(size=1), Point(1), PLANS["free"], INHERIT, _unset),
    *((SOUP, INHERIT, http.HTTPStatus.OK, ()), frozenset({"a b", (1, 2)})),
]


class Shelf(trio_raft.Replicated):
    value: Any = None
    owner: str = NOBODY
    meals: list[list[Meal]] = [[SOUP] * 2] * 2
    setting: object = INHERIT

    @trio_raft.command
    def plan(self, zone: str) -> None:
        self.value = [datetime.datetime(2027, 3, 24, 9, tzinfo=dateutil.tz.gettz(zone))]


def snapshot_with(value, number=3):
    shelf = Shelf()
    host_of(shelf).set_format(number)
    shelf.value = value
    shelf.setting = None
    return list(shelf.snapshot())


def round_trip(value, number=3):
    return restored(Shelf(), snapshot_with(value, number)).value


@pytest.mark.parametrize("constant", CONSTANTS, ids=lambda each: type(each).__name__)
def test_a_constant_comes_back_as_itself_in_any_place(constant):
    items, keys, members, record = round_trip([[1, constant], {constant: constant}, {constant}, Meal((constant,))])
    assert all(each is constant for each in [items[1], *keys, *keys.values(), *members, *record.dish])


@pytest.mark.parametrize(("value", "number"), [([SOUP, NOBODY], 2), (INHERIT, 3)])
def test_an_instance_without_a_node_writes_the_oldest_format_that_holds_its_values(value, number):
    """A hand-written machine may wrap it, and send that snapshot to a member of 0.7.0."""
    shelf = Shelf()
    shelf.value = value
    shelf.setting = None
    assert list(shelf.snapshot()) == snapshot_with(value, number)


def test_a_value_that_was_only_equal_stays_another_object():
    text, meal = round_trip([NOBODY.encode().decode(), Meal("soup"), NOBODY, SOUP])[:2]
    assert (text, meal) == (NOBODY, SOUP)
    assert text is not NOBODY
    assert meal is not SOUP


def test_a_default_has_the_constants_and_shares_nothing_else():
    shelf = Shelf()
    assert shelf.owner is NOBODY
    assert shelf.setting is INHERIT
    assert shelf.meals[1][1] is SOUP
    assert shelf.meals[0] is not shelf.meals[1]


def test_a_global_that_can_change_is_never_shared():
    basket, plans = round_trip([BASKET, PLANS])
    assert (basket, plans) == (BASKET, PLANS)
    assert basket.dish is not BASKET.dish
    assert plans is not PLANS


def holder(record=Any, **constants):
    body = {"__annotations__": {"value": list[record]}, "value": [], "__module__": __name__}
    annotations = dict.fromkeys(constants, ClassVar[Any])
    return type(
        "Holder", (trio_raft.Replicated,), body | constants | {"__annotations__": body["__annotations__"] | annotations}
    )


def deployed(old, values, new):
    machine = old()
    machine.value = values
    return restored(new(), list(node_snapshot(machine))).value


@pytest.mark.parametrize(
    ("before", "after"), [("a b", "c d"), (0.0, -0.0), ((1, 7), (True, 7)), (Decimal("7.0"), Decimal("7.00"))]
)
def test_the_stored_value_stands_if_the_constant_has_changed(before, after):
    assert repr([before]) == repr(deployed(holder(MARK=before), [before], holder(MARK=after)))


def test_a_renamed_constant_is_found_by_its_value():
    old, new = holder(OLD=Seat(7)), holder(NEW=Seat(7))
    assert deployed(old, [old.OLD], new)[0] is new.NEW


def test_a_constant_is_found_after_its_class_has_gained_a_field():
    before = dataclasses.make_dataclass("Dish", [("name", str)], frozen=True)
    after = dataclasses.make_dataclass("Dish", [("name", str), ("size", int, 1)], frozen=True)
    old, new = holder(before, NONE=before("")), holder(after, NONE=after(""))
    assert deployed(old, [old.NONE], new)[0] is new.NONE


def test_a_renamed_sentinel_needs_an_alias():
    old, mark = holder(OLD=object()), object()
    assert [mark] == deployed(old, [old.OLD], holder(NEW=mark, OLD=mark))
    with pytest.raises(ValueError, match=r"'OLD', an object.* alias"):
        deployed(old, [old.OLD], holder(NEW=mark))


def test_the_second_format_has_no_marks_and_finds_texts_by_value():
    assert snapshot_with([NOBODY, SOUP], 2) == snapshot_with([NOBODY.encode().decode(), SOUP], 2)
    assert b"SOUP" not in b"".join(snapshot_with(SOUP, 2))
    assert round_trip([NOBODY], 2)[0] is NOBODY


@pytest.mark.parametrize("value", [INHERIT, http.HTTPStatus.OK], ids=["sentinel", "enum"])
def test_the_second_format_names_nothing_new(value):
    with pytest.raises(ValueError, match=r"needs trio_raft 0\.8 on all members"):
        snapshot_with(value, 2)


@pytest.mark.parametrize(
    "value", [http.HTTPStatus.OK, re.IGNORECASE | re.DOTALL, signal.SIGTERM, urllib.parse.urlsplit("http://a/b")]
)
def test_a_value_of_an_imported_module_comes_back(value):
    found = round_trip(value)
    assert (type(value), value) == (type(found), found)


def test_a_submodule_that_only_others_import_is_refused_with_a_way_out():
    import http.cookies  # A restarted program may lack it.

    with pytest.raises(ValueError, match=r"Shelf.value cannot be saved.*'A value that cannot be saved'"):
        snapshot_with(http.cookies.SimpleCookie())


def test_a_zone_of_dateutil_keeps_its_rules():
    meeting = datetime.datetime(2027, 3, 24, 9, tzinfo=dateutil.tz.gettz("Europe/Paris"))
    assert (round_trip(meeting) + datetime.timedelta(weeks=1)).isoformat() == "2027-03-31T09:00:00+02:00"


def boxed():
    return Box[int](item=1)  # At the top of a module, pydantic would bind that class there.


def at(zone):
    return datetime.datetime(2027, 3, 24, tzinfo=zone)


@pytest.mark.parametrize(
    ("value", "notice"),
    [
        (at(dateutil.tz.gettz("Europe/Paris")), "has a time zone"),
        (at(dateutil.tz.tzstr("EST5EDT")), "has a time zone"),
        (boxed(), "is a generic model"),
        (BASKET, "is a global that can change"),
        (at(dateutil.tz.UTC), ""),
        (at(dateutil.tz.tzoffset(None, 3600)), ""),
        (at(zoneinfo.ZoneInfo("Europe/Paris")), ""),
    ],
)
def test_an_inexact_value_is_logged_once_without_data(value, notice, caplog):
    shelf = Shelf()
    shelf.value = {"secret": value}
    host = host_of(shelf)
    for _ in range(2):
        list(host.copier.in_steps(shelf.snapshot))
    expected = [True] if notice else []
    assert expected == [each.startswith(f"Shelf.value[...] {notice}") for each in caplog.messages]
    shelf.value = None
    list(host.copier.in_steps(shelf.snapshot))
    assert not host.copier.inexact_values()


async def test_status_names_an_inexact_value_and_stays_healthy(raft_cluster):
    async with raft_cluster(Shelf) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Shelf.plan("Europe/Paris"))
        await leader.verify()
        status = await leader.status()
    assert {("inexact_value", False)} == {(each.code, each.degrades) for each in status.problems}
    assert all("Shelf.value[0]" in each.text and "ZoneInfo" in each.remedy for each in status.problems)


@pytest.mark.real_clock
@pytest.mark.slow
def test_check_machine_logs_an_inexact_value_and_passes(caplog, hash_seeds):
    hash_seeds(0)
    check_machine(Shelf, [Shelf.plan("Europe/Paris"), Shelf.plan("EST5EDT4,M3.2.0,M11.1.0")])
    assert "Shelf.value[0] has a time zone" in caplog.text


# ---------------------------------------------------------------------------------------------- computed fields


@dataclasses.dataclass
class Post:
    title: str


@dataclasses.dataclass(frozen=True, slots=True)
class WithHook:
    title: str
    slug: str = dataclasses.field(init=False, default="")

    def __post_init__(self):
        object.__setattr__(self, "slug", self.title.lower())


@attrs.define
class WithAttrs:
    title: str
    slug: str = attrs.field(init=False)

    def __attrs_post_init__(self):
        self.slug = self.title.lower()


@attrs.define
class WithFactory:
    title: str
    slug: str = attrs.field(init=False, default=attrs.Factory(lambda self: self.title.lower(), takes_self=True))


class WithValidator(pydantic.BaseModel):
    title: str = pydantic.Field(alias="Title")
    slug: str = ""

    @pydantic.model_validator(mode="after")
    def compute(self):
        self.slug = self.title.lower()
        return self


class WithPrivate(pydantic.BaseModel):
    title: str
    _slug: str

    def model_post_init(self, _context):
        self._slug = self.title.lower()

    @property
    def slug(self):
        return self._slug


@dataclasses.dataclass
class Shouting:
    title: str
    slug: str = dataclasses.field(init=False)

    def __post_init__(self):
        self.title += "!"
        self.slug = self.title.lower()


@dataclasses.dataclass
class Counting:
    title: str
    views: int = dataclasses.field(init=False, default=0)

    def __post_init__(self):
        self.title += "!"


@pytest.mark.parametrize("record", [WithHook, WithAttrs, WithFactory, WithValidator, WithPrivate])
def test_a_stored_record_gets_the_field_that_its_new_class_computes(record):
    [post] = deployed(holder(Post), [Post("Hello")], holder(record))
    assert (post.title, post.slug) == ("Hello", "hello")


@pytest.mark.parametrize("record", [WithHook, WithAttrs, WithFactory, WithValidator, WithPrivate])
def test_a_computed_field_makes_no_member_differ_during_a_deploy(record):
    old, new = holder(Post)(), holder(record)()
    old.value = [Post("Hello")]
    new = restored(new, list(node_snapshot(old)))
    assert len(set(totals({"old": unpacked(digest(old)), "new": unpacked(digest(new))}).values())) == 1


def test_a_digest_ignores_whether_a_value_is_a_constant():
    one, other = Shelf(), Shelf()
    one.value = {NOBODY: SOUP, "inherit": INHERIT}
    other.value = {NOBODY.encode().decode(): Meal("soup"), "inherit": INHERIT}
    assert digest(one) == digest(other)


def test_a_constructor_that_is_not_idempotent_computes_nothing():
    with pytest.raises(ValueError, match=r"'slug' of Shouting.* would change the stored field 'title'.* property"):
        deployed(holder(Post), [Post("Hello!")], holder(Shouting))
    [post] = deployed(holder(Post), [Post("Hello!")], holder(Counting))
    assert (post.title, post.views) == ("Hello!", 0)


def test_a_global_may_be_anything(monkeypatch):
    class Unhashable(type):
        __hash__ = None

    class Proxy(metaclass=Unhashable):
        def __getattribute__(self, name):
            raise RuntimeError(name)

    monkeypatch.setitem(globals(), "Proxy", Proxy)
    monkeypatch.setitem(globals(), "PROXY", Proxy())
    monkeypatch.setitem(globals(), "PROXIES", (Proxy(),))

    class Plain(trio_raft.Replicated):
        names: list[str] = ["ada"]

    assert b"ada" in b"".join(Plain().snapshot())
    assert round_trip(Seat(1)) == Seat(1)
