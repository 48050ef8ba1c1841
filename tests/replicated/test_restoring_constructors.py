"""A restore runs constructors for new fields and unsaved attributes.  That changes no stored value."""

import dataclasses
import functools
import threading
from collections import defaultdict, deque
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import attrs
import pydantic
import pytest

import trio_raft
from tests.replicated.graphs import restored
from tests.replicated.node_snapshots import node_snapshot

WARNING = "a restore has computed"


def holder(record):
    class Holder(trio_raft.Replicated):
        records: list[record] = []

        @trio_raft.command
        def add(self, title: str) -> None:
            self.records.append(record(title))

    return Holder


def after_restore(records, new_class):
    machine = holder(type(records[0]))()
    machine.records = records
    return restored(holder(new_class)(), list(node_snapshot(machine))).records


# ---------------------------------------------------------------------------------------------- shared parts


@dataclasses.dataclass(slots=True)
class Door:
    opened_for: int = dataclasses.field(init=False)


@dataclasses.dataclass
class Hall:
    count: int = 0
    was_empty: bool | None = None
    bits: bytearray = dataclasses.field(default_factory=lambda: bytearray(3))
    recent: deque[int] = dataclasses.field(default_factory=lambda: deque([7], maxlen=1))
    rows: Any = dataclasses.field(default_factory=lambda: defaultdict(set))
    names: Any = dataclasses.field(default_factory=SimpleNamespace)
    door: Door = dataclasses.field(default_factory=Door)

    @functools.cached_property
    def is_empty(self):
        return not self.count

    @functools.cached_property
    def taken(self):
        return list(range(self.count))

    def take(self):
        self.count += 1
        self.bits[1:] = b"\1"
        self.recent.append(1)
        self.rows[0, 1].add(1)
        self.names.first = "ada"
        self.door.opened_for = 1
        self.was_empty = self.is_empty
        return self

    def seen(self):
        return self.is_empty, vars(self) | {"door": hasattr(self.door, "opened_for")}


@dataclasses.dataclass
class Booking:
    hall: Hall


@dataclasses.dataclass
class WithHook:
    hall: Hall
    note: str = ""

    def __post_init__(self):
        self.hall.take()


@dataclasses.dataclass
class WithOwnInit:
    hall: Hall
    note: str = ""

    def __init__(self, hall):
        self.hall = hall.take()


class Refusing(WithHook):
    def __post_init__(self):
        self.hall.take()
        raise ValueError("the seat is taken")


@attrs.frozen
class WithConverter:
    hall: Hall = attrs.field(converter=Hall.take)
    note: str = ""


class WithValidator(pydantic.BaseModel):
    hall: Any
    note: str = ""

    @pydantic.model_validator(mode="after")
    def take(self):
        self.hall.take()
        return self


@pytest.mark.parametrize("record", [WithHook, WithOwnInit, Refusing, WithConverter, WithValidator])
def test_a_plain_new_field_changes_no_shared_part(record, caplog):
    hall = Hall()
    first, second = after_restore([Booking(hall), Booking(hall)], record)
    assert first.hall is second.hall
    assert (first.hall.seen(), first.note) == (Hall().seen(), "")
    assert WARNING not in caplog.text


def test_a_plain_new_field_leaves_no_stale_list_in_a_cache():
    class Numbered(WithHook):
        def __post_init__(self):
            assert self.hall.take().taken == [0]

    [booking] = after_restore([Booking(Hall())], Numbered)
    assert booking.hall.taken == []


# ---------------------------------------------------------------------------------------------- unsaved attributes


@dataclasses.dataclass
class Till:
    hall: Hall

    def __post_init__(self):
        self.hall.take()
        self.lock = threading.Lock()
        self.cash = Decimal(0)
        self.sales = []


@dataclasses.dataclass
class Shift:
    till: Till

    def __post_init__(self):
        self.lock = threading.Lock()
        self.till.sales.append("opened")


def test_an_unsaved_attribute_changes_no_stored_value():
    shift = Shift(Till(Hall()))
    vars(shift.till).update(hall=Hall(), cash=Decimal("0.00"), sales=[])
    [shift] = after_restore([shift], Shift)
    assert (shift.till.hall.seen(), str(shift.till.cash), shift.till.sales) == (Hall().seen(), "0.00", [])
    assert not shift.till.lock.locked()


@pytest.mark.parametrize("decorate", [dataclasses.dataclass, attrs.define])
def test_an_unsaved_attribute_still_refers_to_the_cached_lock_of_a_part(decorate):
    @decorate
    class Account:
        @functools.cached_property
        def lock(self):
            return threading.Lock()

    @dataclasses.dataclass
    class Transfer:
        account: Account

        def __post_init__(self):
            self.is_busy = self.account.lock.locked

    [transfer] = after_restore([Transfer(Account())], Transfer)
    with transfer.account.lock:
        assert transfer.is_busy()


