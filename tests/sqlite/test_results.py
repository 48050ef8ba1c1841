"""A result fits its annotation, SQLite's own values included, or its command is rolled back."""

import datetime
import itertools
import math
import sqlite3
import types
from typing import Any, Literal, NamedTuple, TypedDict

import attrs
import pytest

import trio_raft
from tests.support.scenario import running_scenario
from trio_raft import MethodFailed, command, query
from trio_raft._calls.method_results import ResultCodec
from trio_raft.testing import check_machine


@attrs.frozen
class User:
    name: str
    is_active: bool


class Pair(NamedTuple):
    flag: bool
    anything: Any


class Flagged(TypedDict):
    flag: bool


class Counted(TypedDict):
    flag: int


def row(columns):
    db = sqlite3.connect(":memory:")
    db.row_factory = sqlite3.Row
    try:
        return db.execute(f"select {columns}").fetchone()
    finally:
        db.close()


ROW = row("""1 as flag, x'ff' as "a ""b"" [c]" """)

# The annotation, what the method returns, and what its caller gets.
FITTING = [
    (tuple, (1, b"\xff", None), (1, b"\xff", None)),
    (list[tuple], [(1, b"\xff")], [(1, b"\xff")]),
    (list, [(1, b"\xff"), ()], [(1, b"\xff"), ()]),
    (list, ["list", (1,)], ["list", (1,)]),
    (set, {(1, b"a")}, {(1, b"a")}),
    (dict, {None: b"a", 1.5: (2,)}, {None: b"a", 1.5: (2,)}),
    (Any, b"\xff", b"\xff"),
    (Any, {1: [(b"a",)], None: {0: 1}}, {1: [(b"a",)], None: {0: 1}}),
    (tuple | None, (b"a",), (b"a",)),
    (bool, 1, True),
    (bool | None, 0, False),
    (bool | int, 1, 1),
    (Literal[True], 1, True),
    (tuple[int, bool], (1, 1), (1, True)),
    (list[bool], [0, 1] * 20, [False, True] * 20),
    (dict[str, bool | None], {"a": 1}, {"a": True}),
    (list[User], [User("ann", 1)], [User("ann", True)]),
    (Pair, Pair(0, b"a"), Pair(False, b"a")),
    (Flagged | Counted, {"flag": 1}, {"flag": 1}),
    (float, 3, 3.0),
    (float | None, 2**63 - 1, 2.0**63),
    (tuple[float, Any], (math.inf, -math.inf), (math.inf, -math.inf)),
    (tuple[bool, bytes] | None, ROW, (True, b"\xff")),
    (list[tuple], [ROW], [(1, b"\xff")]),
    (dict[str, Any], ROW, {"flag": 1, 'a "b" [c]': b"\xff"}),
    (Flagged, row("0 as flag"), {"flag": False}),
    (list[sqlite3.Row], [ROW], [ROW]),
    (sqlite3.Row | None, ROW, ROW),
    (list, [ROW], [ROW]),
    (int, -(2**70), -(2**70)),
    (str, "\ud800", "\ud800"),
]

# The annotation, what the method returns, and the end of the error's text.
MISFITS = [
    (int, None, "result: expected int, got NoneType"),
    (None, 1, "result: expected NoneType, got int"),
    (bool, 2, "result: expected bool, got int"),
    (list, iter([]), "result: expected list, got list_iterator"),
    (Literal["a"], object(), "result: expected 'a'"),
    (list[tuple[int, str]], [(1, "a"), (1, 1)], "result[1][1]: expected str, got int"),
    (tuple[int], (1, 2), "result: expected 1 items, got 2"),
    (dict[str, list[User]], {"a": [User(object(), 1)]}, "result['a'][0].name: expected str, got object"),
    (dict[str, int], {1: 1}, "result.keys(): expected str, got int"),
    (set[int], {"a", b"b", 1.5, None}, "result{...}: expected int, got NoneType"),
    (dict, row("1 as a, 2 as a"), "result: expected dict, got a Row in which two columns have one name"),
    (Any, [(datetime.date.min, {1})], "result[0][1]: a set needs a type annotation, such as set[str]. Or use sorted()"),
    (list[int], [0] * 20 + [2**64], f"result[20]: expected an integer from {-(2**63)} to {2**64 - 1}, got {2**64}"),
]


def methods(name, kind, value):
    def write(self):
        self.db.execute("insert into calls values (1)")
        return value

    def read(self):
        return value

    for function, decorator in ((write, command), (read, query)):
        function.__name__ = function.__qualname__ = f"{function.__name__}_{name}"
        function.__annotations__ = {"return": kind}
        yield function.__name__, decorator(function)


