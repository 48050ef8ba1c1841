"""The type of an attribute changes beside a snapshot.  Both sides are texts, as the versions of one program are."""

import sys
import types

import pytest

import trio_raft
from tests.replicated.machines import restored
from trio_raft._server.machine.host import host_of

HEAD = """
import dataclasses, enum, typing, attrs, pydantic, trio_raft
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from typing import Any
"""

ACTION = "@dataclasses.dataclass\nclass Action:\n    retries: int\n"
MAIL = ACTION + "@dataclasses.dataclass\nclass Mail(Action):\n    to: str = ''\n"
LEVEL = "class Level(enum.IntEnum):\n    LOW = 1\n"
COLOR = "class Color(enum.Enum):\n    RED = 'red'\n"


@pytest.fixture
def version(monkeypatch):
    """Makes a class whose attribute ``x`` is declared so.  Its ``names`` are those of its module."""
    made = []

    def make(declaration, classes=""):
        module = types.ModuleType(f"program_{len(made)}")
        made.append(module)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        source = f"{HEAD}{classes}\nclass State(trio_raft.Replicated):\n    x: {declaration}\n"
        source += (
            "    @trio_raft.command\n    def run(self, code: str) -> None: exec(code, globals(), {'self': self})\n"
        )
        exec(source, vars(module))
        return module.State

    return make


def reopened(old, value, new, *, is_first_format=False):
    machine = old()
    machine.run(f"self.x = {value}")
    host_of(machine).set_format(1 if is_first_format else 3)
    return restored(machine, new).x


WIDER = {
    "to a union": (MAIL, "list[Action] = []", "[Action(1)]", "list[Mail | Action] = []", "[Action(retries=1)]"),
    "to an optional": (ACTION, "Action = Action(0)", "Action(1)", "Action | None = Action(0)", "Action(retries=1)"),
    "a list to an optional": ("", "list[str] = []", "['a', 'b']", "list[str] | None = []", "['a', 'b']"),
    "a leaf to a union": ("", "Decimal = Decimal(0)", "Decimal(2)", "Decimal | None = Decimal(0)", "Decimal('2')"),
    "an int to a float": ("", "int = 0", "1", "float = 0", "1"),
    "to a deque": ("", "list[int] = []", "[1, 2]", "deque[int] = deque()", "deque([1, 2])"),
    "with its maxlen": ("", "list[int] = []", "[1, 2]", "deque[int] = deque(maxlen=3)", "deque([1, 2], maxlen=3)"),
    "inside": ("", "dict[int, list[int]] = {}", "{1: [2]}", "dict[int, deque[int]] = {}", "{1: deque([2])}"),
    "to a Counter": ("", "dict[str, int] = {}", "{'a': 1}", "Counter[str] = Counter()", "Counter({'a': 1})"),
    "to a defaultdict": (
        "",
        "dict[str, int] = {}",
        "{'a': 1}",
        "defaultdict[str, int] = defaultdict(int)",
        "defaultdict(<class 'int'>, {'a': 1})",
    ),
    "to a set": ("", "list[int] = []", "[1]", "set[int] = set()", "{1}"),
    "to an enum": (COLOR, "list[str] = []", "['red']", "list[Color] = []", "[<Color.RED: 'red'>]"),
    "from an enum": (COLOR, "list[Color] = []", "[Color.RED]", "list[str] = []", "['red']"),
    "from an enum to a float": (LEVEL, "list[Level] = []", "[Level.LOW]", "list[float] = []", "[1]"),
    "from JSON": (ACTION, "list[Any] = []", "[{'retries': 1}]", "list[Action] = []", "[Action(retries=1)]"),
}


@pytest.mark.parametrize("is_first_format", [False, True], ids=["graph", "first format"])
@pytest.mark.parametrize("case", WIDER)
def test_stored_values_take_the_new_type(version, case, is_first_format):
    classes, old, value, new, expected = WIDER[case]
    found = reopened(version(old, classes), value, version(new, classes), is_first_format=is_first_format)
    assert repr(found) == expected


