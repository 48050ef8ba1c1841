"""A program that follows an advice literally is correct, also after a restart; and a correct one gets no warning."""

import logging
import re
import sys
import types
from contextlib import nullcontext

import pytest
import trio

import trio_raft
from tests.support.manual import blocks

pytestmark = pytest.mark.real_clock

DECORATOR = "@dataclass(init=False, eq=False)"

PRELUDE = """
import functools, itertools, random, threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
import attrs
from trio_raft import Rejected, Replicated, ReplicatedSQLite, command, query
"""


@pytest.fixture
def load(monkeypatch):
    """Runs a program's source anew, as a restart does, and returns its module."""

    def loaded(source):
        module = types.ModuleType("advised")
        monkeypatch.setitem(sys.modules, "advised", module)
        exec(PRELUDE + source, vars(module))
        return module

    return loaded


def refusal_of(load, source, *arguments):
    with pytest.raises((TypeError, AttributeError)) as caught:
        load(source).Shop(*arguments)
    return str(caught.value)


def code_in(advice):
    [code] = re.findall("`(.*?)`", advice)
    return code


def logged(caplog, text):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING and text in each.message]


# ---------------------------------------------------------------------------------------- counters

COUNTERS = [
    "ids = itertools.count(1)",
    "ids = (n for n in range(9))",
    "ids: Iterator[int] = itertools.count(1)",
    "ids: itertools.count = itertools.count(1)",
    "def __init__(self, *path): super().__init__(*path); self.ids = itertools.count(1)",
]


@pytest.mark.parametrize("line", COUNTERS)
async def test_the_advised_counter_repeats_no_id(load, one_node, line):
    advice = refusal_of(load, f"class Shop(Replicated):\n    {line}")
    assert not re.search("ClassVar|module|@dataclass", advice)
    for expected in 1, 2:
        shop = load(f"""
class Shop(Replicated):
    {code_in(advice)}
    @command
    def order(self) -> int:
        self.next_id += 1
        return self.next_id - 1
""").Shop
        async with one_node(shop()) as node:
            assert await node.propose(shop.order()) == expected


async def test_the_advised_counter_of_a_database_repeats_no_id(load, one_node, tmp_path):
    path = tmp_path / "shop.db"
    [column] = {code_in(refusal_of(load, f"class Shop(ReplicatedSQLite):\n    {line}", path)) for line in COUNTERS}
    for expected in 1, 2:
        shop = load(f"""
class Shop(ReplicatedSQLite):
    migrations = ["create table orders ({column})"]
    @command
    def order(self) -> int:
        self.db.execute("delete from orders")
        return self.db.execute("insert into orders default values").lastrowid
""").Shop
        async with one_node(shop(path)) as node:
            assert await node.propose(shop.order()) == expected


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("dice = random.Random(1)", "self.entry.random in commands"),
        ("lock = threading.Lock()", "only in __init__"),
        ("lock: Any", "assign it in __init__"),
        ("prices = {}", "ClassVar if it never changes"),
        ("done: threading.Event = None", "dicts of these"),
    ],
)
def test_other_values_get_their_own_advice(load, line, ending):
    assert refusal_of(load, f"class Shop(Replicated):\n    {line}").endswith(ending)


# ---------------------------------------------------------------------------------------- plain classes

[ADVISED_ORDER] = blocks("replicated-classes", "Helper classes")
PLAIN_ORDER = re.sub(r"@.*\n|    \w+: .*\n", "", ADVISED_ORDER)

KITCHEN = """
class Shop(Replicated):
    orders: list[Order] = []
    @command
    def place(self, order: Order) -> int:
        order.extras.append("salt")
        self.orders.append(order)
        return self.orders.index(order)
    @query
    def first(self) -> Order:
        return self.orders[0]
"""


@pytest.mark.parametrize(
    "line",
    [
        "orders: list[Order] = []",
        "order: Any = Order('soup')",
        "@command\n    def place(self, order: Order): ...",
        "@query\n    def first(self) -> Order: ...",
    ],
)
def test_each_refusal_of_a_plain_class_names_the_decorator(load, line):
    assert DECORATOR in refusal_of(load, f"{PLAIN_ORDER}\nclass Shop(Replicated):\n    {line}")