class Calls(trio_raft.ReplicatedSQLite):
    migrations = ["create table calls (n)"]

    @query
    def count(self) -> int:
        return self.db.execute("select count(*) from calls").fetchone()[0]

    @command
    def nested(self) -> str:
        return repr([self.write_misfit_0(), self.read_misfit_0()])

    @query
    def nested_read(self) -> str:
        return repr(self.read_misfit_0())

    def expire(self, now):
        self.write_misfit_0()

    def next_expiry(self):
        return self.read_misfit_0()

    def switch_version(self, entry):
        self.read_misfit_0()


def add_methods(body):
    for group, cases in (("fitting", FITTING), ("misfit", MISFITS)):
        for number, (kind, value, _) in enumerate(cases):
            body.update(methods(f"{group}_{number}", kind, value))


Results = types.new_class("Results", (Calls,), exec_body=add_methods)
Results.__module__ = __name__


def assert_same(expected, actual):
    assert expected == actual
    assert "Row" in repr(expected) or repr(expected) == repr(actual)


def simulated(tmp_path):
    numbers = itertools.count()
    return running_scenario(machine=lambda: Results(tmp_path / f"{next(numbers)}.db"))


@pytest.mark.soak
@pytest.mark.slow
async def test_values_of_sqlite_fit(tmp_path, autojump_clock):
    async with simulated(tmp_path) as cluster, cluster.open_client("client") as client:
        node = await cluster.elected()
        async with node.session() as session:
            for number, (_, _, expected) in enumerate(FITTING):
                for caller in (node, session, client):
                    assert_same(expected, await caller.propose(getattr(Results, f"write_fitting_{number}")()))
                for caller in (node, client):
                    assert_same(expected, await caller.query(getattr(Results, f"read_fitting_{number}")()))


@pytest.mark.slow
async def test_a_misfit_rolls_its_command_back(tmp_path, autojump_clock):
    async with simulated(tmp_path) as cluster, cluster.open_client("client") as client:
        node = await cluster.elected()
        async with node.session() as session:
            for number, (_, _, text) in enumerate(MISFITS):
                name = f"write_misfit_{number}"
                for caller in (node, session, client):
                    with pytest.raises(MethodFailed) as failed:
                        await caller.propose(getattr(Results, name)())
                    assert failed.value.exception == "TypeError"
                    expected = f"{name} raised TypeError: its result does not have the declared type: {text}"
                    assert expected == str(failed.value)
                for caller in (node, client):
                    with pytest.raises(TypeError, match="has run, but its result") as refused:
                        await caller.query(getattr(Results, f"read_misfit_{number}")())
                    assert str(refused.value).endswith(text)
        for member in cluster.running():
            assert await member.query(Results.count()) == 0
        assert await node.propose(Results.nested()) == "[None, None]"


@pytest.mark.real_clock
@pytest.mark.parametrize("name", ["write_misfit_0", "write_fitting_0"])
async def test_earlier_entries_keep_their_rule(name, one_node, path):
    async with one_node(Results(path)) as node:
        await node.propose(Results.nested())
        node.machine._raft_database.writer.db.format = 1
        with pytest.raises(TypeError, match="was applied, but its result"):
            await node.propose(getattr(Results, name)())
        assert await node.query(Results.count()) == 2


def test_an_instance_checks_results_as_a_node_does():
    machine = Results(":memory:")
    for number, (_, _, text) in enumerate(MISFITS):
        for verb in ("write", "read"):
            with pytest.raises(TypeError) as refused:
                getattr(machine, f"{verb}_misfit_{number}")()
            assert str(refused.value).endswith(text)
    assert machine.count() == 0
    for number, (_, _, expected) in enumerate(FITTING):
        for verb in ("write", "read"):
            assert_same(expected, getattr(machine, f"{verb}_fitting_{number}")())


def test_an_instance_checks_only_the_outermost_call():
    machine = Results(":memory:")
    assert machine.nested_read() == "None"
    assert machine.nested() == "[None, None]"
    machine.expire(0.0)
    machine.switch_version(machine.entry)
    assert machine.next_expiry() is None
    assert machine.count() == 2


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_agrees(hash_seeds):
    hash_seeds(0)
    names = ["nested", "write_misfit_3", "write_fitting_1", "write_fitting_9", "write_fitting_26"]
    check_machine(Results, [getattr(Results, name)() for name in names])


@pytest.mark.parametrize("number", range(len(FITTING)))
def test_the_usual_codec_never_misreads(number):
    """A client of release 0.6.0 has that one.  What it could encode keeps its bytes."""
    kind, value, expected = FITTING[number]
    Results(":memory:")
    data = Results.__raft_declaration__.methods[f"read_fitting_{number}"].results.prepare(value)
    try:
        usual = ResultCodec(kind, "it")
        decoded = value if data is None else usual.decode(data)
    except TypeError:
        return
    assert_same(expected, decoded)
    assert data is None or isinstance(usual.prepare(value), str) or usual.prepare(value) == data
