"""A node's session shows the line at which a command has failed, and keeps none of its locals."""

import asyncio
import gc
import traceback
import weakref
from contextlib import AsyncExitStack, ExitStack

import pytest
import trio

import trio_raft.aio
import trio_raft.sync
from tests.support.ports import held_ports
from trio_raft import MethodFailed, command

pytestmark = pytest.mark.real_clock

BASKETS = weakref.WeakSet()
GENERATORS = []


class Basket:
    def __init__(self):
        BASKETS.add(self)


def price_of(name):
    _basket = Basket()
    return {}[name]


def problems():
    try:
        price_of("rum")
    except KeyError as error:
        yield error
    yield "goes on"


class Shop(trio_raft.Replicated):
    @command
    def buy(self, name: str) -> int:
        return price_of(name)

    @command
    def order(self, name: str) -> int:
        try:
            return sum(price_of(name) for _ in [Basket()])
        except KeyError as error:
            raise ValueError(name) from error

    @command
    def audit(self) -> None:
        GENERATORS.append(problems())
        raise next(GENERATORS[-1])

    @command
    def refuse(self, name: str) -> None:
        try:
            price_of(name)
        except KeyError:
            raise trio_raft.Rejected(name) from None


class Database(trio_raft.ReplicatedSQLite):
    migrations = ("create table prices (name text)",)

    @command
    def buy(self, name: str) -> int:
        return price_of(name)


def shows_the_line(error):
    return "return {}[name]" in "".join(traceback.format_exception(error))


async def failure_of(caller, call, **options):
    with pytest.raises(trio_raft.Rejected) as caught:
        await caller.propose(call, **options)
    return caught.value


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("at_once", [1, 20])
@pytest.mark.parametrize("method", [Shop.buy, Shop.order, Shop.refuse])
async def test_each_members_session_has_the_line_without_the_locals(raft_cluster, method, at_once):
    errors = {}

    async def fail(session, name):
        errors[name] = await failure_of(session, method(name))

    BASKETS.clear()
    async with raft_cluster(Shop) as cluster:
        await cluster.wait_leader()
        for member in cluster.ids:
            async with cluster.nodes[member].session() as session, trio.open_nursery() as nursery:
                for number in range(at_once):
                    nursery.start_soon(fail, session, f"{member} {number}")
    gc.collect()
    assert len(BASKETS) == 0
    if method is not Shop.refuse:
        assert all(shows_the_line(error) and name in str(error.__cause__) for name, error in errors.items())


async def test_the_table_of_sessions_keeps_only_the_outcome(one_node):
    async with one_node(Shop()) as node, node.session() as session:
        key = await session.new_key()
        first = await failure_of(session, Shop.buy("rum"), key=key)
        again = await failure_of(session, Shop.buy("rum"), key=key)
    assert (str(again), again.__cause__) == (str(first), None)


async def test_a_command_without_a_session_keeps_its_locals(one_node):
    async with one_node(Shop()) as node:
        error = await failure_of(node, Shop.buy("rum"))
    *_, (frame, _) = traceback.walk_tb(error.__cause__.__traceback__)
    assert frame.f_locals["name"] == "rum"


async def test_a_suspended_generator_in_the_traceback_goes_on(one_node):
    async with one_node(Shop()) as node, node.session() as session:
        assert shows_the_line(await failure_of(session, Shop.audit()))
    assert list(GENERATORS.pop()) == ["goes on"]


@pytest.mark.slow
async def test_a_failed_commands_generator_ends_at_once_on_every_member(raft_cluster):
    class Jobs(trio_raft.Replicated):
        busy: int = 0

        def each(self):
            self.busy += 1
            try:
                yield from "abc"
            finally:
                self.busy -= 1

        @command
        def parse(self) -> list[int]:
            jobs = self.each()
            return [int(next(jobs)) for _ in range(2)]

    async with raft_cluster(Jobs) as cluster, (await cluster.wait_leader()).session() as session:
        error = await failure_of(session, Jobs.parse())
        assert "int(next(jobs))" in str(error.__cause__)
        assert [await node.read(lambda jobs: jobs.busy) for node in cluster.nodes.values()] == [0, 0, 0]


@pytest.mark.slow
async def test_the_traceback_of_an_exception_that_is_raised_again_and_again_is_bounded(one_node):
    sold_out = ValueError("sold out")

    class Stall(trio_raft.Replicated):
        @command
        def buy(self) -> None:
            raise sold_out

    async with one_node(Stall()) as node, node.session() as session:
        errors = [await failure_of(session, Stall.buy()) for _ in range(50)]
    text = str(errors[-1].__cause__)
    assert "raise sold_out" in text
    assert text.count('  File "') == 40


