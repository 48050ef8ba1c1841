"""Records that keep their fields in unusual ways."""

import dataclasses
import functools
import threading
from collections import defaultdict
from typing import Any, Generic, TypeVar

import pydantic
import pytest

import trio_raft
from tests.replicated.graphs import digest
from tests.replicated.machines import restored
from tests.replicated.node_snapshots import node_snapshot
from trio_raft._server.machine.host import host_of


def machine_with(kind, *records):
    machine = type("State", (trio_raft.Replicated,), {"__annotations__": {"x": list[kind]}, "x": []})()
    machine.x += records
    return machine


def through_first_format(machine):
    host_of(machine).set_format(1)
    return restored(machine)


class Elsewhere:
    def __get__(self, record, owner):
        return 0 if record is None else record.hidden

    def __set__(self, record, value):
        record.hidden = value


class InCents:
    def __get__(self, record, owner):
        return 0 if record is None else vars(record)["n"] // 100

    def __set__(self, record, value):
        vars(record)["n"] = value * 100


@dataclasses.dataclass
class Hidden:
    n: int = Elsewhere()


@dataclasses.dataclass
class Scaled:
    n: int = InCents()


@dataclasses.dataclass
class LeftToClass:
    n: int = dataclasses.field(default=0, init=False)
    key: Any = dataclasses.field(default=len, init=False)


@dataclasses.dataclass(slots=True)
class Plain:
    n: int = 0
    key: Any = None


def two_of(kind, n):
    machine = machine_with(kind, kind(), kind())
    machine.x[0].n = n
    return machine


@pytest.mark.parametrize("restore", [restored, through_first_format])
@pytest.mark.parametrize("kind", [Hidden, Scaled, LeftToClass])
def test_a_field_counts_by_its_value_wherever_it_is_kept(kind, restore):
    machine = two_of(kind, 5)
    replica = restore(two_of(kind, 5))
    assert replica.x == machine.x
    assert digest(replica) == digest(machine) != digest(two_of(kind, 6))
    replica.x[0].n = 6
    assert digest(restored(replica)) == digest(two_of(kind, 6))
    assert [*map(vars, restored(machine).x)] == [*map(vars, machine.x)]


@pytest.mark.parametrize("kind", [Hidden, Scaled])
def test_such_a_field_may_become_a_plain_one(kind):
    assert restored(two_of(kind, 5), type(machine_with(Plain))).x == [Plain(5), Plain(0)]


class Computed:
    @functools.cached_property
    def n(self):
        return 0


@dataclasses.dataclass
class Given(Computed):
    n: int = 1


def test_a_field_may_replace_a_cached_property_of_a_base():
    assert restored(two_of(Given, 5)).x == [Given(5), Given(1)]


@dataclasses.dataclass
class Tally:
    start: int

    def __post_init__(self):
        self.counts = defaultdict(lambda: self.start)


def test_a_constructor_may_make_a_defaultdict_with_a_lambda_while_it_stays_as_made():
    machine = machine_with(Tally, Tally(3))
    assert restored(machine).x[0].counts["a"] == 3
    machine.x[0].counts["a"] += 1
    with pytest.raises(ValueError, match=r"State\.x\[0\]\.counts\.default_factory cannot be saved"):
        node_snapshot(machine)


@dataclasses.dataclass
class Loose:
    n: int
    history: list[int] = dataclasses.field(init=False)

    def __post_init__(self):
        self.history = (self.n,)


def test_what_a_constructor_derives_need_not_fit_in_a_default():
    class State(trio_raft.Replicated):
        x: Loose = Loose(1)

    assert State().x.history == (1,)


def test_a_generic_model_that_a_command_has_parametrized_is_read_after_a_restart():
    def program():
        item = TypeVar("item")

        class Box(pydantic.BaseModel, Generic[item]):
            content: item

        return Box

    before, after = program(), program()
    machine = machine_with(before, before[int](content=1))
    replica = restored(machine, type(machine_with(after)))
    assert replica.x == [after[int](content=1)]
    assert digest(replica) == digest(machine)


@dataclasses.dataclass
class Account:
    name: str

    def __post_init__(self):
        self.lock = threading.Lock()


@dataclasses.dataclass
class Waiter:
    account: Account

    def __post_init__(self):
        self.acquire = self.account.lock.acquire


@pytest.mark.parametrize("order", [list, reversed])
def test_a_constructor_may_use_what_an_inner_one_makes(order):
    account = Account("a")
    replica = restored(machine_with(Account | Waiter, *order([account, Waiter(account)])))
    account, waiter = order(replica.x)
    assert waiter.acquire.__self__ is account.lock


class Wrapped:
    def __init__(self, value):
        self.value = value


@pytest.mark.parametrize("key", ["n", "hidden"])
def test_a_descriptor_may_keep_what_cannot_be_saved(key):
    kind = dataclasses.make_dataclass("Record", [("n", int)])
    kind.n = property(lambda self: vars(self)[key].value, lambda self, n: vars(self).update({key: Wrapped(n)}))
    machine = machine_with(kind, kind(1), kind(2))
    machine.x[0].n = 5
    assert restored(machine).x == [kind(5), kind(2)]


def test_a_subclass_is_never_restored_as_another_of_the_same_name():
    def subclass(factor):
        return type("Scaling", (Tally,), {"factor": factor, "__post_init__": lambda _: None})

    double, triple = subclass(2), subclass(3)
    assert restored(machine_with(Tally, triple(1))).x[0].factor == 3
    with pytest.raises(ValueError, match=r"State\.x\[0\] cannot be saved: its type is Scaling"):
        node_snapshot(machine_with(Tally, double(1)))
