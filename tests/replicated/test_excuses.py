"""Equal data is equal after a deploy, and a changed type excuses only what it can explain (V1, V2)."""

import sys
import types

import pytest
import trio

import trio_raft
from tests.replicated.graphs import restored
from tests.replicated.node_snapshots import node_snapshot
from trio_raft._classes.snapshots import to_the_end
from trio_raft._server.divergence import digests
from trio_raft._server.divergence.tolerated_differences import comparable_groups, skipped_attributes
from trio_raft._server.machine.host import host_of
from trio_raft._values.digest_parts import Topic, packed, parts_of, totals, unpacked, without_topic, without_traits

HEAD = """
import enum, trio_raft
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple, Sequence, TypedDict
from uuid import UUID

class Item(NamedTuple):
    n: int = 0
class Other(NamedTuple):
    m: int = 0
class Color(enum.StrEnum):
    RED = "red"
class Row(TypedDict):
    name: str
    price: Decimal
"""

PROGRAM = """
@dataclass
class Box:
    also: list[str]
    inner: {kind}
class Keyed(TypedDict):
    also: list[str]
    inner: {kind}

class App(trio_raft.Replicated):
    data: dict[int, {outer}] = {{}}
    income: int = 0

    @trio_raft.command
    def put(self, n: int) -> None:
        self.data[n] = {value}
        self.income += {fee}
"""

NESTINGS = {
    "alone": ("{}", "{}"),
    "in a record": ("Box", "Box(['a'], {})"),
    "in a TypedDict": ("list[Keyed]", "[dict(also=['a'], inner={})]"),
    "in a tuple": ("tuple[str, set[int], {}] | None", "('a', set(), {})"),
}

# The old type and value, and the new ones.
KEPT = [
    ("dict", "{'a': n}", "dict[str, int]", "{'a': n}"),
    ("dict", "{'a': Item(n)}", "dict[str, Item]", "{'a': Item(n)}"),
    ("dict", "dict(name='a', price=Decimal(n))", "Row", "Row(name='a', price=Decimal(n))"),
    ("Any", "[{n}]", "list[set[int]]", "[{n}]"),
    ("int", "n", "int | str", "n"),
    ("int", "n", "Decimal", "Decimal(n)"),
    ("Item", "Item(n)", "Item | Other | list[str] | None", "Item(n)"),
    ("list[str]", "[str(n)]", "deque[str]", "deque([str(n)])"),
    ("list[str | int]", "[n]", "list[date | str | int]", "[n]"),
    ("tuple[int, str | None]", "(n, None)", "tuple[int, date | None]", "(n, None)"),
    ("dict[str, int]", "dict(a=n)", "defaultdict[str, int]", "defaultdict(int, a=n)"),
    ("dict", "(OrderedDict if n > 1 else dict)(a=n)", "dict", "OrderedDict(a=n)"),
    ("list", "[n, Color.RED if n > 1 else 'red']", "list", "[n, Color.RED]"),
]
SKIPPED = [
    ("dict", "{'a': {'n': n}}", "dict[str, Item]", "{'a': Item(n)}"),
    ("dict", "{'a': str(n)}", "dict[str, Decimal]", "{'a': Decimal(n)}"),
    ("dict", "{date.min: n}", "dict[str, int]", "{'0001-01-01': n}"),
    ("dict[str, str]", "dict(name='a', price='1')", "Row", "Row(name='a', price=Decimal(1))"),
    ("Any", "{n}", "deque", "deque([n])"),
    ("list", "[(n,)]", "list[Item]", "[Item(n)]"),
    ("list[str]", "['a']", "list[Path]", "[Path('a')]"),
    ("Sequence[int]", "[n]", "frozenset[int]", "frozenset([n])"),
    ("dict | Other", "{'n': n}", "Item | Other", "Item(n)"),
    ("date", "date.min", "datetime", "datetime.min"),
    ("bytes", "bytes(16)", "UUID", "UUID(int=0)"),
    ("int", "n", "str", "str(n)"),
    ("dict[str, int]", "defaultdict(int, a=0)", "dict[str, int]", "Counter(a=0)"),
    ("dict", "dict(a=[])", "dict", "defaultdict(list, a=[])"),
    ("dict", "defaultdict(Item, a=Item())", "dict", "OrderedDict(a=Item())"),
    ("dict", "[{0: 0}, defaultdict(int, {0: 0})][n % 2]", "dict", "[defaultdict(int, {0: 0}), {0: 0}][n % 2]"),
]
CHANGED = [
    ("str", "'1'", "str | Decimal", "Decimal(1)"),
    ("int", "n", "int | str", "str(n)"),
    ("Any", "[n]", "Any", "{n}"),
    ("dict", "defaultdict(int, a=0)", "dict", "defaultdict(int, a=1)"),
    ("dict", "OrderedDict(a=1, b=1)", "dict[str, int]", "OrderedDict(b=1, a=1)"),
]


