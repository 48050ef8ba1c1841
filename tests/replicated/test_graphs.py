"""A snapshot holds any graph of ordinary objects, and each object once."""

import dataclasses
import gc
import re
import threading
import types
from collections import UserDict, defaultdict
from itertools import pairwise
from typing import Any

import attrs
import pytest

import trio_raft
from tests.replicated.graphs import (
    LEAVES,
    Cached,
    Derived,
    Named,
    Plain,
    Unique,
    World,
    assert_same_graph,
    digest,
    drawn_world,
    restored,
)
from tests.replicated.node_snapshots import node_snapshot
from tests.support.extent import extent, seeds
from trio_raft._log_text import log_text
from trio_raft._state.graph import CHUNK


class Holder(trio_raft.Replicated):
    value: Any = None


def holding(value):
    machine = Holder()
    machine.value = value
    return machine


def world_with(value):
    world = World()
    world.anything = value
    return world


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("seed", seeds(5, 1000))
def test_a_restored_replica_is_the_same_graph_and_stays_so(seed):
    world = drawn_world(seed, size=16 + 8 * (seed % 5))
    replica = restored(world)
    assert_same_graph(world, replica)
    assert digest(world) == digest(replica)
    for step in range(3):
        world.change(step)
        replica.change(step)
    replica = restored(replica)
    assert_same_graph(world, replica)
    assert digest(world) == digest(replica)


def test_each_leaf_comes_back_as_it_was():
    world = world_with([LEAVES, dict.fromkeys(LEAVES)])
    assert_same_graph(world, restored(world))


# ---------------------------------------------------------------------------------------------- sizes


def chain(count):
    last = None
    for name in range(count):
        last = Unique(name, last)
    return last


def linked_both_ways(count):
    nodes = [Unique(name) for name in range(count)]
    for before, after in pairwise(nodes):
        before.a = after
        after.b = before
    return nodes[0]


def nested_tuples(count):
    last = ()
    for name in range(count):
        last = (name, last)
    return last


