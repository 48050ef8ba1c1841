"""An enum changes beside stored data.  Its members are stored as their values, so their names must keep those."""

import dataclasses
import enum
from typing import Literal

import msgpack
import pytest

import trio_raft
from tests.replicated.test_evolution import files_in
from trio_raft._classes import evolution
from trio_raft.store import StoreMachine, use_store


def status(members, base=enum.Enum, name="Status"):
    """A text gives the names, which are counted as by ``auto()``."""
    return base(name, members)


def shop_with(kind):
    class Shop(trio_raft.Replicated):
        orders: list[kind] = []

        @trio_raft.command
        def add(self, order: kind) -> None:
            self.orders.append(order)

        @trio_raft.query
        def names(self) -> list[str]:
            return [order.name for order in self.orders]

    return Shop


def database_with(kind):
    class Shop(trio_raft.ReplicatedSQLite):
        migrations = ["create table orders (status)"]

        @trio_raft.command
        def add(self, order: kind) -> None:
            self.db.execute("insert into orders values (?)", (order.value,))

        @trio_raft.query
        def names(self) -> list[str]:
            return [kind(value).name for (value,) in self.db.execute("select status from orders")]

    return Shop


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("place", ["log", "snapshot"])
@pytest.mark.parametrize("make", [shop_with, database_with])
async def test_a_shifted_enum_is_refused_at_the_start(one_node, tmp_path, make, place):
    """The node changes nothing, and the class that wrote the data still opens it (C8)."""
    kind = status("OPEN HELD PAID")
    first = make(kind)
    arguments = [tmp_path / "shop.db"] if make is database_with else []
    async with one_node(first(*arguments)) as node:
        await node.propose(first.add(kind.PAID))
        if place == "snapshot":
            await node.snapshot()
    before = files_in(tmp_path / "n1")
    for members, value in ("OPEN HELD CANCELLED PAID", 4), ("OPEN PAID", 2):
        problem = rf"Status\.PAID had the value 3 and now has {value}.* as in PAID = 3"
        with pytest.raises(trio_raft.ConfigurationError, match=problem):
            async with one_node(make(status(members))(*arguments)):
                pytest.fail("the block has begun")
    if make is shop_with:
        assert files_in(tmp_path / "n1") == before
    async with one_node(first(*arguments)) as node:
        assert await node.query(first.names()) == ["PAID"]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_shift_in_two_deploys_is_refused_beside_the_store(one_node):
    kind = status("OPEN PAID")
    first, renamed = shop_with(kind), shop_with(status("OPEN CANCELLED"))
    async with one_node(StoreMachine(first())) as node, use_store(node) as store:
        await store.propose(first.add(kind.PAID))
    async with one_node(StoreMachine(renamed())):
        pass
    with pytest.raises(trio_raft.ConfigurationError, match=r"Status\.PAID had the value 2"):
        async with one_node(StoreMachine(shop_with(status("OPEN CANCELLED PAID"))())):
            pytest.fail("the block has begun")


@pytest.mark.real_clock
async def test_an_enum_may_shift_before_the_first_command(one_node):
    for members in "OPEN PAID", "PAID OPEN":
        shop = shop_with(status(members))
        async with one_node(shop()) as node:
            assert await node.query(shop.names()) == []


# ---------------------------------------------------------------------------------------------- the rule


def outline_of(cls, earlier=b""):
    cls()
    return evolution.outline_of(cls.__raft_declaration__, earlier)


def refusal(*classes):
    """What the last of these deploys is told.  All others must pass."""
    outline, problem = b"", ""
    for cls in classes:
        assert problem == ""
        earlier, outline = outline, outline_of(cls, outline)
        problem = evolution.change_of_meaning(cls.__raft_declaration__, earlier)
    return problem


