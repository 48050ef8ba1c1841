"""Which states of two classes have the same digest (V1).  Both sides are texts, as the versions of one program are."""

import sys
import types

import pytest

from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import changed_attributes, packed, parts_of, totals, unpacked

HEAD = "from __future__ import annotations\nimport enum, trio_raft\nfrom dataclasses import dataclass, field\n"


def record(name, *fields):
    return f"@dataclass(frozen=True)\nclass {name}:\n" + "".join(f"    {each}\n" for each in fields or ["pass"])


def state(classes, kind, value, *more):
    attributes = "".join(f"    {each}\n" for each in (f"x: {kind} | None = None", *more))
    return f"{HEAD}{classes}\nclass State(trio_raft.Replicated):\n{attributes}machine = State()\nmachine.x = {value}\n"


@pytest.fixture
def parts(monkeypatch):
    def of(source):
        module = types.ModuleType("program")
        monkeypatch.setitem(sys.modules, "program", module)
        exec(source, vars(module))
        steps = parts_of(host_of(module.machine).capture_for_digest())
        try:
            while True:
                next(steps)
        except StopIteration as done:
            return done.value[0]

    return of


A = record("A", "n: int")
B = record("B", "n: int")
GROWN = record("A", "n: int", "tags: tuple[str, ...] = ()")
TREE = record("A", "n: int", "left: A | None = None", "right: A | None = None")
FEE = record("A", "n: int", "fee: int = {}")
COLOR = "class Color(enum.Enum):\n    RED = 1\n    BLUE = 2\n"

EQUAL = {
    "the order of a dict": (
        state("", "dict[str, int]", "dict(a=1, b=2)"),
        state("", "dict[str, int]", "dict(b=2, a=1)"),
    ),
    "the order of a set": (state("", "set[int]", "{0, 8, 16}"), state("", "set[int]", "{16, 8, 0}")),
    "that with two classes": tuple(
        state(A + B + f"A.__hash__ = lambda _: {first}\nB.__hash__ = lambda _: 1\n", "set[A | B]", "{A(1), B(2)}")
        for first in (0, 2)
    ),
    "a new attribute": (state(A, "A", "A(1)"), state(A, "A", "A(1)", "y: A = A(5)")),
    "a new field": (state(A, "list[A]", "[A(1)]"), state(GROWN, "list[A]", "[A(1)]")),
    "a new field in a set": (state(A, "set[A]", "{A(1), A(2)}"), state(GROWN, "set[A]", "{A(1), A(2)}")),
    "a new field that is a record": (
        state(A + B, "A", "A(1)"),
        state(B + record("A", "n: int", "b: B = B(3)"), "A", "A(1)"),
    ),
    "a new field that another class has": (
        state(A + record("B"), "list[A | B]", "[A(1), B()]"),
        state(A + record("B", "n: int = 0"), "list[A | B]", "[A(1), B()]"),
    ),
    "a new field whose default may vary": (
        state(A, "A", "A(1)"),
        state(record("A", "n: int", "m: int = field(default_factory=lambda: int.from_bytes(b'a'))"), "A", "A(1)"),
    ),
    "a new private attribute of a model": tuple(
        state(f"import pydantic\nclass A(pydantic.BaseModel):\n    n: int\n    _a: int = 0\n{more}", "A", "A(n=1)")
        for more in ("", "    _b: int = 1\n")
    ),
    "a field that gets a default": (state(A, "A", "A(1)"), state(record("A", "n: int = 1"), "A", "A(1)")),
    "a default that is not used": (state(FEE.format(0), "A", "A(1, 5)"), state(FEE.format(5), "A", "A(1, 5)")),
    "that in a set": (state(FEE.format(0), "set[A]", "{A(1, 5)}"), state(FEE.format(5), "set[A]", "{A(1, 5)}")),
    "a renamed class": (state(A, "list[A]", "[A(1)]"), state(B, "list[B]", "[B(1)]")),
    "a wider union": (state(A, "list[A]", "[A(1)]"), state(A + B, "list[A | B]", "[A(1)]")),
    "a renamed enum": (
        state(COLOR, "dict[Color, Color]", "{Color.RED: Color.BLUE}"),
        state(COLOR.replace("Color", "Hue").replace("RED", "PINK"), "dict[Hue, Hue]", "{Hue.PINK: Hue.BLUE}"),
    ),
    "a longer enum": (state(COLOR, "Color", "Color.RED"), state(COLOR + "    GREEN = 3\n", "Color", "Color.RED")),
    "a field that is not compared": tuple(
        state(record("A", "n: int = field(compare=False)"), "A", f"A({number})") for number in (1, 2)
    ),
}