def stages(count):
    last = []
    for name in range(count // 2):
        last = [Unique(name, list(last)), Unique(-name, list(last))]
    return last


def dense_sets(count):
    nodes = [Unique(name) for name in range(int(count**0.5))]
    for each in nodes:
        each.a = set(nodes)
    return nodes


KINDS = [dataclasses.make_dataclass(f"Kind{at}", ["parts"], namespace={"__module__": __name__}) for at in range(12)]
globals().update({each.__name__: each for each in KINDS})


def many_classes(count):
    layer = []
    for _ in range(count // len(KINDS) ** 2 + 5):
        layer = [kind(list(layer)) for kind in KINDS]
    return layer


def different_attributes(count):
    return [types.SimpleNamespace(**{f"name{at}": at}) for at in range(count)]


def one_long_text(count):
    return ["text" * 5 * count] * count


SHAPES = [chain, linked_both_ways, nested_tuples, stages, dense_sets, many_classes, different_attributes, one_long_text]


class Both(World):
    """It knows the classes of both modules."""


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_bytes_grow_with_the_objects_and_the_digest_stays_small(shape):
    count = extent(1200, 20_000)
    machine = Both()
    machine.anything = shape(count)
    pieces = list(node_snapshot(machine))
    assert sum(map(len, pieces)) < 100 * count
    replica = restored(machine, pieces)
    assert_same_graph(machine, replica)
    found = digest(replica)
    assert digest(machine) == found
    assert len(found) < 2000


def test_a_large_state_keeps_deleted_and_added_attributes():
    records = [Derived(number, 0, "", []) for number in range(3 * CHUNK)]
    others = [Unique(number, None, [number]) for number in range(2 * CHUNK)]
    records[0].extra = 1
    del records[CHUNK].b
    del others[-1].b
    others[-1].extra = None
    world = world_with(records + others)
    assert_same_graph(world, restored(world))


def test_a_snapshot_of_many_records_leaves_the_garbage_collector_no_more_to_do():
    world = world_with([Derived(number) for number in range(3 * CHUNK)])
    before = len(gc.get_objects())
    node_snapshot(world)
    assert len(gc.get_objects()) < before + CHUNK


def test_a_value_without_a_text_may_replace_a_default():
    class Defaults(trio_raft.Replicated):
        pair: tuple[int] = (0,)
        table: Any = UserDict()

    machine = Defaults()
    machine.pair = (10**5000,)
    machine.table["deep"] = nested_tuples(1100)
    assert_same_graph(machine, restored(machine))


# ------------------------------------------------------------------------------------ hashes and hooks


@dataclasses.dataclass
class Member:
    name: str
    groups: Any = None

    def __hash__(self):
        return hash(self.name)


@pytest.mark.parametrize("kind", [set, frozenset, dict.fromkeys])
def test_a_key_may_lie_on_a_cycle_through_its_collection(kind):
    member = Member("a")
    member.groups = kind([member])
    groups = restored(holding(member.groups)).value
    [found] = groups
    assert found.groups is groups
    assert found in groups


def test_a_hash_may_read_a_set_that_is_stored_before_its_owner():
    tags = {("a", 1)}
    member = Named(1, ((), frozenset()), tags)
    _, members, frozen = restored(world_with([tags, {member}, frozenset([member])])).anything
    assert member in members
    assert member in frozen


def test_a_cached_hash_is_not_stored():
    key = Cached(Unique(1), 2)
    [[found], table] = restored(world_with([[key], {key: 3}])).anything
    assert table[Cached(found.a, 2)] == 3


def test_a_key_may_have_the_name_of_a_setting():
    found = restored(holding(defaultdict(int, default_factory=42))).value
    assert (found.default_factory, found) == (int, {"default_factory": 42})


class Forwarding(UserDict):
    def __getattr__(self, name):
        return self.__dict__["data"][name]


def test_getattr_is_not_called_on_an_empty_object():
    assert restored(holding(Forwarding(a=1))).value.a == 1


# ---------------------------------------------------------------------------------------------- what cannot be saved


@dataclasses.dataclass
class Guard:
    lock: Any


@dataclasses.dataclass
class Guarded:
    name: str
    siblings: list[Any] = dataclasses.field(default_factory=list)

    def __post_init__(self):
        self.lock = threading.Lock()
        self.guards = [Guard(threading.Lock())]
        self.seen = []
        self.note = self.seen.append
        self.greet = self.greeting
        self.visits = 0
        self.siblings.append(self)

    def greeting(self):
        return f"hello, {self.name}"


@attrs.frozen
class FrozenGuarded:
    name: str
    lock: Any = attrs.field(init=False, factory=threading.Lock, eq=False)


def test_the_constructor_makes_what_cannot_be_saved_and_changes_nothing_else():
    record = Guarded("a")
    record.visits = 3
    machine = holding([record, Guarded("b", record.siblings), FrozenGuarded("c")])
    replica = restored(machine)
    assert digest(machine) == digest(replica)
    first, second, third = replica.value
    first.note(1)
    assert (first.greet(), first.visits, first.seen) == ("hello, a", 3, [1])
    assert list(map(id, first.siblings)) == [id(first), id(second)]
    assert [each.lock.locked() for each in (first, *first.guards, third)] == [False] * 3


@pytest.mark.parametrize("name", ["added", "lock", "seen"])
def test_what_the_constructor_does_not_make_is_reported_and_not_dropped(name):
    records = [Guarded(str(number)) for number in range(120)]
    machine = holding(records)
    setattr(records[-1], name, [iter([])])
    with pytest.raises(ValueError, match=rf"Holder.value\[119\].{name}\[0\] cannot be saved: its type is list_iter"):
        node_snapshot(machine)
    assert {len(each.siblings) for each in records} == {1}


@pytest.mark.parametrize(
    ("value", "path", "log_path", "kind"),
    [
        (object(), "", "", "object"),
        ({"secret": [0, Plain(threading.Lock())]}, "['secret'][1].a", "[...][1].a", "lock"),
        ({10**5000: iter([])}, "[...]", "[...]", "list_iterator"),
        ({("secret", len): 1}, "<a key>[1]", "<a key>[1]", "builtin_function_or_method"),
        (defaultdict(lambda: "secret"), ".default_factory", ".default_factory", "function"),
    ],
    ids=range(5),
)
def test_the_error_has_attribute_path_and_type_and_its_log_text_no_data(value, path, log_path, kind):
    with pytest.raises(
        ValueError, match=re.escape(f"World.anything{path} cannot be saved: its type is {kind}")
    ) as info:
        node_snapshot(world_with(value))
    assert log_text(info.value).startswith(f"World.anything{log_path} cannot be saved: its type is {kind}")
    assert "secret" not in log_text(info.value)
