"""Methods need no annotations, and their ``Any``, ``dict`` and ``list`` carry everyday values unchanged."""

import random
import sqlite3
import warnings
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import reduce
from typing import Any, TypedDict
from uuid import UUID

import attrs
import pytest

from tests.support.extent import seeds
from trio_raft import ConfigurationError, MethodFailed, Replicated, ReplicatedSQLite, command, query
from trio_raft._calls.command_codec import CommandCodec, plain_of
from trio_raft._calls.method_results import ResultCodec
from trio_raft._values.plain import UNLIMITED, Budget, Exhausted
from trio_raft._values.vocabulary import Vocabulary
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import SIMULATION_LIMITS, ClusterSettings, check_machine

SETTINGS = ClusterSettings(max_clients=4)
NAIVE = datetime.fromisoformat("2026-10-25 02:30")
DAY = NAIVE.date()
LEAVES = [
    *(None, True, False, 0, 1, -(1 << 63), (1 << 64) - 1, 1.0, -0.0, "", "é", "list", "dict"),
    *(b"", b"tuple", b"dict", b"\xc1fold", Decimal("1.10"), UUID(int=7), DAY, time(9, 30), timedelta(days=-1)),
    *(NAIVE, NAIVE.replace(fold=1), NAIVE.replace(tzinfo=UTC), NAIVE.replace(tzinfo=timezone(timedelta(hours=5)))),
]


def draw(rng, kinds=(None, None, list, tuple, dict), depth=3):
    kind = rng.choice(kinds)
    if kind is None or not depth:
        return rng.choice(LEAVES)
    count = rng.randrange(4)
    if kind is dict:
        keys = [draw(rng, [None], 0) if rng.random() < 0.8 else tuple(rng.sample(LEAVES, 2)) for _ in range(count)]
        return {key: draw(rng, depth=depth - 1) for key in rng.choice([keys, "abc"[:count], range(count)])}
    return kind(draw(rng, depth=depth - 1) for _ in range(count)) * (20 if rng.random() < 0.05 else 1)


def draw_arguments(rng):
    return draw(rng), draw(rng, [dict]), draw(rng, [list]), rng.choice([None, *LEAVES[-4:]])


@dataclass
class Note:
    body: Any
    made: datetime = field(init=False, default=NAIVE)


class Loose(TypedDict):
    pair: Any


class Exact(TypedDict):
    pair: tuple[int, int]


class Methods:
    @command
    def put(self, value, mapping: dict = {}, items: list = [DAY], at: datetime = None):  # noqa: B006, RUF013
        self.keep((value, mapping, items, at))
        return value, mapping, items, at

    @query
    def echo(
        self,
        value: Any,
        mapping: dict,
        items: list,
        at: "datetime" = None,  # noqa: RUF013
    ) -> tuple[Any, dict, list, datetime | None]:
        return value, mapping, items, at

    @command
    def note(self, note: Note, text: str = None):  # noqa: RUF013
        return note, Counter(text)

    @command
    def letters(self, text):
        return [set(text)]

    @command
    def either(self, value: Loose | Exact): ...

    @query
    def many(self, count):
        return [(number, DAY, "x" * 100) for number in range(count)]


class InMemory(Methods, Replicated):
    values: list = []

    def keep(self, value):
        self.values.append(value)

    @query
    def kept(self):
        return list(map(repr, self.values))

    @command
    def stamp(self, at: datetime):
        self.values.append(at.timestamp())

    @query
    def shared(self):
        return reduce(lambda note, _: Note([note, note]), range(22), None)


class InDatabase(Methods, ReplicatedSQLite):
    migrations = ["create table kept (value)"]

    def keep(self, value):
        self.db.execute("insert into kept values (?)", [repr(value)])

    @query
    def kept(self):
        return [value for [value] in self.db.execute("select value from kept")]

    @query
    def rows(self, beside):
        cursor = self.db.execute("select 1 as one, x'ff' as blob")
        cursor.row_factory = sqlite3.Row
        return cursor.fetchall(), beside


both = pytest.mark.parametrize("kind", [InMemory, InDatabase])