RECORDS = {
    "dataclass": "@dataclasses.dataclass\nclass {}:\n",
    "attrs": "@attrs.frozen\nclass {}:\n",
    "named tuple": "class {}(typing.NamedTuple):\n",
    "model": "class {}(pydantic.BaseModel):\n",
    "typed dict": "class {}(typing.TypedDict):\n",
}


@pytest.mark.parametrize("new", RECORDS)
@pytest.mark.parametrize("old", RECORDS)
def test_a_record_may_change_its_name_and_its_library(version, old, new):
    before = version("list[A] = []", RECORDS[old].format("A") + "    n: int\n    tags: list[str]\n")
    after = version("list[B] = []", RECORDS[new].format("B") + "    n: int\n    tags: tuple[str, ...]\n")
    first, second = reopened(before, "[A(n=1, tags=['a'])] * 2", after)
    assert first == sys.modules[after.__module__].B(n=1, tags=("a",))
    assert second is first


def test_a_conversion_keeps_cycles_and_sharing(version):
    node = "@dataclasses.dataclass(eq=False)\nclass {0}:\n    others: '{1}[{0}]'\n"
    before = version("dict[str, A] = {}", node.format("A", "list"))
    after = version("dict[str, B] = {}", node.format("B", "deque"))
    found = reopened(before, "(lambda a: a.others.append(a) or {'one': a, 'two': A(a.others)})(A([]))", after)
    assert found["one"].others.pop() is found["one"]
    assert found["two"].others is found["one"].others
    assert type(found["one"].others).__name__ == "deque"


@pytest.mark.parametrize("item", ["{}", "Decimal({})", "({}, 'a')", "Tag({})"])
def test_a_set_becomes_the_same_list_on_every_member(version, item):
    tag = "@dataclasses.dataclass(frozen=True)\nclass Tag:\n    n: int\n"
    before, after = version("set[Any] = set()", tag), version("list[Any] = []", tag)
    found = reopened(before, f"{{{item.format('n')} for n in range(90, 10, -8)}}", after)
    assert found == eval(f"[{item.format('n')} for n in range(18, 91, 8)]", vars(sys.modules[after.__module__]))


def test_a_set_without_an_order_does_not_become_a_list(version):
    with pytest.raises(ValueError, match=r"State\.x is a set whose items cannot be sorted"):
        reopened(version("set[Any] = set()"), "{frozenset({1}), frozenset({2})}", version("list[Any] = []"))


def test_equal_tuples_become_lists_of_their_own(version):
    first, second = reopened(version("list[tuple[int, ...]] = []"), "[(), ()]", version("list[list[int]] = []"))
    assert (first, second) == ([], [])
    assert first is not second


def test_a_value_that_never_fitted_holds_no_deploy_back(version):
    found = reopened(version("list[Decimal] = []"), "[0, {1: 2}]", version("deque[Decimal | None] = deque()"))
    assert list(found) == [0, {1: 2}]


@pytest.mark.parametrize("slots", [False, True])
def test_a_stored_subclass_has_its_fields_converted(version, slots):
    # With slots there are two classes.  ``first`` stands for a garbage collector that has not run yet.
    mail = ACTION + "class Mail(Action):\n    to: {}[str]\nfirst, Mail = Mail, dataclasses.dataclass(Mail, slots={})\n"
    before = version("list[Action] = []", mail.format("list", slots))
    after = version("list[Action] = []", mail.format("deque", slots))
    assert repr(reopened(before, "[Mail(1, ['ada'])]", after)) == "[Mail(retries=1, to=deque(['ada']))]"


def test_a_type_may_widen_to_a_base(version):
    found = reopened(version("list[Mail] = []", MAIL), "[Mail(1, 'a')]", version("list[Action] = []", MAIL))
    assert repr(found) == "[Mail(retries=1, to='a')]"


