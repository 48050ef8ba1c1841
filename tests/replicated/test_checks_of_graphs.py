"""``check_machine`` and the simulator accept every state of a class, and still find a difference in it."""

import dataclasses
import functools
import itertools
import random
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from functools import partial
from typing import Any

import attrs
import pytest
import trio

from tests.replicated.faults import after_faults
from tests.simulation.deploys import ALWAYS
from tests.support.extent import extent, seeds
from trio_raft import Replicated, command, query
from trio_raft.testing import InvariantViolation, MachineCheckFailed, check_machine, run
from trio_raft.testing._checks.value_comparison import compare, parts
from trio_raft.testing._checks.value_equality import are_equal
from trio_raft.testing._final_check import repair_and_check, required_members
from trio_raft.testing._world.determinism import divide

pytestmark = pytest.mark.filterwarnings("ignore:check_machine did not check other hash seeds")

LINKS = extent(1100, 100_000)
STAGES = extent(40, 1000)
"""Too few for a RecursionError, which would end a walk along all paths."""


@dataclasses.dataclass
class Task:
    value: Any
    after: Any = None


@dataclasses.dataclass
class Urgent(Task):
    level: int = 1


@dataclasses.dataclass(eq=False)
class Peer:
    value: Any
    peers: "set[Peer]" = dataclasses.field(default_factory=set)

    @functools.cached_property
    def title(self):
        return f"peer {self.value}"


@attrs.frozen(cache_hash=True)
class Tag:
    value: Any
    after: "frozenset[Tag]" = frozenset()


def chain(value):
    return functools.reduce(lambda last, _: Task(0, last), range(LINKS), Task(value))


def stages(value):
    last = [Task(value)]
    for _ in range(STAGES):
        last = [Task("a", last.copy()), Task("b", last.copy())]
    return last


def frozen_stages(value):
    last = frozenset({Tag(value)})
    for _ in range(STAGES):
        last = frozenset({Tag("a", last), Tag("b", last)})
    return last


def family(value):
    parent = Task("parent")
    parent.after = [Task(each, parent) for each in ("first", value)]
    return parent


def clique(value):
    """Only a hash of their addresses tells its peers apart."""
    peers = [Peer(each) for each in [*["twin"] * 12, value]]
    for peer in peers:
        peer.peers.update(peers)
    assert peers[0].title
    return {peer: number % 2 for number, peer in enumerate(peers)}


SHAPES = {
    "chain": (chain, r"items\[0\]\.after.*\(level \d+, #\w+\) .*\.value: "),
    "stages": (stages, r"items\[0\]\[0\]\.after.*\.value: "),
    "frozen stages": (frozen_stages, r"items\[0\]\{Tag\(.*"),
    "family": (family, r"items\[0\]\.after\[1\]\.value: "),
    "clique": (clique, r"items\[0\].*Peer\(peers=…, value=\d+\)"),
    "deque": (lambda value: deque([1, 2, value], maxlen=2), r"items\[0\]\[1\]: "),
    "defaultdict": (lambda value: defaultdict(list, {(1, "a"): [value]}), r"items\[0\]\[\(1, 'a'\)\]\[0\]: "),
    "counter": (lambda value: Counter(a=value, b=0), r"items\[0\]\['a'\]: "),
    "order": (lambda value: OrderedDict.fromkeys(random.Random(value).sample(range(12), 12)), r"items\[0\] \(order\)"),
    "records": (lambda value: {Tag("a"), Tag("b"), Tag(value)}, r"items\[0\]\{Tag\(after=0 items\(\), value=\d+\)\}"),
    "subclass": (lambda value: Urgent(Decimal(1), level=value), r"items\[0\]\.level: "),
}


class Shapes(Replicated):
    items: list[Task] = []
    """Few of them fit."""

    @command
    def add(self, shape: str) -> None:
        self.items.append(SHAPES[shape][0](7))

    @command
    def add_wrongly(self, shape: str) -> None:
        self.items.append(SHAPES[shape][0](random.getrandbits(60)))

    @command
    def clear(self) -> None:
        self.items.clear()


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
def test_check_machine_accepts_each_shape_in_all_processes(hash_seeds):
    hash_seeds(2)
    check_machine(Shapes, [call for shape in SHAPES for call in (Shapes.add(shape), Shapes.clear())])


@pytest.mark.real_clock
@pytest.mark.parametrize("shape", SHAPES)
def test_check_machine_names_the_place_that_differs(shape):
    with pytest.raises(MachineCheckFailed, match=rf"(?s)two runs differ\n  {SHAPES[shape][1]}.*random numbers"):
        check_machine(partial(Shapes), [Shapes.add_wrongly(shape)])