@pytest.fixture
def load(monkeypatch):
    modules = []

    def load(source):
        module = types.ModuleType(f"version_{len(modules)}")
        modules.append(module)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(HEAD + source, vars(module))
        return module.App

    return load


def program(kind, value, nesting="alone", fee=1):
    outer, around = NESTINGS[nesting]
    return PROGRAM.format(kind=kind, outer=outer.format(kind), value=around.format(value), fee=fee)


def parts(app, numbers=(1, 2), income=0):
    machine = app()
    host_of(machine).set_format(3)
    for n in numbers:
        machine.put(n)
    machine.income = income
    return to_the_end(parts_of(host_of(machine).capture_for_digest()))[0]


def hashes_by_group(*states, **options):
    reported = dict(enumerate(unpacked(packed(each)) for each in states))
    return [len({*totals(group).values()}) for group in comparable_groups(reported, **options)]


def skipped(one, other):
    forwards = skipped_attributes(unpacked(packed(one)), other, is_replay=True)
    assert forwards == skipped_attributes(unpacked(packed(other)), one, is_replay=True)
    return forwards


def test_a_changed_type_excuses_no_other_attribute_in_a_replay():
    def parts_with(kind, log):
        class App(trio_raft.Replicated):
            tags: kind[str] = kind()
            log: list = []

        machine = App()
        machine.tags = kind("a")
        machine.log = log
        host_of(machine).set_format(3)
        return to_the_end(parts_of(host_of(machine).capture_for_digest()))[0]

    assert skipped(parts_with(list, ["a", b"b"]), parts_with(set, ["a"])) == {"tags"}


@pytest.fixture(params=["alone", "in a record", "in a TypedDict", pytest.param("in a tuple", marks=pytest.mark.soak)])
def versions(request, load, case):
    return load(program(*case[:2], request.param)), load(program(*case[2:], request.param))


@pytest.mark.gate_cases(13)
@pytest.mark.parametrize("case", KEPT, ids=" ".join)
def test_a_type_that_converts_nothing_switches_no_check_off(versions):
    old, new = versions
    assert hashes_by_group(parts(old), parts(new)) == [1]
    for wrong in (1, 3), (1,), ():
        assert hashes_by_group(parts(old), parts(new, wrong)) == [2]
        assert not skipped(parts(old), parts(new, wrong))


@pytest.mark.gate_cases(16)
@pytest.mark.parametrize("case", SKIPPED, ids=" ".join)
def test_a_conversion_or_a_hidden_entry_excuses_only_its_attribute(versions):
    old, new = versions
    assert hashes_by_group(parts(old), parts(new)) == [1]
    assert hashes_by_group(parts(old), parts(new, income=1)) == [2]
    assert skipped(parts(old), parts(new, income=1)) == {"data"}


@pytest.mark.parametrize("case", CHANGED, ids=" ".join)
def test_a_command_that_stores_something_else_has_no_excuse(versions):
    old, new = map(parts, versions)
    assert hashes_by_group(old, new) == [2]
    assert not skipped(old, new)


def test_members_of_one_class_still_compare_a_converted_attribute(load):
    old, new = load(program("list", "[n]")), load(program("set", "{n}"))
    assert hashes_by_group(parts(old), parts(new), parts(old, [1])) == [2, 1]
    assert hashes_by_group(parts(old), parts(new), parts(old), may_skip=False) == [1, 1]