async def test_the_advised_helper_keeps_its_identity_and_its_values(load, one_node, caplog):
    assert DECORATOR in ADVISED_ORDER
    for expected in 0, 1:
        program = load(ADVISED_ORDER + KITCHEN)
        async with one_node(program.Shop()) as node:
            assert await node.propose(program.Shop.place(program.Order("soup"))) == expected
            assert vars(await node.query(program.Shop.first())) == {"dish": "soup", "extras": ["salt"]}
    assert not logged(caplog, "Order")


def test_a_helper_with_a_lock_is_told_to_remove_it(load):
    """No restore could recreate the lock, because this constructor does not take all fields."""
    shop = "class Shop(Replicated):\n    order: Any = Order('soup')"
    assert "Remove its locks" in refusal_of(load, f"{ADVISED_ORDER}        self.lock = threading.Lock()\n{shop}")


async def test_a_database_takes_and_returns_the_advised_helper(load, one_node, tmp_path):
    source = """
class Shop(ReplicatedSQLite):
    migrations = ["create table orders (dish)"]
    @command
    def place(self, order: Order) -> Order:
        self.db.execute("insert into orders values (?)", [order.dish])
        order.extras += [dish for dish, in self.db.execute("select dish from orders")]
        return order
"""
    assert DECORATOR in refusal_of(load, PLAIN_ORDER + source, tmp_path / "shop.db")
    for count in 1, 2:
        program = load(ADVISED_ORDER + source)
        async with one_node(program.Shop(tmp_path / "shop.db")) as node:
            assert (await node.propose(program.Shop.place(program.Order("soup")))).extras == ["soup"] * count


async def test_a_class_without_fields_is_named_once_and_can_gain_them(load, one_node, caplog):
    old = load(PLAIN_ORDER.replace("class Order", "@dataclass\nclass Order") + KITCHEN)
    async with one_node(old.Shop()) as node:
        for _ in range(2):
            await node.propose(old.Shop.place(old.Order("soup")))
            await node.snapshot()
    new = load(f"{ADVISED_ORDER}{KITCHEN}    state_version = 2")
    async with one_node(new.Shop()) as node:
        assert await node.propose(new.Shop.place(new.Order("soup"))) == 2
        assert (await node.query(new.Shop.first())).extras == ["salt"]
    [warning] = logged(caplog, "no fields")
    assert warning.startswith("Order has no fields for dish, extras,")
    assert DECORATOR in warning


@pytest.mark.parametrize(
    ("head", "body", "count"),
    [
        (f"{DECORATOR}\nclass Part", "def __init__(self): self._n = 0", 1),
        ("@dataclass\nclass Part", "def __post_init__(self): self.n = []", 1),
        ("@dataclass\nclass Part", "__slots__ = 'n',\n    def __init__(self): self.n = 0", 1),
        ("@attrs.define(slots=False)\nclass Part", "def __init__(self): self.n = 0", 1),
        ("class Part(Base)", "def __init__(self): self.size = self.n = 0", 1),
        ("class Part(Base)", "def __init__(self): self.size = self._cache = 0", 0),
        ("@dataclass\nclass Part(Base)", "def __post_init__(self): self.double = 2 * self.size", 0),
        ("@dataclass\nclass Part", "pass", 0),
        ("@dataclass\nclass Part", "def __init__(self): self.lock = threading.Lock()", 0),
        ("@dataclass\nclass Part", "n = functools.cached_property(lambda _: 1)\n    def __init__(self): self.n", 0),
        (f"{DECORATOR}\nclass Part", "n: int\n    def __init__(self): self.n = self.cache = 0", 0),
    ],
)
def test_only_data_without_fields_is_warned_of(load, caplog, head, body, count):
    base = "@dataclass\nclass Base:\n    size: int = 0"
    load(f"{base}\n{head}:\n    {body}\nclass Shop(Replicated):\n    part: Part = Part()").Shop()
    assert len(logged(caplog, "no fields")) == count


# ---------------------------------------------------------------------------------------- errors