async def add_and_save(cluster, calls):
    leader = await cluster.wait_leader()
    for call in calls:
        await leader.propose(call)
    await trio.sleep(1)
    for node in cluster.nodes.values():
        await node.snapshot()


@pytest.fixture
def shorter_shapes(monkeypatch):
    """Shorten the soak's shapes to just beyond the recursion limit.  A stage is two levels deep.

    The simulator restores and compares each snapshot several times, so 100,000 links would take minutes.
    """
    monkeypatch.setitem(globals(), "LINKS", min(LINKS, 1100))
    monkeypatch.setitem(globals(), "STAGES", min(STAGES, 550))


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.usefixtures("shorter_shapes")
async def test_the_simulator_accepts_all_shapes(raft_cluster):
    async with raft_cluster(Shapes) as cluster:
        await add_and_save(cluster, map(Shapes.add, extent([each for each in SHAPES if each != "chain"], SHAPES)))
        await cluster.restart("n2", disk="wiped")
        report = await (await cluster.wait_leader()).verify()
        assert report.diverged == ()


@pytest.mark.usefixtures("shorter_shapes")
@pytest.mark.parametrize("shape", extent(["family", "order"], SHAPES))
async def test_the_simulator_names_the_place_that_differs(raft_cluster, shape):
    with pytest.raises(InvariantViolation, match=SHAPES[shape][1]):
        async with raft_cluster(Shapes) as cluster:
            await add_and_save(cluster, [Shapes.add_wrongly(shape)])


def test_cycles_of_two_lengths_differ_and_their_copies_do_not():
    def pair(*, is_short):
        outer = {"inner": {}}
        outer["inner"]["back"] = outer["inner"] if is_short else outer
        return outer

    assert are_equal(pair(is_short=True), pair(is_short=True))
    assert not are_equal(pair(is_short=True), pair(is_short=False))
    difference = compare(*(parts(pair(is_short=each), "x") for each in (True, False)), names=("here", "there"))
    assert difference == "  x['inner']['back']: the same as x['inner'] here, the same as x there"


def test_a_shared_object_equals_its_copies_in_any_order_and_each_copy_counts():
    """A hand-written snapshot may copy it."""
    shared = list(range(500))
    one = {"a": shared, "b": shared}
    assert parts(one) == parts({"b": shared.copy(), "a": shared.copy()})
    for name in one:
        other = {**one, name: [*shared[:-1], 0]}
        assert not are_equal(one, other)
        assert parts(one) != parts(other)


def test_what_a_record_leaves_out_of_its_equality_does_not_count():
    @dataclasses.dataclass
    class Timed:
        seconds: float = dataclasses.field(compare=False)
        after: Any = None

    @dataclasses.dataclass
    class Named:  # noqa: PLW1641
        name: str

        def __eq__(self, other):
            return self.name.lower() == other.name.lower()

    one, other = Timed(1), Timed(2)
    one.after, other.after = [one, Named("a"), {1: 2.0}], [other, Named("A"), OrderedDict({Decimal(1): 2})]
    assert are_equal(one, other)


# ---------------------------------------------------------------------------------------------- what cannot be saved


class Careless(Replicated):
    tasks: dict[str, Task] = {}

    @command
    def put(self, name: str, kind: str) -> None:
        makers = {"int": int, "lock": threading.Lock, "count": lambda: itertools.count(random.getrandbits(60))}
        self.tasks[name] = Task([0, makers[kind]()])


@pytest.mark.real_clock
@pytest.mark.parametrize("kind", ["lock", "count"])
def test_a_value_that_cannot_be_saved_is_reported_at_its_command(kind):
    commands = [Careless.put("a", "int"), Careless.put("a", kind), Careless.put("a", "int")]
    problem = rf"Careless\.tasks\['a'\]\.value\[1\] cannot be saved: its type is {kind}"
    with pytest.raises(MachineCheckFailed, match=problem) as failure:
        check_machine(Careless, commands)
    assert (failure.value.number, failure.value.command) == (2, commands[1])


# ---------------------------------------------------------------------------------------------- deploys and faults


def journal(container, entry, *, migrates):
    class Journal(Replicated):
        lines: container[entry] = container()

        @command
        def note(self, text: str, is_tag: bool = False) -> None:
            self.lines.append(Tag(text) if is_tag else Task(text))

        if migrates:

            def switch_version(self, entry):
                pass

    return Journal