async def test_a_deep_traceback_keeps_its_last_line(one_node):
    class Tree(trio_raft.Replicated):
        @command
        def price(self, depth: int) -> int:
            return self.price(depth - 1) if depth else price_of("rum")

    async with one_node(Tree()) as node, node.session() as session:
        assert shows_the_line(await failure_of(session, Tree.price(60)))


class SoldOut(Exception):
    def __str__(self):
        return f"complaint {self.args[0].next_number}"


class Desk(trio_raft.Replicated):
    number: int = 0

    @property
    def next_number(self):
        self.number += 1
        return self.number

    @command
    def chain(self) -> None:
        raise ValueError from SoldOut(self)

    @command
    def group(self) -> None:
        raise ExceptionGroup("all", [SoldOut(self)])

    @command
    def forget_self(self) -> int:
        return next_number  # noqa: F821  # From Python 3.12 on, the hint "Did you mean" reads the property.


@pytest.mark.slow
@pytest.mark.parametrize("method", [Desk.chain, Desk.group, Desk.forget_self])
async def test_a_traceback_runs_no_code_of_the_program(raft_cluster, method):
    async with raft_cluster(Desk) as cluster, (await cluster.wait_leader()).session() as session:
        error = await failure_of(session, method())
        assert error.method in str(error.__cause__)
        assert [await node.read(lambda desk: desk.number) for node in cluster.nodes.values()] == [0, 0, 0]


@pytest.mark.parametrize("link", ["cause", "context", "group", "itself", "none"])
async def test_a_deep_earlier_exception_shows_its_line_unless_it_is_suppressed(one_node, link):
    def price(depth):
        return price(depth - 1) if depth else price_of("rum")

    class Till(trio_raft.Replicated):
        @command
        def pay(self) -> None:
            try:
                price(60)
            except KeyError as error:
                if link == "context":
                    int("free")
                raised = {"group": ExceptionGroup("all", [error]), "itself": error}.get(link, ValueError())
                raise raised from (error if link in ("cause", "itself") else None)

    async with one_node(Till()) as node, node.session() as session:
        error = await failure_of(session, Till.pay())
    assert str(error.__cause__).count("return {}[name]") == (link != "none")


async def test_a_groups_member_shows_its_context_but_no_argument_that_its_message_hides(one_node):
    class Importer(Shop):
        def problem_of(self, password):
            try:
                self.buy("rum")
            except KeyError:
                with pytest.raises(UnicodeError) as caught:
                    password.encode("ascii")
                return caught.value

        @command
        def load(self, password: str) -> None:
            raise ExceptionGroup("rows", [self.problem_of(password), SoldOut(password)])

    async with one_node(Importer()) as node, node.session() as session:
        error = await failure_of(session, Importer.load("sésame"))
    assert shows_the_line(error)
    assert "KeyError: 'rum'" in str(error.__cause__)
    assert "sésame" not in str(error.__cause__)


@pytest.mark.parametrize("kind", [AttributeError, NameError, ValueError])
async def test_an_everyday_cause_keeps_its_message(one_node, kind):
    class Till(trio_raft.Replicated):
        @command
        def pay(self) -> None:
            raise RuntimeError from kind("no price")

    async with one_node(Till()) as node, node.session() as session:
        error = await failure_of(session, Till.pay())
    assert f"{kind.__name__}: no price" in str(error.__cause__)


async def test_a_database_shows_the_line(one_node, tmp_path):
    async with one_node(Database(tmp_path / "shop.db")) as node, node.session() as session:
        assert shows_the_line(await failure_of(session, Database.buy("rum")))


@pytest.fixture
def configs(tmp_path):
    with held_ports(2) as ports:
        members = {f"n{port}": f"127.0.0.1:{port}" for port in ports}
        yield [
            trio_raft.Config(node_id=name, cluster_id="shop", members=members, data_directory=tmp_path / name)
            for name in members
        ]


@pytest.mark.real_clock
@pytest.mark.slow
def test_plain_python_shows_the_line_on_leader_and_follower(configs):
    with ExitStack() as stack:
        nodes = [stack.enter_context(trio_raft.sync.open_node(config, Shop())) for config in configs]
        for node in nodes:
            node.wait_leader()
            with node.session() as session, pytest.raises(MethodFailed) as caught:
                session.propose(Shop.buy("rum"))
            assert shows_the_line(caught.value)


@pytest.mark.real_clock
@pytest.mark.slow
def test_asyncio_shows_the_line_on_leader_and_follower(configs):
    async def main():
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(trio_raft.aio.open_node(config, Shop())) for config in configs]
            for node in nodes:
                await node.wait_leader()
                async with node.session() as session:
                    assert shows_the_line(await failure_of(session, Shop.buy("rum")))

    asyncio.run(main())
