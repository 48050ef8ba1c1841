"""A caller whose class declares another type of result gets the right value or TypeError, never a wrong value."""

import datetime
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, Literal, TypedDict

import msgpack
import pytest

import trio_raft
from tests.simulation.simulated import simulated
from trio_raft import ReplicatedSQLite
from trio_raft._calls.method_results import for_caller
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._server.machine.host import host_of
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, running_cluster

DAY = datetime.date(2030, 1, 1)


@dataclass
class Order:
    id: int


@dataclass
class Refund:
    id: int


@dataclass
class Tree:
    day: datetime.date | None
    label: Any
    children: "list[Tree]"


class Row(TypedDict):
    id: int


def event(kind, *more):
    return make_dataclass("Event", [("day", datetime.date | None), ("note", Any), ("payload", kind), *more])


def shop(kind, result=None, base=trio_raft.Replicated):
    class Shop(base):
        if base is ReplicatedSQLite:
            migrations = ["create table orders (id)"]

        @trio_raft.command
        def take(self) -> kind:
            return result

        @trio_raft.query
        def last(self) -> kind:
            return result

    return Shop


def read_as(old, new, result):
    """What a caller with the old type makes of the answer of a member with the new one."""
    reader, writer = shop(old), shop(new, result)
    outcome = OutcomeCodec(writer.result_type).encode(writer().query(writer.last()))
    return for_caller(OutcomeCodec(reader.result_type).decode(outcome))


def misreadable():
    yield Any, Order | Refund, Order(1)
    yield Any, list[Decimal], [Decimal(1)]
    yield Any, Row, {"id": 1}
    yield Any, dict[datetime.date, int], {DAY: 1}
    yield list, list[Order | Refund], [Order(1)]
    yield list[Any], list[Any] | None, [1]
    yield list[Any] | None, list[Order | Refund] | None, [Order(1)]
    yield dict[str, Any], dict[str, Order | None], {"a": Order(1)}
    yield tuple[int, Any], tuple[int, Order | Refund], (1, Order(1))
    yield tuple[int, Any] | None, tuple[int, Decimal] | None, (1, Decimal(1))
    yield tuple[str, Any], tuple[str, Any] | None, ("a", 1)
    yield tuple, tuple | None, (1,)
    yield list[dict[str, Any]], list[new := event(int)], [new(DAY, 1, 1)]
    yield event(Any), (new := event(Order | Refund)), new(DAY, 1, Order(1))
    yield list[event(dict[str, Any])], list[new := event(dict[str, Decimal])], [new(DAY, 1, {"a": Decimal(1)})]


@pytest.mark.parametrize(("old", "new", "result"), list(misreadable()))
def test_a_result_that_would_be_misread_is_refused(old, new, result):
    assert read_as(new, new, result) == result
    with pytest.raises(TypeError, match=r"cannot be read here: its type has changed .* upgrade this program"):
        read_as(old, new, result)


def readable():
    tagged = ["Order", {"id": 1}]
    yield Any, list[Row], [{"id": 1}], None
    yield Any, dict[str, list[int | Literal["a"] | None]], {"a": ["a", 1]}, None
    yield Any, Order | int, 1, None
    yield Tree, Tree, Tree(DAY, tagged, [Tree(None, (1, DAY), [])]), None
    yield dict[str, Any], dict[str, Any] | None, {"a": tagged}, None
    yield list[dict[str, Any]], list[Order], [Order(1)], [{"id": 1}]
    yield tuple[datetime.date, Any], tuple[datetime.date, list[int]], (DAY, [1]), None
    old, new = event(dict[str, Any]), event(dict[str, str], ("more", Order | Refund))
    yield old, new, new(DAY, tagged, {"a": "b"}, Order(1)), old(DAY, tagged, {"a": "b"})
    yield tuple[int, Any], tuple[int, Any] | None, (1, tagged), None
    old, new = event(int), event(int, ("more", Decimal))
    yield old | dict[str, Any], new | dict[str, Any], new(DAY, 1, 1, Decimal(1)), old(DAY, 1, 1)
    old, new = event(int, ("more", Any, field(default=None))), event(int)
    yield old, new, new(DAY, tagged, 1), old(DAY, tagged, 1)


@pytest.mark.parametrize(("old", "new", "result", "expected"), list(readable()))
def test_a_result_that_means_the_same_is_read(old, new, result, expected):
    assert read_as(old, new, result) == (expected or result)


@pytest.mark.parametrize(("number", "fields"), [(5, set()), (6, {"outline"})])
def test_the_result_of_a_command_has_an_outline_only_from_format_6_on(number, fields):
    machine = shop(Order | Refund, Order(1))()
    host_of(machine).set_format(number)
    result = machine.apply(trio_raft.Committed(1, 1, type(machine).take()))
    _, encoded = msgpack.unpackb(OutcomeCodec(machine.result_type).encode(result)[1:])
    assert encoded.keys() == {"method", "data", *fields}


@asynccontextmanager
async def old_client(old, new):
    installed = old
    settings = ClusterSettings(size=1, max_clients=5, heals=False)
    async with running_cluster(lambda: installed(), settings) as cluster, cluster.open_client("app") as client:  # noqa: PLW0108
        await cluster.kill("n1")
        installed = new
        await cluster.start("n1")
        yield client


async def check_refuses(caller, old):
    with pytest.raises(TypeError, match=r"was applied.*its type has changed"):
        await caller.propose(old.take())
    with pytest.raises(TypeError, match="its type has changed"):
        await caller.query(old.last())


@simulated
async def test_an_old_client_of_a_class_refuses_the_union():
    old, new = shop(Any), shop(Order | Refund, Order(1))
    async with old_client(old, new) as client:
        await check_refuses(client, old)


@pytest.mark.slow
@simulated
async def test_an_old_client_of_a_class_beside_the_store_refuses_the_union():
    old, new = shop(Any), shop(Order | Refund, Order(1))
    async with old_client(lambda: StoreMachine(old()), lambda: StoreMachine(new())) as client:
        async with use_store(client) as store:
            await check_refuses(store, old)


@pytest.mark.real_clock
@pytest.mark.slow
async def test_an_old_client_of_a_database_refuses_the_union(config, tmp_path):
    old, new = shop(Any, base=ReplicatedSQLite), shop(Order | Refund, Order(1), ReplicatedSQLite)
    async with (
        trio_raft.open_node(config, new(tmp_path / "shop.db")) as node,
        trio_raft.open_client([node.members["n1"].address], cluster_id=config.cluster_id, machine=old) as client,
    ):
        await check_refuses(client, old)