@pytest.mark.slow
@pytest.mark.parametrize("migrates", extent([True], [False, True]))
async def test_a_deploy_may_widen_a_type(raft_cluster, migrates):
    old, new = journal(list, Task, migrates=migrates), journal(deque, Task | Tag | None, migrates=migrates)
    async with raft_cluster(old) as cluster:
        for member in cluster.ids:
            await add_and_save(cluster, [old.note(member)])
            await cluster.deploy(new, member)
        await add_and_save(cluster, [new.note("last", is_tag=True)])
        await cluster.restart("n1", disk="wiped")
        assert (await (await cluster.wait_leader()).verify()).diverged == ()
        lines = await (await cluster.wait_leader()).read(lambda machine: machine.lines.copy())
        assert lines == deque([Task("n1"), Task("n2"), Task("n3"), Tag("last")])


class Plan(Replicated):
    root: Task = Task(0, [])
    latest: list[Task] = []
    by_place: defaultdict[tuple[int, int], list[Task]] = defaultdict(list)
    recent: OrderedDict[int, Task] = OrderedDict()
    counts: Counter[Tag] = Counter()
    peers: set[Peer] = set()

    @command
    def add(self, number: int) -> int:
        task = Urgent(number, [self.root, *list(self.latest)[-2:]])
        self.root.after.append(task)
        self.root.value += 1
        self.latest.append(task)
        self.by_place[number % 2, number % 3].append(task)
        self.recent[number % 5] = task
        self.recent.move_to_end(number % 5)
        self.counts[Tag(f"tag {number % 4}")] += 1
        if len(self.peers) < 5:
            self.peers.add(Peer(number, self.peers))
        return task.after[0].value

    @query
    def at(self, row: int, column: int) -> int:
        return len(self.by_place[row, column])


class WiderPlan(Plan):
    latest: deque[Task | Tag] = deque()


async def test_a_read_of_a_missing_key_leaves_a_defaultdict_as_it_was(raft_cluster):
    async with raft_cluster(Plan) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Plan.add(1))
        assert await leader.read(lambda plan: len(plan.by_place[8, 9])) == 0
        with pytest.raises(IndexError):
            await leader.read(lambda plan: plan.by_place[8, 9][0])
        assert await leader.read(lambda plan: list(plan.by_place)) == [(1, 1)]


async def test_the_simulator_names_a_key_that_a_read_has_added(raft_cluster):
    with pytest.raises(InvariantViolation, match=r"counts.*added"):
        async with raft_cluster(Plan) as cluster:
            leader = await cluster.wait_leader()
            await leader.read(lambda plan: plan.counts.update([Tag("added")]))
            await add_and_save(cluster, [Plan.add(1)])


async def plan_under_faults(seed):
    numbers, acknowledged = itertools.count(), {}

    async def call(node, session):
        number = next(numbers)
        acknowledged[number] = await session.propose(Plan.add(number))
        assert await node.query(Plan.at(9, number)) == 0

    always = (*ALWAYS, "wiped disk")
    async with after_faults(seed, divide(seed, "plan"), Plan, WiderPlan, call, always=always) as cluster:
        await cluster.restart(required_members(cluster)[0], disk="wiped")
        await repair_and_check(cluster)
        for member in required_members(cluster):
            plan = cluster.machines[member]
            assert all(plan.latest[position - 1].value == number for number, position in acknowledged.items())
            assert all(task.after[0] is plan.root for tasks in plan.by_place.values() for task in tasks)
            assert all(peer.peers is plan.peers for peer in plan.peers)
            assert (plan.counts.total(), len(plan.by_place)) == (plan.root.value, 6)
    return len(acknowledged)


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 10))
def test_a_graph_survives_faults_wiped_members_and_a_deploy(seed):
    assert run(plan_under_faults, seed, seed=seed) > 10


@pytest.mark.soak
@pytest.mark.real_clock
def test_a_result_whose_class_has_a_registry_that_raises_for_unknown_names():
    """As the registry of an ORM does.  The rest of such an object is still compared."""

    class Registry:
        __slots__ = ("name", "unset")

        def __init__(self, name):
            self.name = name

        def __getattr__(self, name):
            raise NameError(name)

    @dataclasses.dataclass
    class Ticket:
        number: int
        registry = Registry("tables")

    class Desk(Replicated):
        @command
        def draw(self) -> Ticket:
            return Ticket(1)

    check_machine(Desk, [Desk.draw(), Desk.draw()])
    assert parts(Registry("a")) == parts(Registry("a")) != parts(Registry("b"))