@pytest.mark.parametrize("free", [0, None, Decimal(0)])
def test_a_cached_property_keeps_what_the_constructor_assigns_unless_a_command_has_reset_it(free):
    @dataclasses.dataclass
    class Order:
        weight: int

        def __post_init__(self):
            self.lock = threading.Lock()
            self.fee = free

        @functools.cached_property
        def fee(self):
            return self.weight

    orders = [Order(1), Order(2), Order(3)]
    del orders[1].fee, orders[2].fee
    assert orders[2].fee == 3
    assert [each.fee for each in after_restore(orders, Order)] == [free, 2, 3]


def test_a_cached_value_without_a_hash_stops_no_snapshot():
    @dataclasses.dataclass
    class Keys:
        bits: int

        def __post_init__(self):
            self.lock = threading.Lock()

        @functools.cached_property
        def space(self):
            return range(1 << self.bits)

    keys = Keys(16384)
    assert keys.space == after_restore([keys], Keys)[0].space


@pytest.mark.parametrize("order", [(0, 1, 2, 3), (3, 2, 1, 0), (2, 0, 3, 1)])
def test_a_factory_may_read_the_new_field_of_a_shared_record(order):
    def version(factory):
        @attrs.define
        class Link:
            before: Any
            if factory:
                depth: int = attrs.Factory(factory, takes_self=True)

        return Link

    old = version(None)
    links = [old(None)]
    links.extend(old(links[-1]) for _ in range(3))
    stored = [links[each] for each in order]
    new = version(lambda self: self.before.depth + 1 if self.before else 0)
    assert tuple(each.depth for each in after_restore(stored, new)) == order
    with pytest.raises(ValueError, match="Link cannot be made: AttributeError"):
        after_restore(stored, version(lambda self: self.before.depth))


def test_an_unsaved_attribute_still_refers_to_a_stored_one_beside_a_new_field():
    def version(number):
        @dataclasses.dataclass
        class Inbox:
            owner: str
            if number == 2:
                note: str = ""

            def __post_init__(self):
                self.letters = []
                self.deliver = self.letters.append

        return Inbox

    [inbox] = after_restore([version(1)("ada")], version(2))
    inbox.deliver("hello")
    assert inbox.letters == ["hello"]


# ---------------------------------------------------------------------------------------------- computed fields


@dataclasses.dataclass
class Post:
    title: Any


@dataclasses.dataclass
class Measured:
    title: Any
    note: str = ""
    size: int = 0

    def __post_init__(self):
        self.size = len(self.title)
        self.initial = self.title[0]


@attrs.define
class MeasuredByFactory:
    title: Any
    note: str = ""
    size: int = attrs.Factory(lambda self: len(self.title), takes_self=True)


class MeasuredModel(pydantic.BaseModel):
    title: Any
    note: str = ""
    size: int = pydantic.Field(default_factory=lambda fields: len(fields["title"]))


@pytest.mark.parametrize("record", [Measured, MeasuredByFactory, MeasuredModel])
def test_a_restore_names_the_field_that_it_has_computed(record, caplog):
    posts = after_restore([Post(["green", "tea"]), Post(["jam"])], record)
    assert [post.size for post in after_restore(posts, record)] == [2, 1]
    [warning] = caplog.messages
    assert warning.startswith(f"{WARNING} {record.__name__}.size, which")
    assert "property" in warning
    assert "switch_version" in warning


def test_a_record_keeps_the_undeclared_attribute_of_its_new_constructor():
    [post] = after_restore([Post("jam")], Measured)
    assert post.initial == "j"


@dataclasses.dataclass
class Thread:
    title: Any
    note: str = ""

    def __post_init__(self):
        self.title.thread = self


def test_a_part_keeps_the_link_that_its_owners_new_constructor_sets():
    [thread] = after_restore([Post(Hall())], Thread)
    assert thread.title.thread is thread


def test_the_factory_of_a_new_field_may_read_a_new_field_of_the_records_owner():
    def version(number):
        @attrs.define
        class Line:
            order: Any
            if number == 2:
                currency: str = attrs.Factory(lambda self: self.order.currency, takes_self=True)

        @attrs.define
        class Order:
            lines: list[Line]
            if number == 2:
                currency: str = "EUR"

        order = Order([])
        order.lines.append(Line(order))
        return order

    [order] = after_restore([version(1)], type(version(2)))
    assert order.lines[0].currency == "EUR"


@pytest.mark.real_clock
async def test_a_start_warns_once(one_node, caplog):
    """It reads the snapshot twice, because it first checks the changed class."""
    old = holder(Post)
    async with one_node(old()) as node:
        await node.propose(old.add("jam"))
        await node.snapshot()
    async with one_node(holder(Measured)()) as node:
        assert await node.read(lambda machine: machine.records[0].size) == 3
    assert caplog.text.count(WARNING) == 1