def test_an_attribute_without_a_type_may_hold_what_another_has_converted(load):
    sharing = "        self.last = self.data[n]\n    last: Any = None"
    old, new = load(program("dict", "{'n': n}") + sharing), load(program("Item", "Item(n)") + sharing)
    assert hashes_by_group(parts(old), parts(new)) == [1]
    assert hashes_by_group(parts(old), parts(new, income=1)) == [2]


@pytest.mark.parametrize("wrong", [(1, 2), (2, 3), (1,), (2,), (1, 2, 3, 4)])
@pytest.mark.parametrize("nesting", NESTINGS)
def test_a_lost_or_added_dict_among_mixed_ones_has_no_excuse(load, wrong, nesting):
    app = load(program("dict", "(dict(a=n) if n == 1 else defaultdict(int, a=n - 2))", nesting))
    assert hashes_by_group(parts(app, (1, 2, 3)), parts(app, wrong)) == [2]


@pytest.mark.parametrize("before", ["dict(a=0)", "dict(a=0) if n == 1 else defaultdict(int, a=0)"])
def test_the_dict_of_a_new_field_ends_no_excuse(load, before):
    records = "@dataclass\nclass Team:\n    goals: dict\n@dataclass\nclass Coach:\n    age: int\n"
    added = "    goals: dict = field(default_factory=dict)\n"
    old = load(records + program("list", f"[Team({before}), Coach(n)]"))
    new = load(records + added + program("list", "[Team(defaultdict(int, a=0)), Coach(n)]"))
    assert hashes_by_group(parts(old), parts(new)) == [1]


def test_a_blank_dict_that_a_query_has_added_ends_no_excuse(load):
    value = "defaultdict(dict, a=defaultdict(int, x=1), b={})"
    old = load(program("dict", value.format("dict(x=0, y=1)")))
    new = load(program("dict", value.format("defaultdict(int, x=0, y=1), blank={}")))
    assert hashes_by_group(parts(old), parts(new)) == [1]


def test_a_hidden_entry_deep_in_a_tree_is_an_excuse(load):
    tree = "@dataclass\nclass Tree:\n    counts: {}[str, int] | None\n    below: list['Tree']"
    value = "Tree(None, [" * 20 + "Tree({}, [])" + "])" * 20
    old = load(tree.format("defaultdict") + program("Tree", value.format("defaultdict(int, a=0)")))
    new = load(tree.format("dict") + program("Tree", value.format("dict(a=0)")))
    assert skipped(parts(old), parts(new)) == {"data"}


@pytest.mark.parametrize(
    ("record", "fields", "factory", "is_excuse"),
    [
        ("Tally", "n: int = 0; note: str = ''", "Tally", False),
        ("Tally", "n: int = 0; note: str = ''", "lambda: Tally(0)", False),
        ("Renamed", "n: int = 0", "Renamed", False),
        ("Tally", "n: int = 1", "Tally", True),
        ("Tally", "n: int = 0", "lambda: Tally(1)", True),
        ("Tally", "n: int = 0; note: str = ''", "lambda: Tally(0, 'new')", True),
    ],
)
def test_a_changed_record_of_a_factory_is_an_excuse_only_if_it_hides_other_entries(
    load, record, fields, factory, is_excuse
):
    def version(record, fields, factory):
        return load(
            f"@dataclass\nclass {record}: {fields}\n"
            f"class App(trio_raft.Replicated):\n"
            f"    data: dict[int, {record}] = defaultdict({factory})\n"
            f"    income: int = 0\n"
            f"    @trio_raft.command\n"
            f"    def put(self, n: int) -> None:\n"
            f"        self.data.update({{0: {record}(0), n: {record}(5)}})\n"
        )

    old, new = version("Tally", "n: int = 0", "Tally"), version(record, fields, factory)
    assert hashes_by_group(parts(old), parts(new)) == [1]
    assert hashes_by_group(parts(old), parts(new, (1, 3))) == [1 if is_excuse else 2]


def test_a_digest_without_traits_is_excused_by_its_declared_types(load):
    old = without_traits(parts(load(program("int", "n"))))
    assert hashes_by_group(old, parts(load(program("int | str", "n")))) == [1]
    assert hashes_by_group(old, parts(load(program("int", "n + 1")))) == [2]
    converted = parts(load(program("str", "str(n)")))
    assert hashes_by_group(old, converted) == [1, 1]
    assert skipped(old, converted) == {"data"}