@pytest.mark.soak
@pytest.mark.slow
@both
@pytest.mark.parametrize("seed", seeds(1, 20))
async def test_drawn_values_arrive_unchanged_and_survive_restarts(raft_cluster, kind, seed):
    # Long lists inside each other exceed the simulator's 16 KiB for a command.
    limits = attrs.evolve(SIMULATION_LIMITS, max_command_bytes=1 << 20, max_frame_body=2 << 20, segment_bytes=4 << 20)
    rng = random.Random(seed)
    expected = []
    async with raft_cluster(kind, attrs.evolve(SETTINGS, limits=limits)) as cluster:
        leader = await cluster.wait_leader()
        async with cluster.open_client() as client:
            for number in range(40):
                arguments = draw_arguments(rng)
                expected.append(repr(arguments))
                caller = rng.choice([client, *cluster.nodes.values()])
                assert expected[-1] == repr(await caller.propose(kind.put(*arguments)))
                assert expected[-1] == repr(await caller.query(kind.echo(*arguments)))
                if number == 20:
                    await leader.snapshot()
        await cluster.crash(*cluster.nodes)
        await cluster.restart(*cluster.nodes)
        await cluster.wait_leader()
        for node in cluster.nodes.values():
            assert expected == await node.query(kind.kept())


@pytest.mark.parametrize("seed", seeds(1, 20))
def test_members_admit_what_a_caller_encodes_within_its_budget(seed):
    rng = random.Random(seed)
    codec = CommandCodec(InMemory.command_type)
    vocabulary = Vocabulary.of(InMemory.command_type)
    for _ in range(200):
        budget = Budget()
        data = codec.encode_within(InMemory.put(*draw_arguments(rng)), budget)
        codec.weigh(data, UNLIMITED - budget.steps)
        assert vocabulary.lack(plain_of(data)) == ""


def test_steps_are_bounded_for_the_caller_and_the_member():
    codec = CommandCodec(InMemory.command_type)
    call = InMemory.put([()] * 1000)
    with pytest.raises(Exhausted):
        codec.encode_within(call, Budget(steps=5000))
    with pytest.raises(Exhausted):
        codec.weigh(codec.encode(call), 5000)


def test_an_argument_that_earlier_releases_take_keeps_its_bytes():
    data = CommandCodec(InMemory.command_type).encode(InMemory.either({"pair": (1, 2)}))
    assert plain_of(data) == ["either", {"value": ["Exact", {"pair": [1, 2]}]}]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@both
async def test_refusals_and_bounds(raft_cluster, kind):
    async with raft_cluster(kind, SETTINGS) as cluster, cluster.open_client() as client:
        assert await client.propose(kind.note(Note((1, DAY)))) == (Note((1, DAY)), Counter())
        for value, text in (({1}, "a set"), ({frozenset(): 1}, "a frozenset"), ((Note(1),), "Note")):
            with pytest.raises(TypeError, match=rf"put\.value: {text} needs a type annotation"):
                await client.propose(kind.put(value))
        with pytest.raises(TypeError if kind is InMemory else MethodFailed, match="a set needs"):
            await client.propose(kind.letters("ab"))
        for wrap in (lambda value, _: (value,), lambda value, _: {DAY: value}):
            deep = reduce(wrap, range(100), DAY)
            assert (deep, {}, [], None) == await client.query(kind.echo(deep, {}, []))
            with pytest.raises(ValueError, match="inside each other"):
                await client.propose(kind.put([deep]))
        leader = await cluster.wait_leader()
        for value, text in (((bytes(5 << 20),), "max_command_bytes"), ((1 << 64,), "expected an integer")):
            with pytest.raises(ValueError, match=text):
                await leader.propose(kind.put(value))
        with pytest.raises(TypeError, match="the answer has over"):
            await client.query(kind.many(5000))
        assert await client.query(kind.kept()) == []


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_result_with_shared_parts_ends(one_node):
    async with one_node(InMemory()) as node:
        with pytest.raises(TypeError, match="too many paths"):
            await node.query(InMemory.shared())


@pytest.mark.real_clock
@pytest.mark.slow
async def test_beside_the_store(one_node):
    arguments = (DAY,), {DAY: b""}, [()], NAIVE
    async with one_node(StoreMachine(InMemory())) as node, use_store(node) as store:
        assert arguments == await store.propose(InMemory.put(*arguments))
        assert arguments == await store.query(InMemory.echo(*arguments))