@pytest.mark.parametrize("base", ["Replicated", "ReplicatedSQLite"])
async def test_the_advised_error_is_caught_by_its_class(load, one_node, config, caplog, tmp_path, base):
    arguments = [] if base == "Replicated" else [tmp_path / "shop.db"]
    source = f""":
    def __init__(self, seats):
        super().__init__(f"all {{seats}} are taken")
        self.seats = seats
class Shop({base}):
    @command
    def join(self) -> None:
        raise Full(4)
"""
    old = load(f"class Full(ValueError){source}")
    async with one_node(old.Shop(*arguments)) as node:
        with pytest.raises(trio_raft.MethodFailed, match=r"^join raised Full: all 4 are taken$"):
            await node.propose(old.Shop.join())
    [advice] = logged(caplog, "MethodFailed")
    version = "state_version = 2" if base == "Replicated" else "migrations = ['create table seats (n)']"
    for head in code_in(advice), "class Full(Rejected)":
        new = load(f"{head}{source}    {version}")
        async with (
            one_node(new.Shop(*arguments)),
            trio_raft.open_client(config.members["n1"], "test", new.Shop) as client,
        ):
            with pytest.raises(new.Full, match=r"^all 4 are taken$") as caught:
                await client.propose(new.Shop.join())
        assert caught.value.seats == 4


# ---------------------------------------------------------------------------------------- defaults

LINKS = """
@dataclass
class Link:
    next: "Link | None" = None
@dataclass(frozen=True)
class Point:
    x: int = 0
@dataclass(init=False, eq=False)
class Queue:
    head: Link
    tail: Link
    def __init__(self, is_ring=False):
        self.head = self.tail = Link()
        self.head.next = self.head if is_ring else None
@dataclass
class Pair:
    left: list[Link | Point]
    right: list[Link | Point]
link, point, empty = Link(), Point(), []
class Shop(Replicated):
"""


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("jobs: Queue = Queue()", 1),
        ("jobs: dict[str, Queue] = {'a': Queue(), 'b': Queue()}", 1),
        ("jobs: Pair = Pair([link], [link])", 1),
        ("jobs: Pair = Pair(empty, empty)", 1),
        ("head: Link = Link(); jobs: Link = head", 1),
        ("jobs: Queue = Queue(is_ring=True)", 0),
        ("jobs: Any = Queue(); other: Queue = None", 0),
        ("jobs: list[Link] = [Link(Link())] * 3", 0),
        ("jobs: dict[str, Link] = dict.fromkeys('ab', link)", 0),
        ("jobs: Pair = Pair([link] * 3, [])", 0),
        ("jobs: Pair = Pair([point], [point])", 0),
        ("done: list[int] = empty; jobs: list[int] = empty", 0),
    ],
)
def test_only_a_default_that_loses_its_sharing_is_refused(load, line, count):
    shop = load(f"{LINKS}    {line}").Shop
    for _ in range(2):
        with pytest.raises(TypeError, match=r"Shop\.jobs .* separate copy") if count else nullcontext():
            shop()


async def test_a_queue_that_a_command_creates_keeps_its_link(load, one_node):
    with pytest.raises(TypeError, match="make the default None, and create the value in a command"):
        load(f"{LINKS}    jobs: Queue = Queue()").Shop()
    for _ in range(2):
        shop = load(f"""{LINKS}
    jobs: Queue = None
    @command
    def is_one(self) -> bool:
        self.jobs = self.jobs or Queue()
        return self.jobs.head is self.jobs.tail
""").Shop
        async with one_node(shop()) as node:
            assert await node.propose(shop.is_one())


# ---------------------------------------------------------------------------------------- getters


async def test_a_getter_that_drops_expired_items_works_as_a_command(load, raft_cluster):
    shop = load("""
class Shop(Replicated):
    hits: list[float] = []
    @command
    def hit(self) -> None:
        self.hits.append(self.entry.time)
    @command
    def used(self) -> int:
        self.hits = [each for each in self.hits if each > self.entry.time - 10]
        return len(self.hits)
""").Shop
    async with raft_cluster(shop, size=1) as cluster:
        await cluster.client().propose(shop.hit())
        await trio.sleep(11)
        await cluster.client().propose(shop.hit())
        assert await cluster.client().propose(shop.used()) == 1
        await cluster.restart("n1")
        assert await cluster.client().read(lambda machine: len(machine.hits)) == 1
