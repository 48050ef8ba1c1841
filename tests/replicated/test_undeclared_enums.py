"""An enum that no annotation names changes beside a snapshot.  Only a stored member that has shifted is refused."""

import sys
import types

import pytest

import trio_raft
from tests.replicated.graphs import restored
from tests.replicated.node_snapshots import node_snapshot
from tests.replicated.test_evolution import files_in
from tests.support.formats import held_at
from trio_raft._server.machine.host import host_of

PROGRAM = """
import dataclasses, enum, typing, trio_raft

Status = enum.{base}("Status", {members!r})

@dataclasses.dataclass
class Box:
    inner: typing.Any

class Shop(trio_raft.Replicated):
    order: typing.Any = None
    {more}

    @trio_raft.command
    def put(self, is_paid: bool = True) -> None:
        self.order = {value} if is_paid else None
"""
FIRST = "NEW PAID SENT"
SHIFTED = "NEW CANCELLED PAID SENT"
PROBLEM = r"Status\.\w+ had the value"


@pytest.fixture
def shop(monkeypatch):
    def load(members, base="Enum", value="Status.PAID", more=""):
        module = types.ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(PROGRAM.format(members=members, base=base, value=value, more=more), vars(module))
        return module.Shop

    return load


def snapshot_of(machine):
    machine.put()
    return list(node_snapshot(machine))


@pytest.mark.parametrize("base", ["Enum", "IntEnum", "Flag", "IntFlag"])
@pytest.mark.parametrize("value", ["{Status.PAID: 1}", "{Status.PAID}", "[*range(9000), Box(Box((Status.PAID,)))]"])
def test_a_shifted_member_is_refused_wherever_it_is(shop, base, value):
    pieces = snapshot_of(shop(FIRST, base, value)())
    for members in SHIFTED, "PAID NEW SENT", "NEW SENT", "PAID":
        with pytest.raises(ValueError, match=PROBLEM):
            restored(shop(members, base)(), pieces)


@pytest.mark.parametrize(
    "members",
    ["NEW PAID SENT LOST", "NEW PAID LOST SENT", "SENT PAID NEW", "NEW SETTLED SENT LOST", {"SENT": 2, "PAID": 2}],
)
def test_other_changes_are_accepted(shop, members):
    pieces = snapshot_of(shop(FIRST)())
    assert restored(shop(members)(), pieces).order.value == 2


@pytest.mark.parametrize(
    ("base", "before", "after"),
    [
        ("Enum", "NEW PAID", {"NEW": 1, "CANCELLED": 2, "SETTLED": 3, "PAID": 3}),
        ("Flag", {"NEW": 3, "PAID": 12}, {"NEW": 3, "CANCELLED": 12, "PAID": 48}),
    ],
)
def test_a_shifted_member_counts_although_iteration_omits_it(shop, base, before, after):
    pieces = snapshot_of(shop(before, base)())
    with pytest.raises(ValueError, match=PROBLEM):
        restored(shop(after, base)(), pieces)


@pytest.mark.parametrize(
    ("base", "before", "after"),
    [
        ("Enum", {"PAID": 3, "CASH": 3, "CARD": 4}, {"CASH": 3, "CARD": 4, "PAID": 4}),
        ("Enum", {"CASH": 3, "CARD": 4, "PAID": 3}, {"COINS": 3, "CARD": 4, "PAID": 4}),
        ("Flag", {"CASH": 1, "CARD": 2, "PAID": 3}, {"CASH": 1, "CARD": 2, "BANK": 4, "PAID": 7}),
    ],
)
def test_an_alias_or_a_combination_may_move(shop, base, before, after):
    pieces = snapshot_of(shop(before, base)())
    assert restored(shop(after, base)(), pieces).order.value == 3


def test_each_flag_of_a_combination_counts(shop):
    pieces = snapshot_of(shop(FIRST, "Flag", "Status.NEW | Status.PAID")())
    assert restored(shop("NEW PAID LOST SENT", "Flag")(), pieces).order.value == 3
    with pytest.raises(ValueError, match=PROBLEM):
        restored(shop(SHIFTED, "Flag")(), pieces)


def test_the_third_format_has_no_names(shop):
    machine = shop(FIRST)()
    host_of(machine).set_format(3)
    assert b"PAID" not in b"".join(snapshot_of(machine))


@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("more", ["", "note: str = ''"])
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_the_start_is_refused_until_the_member_is_no_longer_stored(shop, one_node, tmp_path, has_snapshot, more):
    first = shop(FIRST)
    async with one_node(first()) as node:
        await node.propose(first.put())
        if has_snapshot:
            await node.snapshot()
    before = files_in(tmp_path / "n1")
    with pytest.raises(trio_raft.ConfigurationError, match=r"Status\.PAID had the value 2 and now has 3"):
        async with one_node(shop(SHIFTED, more=more)()):
            pytest.fail("the block has begun")
    assert files_in(tmp_path / "n1") == before
    first = shop(FIRST)
    async with one_node(first()) as node:
        assert await node.read(lambda state: state.order.name) == "PAID"
        await node.propose(first.put(is_paid=False))
    shifted = shop(SHIFTED, more=more)
    async with one_node(shifted()) as node:
        await node.propose(shifted.put())


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_node_starts_although_unused_members_have_shifted(shop, one_node):
    for members in FIRST, "NEW PAID LOST SENT", FIRST:
        code = shop(members)
        async with one_node(code()) as node:
            await node.propose(code.put())
            await node.verify()


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_the_third_format_is_checked_as_the_annotation_goes(shop, one_node, has_snapshot):
    first = shop(FIRST, more="order: Status | None = None")
    with held_at(3):
        async with one_node(first()) as node:
            await node.propose(first.put())
            if has_snapshot:
                await node.snapshot()
    with pytest.raises(trio_raft.ConfigurationError, match=PROBLEM):
        async with one_node(shop(SHIFTED)()):
            pytest.fail("the block has begun")
    async with one_node(shop("NEW PAID SENT LOST")()) as node:
        assert await node.read(lambda state: state.order.name) == "PAID"