def test_older_code_passes_over_a_default_of_a_class_that_it_lacks(version):
    grown = "@dataclasses.dataclass(frozen=True)\nclass Plan:\n    n: int = 0\n" + ACTION + "    plan: Plan = Plan()\n"
    before, after = version("list[Action] = []", ACTION), version("list[Action] = []", grown)
    assert vars(reopened(after, "[Action(1)]", before)[0]) == {"retries": 1}
    assert reopened(before, "[Action(1)]", after)[0].plan.n == 0
    with pytest.raises(ValueError, match="the field 'plan', which Action does not have"):
        reopened(after, "[Action(1, Plan(2))]", before)


SMS = MAIL.replace("Mail", "Sms")

REFUSED = {
    "None is gone": ("", "list[int | None] = []", "[1, None]", "", "list[int] = []", "expected int, got NoneType"),
    "another primitive": ("", "list[str] = []", "['1']", "", "list[int] = []", "expected int, got str"),
    "too long": ("", "list[int] = []", "[1, 2]", "", "deque[int] = deque(maxlen=1)", "2 items, more than the maxlen"),
    "no factory": ("", "list[dict] = []", "[{}]", "", "list[defaultdict] = []", "needs a defaultdict as its default"),
    "a longer tuple": ("", "list[tuple[int]] = []", "[(1,)]", "", "list[tuple[int, int]] = []", "a tuple of 1 items"),
    "no such member": ("", "list[str] = []", "['blue']", COLOR, "list[Color] = []", "a stored Color cannot be made"),
    "another class in a union": (MAIL, "list[Action | Mail] = []", "[Mail(1)]", SMS, "list[Action | Sms] = []", "Mail"),
    "a subclass is gone": (MAIL, "list[Action] = []", "[Mail(1)]", ACTION, "list[Action] = []", "the class 'Mail'"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_what_does_not_fit_is_refused(version, case):
    old_classes, old, value, new_classes, new, problem = REFUSED[case]
    with pytest.raises(ValueError, match=problem):
        reopened(version(old, old_classes), value, version(new, new_classes))


def test_two_classes_of_one_name_keep_their_places(version):
    two = "".join(f"{name} = dataclasses.make_dataclass('Item', [('{name}', int)])\n" for name in "ab")
    before = version("list[a] = []\n    y: list[b] = []", two)
    after = version("list[a] = []\n    y: list[b] = []", two)
    after.__annotations__ = dict(reversed(after.__annotations__.items()))
    after = type("State", (trio_raft.Replicated,), {"__annotations__": after.__annotations__, "x": [], "y": []})
    machine = before()
    machine.run("self.x, self.y = [a(1)], [b(2)]")
    assert vars(restored(machine)) == vars(machine)
    assert {name: vars(items[0]) for name, items in vars(restored(machine, after)).items()} == {
        "x": {"a": 1},
        "y": {"b": 2},
    }


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("source", ["snapshot", "close", "log"])
async def test_a_node_starts_with_a_deque_for_its_list_and_can_go_back(version, one_node, tmp_path, source):
    old, new = version("list[int] = []"), version("deque[int] = deque()")
    async with one_node(old()) as node:
        await node.propose(old.run("self.x.append(1)"))
        if source == "snapshot":
            await node.snapshot()
    for path in tmp_path.rglob("closing-*") if source == "log" else ():
        path.unlink()
    async with one_node(new()) as node:
        await node.propose(new.run("self.x.appendleft(0)"))
        await node.snapshot()
    async with one_node(old()) as node:
        assert await node.read(lambda state: state.x) == [0, 1]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_the_maxlen_of_a_default_must_stay(version, one_node):
    first = version("deque[int] = deque(maxlen=2)")
    async with one_node(first()) as node:
        await node.propose(first.run("self.x.append(1)"))
    with pytest.raises(trio_raft.ConfigurationError, match=r"the default of State\.x was deque\(\[\], maxlen=2\)"):
        async with one_node(version("deque[int] = deque(maxlen=3)")()):
            pass


def test_the_first_format_says_what_it_cannot_hold(version):
    with pytest.raises(TypeError, match=r"State\.x has a value that does not fit .* Finish the upgrade"):
        reopened(version("deque[int] = deque()"), "deque([1])", None, is_first_format=True)
    shared = "__import__('functools').reduce(lambda each, _: [each, each], range(60), [])"
    with pytest.raises(ValueError, match=r"State\.x has too many shared objects"):
        reopened(version("Any = None"), shared, None, is_first_format=True)


UNIONS = {
    "a record": ("Action", "Action(0)", "Action(1)"),
    "a list": ("list[str]", "[]", "['list', 'a']"),
    "a leaf": ("Decimal", "Decimal(0)", "Decimal(2)"),
}


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("case", UNIONS)
async def test_a_node_goes_back_from_a_union(version, one_node, case):
    kind, default, value = UNIONS[case]
    old, new = version(f"{kind} = {default}", ACTION), version(f"{kind} | None = {default}", ACTION)
    async with one_node(new()) as node:
        await node.propose(new.run(f"self.x = {value}"))
    async with one_node(old()) as node:
        found = await node.read(lambda state: repr(state.x))
    assert found == repr(reopened(old, value, old))
    assert found == repr(reopened(new, value, old, is_first_format=True))


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_field_that_was_added_later_may_widen_and_go_back(version, one_node):
    for field in (
        "",
        "    cost: Decimal = Decimal(1)",
        "    cost: Decimal | None = Decimal(1)",
        "    cost: Decimal = Decimal(1)",
    ):
        program = version("list[Action] = []", ACTION + field)
        async with one_node(program()) as node:
            await node.propose(program.run("self.x.append(Action(1))"))
            found = await node.read(lambda state: state.x.copy())
    assert [each.cost for each in found] == [1] * 4


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("declaration", ["{0} = {1}", "dict[str, list[{0}]] = {{'a': [{1}]}}"])
async def test_a_node_goes_back_from_a_float_to_an_equal_default(version, one_node, declaration):
    for kind, default in ("int", "1"), ("float", "1.0"), ("int", "1"), ("float", "1.0"):
        program = version(declaration.format(kind, default) + "\n    starts: int = 0")
        async with one_node(program()) as node:
            await node.propose(program.run("self.starts += 1"))
            starts = await node.read(lambda state: state.starts)
    assert starts == 4
    for kind, default in ("int", "2"), ("bool", "True"):
        with pytest.raises(trio_raft.ConfigurationError, match=r"State\.x"):
            async with one_node(version(declaration.format(kind, default) + "\n    starts: int = 0")()):
                pass


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_field_that_was_added_later_may_become_a_float_and_go_back(version, one_node):
    for field in "", "    cost: int = 1", "    cost: float = 1.0", "    cost: int = 1":
        program = version("list[Action] = []", ACTION + field)
        async with one_node(program()) as node:
            await node.propose(program.run("self.x.append(Action(1))"))
            found = await node.read(lambda state: state.x.copy())
    assert [repr(each.cost) for each in found] == ["1"] * 4


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize("source", ["snapshot", "close"])
async def test_a_fraction_is_not_lost_on_the_way_back_from_a_float(version, one_node, source):
    new = version("float = 0.0", "half = 0.5")
    async with one_node(new()) as node:
        await node.propose(new.run("self.x += half"))
        if source == "snapshot":
            await node.snapshot()
    with pytest.raises(trio_raft.RaftError, match=r"State\.x"):
        async with one_node(version("int = 0", "half = 0")()):
            pass
    async with one_node(new()) as node:
        assert await node.read(lambda state: state.x) == 0.5
