"""A deploy that changes the sort of a declared type, as from a dict to a record, fences nobody (V1)."""

import dataclasses
from collections import defaultdict
from decimal import Decimal
from typing import NamedTuple, NotRequired, TypedDict

import pytest
import trio

import trio_raft
from tests.replicated.graphs import digest
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import retyped_attributes, unpacked


class AsDict(TypedDict):
    item: str
    count: NotRequired[int]


@dataclasses.dataclass
class AsClass:
    item: str
    count: int = 1


class AsTuple(NamedTuple):
    item: str


def record(name, /, **fields):
    return dataclasses.make_dataclass(name, list(fields.items()))


def shop_of(order):
    class Shop(trio_raft.Replicated):
        orders: list[order] = []

        @trio_raft.command
        def place(self, item: str) -> None:
            self.orders.append(order(item=item))

        @trio_raft.query
        def count(self) -> int:
            return len(self.orders)

    return Shop


def are_compared(*kinds):
    """By the parts about types, which decide if a digest has no traits."""
    machines = [shop_of(kind)() for kind in kinds]
    for each in machines:
        host_of(each).set_format(3)
    return not retyped_attributes(*(unpacked(digest(each)) for each in machines))


@pytest.mark.parametrize(
    "kinds",
    [
        (AsDict, AsClass),
        (dict[str, AsDict | None], dict[str, AsTuple | None]),
        (AsDict | AsTuple, AsClass | AsTuple),
        (record("Outer", inner=list[AsDict]), record("Renamed", inner=list[AsClass], more=int)),
        (TypedDict("Outer", {"inner": AsDict}), TypedDict("Outer", {"inner": AsClass})),
        (list[int], set[int]),
        (record("Price", name=str, amount=str), record("Price", name=str, amount=Decimal)),
        (dict[str, int], defaultdict[str, int]),
    ],
)
def test_another_sort_is_not_compared(kinds):
    assert not are_compared(*kinds)


@pytest.mark.parametrize(
    "kinds",
    [
        (AsDict, AsDict),
        (AsTuple, AsClass),
        (AsClass, AsClass | AsTuple | None),
        (AsDict, TypedDict("Grown", {"item": str, "tags": list[str]})),
        (list[int], tuple[Decimal, ...]),
    ],
)
def test_other_changes_are_compared(kinds):
    assert are_compared(*kinds)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("before", "after", "orderly"), [(AsDict, AsClass, False), (AsTuple, AsDict, True)])
@pytest.mark.slow
async def test_a_rolling_deploy_fences_nobody_and_ends_in_a_comparison(raft_cluster, before, after, orderly):
    old = shop_of(before)
    new = shop_of(after)
    async with raft_cluster(old) as cluster:
        for member in cluster.ids:
            await cluster.client().propose(old.place("tea"))
            assert (await (await cluster.wait_leader()).verify()).diverged == ()
            await trio.sleep(2)
            await cluster.deploy(new, member, orderly=orderly)
        verification = await (await cluster.wait_leader()).verify()
        assert (verification.diverged, verification.missing) == ((), ())
        assert [await node.query(new.count()) for node in cluster.nodes.values()] == [3, 3, 3]


@pytest.mark.slow
async def test_a_deploy_that_changes_a_factory_fences_nobody(raft_cluster):
    def quotas_of(default):
        class Quotas(trio_raft.Replicated):
            quotas: defaultdict[str, int] = defaultdict(lambda: default)

            @trio_raft.command
            def grant(self, user: str, quota: int) -> None:
                self.quotas[user] = quota

        return Quotas

    old = quotas_of(100)
    async with raft_cluster(old) as cluster:
        await cluster.client().propose(old.grant("ada", 100))
        for member in cluster.ids:
            await trio.sleep(2)
            await cluster.deploy(quotas_of(200), member, orderly=True)
            verification = await (await cluster.wait_leader()).verify()
            assert verification.diverged == ()
        assert verification.missing == ()