@pytest.mark.parametrize(
    "deploys",
    [
        [status("A B"), status("A B C"), status("A B")],
        [status("A B"), status({"B": 2, "C": 3, "A": 1})],
        [status("A B"), status({"A": 1, "B": 2, "LAST": 2}), status({"A": 1, "B": 2, "C": 3, "LAST": 3})],
        [status("A B"), status("A X"), status("A X C"), status("A B")],
        [status("A B"), status("X B C")],
        [status("A B"), status({"A": 1, "X": 2, "B": 2, "C": 3})],
        [status("A B"), status("A B", enum.IntEnum, name="State")],
        [status("A B C"), status({"A": 1, "C": 3})],
        [status("A B C"), status("A B"), status("A B D C")],
        [status("A B"), status({"A": 1, "B": 7})],
        [status({"A": 10, "B": 20}), status({"A": 10, "X": 20, "C": 30})],
        [status("A B", enum.StrEnum), status("X A B", enum.StrEnum)],
        [status({"A": 0.5, "B": 1.5}), status({"B": 0.5, "A": 1.5})],
        [status({"A": 1, "B": 2, "ALL": 3}, enum.Flag), status({"A": 1, "B": 2, "C": 4, "ALL": 7}, enum.Flag)],
        [status({"A": 1 << 70}), status({"A": 1 << 70, "B": 1})],
    ],
    ids=[
        *("appended", "reordered", "alias", "renamed and back", "renamed before a kept one", "renamed with an alias"),
        *("renamed class", "removed", "removed and back", "unused value", "not counted", "texts", "stored by name"),
        *("combined flags", "huge"),
    ],
)
def test_a_change_that_keeps_the_meaning_passes(deploys):
    assert refusal(*map(shop_with, deploys)) == ""


@pytest.mark.parametrize(
    ("deploys", "problem"),
    [
        ([status("A B", enum.IntEnum), status("B A", enum.IntEnum)], "Status.B had the value 2 and now has 1"),
        ([status({"A": "a", "B": "b"}, enum.StrEnum), status({"A": "b", "B": "a"}, enum.StrEnum)], "as in A = 'a'"),
        ([status("A B", enum.Flag), status("A X B", enum.Flag)], "Status.B had the value 2 and now has 4"),
        ([status("A B", enum.IntFlag), status({"A": 1, "B": 8}, enum.IntFlag)], "Status.B had the value 2"),
        ([status(each, enum.IntFlag) for each in ("A B", "A", "A X B")], "Status.B had the value 2"),
        ([status("A B"), status("A X B", name="State")], "State.B had the value 2"),
        ([status("A B"), status("A X Y")], "the value 2 was Status.B and is now X"),
        ([status("A B C"), status("A Y")], "the value 2 was Status.B and is now Y"),
        ([status(each) for each in ("A B", "X B", "X Y", "B Y")], "Status.B had the value 2"),
    ],
)
def test_a_shift_is_found(deploys, problem):
    assert problem in refusal(*map(shop_with, deploys))


def in_record(kind):
    return dataclasses.make_dataclass(f"Order{len(kind)}", [("status", kind)])


@pytest.mark.parametrize(
    "place",
    [
        lambda kind: dict[kind, int],
        lambda kind: dict[int, frozenset[kind]],
        lambda kind: tuple[int, kind],
        lambda kind: kind | None,
        lambda kind: Literal[kind.B],
        in_record,
    ],
    ids=["key", "value", "tuple", "union", "literal", "field"],
)
def test_two_enums_of_one_name_are_told_apart_by_their_places(place):
    def shop(members):
        return shop_with(tuple[status("B A"), place(status(members))])

    assert refusal(shop("A B"), shop("A B C")) == ""
    assert "Status.B had the value 2 and now has 3" in refusal(shop("A B"), shop("A X B"))


def test_an_enum_in_another_place_is_known_by_its_name():
    """The table of a database may still hold its values."""
    assert "Status.B had the value 2" in refusal(shop_with(status("A B")), shop_with(list[status("A X B")]))


def test_the_outline_keeps_the_layout_of_the_first_release():
    """That release unpacks three items, and keeps no group that its class lacks."""
    shop = shop_with(status("A B"))
    outline = outline_of(shop)
    types, first_state, groups = msgpack.unpackb(outline)
    of_release = msgpack.packb([types, first_state, {"add()": groups["add()"]}])
    assert evolution.change_of_meaning(shop.__raft_declaration__, of_release) == ""
    assert outline_of(shop, of_release) == outline_of(shop, outline) == outline