@pytest.mark.parametrize("beside", [1, DAY])
def test_rows_need_no_annotation(beside):
    [row], same = InDatabase(":memory:").rows(beside)
    assert (dict(row), same) == ({"one": 1, "blob": b"\xff"}, beside)


def from_other_process(name, result):
    """Decode a result whose writer gave ``Note`` this name of four letters.  No encoder here has noted that class."""
    codec = ResultCodec(Any, "the result")
    return codec.decode(codec.prepare_wide(result).replace(b":Note", b":" + name))


def test_an_undeclared_record_of_older_code_gets_defaults_or_raises():
    optional = make_dataclass("Opt2", ["body", ("made", Any, NAIVE), ("tags", list, field(default_factory=list))])
    assert from_other_process(b"Opt2", Note(1)) == optional(1)
    required = make_dataclass("Req2", ["body", "tags"])
    with pytest.raises(TypeError, match=f"lacks the field 'tags' of {required.__name__}"):
        from_other_process(b"Req2", Note(1))


def test_a_client_searches_the_class_of_many_records_once():
    class Watched(type):
        def __getattribute__(cls, name):
            looks.append(name)
            return super().__getattribute__(name)

    looks = []
    _bystander = Watched("Bystander", (), {})
    kind = make_dataclass("Lot2", ["body"])
    assert from_other_process(b"Lot2", [Note(1)] * 20) == [kind(1)] * 20
    assert looks.count("__qualname__") == 1


def tagger(default=None, kind=Any):
    class Tagger(Replicated):
        @command
        def tag(self, value: kind): ...

        if default is not None:

            @command
            def tag(self, value: kind, tags=default): ...

    return Tagger


@pytest.mark.real_clock
@pytest.mark.slow
async def test_logged_values_keep_their_meaning_in_a_deploy(one_node):
    async with one_node(tagger()()) as node:
        await node.propose(tagger().tag({DAY: (1, 2)}))
    async with one_node(tagger(("a",), dict)()):
        pass
    for changed, text in ((tagger(("b",), dict), "got tags with the default"), (tagger(("a",), list), "been Any")):
        with pytest.raises(ConfigurationError, match=text):
            async with one_node(changed()):
                pass


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_only_logs_a_command_that_depends_on_the_time_zone(hash_seeds, caplog):
    hash_seeds(1)
    harmless = [InMemory.put(LEAVES), InMemory.note(Note(DAY)), InMemory.stamp(NAIVE.replace(tzinfo=UTC))]
    with warnings.catch_warnings(action="error"):
        check_machine(InMemory, [*harmless, InMemory.stamp(NAIVE)])
    [text] = caplog.messages
    assert "another time zone" in text
    assert "command 4" in text


class Lock(Replicated):
    owner: str = None

    @command
    def give(self, owner: str = None):  # noqa: RUF013
        before = self.owner
        self.owner = owner
        return before


@pytest.mark.parametrize("value", [1j, range(3)])
def test_an_attribute_of_a_type_that_commands_lack_may_be_optional_too(value):
    class Holder(Replicated):
        held: type(value) = None

        @command
        def fill(self) -> None:
            self.held = value

    holder, restored = Holder(), Holder()
    holder.fill()
    restored.restore(holder.snapshot())
    assert restored.held == value


def test_an_attribute_whose_default_is_none_is_optional():
    lock = Lock()
    for owner in ("ada", None):
        lock.give(owner)
        restored = Lock()
        restored.restore(lock.snapshot())
        assert restored.owner == owner


@dataclass(init=False, eq=False)
class Group:
    name: str
    parents: set["Group"]
    children: set["Group"]

    def __init__(self, name):
        self.name, self.parents, self.children = name, set(), set()


class Groups(Replicated):
    groups: dict[str, Group] = {}

    @command
    def link(self, child: str, parent: str) -> None:
        lower = self.groups.setdefault(child, Group(child))
        upper = self.groups.setdefault(parent, Group(parent))
        lower.parents.add(upper)
        upper.children.add(lower)


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_does_not_blame_the_time_zone_for_the_order_of_a_set(hash_seeds, caplog):
    hash_seeds(1)
    check_machine(Groups, [Groups.link(f"user{n}", f"team{n % 2}") for n in range(10)])
    assert [text for text in caplog.messages if "time zone" in text] == []
