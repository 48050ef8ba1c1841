"""A member bounds the values of what others send, whatever their settings are."""

import dataclasses
import datetime
import enum
import ipaddress
import itertools
import random
import re
import tracemalloc
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple, TypedDict

import attrs
import msgpack
import pydantic
import pytest
import trio

from tests.store.driving import MEDIUM
from tests.support.extent import seeds
from tests.support.generated_types import Tree, draw_record
from trio_raft import Limits, NotYet, StateMachine
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._server.requests import bounds
from trio_raft._values.plain import UNLIMITED, Budget, Exhausted
from trio_raft.testing import ClusterSettings, SimulatedClock, run, running_cluster


@attrs.frozen
class Item:
    number: int


@attrs.frozen
class Many:
    items: list[Item]
    padding: bytes = b""


def many(count, padding=0):
    return Many([Item(1)] * count, bytes(padding))


class Counter(StateMachine[Many, int]):
    def __init__(self):
        self.applied = 0

    def apply(self, entry):
        self.applied += 1
        self.notify("applied")
        return len(entry.command.items)

    def query(self, question: Many) -> int:
        if not self.applied:
            raise NotYet("applied")
        return len(question.items)


SETTINGS = ClusterSettings(seed=1, max_clients=4, limits=Limits())
SMALLER = attrs.evolve(SETTINGS, limits=MEDIUM.limits)


@pytest.fixture
def strict_members(monkeypatch):
    """Members accept about 5,000 items in a command, and senders 170,000, as if these had longer timeouts."""
    monkeypatch.setattr(bounds, "MAX_STEPS", 15_100)


@pytest.mark.usefixtures("strict_members")
@pytest.mark.slow
@pytest.mark.parametrize("route", [pytest.param("client", marks=pytest.mark.soak), "follower"])
def test_command_of_a_patient_sender(route):
    """It is refused before the log, and the commands around it are applied (K1)."""

    async def main():
        async with running_cluster(Counter, SETTINGS) as cluster, cluster.open_client() as client:
            leader = await cluster.wait_leader()
            follower = next(node for node in cluster.nodes.values() if node is not leader)
            outcomes = {}

            async def propose(place, command):
                try:
                    outcomes[place] = await (client if route == "client" else follower).propose(command)
                except ValueError as error:
                    outcomes[place] = re.sub(r"n\d", "n", str(error)).split(":")[0]

            async with trio.open_nursery() as nursery:
                for place, command in enumerate([many(1), many(6000), many(5000), many(2, 100_000), many(3)]):
                    nursery.start_soon(propose, place, command)
            assert outcomes == {0: 1, 1: "the command has too many values for n", 2: 5000, 3: 2, 4: 3}
            assert await leader.read(lambda machine: machine.applied) == 4

    run(main, seed=1)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.usefixtures("strict_members")
def test_queries():
    """One with too many values is refused.  Other large ones wait and are answered like small ones (K1)."""

    async def main():
        async with running_cluster(Counter, SMALLER) as cluster, cluster.open_client() as client:
            answers = []

            async def ask(question):
                answers.append(await client.query(question))

            async with trio.open_nursery() as nursery:
                for question in (many(1), many(10_000), many(2), many(3, 100_000)):
                    nursery.start_soon(ask, question)
                with pytest.raises(ValueError, match=r"^the query has too many values for n\d: .* Split it"):
                    await client.query(many(11_000))
                assert answers == []
                await client.propose(many(0))
            assert sorted(answers) == [1, 2, 3, 10_000]

    run(main, seed=1)