DIFFERENT = {
    "another class": (state(A + B, "list[A | B]", "[A(1)]"), state(A + B, "list[A | B]", "[B(1)]")),
    "a new class": (state(A, "list[A]", "[A(1)]"), state(A + B, "list[A | B]", "[B(1)]")),
    "swapped classes": (state(A + B, "list[A | B]", "[A(1), B(1)]"), state(A + B, "list[A | B]", "[B(1), A(1)]")),
    "another class in a set": (state(A + B, "set[A | B]", "{A(1)}"), state(A + B, "set[A | B]", "{B(1)}")),
    "a private attribute of a model": tuple(
        state(f"import pydantic\nclass A(pydantic.BaseModel):\n    n: int\n    _a: int = {number}\n", "A", "A(n=1)")
        for number in (0, 1)
    ),
    "another default": (state(FEE.format(0), "A", "A(1)"), state(FEE.format(5), "A", "A(1)")),
    "that beside a new attribute": (state(FEE.format(0), "A", "A(1)"), state(FEE.format(5), "A", "A(1)", "y: int = 0")),
    "another default of an attribute": (state("", "int", "1", "y: int = 0"), state("", "int", "1", "y: int = 1")),
    "swapped values": (state("", "dict[str, int]", "dict(a=1, b=2)"), state("", "dict[str, int]", "dict(a=2, b=1)")),
    "swapped fields in a set": (
        state(FEE.format(0), "set[A]", "{A(1, 1), A(2, 2)}"),
        state(FEE.format(0), "set[A]", "{A(1, 2), A(2, 1)}"),
    ),
    "swapped fields": (state(FEE.format(0), "A", "A(1, 2)"), state(FEE.format(0), "A", "A(2, 1)")),
    "the order of a list": (state(A, "list[A]", "[A(1), A(2)]"), state(A, "list[A]", "[A(2), A(1)]")),
    "an empty list": (state("", "list[list[int]]", "[[1], []]"), state("", "list[list[int]]", "[[1]]")),
    "the sides of a tree": (state(TREE, "A", "A(1, A(2, A(3)))"), state(TREE, "A", "A(1, A(2, None, A(3)))")),
    "a shifted enum": (
        state(COLOR, "Color", "Color(2)"),
        state("Color = enum.Enum('Color', ['RED', 'GREEN', 'BLUE'])", "Color", "Color(2)"),
    ),
}


def are_equal(one, other):
    return len({*totals({"one": unpacked(packed(one)), "other": unpacked(packed(other))}).values()}) == 1


@pytest.mark.parametrize("case", EQUAL)
def test_a_correct_deploy_keeps_the_digest(parts, case):
    before, after = map(parts, EQUAL[case])
    assert are_equal(before, after)
    assert changed_attributes(before, after) == []


@pytest.mark.parametrize("case", DIFFERENT)
def test_the_digest_tells_apart(parts, case):
    before, after = map(parts, DIFFERENT[case])
    assert not are_equal(before, after)
    assert changed_attributes(before, after) == ["y" if "of an attribute" in case else "x"]


def test_data_in_a_new_field_differs_between_members_but_changes_no_past(parts):
    before = parts(state(A, "A", "A(1)"))
    after = parts(state(GROWN, "A", "A(1, ('new',))"))
    assert not are_equal(before, after)
    assert changed_attributes(before, after) == changed_attributes(after, before) == []


def test_a_large_tree_has_as_few_parts_as_a_small_one(parts):
    grow = "def grow(depth):\n    return A(depth, grow(depth - 1), grow(depth - 1)) if depth else None\n"
    assert len(parts(state(TREE + grow, "A", "grow(8)"))) == len(parts(state(TREE + grow, "A", "grow(2)")))