def test_a_release_that_takes_traits_for_data_finds_no_difference_in_them(load):
    states = [parts(load(program("dict", value))) for value in ("{}", "defaultdict(int)", "defaultdict(int, a=0)")]
    as_data = [{key: part._replace(is_trait=False) for key, part in each.items()} for each in states]
    assert len({*map(packed, states)}) == 3
    assert len({*totals(dict(enumerate([*as_data, without_traits(states[0])]))).values()}) == 1


def test_counts_of_dicts_displace_no_other_trait_from_a_report(load, monkeypatch):
    whole = parts(load(program("dict", "[{}, defaultdict(int, a=0)]")))
    others = without_topic(whole, Topic.COUNT)
    assert len(without_traits(whole)) < len(others) < len(whole)
    monkeypatch.setattr(digests, "MAX_PARTS", len(others) / 2)
    assert digests.Digest("1", "ab", whole).reported_parts == packed(others)


def test_traits_displace_no_part_from_a_report(load, monkeypatch):
    whole = parts(load(program("int", "n")))
    monkeypatch.setattr(digests, "MAX_PARTS", 4)
    assert digests.Digest("1", "ab", whole).reported_parts == packed(without_traits(whole))


@pytest.mark.soak
@pytest.mark.parametrize("orderly", [False, True])
@pytest.mark.slow
async def test_a_defaultdict_becomes_a_counter_and_the_log_names_the_attribute(raft_cluster, load, caplog, orderly):
    old, new = (load(program("dict", value)) for value in ("defaultdict(int, a=0)", "Counter(a=0)"))
    async with raft_cluster(old) as cluster:
        for n, member in enumerate(cluster.ids):
            await cluster.nodes[member].propose(old.put(n))
            await trio.sleep(2)
            await cluster.deploy(new, member, orderly=orderly)
            verification = await (await cluster.wait_leader()).verify()
            assert (verification.diverged, verification.missing) == ((), ())
    assert "n1's comparison of digests skips App.data" in caplog.text
    assert orderly or "the check of n1's replay skips App.data" in caplog.text


ACCOUNTS = """
@dataclass
class Account:
    points: int = 0

class App(trio_raft.Replicated):
    accounts: dict[str, Account] = defaultdict(Account)
    by_lambda: defaultdict[str, Account] = defaultdict(lambda: Account(1))
    by_shop: defaultdict[str, defaultdict[str, Account]] = defaultdict(lambda: defaultdict(Account))

    @trio_raft.command
    def earn(self, name: str) -> list[int]:
        found = [self.accounts[name], self.by_lambda[name], self.by_shop["north"][name]]
        for each in found:
            each.points += 5
        return [each.points for each in found]
"""


def test_a_factory_of_records_does_not_become_one_of_empty_dicts(load):
    old = load(ACCOUNTS)
    new = load(
        "class App(trio_raft.Replicated):\n"
        "    accounts: dict[str, dict[str, int]] = defaultdict(lambda: {'points': 0})\n"
        "    @trio_raft.command\n"
        "    def earn(self, name: str) -> None: ..."
    )
    with pytest.raises(ValueError, match="Account"):
        restored(new(), list(node_snapshot(old())))


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("rest", ["", "@dataclass\nclass Account: ..."], ids=["gone", "its name stays"])
@pytest.mark.slow
async def test_the_record_of_a_defaultdict_may_be_renamed_and_renamed_back(raft_cluster, load, rest):
    old, new = load(ACCOUNTS), load(ACCOUNTS.replace("Account", "Wallet") + rest)
    async with raft_cluster(old) as cluster:
        await cluster.nodes["n1"].propose(old.earn("ada"))
        for code, name in (new, "bob"), (old, "eve"):
            await cluster.nodes["n1"].snapshot()
            await cluster.deploy(code, "n1", orderly=True)
            leader = await cluster.wait_leader()
            assert await cluster.nodes["n1"].propose(code.earn(name)) == [5, 6, 5]
            verification = await leader.verify()
            assert (verification.diverged, verification.missing) == ((), ())