def test_large_queries_leave_time_for_heartbeats(monkeypatch):
    """Those of all clients take turns, and time passes between them in which the loop is free (K1)."""
    starts, decode = [], CommandCodec._decode

    def slowly(codec, data):
        if len(data) > 100_000:
            starts.append(trio.current_time())
        return decode(codec, data)

    def stopwatch(clock):
        return clock.now() + 0.1 * len(starts)

    monkeypatch.setattr(CommandCodec, "_decode", slowly)
    monkeypatch.setattr(SimulatedClock, "stopwatch", stopwatch)

    async def main():
        async with (
            running_cluster(Counter, attrs.evolve(SMALLER, size=1)) as cluster,
            cluster.open_client() as one,
            cluster.open_client() as other,
        ):
            await one.propose(many(0))
            async with trio.open_nursery() as nursery:
                for client in (one, other) * 2:
                    nursery.start_soon(client.query, many(1, 100_000))

    run(main, seed=1)
    assert [round(later - earlier, 3) >= 0.05 for earlier, later in itertools.pairwise(starts)] == [True] * 3


class Colour(enum.Enum):
    RED = 1


class Point(NamedTuple):
    x: int


class Row(TypedDict):
    price: Decimal


class Model(pydantic.BaseModel):
    number: int = 0
    _secret: int = 1


@dataclasses.dataclass
class Derived:
    number: int

    def __post_init__(self):
        self.more = {"a": [Point(1), Decimal(1), 1 << 70, range(3)]}


def steps_and_bytes(codec, value):
    budget = Budget()
    data = codec.encode_within(value, budget)
    return UNLIMITED - budget.steps, data


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, 1),
        (str | None, "a"),
        (Item, Item(1)),
        (Item | Point, Point(1)),
        (Colour, Colour.RED),
        (Row, {"price": Decimal(1)}),
        (Model, Model()),
        (Derived, Derived(1)),
        (Tree[int], Tree(1, [Tree(2, [])])),
        (Fraction, Fraction(1, 3)),
        (re.Pattern, re.compile("a+")),
        (ipaddress.IPv4Network, ipaddress.IPv4Network("10.0.0.0/8")),
        (tuple[int, datetime.date], (1, datetime.date.min)),
        (frozenset[int], frozenset(range(20))),
        (dict[Decimal, list[float]], {Decimal(1): [0.5]}),
        (list[int], []),
        (list[str], ["a", "b"]),
        (tuple[()], ()),
        (Any, {"a": [1, {}, ["b"] * 20], "c": None}),
    ],
)
def test_weight_is_what_encoding_spent(kind, value):
    """A member accepts what a sender with its settings accepts, and not much more (K1)."""
    codec = CommandCodec(list[kind])
    steps, data = steps_and_bytes(codec, [value] * 200)
    codec.weigh(data, steps)
    with pytest.raises(Exhausted):
        codec.weigh(data, steps * 3 // 4)


def test_most_keys():
    """One dict may have fewer keys than the steps would pay for (K1)."""
    codec = CommandCodec(dict)
    data = codec.encode(dict.fromkeys(range(100)))
    codec.weigh(data, 1000, most_keys=100)
    with pytest.raises(Exhausted):
        codec.weigh(data, 1000, most_keys=99)


@pytest.mark.parametrize("seed", seeds(15, 100))
def test_weight_of_generated_classes(seed):
    """No value weighs more than its encoding spent (K1)."""
    kind, make = draw_record(random.Random(seed), 3)
    codec = CommandCodec(list[kind])
    steps, data = steps_and_bytes(codec, [make() for _ in range(5)])
    codec.weigh(data, steps)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (msgpack.packb([[]] * 100_000), Exhausted),
        (msgpack.packb({str(number): 0 for number in range(100_000)}), Exhausted),
        (msgpack.packb([msgpack.ExtType(1, b"")] * 100_000), ValueError),
        (msgpack.packb([msgpack.Timestamp(1)] * 100_000), ValueError),
        (b"\xdd\x00\x01\x00\x00" * 500 + bytes(1 << 16), ValueError),
        (b"\x91" * 100_000, ValueError),
    ],
    ids=["lists", "keys", "extensions", "timestamps", "missing items", "depth"],
)
def test_weighing_unpacks_little(data, error):
    """Unpacking all of it would already block the event loop (K1)."""
    codec = CommandCodec(Any)
    tracemalloc.start()
    try:
        with pytest.raises(error):
            codec.weigh(data, 1000)
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()
