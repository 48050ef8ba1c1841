"""A query may read a missing key of a ``defaultdict`` at any depth.  The key alone is no difference."""

import collections
import dataclasses
import functools
import itertools
import subprocess
import sys
import uuid
from collections import Counter, defaultdict, deque
from decimal import Decimal
from typing import Any, NamedTuple

import pydantic
import pytest
import trio

import trio_raft
from tests.replicated.graphs import digest
from trio_raft import Rejected, command, query
from trio_raft._classes import query_guard
from trio_raft._server.machine.host import host_of
from trio_raft.testing._checks.value_comparison import parts

HOURS = 24


@dataclasses.dataclass
class Totals:
    count: int = 0
    by_day: defaultdict[int, int] = dataclasses.field(default_factory=lambda: defaultdict(int))


class Pair(NamedTuple):
    low: int = 0
    high: Decimal = Decimal(1)


class Model(pydantic.BaseModel):
    tags: list[str] = []


class Tree(defaultdict):
    def __init__(self):
        super().__init__(Tree)


@dataclasses.dataclass
class Ticket:
    code: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


def tree():
    return defaultdict(tree)


def read_deeply(value):
    if isinstance(value, Totals):
        value = value.by_day
    for key in range(3):
        if isinstance(value, defaultdict):
            value = value[key]


FACTORIES = {
    "int": (int, 1),
    "list": (list, [0]),
    "set": (set, {0}),
    "Counter": (Counter, Counter(a=1)),
    "deque": (lambda: deque(maxlen=3), deque([0])),
    "Decimal": (Decimal, Decimal("0.1")),
    "a constant": (lambda: 100, 0),
    "hours": (lambda: [0] * HOURS, [0] * 23 + [1]),
    "a dict": (lambda: {"n": 0, "tags": []}, {"n": 0, "tags": [1]}),
    "a record": (Totals, Totals(by_day=defaultdict(int, {1: 1}))),
    "a named tuple": (Pair, Pair(high=Decimal(2))),
    "a model": (Model, Model(tags=["a"])),
    "through a module": (lambda: collections.defaultdict(int), defaultdict(int, a=1)),
    "partial": (functools.partial(defaultdict, list), defaultdict(list, a=[1])),
    "a tree": (tree, defaultdict(tree, a=1)),
    "a subclass": (Tree, defaultdict(Tree, a=1)),
}


def holder_of(factory):
    class Holder(trio_raft.Replicated):
        first: defaultdict[str, Any] = defaultdict(factory)
        inner: list[Any] = []

        @query
        def look(self) -> None:
            read_deeply(self.inner[0]["key"])

        @query
        def change(self) -> None:
            self.inner[0]["key"] = FACTORIES["hours"][1]

    machine = Holder()
    host_of(machine).set_format(3)
    machine.inner.append(defaultdict(factory, other="data"))
    return machine


@pytest.mark.parametrize("case", FACTORIES)
def test_a_read_is_no_change_but_another_value_is(case):
    factory, other = FACTORIES[case]
    machine = holder_of(factory)
    before = digest(machine), parts(machine.inner)
    machine.query(type(machine).look())
    with pytest.raises(Rejected, match="That was undone"):
        machine.query(type(machine).change())
    assert list(machine.inner[0]) == ["other"]

    read_deeply(machine.inner[0]["key"])
    assert before == (digest(machine), parts(machine.inner))
    machine.inner[0]["key"] = other
    assert before[0] != digest(machine)
    assert before[1] != parts(machine.inner)


def test_the_key_counts_while_older_members_may_compare():
    machine = holder_of(int)
    host_of(machine).set_format(2)
    before = digest(machine)
    machine.inner[0]["key"]
    assert before != digest(machine)


def test_a_factory_with_an_effect_is_called_only_by_the_program():
    numbers = itertools.count()
    for factory in numbers.__next__, lambda: next(numbers), Ticket:
        machine = holder_of(factory)
        before = digest(machine)
        machine.query(type(machine).look())
        assert before == digest(machine)
        machine.inner[0]["key"]
        assert before != digest(machine)
    assert next(numbers) == 4


class Hits(trio_raft.Replicated):
    hits: defaultdict[str, defaultdict[int, int]] = defaultdict(lambda: defaultdict(int))

    @command
    def hit(self, page: str, day: int) -> None:
        self.hits[page][day] += 1

    @query
    def count(self, page: str, day: int) -> int:
        return self.hits[page][day]


@pytest.mark.slow
async def test_keys_that_stay_in_a_large_state_fence_nobody_and_refuse_no_start(raft_cluster, monkeypatch):
    monkeypatch.setattr(query_guard, "SMALL_STEPS", 0)
    async with raft_cluster(Hits) as cluster:
        node = await cluster.wait_leader()
        await node.propose(Hits.hit("home", 1))
        assert await node.query(Hits.count("home", 2)) == 0
        assert await node.read(lambda machine: machine.hits["home"][3]) == 0
        assert list(node.machine.hits["home"]) == [1, 2, 3]
        await node.propose(Hits.hit("home", 1))
        assert (await node.verify()).diverged == ()
        await trio.sleep(3)
        await cluster.kill(node.node_id)
        await cluster.start(node.node_id)
        await cluster.wait_leader()
        assert await cluster.nodes[node.node_id].query(Hits.count("home", 1)) == 2


@dataclasses.dataclass
class Packed:
    count: bytes


class Parcels(trio_raft.Replicated):
    totals: defaultdict[str, Totals] = defaultdict(Totals, home=Totals(1))
    packed: list[Packed] = [Packed(b"1")]


@pytest.mark.soak
@pytest.mark.real_clock
@pytest.mark.processes
def test_a_digest_compares_no_bytes_with_the_field_of_another_class():
    code = f"from {__name__} import Parcels, digest; digest(Parcels())"
    subprocess.run([sys.executable, "-bb", "-c", code], check=True)
