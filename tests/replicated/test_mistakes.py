"""What cannot be replicated is refused early, by name."""

import collections
import dataclasses
import functools
import logging
import socket
import typing

import attrs
import pytest

import trio_raft
from tests.replicated.machines import Stock


def passing_on(method):
    @functools.wraps(method)
    def wrapper(*arguments, **named):
        return method(*arguments, **named)

    return wrapper


def define(body, base="trio_raft.Replicated"):
    names = {**globals(), "command": trio_raft.command, "query": trio_raft.query}
    exec(f"class Shop({base}):\n" + "".join(f"    {line}\n" for line in body.split(" / ")), names)
    return names["Shop"]


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ("@command / async def buy(self) -> None: ...", "Shop.buy must not be async"),
        ("@command / @passing_on / async def buy(self) -> None: ...", "Shop.buy must not be async"),
        ("@query / async def buy(self) -> None: yield", "Shop.buy must not be async"),
        ("@query / def buy(self) -> list[int]: yield 1", "Shop.buy must not be a generator"),
        ("@command / def buy(self, *items: str) -> None: ...", r"Shop.buy must name each parameter.*\*items"),
        ("@command / def buy(self, **items: str) -> None: ...", "Shop.buy must name each parameter"),
        ("@command / def buy() -> None: ...", "Shop.buy lacks the parameter self"),
        ("@command / @staticmethod / def buy() -> None: ...", "Shop.buy: @command takes a plain method"),
        ("@query / @property / def buy(self) -> None: ...", "Shop.buy: @query takes a plain method"),
        ("@query / @command / def buy(self) -> None: ...", "Shop.buy is either a command or a query"),
        ("@passing_on / @command / def buy(self) -> None: ...", "Shop.buy: .* must be the first decorator"),
        ("@property / @query / def buy(self) -> None: ...", "Shop.buy: .* must be the first decorator"),
        ("@command / def buy(self) -> None: ... / get = buy", "Shop.get is another name for Shop.buy"),
        ("@command / def restore(self) -> None: ...", "Shop.restore needs another name"),
        ("def restore(self, item): ...", "Shop.restore needs another name"),
        ("def apply(self, discount): ...", "Shop.apply needs another name"),
        ("entry: int = 0", "Shop.entry needs another name"),
        ("counts: dict[str, int]", "Shop.counts needs a default"),
        ("counts: list[int] = dataclasses.field(default_factory=list)", "Shop.counts needs a plain default"),
        ("counts = {}", "Shop.counts has no annotation"),
        ("_counts = ([],)", "Shop._counts has no annotation"),
        ("@functools.cached_property / def total(self): ...", "Shop.total has a cache"),
        ("@functools.cache / def total(self): ...", "Shop.total has a cache"),
    ],
)
def test_the_class_statement_is_refused(body, problem):
    with pytest.raises(TypeError, match=problem):
        define(body)


def test_an_override_needs_the_decorator():
    with pytest.raises(TypeError, match=r"Shop\.take overrides Stock\.take, so it needs @trio_raft\.command"):
        define("def take(self, item): ...", base="Stock")


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("body", "problem"),
    [
        ("@command / def buy(self, to: socket.socket) -> None: ...", "Shop.buy, parameter to: socket cannot be"),
        ("@command / def buy(self, to: 'Missing') -> None: ...", "Shop.buy, parameter to: cannot resolve 'Missing'"),
        ("@command / def buy(self, to: str = 3) -> None: ...", "Shop.buy, parameter to: expected str"),
        ("@query / def buy(self) -> socket.socket: ...", "the result of Shop.buy: socket cannot be encoded"),
        ("queue: collections.deque[int] = []", "Shop.queue: .*expected deque, got list"),
        ("cells: dict[tuple[int, int], str] = {1: 'a'}", "Shop.cells: .*expected tuple, got int"),
        ("queue: collections.deque[socket.socket] = collections.deque()", "Shop.queue: socket cannot be encoded"),
        ("inner: Stock = Stock()", "Shop.inner: Stock cannot be encoded"),
    ],
)
async def test_an_annotation_is_refused_by_the_first_instance_or_client(body, problem):
    shop = define(body)
    with pytest.raises(TypeError, match=problem):
        shop()
    with pytest.raises(TypeError, match=problem):
        async with trio_raft.open_client("127.0.0.1:1", "shop", shop):
            pass


def test_an_attribute_without_annotation_cannot_be_set():
    with pytest.raises(AttributeError, match=r"Shop\.counts is not annotated"):
        define("def __init__(self): self.counts = {}")()
    shop = define("total = 0")()
    with pytest.raises(AttributeError, match=r"Shop\.total is not annotated"):
        shop.total += 1
    with pytest.raises(AttributeError, match="only a node sets the state_version"):
        shop.state_version = 1


def test_constants_class_variables_and_properties_are_no_state():
    class Shop(trio_raft.Replicated):
        LIMITS = (1, "two")
        MOST: typing.Final = 5
        prices: typing.ClassVar[dict[str, int]] = {"tea": 2}
        log: "typing.ClassVar[logging.Logger]" = logging.getLogger(__name__)
        state_version: int = 2
        cents: int = 0

        @property
        def euros(self):
            return self.cents // 100

        @euros.setter
        def euros(self, value):
            self.cents = 100 * value

    shop = Shop()
    shop.euros = 3
    assert vars(shop) == {"cents": 300}


@pytest.mark.parametrize("decorator", [attrs.define, attrs.define(slots=False), dataclasses.dataclass(frozen=True)])
def test_a_class_decorator_that_would_break_it_is_named(decorator):
    with pytest.raises(TypeError, match="no decorator of attrs or dataclasses"):
        decorator(define("count: int = 0"))()


class Forgetful(Stock):
    @trio_raft.command
    def restock(self) -> None:
        Stock.put("tea", 1)


async def test_a_call_that_was_meant_to_run_is_refused(raft_cluster):
    with pytest.raises(TypeError, match=r"write self\.take\(...\) or super"):
        Stock.take(Stock(), "tea")
    async with raft_cluster(Forgetful, size=1) as cluster:
        with pytest.raises(trio_raft.MethodFailed, match=r"Stock\.put\(...\) only makes a call"):
            await cluster.client().propose(Forgetful.restock())


@pytest.mark.real_clock
async def test_a_node_refuses_an_instance_that_was_used(one_node):
    stock = Stock()
    stock.put("tea", 1)
    with pytest.raises(trio_raft.ConfigurationError, match=r"Stock\.counts does not have its default"):
        async with one_node(stock):
            pass


USED_BY_BODIES = collections, socket
