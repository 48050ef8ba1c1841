"""Large commands are encoded in their turn (K1), and still as they were when their calls began."""

import dataclasses
import enum
import random
from collections import deque
from typing import Any, NamedTuple

import attrs
import pydantic
import pytest
import trio

import trio_raft.testing
from tests.support.extent import seeds
from tests.support.generated_types import draw_record
from trio_raft import Timeouts
from trio_raft._calls.bulk_copy import bulk_copy
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.command_encoder import MAX_STEPS, CommandEncoder
from trio_raft.testing._world.environment import test_environment as make_environment


class Colour(enum.Enum):
    RED = 1


@attrs.frozen
class Frozen:
    part: list[int]
    colour: Colour = Colour.RED


@dataclasses.dataclass
class Mutable:
    part: list[int]


@dataclasses.dataclass(frozen=True)
class Derived:
    number: int

    def __post_init__(self):
        object.__setattr__(self, "part", [self.number])


@dataclasses.dataclass
class Queued:
    number: int

    def __post_init__(self):
        self.part = deque([self.number])


class Pair(NamedTuple):
    part: list[int]


class Model(pydantic.BaseModel, frozen=True):
    number: int = 0
    _part: list[int] = pydantic.PrivateAttr(default_factory=lambda: [1])


CASES = {
    "frozen": (Frozen, lambda: Frozen([1]), lambda item: item.part.clear()),
    "mutable": (Mutable, lambda: Mutable([1]), lambda item: setattr(item, "part", [])),
    "attribute": (Derived, lambda: Derived(1), lambda item: item.part.clear()),
    "named tuple": (Pair, lambda: Pair([1]), lambda item: item.part.clear()),
    "model": (Model, Model, lambda item: item._part.clear()),
    "json": (Any, lambda: {"a": [1, {}, None, {"b": 2}], "c": 3}, lambda item: item["a"][3].clear()),
    "set": (tuple[set[int], int], lambda: ({1}, 2), lambda item: item[0].clear()),
    "bytearray": (bytearray, lambda: bytearray(b"a"), bytearray.clear),
    "not copied": (Queued, lambda: Queued(1), lambda item: item.part.clear()),
}


@pytest.mark.parametrize("case", CASES)
async def test_later_changes_never_show(case, autojump_clock, monkeypatch):
    kind, make, change = CASES[case]
    codec, command, encoded = CommandCodec(list[kind]), [make() for _ in range(20)], []
    encoder = CommandEncoder(codec, make_environment(1).clock, Timeouts(), most_bytes=10_000)
    expected, encode = encoder.at_once(command), codec.encode_within
    monkeypatch.setattr(codec, "encode_within", lambda *arguments: encoded.append(1) or encode(*arguments))

    async def propose():
        assert await encoder.in_turn(command) == expected

    async with trio.open_nursery() as nursery, encoder._slow_calls._lock:
        nursery.start_soon(propose)
        await trio.sleep(1)
        assert bool(encoded) == (case == "not copied")
        change(command[7])
        command.pop()


@pytest.mark.slow
async def test_large_calls_of_a_class_are_encoded_in_their_turns(raft_cluster):
    """Otherwise concurrent calls are encoded in one turn of the loop, and heartbeats wait for them all."""

    class Sums(trio_raft.Replicated):
        @trio_raft.command
        def add(self, items: list[Mutable], *, more: int = 1) -> int:
            return more + sum(sum(item.part) for item in items)

    async def propose(node, items):
        assert await node.propose(Sums.add(items)) == 4001

    items = [Mutable([1]) for _ in range(4000)]
    [copy] = bulk_copy(Sums.add(items), MAX_STEPS)
    assert copy == Sums.add(items)
    settings = trio_raft.testing.ClusterSettings(limits=trio_raft.Limits())
    async with raft_cluster(Sums, settings, size=1) as cluster:
        leader = await cluster.wait_leader()
        async with trio.open_nursery() as nursery, leader._encoder._slow_calls._lock:
            nursery.start_soon(propose, leader, items)
            await trio.sleep(1)
            items[7].part.clear()


@pytest.mark.parametrize("seed", seeds(15, 100))
def test_copies_of_generated_classes_encode_alike(seed):
    kind, make = draw_record(random.Random(seed), 3)
    codec, command = CommandCodec(list[kind]), [make() for _ in range(4)]
    [copy] = bulk_copy(command, MAX_STEPS)
    assert codec.encode(copy) == codec.encode(command)


def test_what_is_not_copied():
    @dataclasses.dataclass
    class Table(dict):
        name: str

    cycle = []
    cycle += [cycle, cycle]
    for command in (cycle, Table("a"), [object()], [[0] * 100] * 1000):
        assert bulk_copy(command, 5000) is None
