"""Each place that shares constants must tell them from the values that may change, for each kind of record."""

import dataclasses
from typing import Any, ClassVar, NamedTuple

import attrs
import pydantic
import pytest

import trio_raft
from tests.replicated.graphs import restored
from tests.simulation.simulated import simulated
from trio_raft._calls.arguments import copy_of
from trio_raft._calls.bulk_copy import bulk_copy
from trio_raft._legacy.shared_objects import shared_in
from trio_raft.testing import ClusterSettings, running_cluster


@dataclasses.dataclass
class Data:
    part: Any


@dataclasses.dataclass(slots=True, unsafe_hash=True)
class HashableData:
    part: Any


@dataclasses.dataclass(eq=False)
class UniqueData:
    part: Any


@attrs.define
class Attrs:
    part: Any


class Model(pydantic.BaseModel):
    part: Any


@dataclasses.dataclass(frozen=True)
class FrozenData:
    part: Any


@attrs.frozen
class FrozenAttrs:
    part: Any


class FrozenModel(pydantic.BaseModel, frozen=True):
    part: Any


class Named(NamedTuple):
    part: Any


mutable_records = pytest.mark.parametrize("record", [Data, HashableData, UniqueData, Attrs, Model])
frozen_records = pytest.mark.parametrize("record", [FrozenData, FrozenAttrs, FrozenModel, Named])


def after_restore(value):
    """The value is both in the state and in a class variable that is named like a constant."""

    class Shelf(trio_raft.Replicated):
        USUAL: ClassVar[Any] = value
        held: Any = None

    shelf = Shelf()
    shelf.held = value
    return restored(shelf).held


def as_default(value):
    class Shelf(trio_raft.Replicated):
        USUAL: ClassVar[Any] = value
        held: type(value) = value

    return Shelf().held


def as_large_command(value):
    return next(bulk_copy(value, 1000))


each_copy = pytest.mark.parametrize("copied", [after_restore, as_default, copy_of, as_large_command])


@each_copy
@mutable_records
def test_a_mutable_record_of_constants_is_not_shared(copied, record):
    original = record(part=1)
    copy = copied(original)
    original.part = 2
    assert (type(copy), copy.part) == (record, 1)


@each_copy
@frozen_records
def test_a_frozen_record_with_a_mutable_part_is_not_shared(copied, record):
    original = record(part=[1])
    copy = copied(original)
    original.part.append(2)
    assert copy == record(part=[1])


@pytest.mark.parametrize("copied", [after_restore, copy_of, as_large_command])
@pytest.mark.parametrize("part", [Data(1), {1}, {"a": 1}, bytearray(b"a")], ids=repr)
def test_a_mutable_value_deep_in_constants_is_not_shared(copied, part):
    [copy] = copied(FrozenData((part,))).part
    assert copy == part
    assert copy is not part


@pytest.mark.parametrize("copied", [after_restore, as_default])
@frozen_records
def test_a_frozen_record_of_constants_stays_itself(copied, record):
    original = record(part=1)
    assert copied(original) is original


@mutable_records
def test_a_mutable_record_in_a_class_needs_an_annotation(record):
    with pytest.raises(TypeError, match="has no annotation"):

        class Shelf(trio_raft.Replicated):
            USUAL = (record(part=1),)


@mutable_records
def test_the_first_format_keeps_a_mutable_record_with_two_places_one_object(record):
    twice = record(part=1)
    assert list(shared_in([twice, [twice, record(part=1)]])) == [id(twice)]


@mutable_records
@simulated
async def test_subscribers_do_not_share_a_mutable_record_of_constants(record):
    class Board(trio_raft.Replicated):
        message_type = record

        @trio_raft.command
        def post(self) -> None:
            self.publish("news", record(part=1))

        @trio_raft.query
        def show(self) -> int:
            return 0

    async with running_cluster(Board, ClusterSettings(size=1)) as cluster:
        node = await cluster.wait_leader()
        async with node.subscribe(Board.show(), "news") as one, node.subscribe(Board.show(), "news") as other:
            await node.propose(Board.post())
            for updates in one, other:
                assert await anext(updates) == trio_raft.State(0)
                message = await anext(updates)
                assert message.value.part == 1
                message.value.part = 2
