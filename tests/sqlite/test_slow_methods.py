"""The log names the methods of a database that have run for more than a second."""

import itertools
import logging
import threading
from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.sqlite.test_queries import ENDLESS, PATIENCE, PATIENT, config, has_settled
from tests.support.scenario import running_scenario
from tests.sync.support import in_thread, plain_node
from trio_raft._runtime.environment import QUERIES_AT_ONCE, TrioClock

pytestmark = pytest.mark.real_clock

__all__ = ["config"]


class Stopwatch:
    """Only the tests and their methods move it."""

    def __init__(self):
        self.seconds = 0.0
        self.threads = []
        self.gate = threading.Event()

    def spend(self, seconds):
        self.seconds += seconds
        self.threads.append(threading.current_thread())

    async def wait_for_runs(self, count):
        await until(lambda: len(self.threads) >= count)


stopwatch = Stopwatch()


class Shop(trio_raft.ReplicatedSQLite):
    migrations = ["create table items (name text unique); create table holds (until)"]

    @trio_raft.command
    def add(self, seconds: float, name: str = "secret") -> None:
        stopwatch.spend(seconds)
        self.db.execute("insert or rollback into items values (?)", [name])
        self.notify("items")

    @trio_raft.command
    def hold(self) -> None:
        self.db.execute("insert into holds values (?)", [self.entry.time])

    def next_expiry(self):
        return self.db.execute("select min(until) from holds").fetchone()[0]

    def expire(self, entry):
        stopwatch.spend(4)
        self.db.execute("delete from holds")

    @trio_raft.query
    def count(self, seconds: float, sql: str = "select count(*) from items") -> int:
        stopwatch.spend(seconds)
        return self.db.execute(sql).fetchone()[0]

    @trio_raft.query(quick=True)
    def quick(self, seconds: float, sql: str = "select 1") -> int:
        return self.count(seconds, sql)

    @trio_raft.query
    def await_item(self, seconds: float) -> None:
        if not self.count(seconds):
            raise trio_raft.NotYet("items")

    @trio_raft.query
    def hang(self) -> None:
        stopwatch.spend(0)
        stopwatch.gate.wait(PATIENCE)


@pytest.fixture
def logged(monkeypatch, caplog):
    """Returns the names and seconds so far."""
    stopwatch.__init__()
    monkeypatch.setattr(TrioClock, "stopwatch", staticmethod(lambda: stopwatch.seconds))
    return lambda: [record.args for record in caplog.records if "was slow" in record.msg]


async def until(condition):
    while not condition():  # noqa: ASYNC110
        await trio.sleep(0.002)


@asynccontextmanager
async def opened(config, path, role="node"):
    with trio.fail_after(PATIENCE):
        async with trio_raft.open_node(config, Shop(path)) as node:
            await node.wait_for(has_settled)
            await node.query(Shop.quick(0))  # The event loop gets its connection.
            stopwatch.threads.clear()
            if role == "node":
                yield node
            else:
                async with trio_raft.open_client(config.members, "words", Shop, timeouts=PATIENT) as client:
                    yield client


both_roles = pytest.mark.parametrize("role", ["node", "client"])


@both_roles
async def test_each_method_is_named_once_a_minute_without_arguments(config, path, role, logged, caplog):
    async with opened(config, path, role) as shop:
        await shop.propose(Shop.add(1, "tea"))
        await shop.query(Shop.count(1))
        assert logged() == []
        await shop.propose(Shop.add(3))
        await shop.query(Shop.quick(2))
        assert stopwatch.threads[-1] is threading.main_thread()
        for seconds in 12, 57, 2, 1.5:
            assert await shop.query(Shop.count(seconds)) == 2
    assert logged() == [("Shop.add", 3), ("Shop.quick", 2), ("Shop.count", 12), ("Shop.count", 1.5)]
    assert "Shop.add was slow: it ran for 3.0 s" in caplog.text
    assert "secret" not in caplog.text


async def test_failing_methods_are_named(config, path, logged):
    async with opened(config, path) as node:
        await node.propose(Shop.add(0))
        with pytest.raises(trio_raft.MethodFailed, match="UNIQUE"):
            await node.propose(Shop.add(2))
        with pytest.raises(trio_raft.MethodFailed, match="syntax"):
            await node.query(Shop.count(3, "wrong"))
    assert logged() == [("Shop.add", 2), ("Shop.count", 3)]


@both_roles
async def test_cancelled_query_is_named(config, path, role, logged):
    async with opened(config, path, role) as shop:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(shop.query, Shop.count(2, ENDLESS))
            await stopwatch.wait_for_runs(1)
            nursery.cancel_scope.cancel()
        await until(logged)
    assert logged() == [("Shop.count", 2)]


async def test_quick_query_has_one_name_on_the_loop_and_in_a_thread(config, path, logged):
    async with opened(config, path) as node:
        await node.query(Shop.quick(2, "select length(zeroblob(100000))"))
    assert (len(stopwatch.threads), logged()) == (2, [("Shop.quick", 2)])


@both_roles
async def test_first_state_of_a_subscription_is_named(config, path, role, logged):
    async with opened(config, path, role) as shop, shop.subscribe(Shop.count(2), "items") as messages:
        await anext(messages)
    assert logged() == [("Shop.count", 2)]


@pytest.mark.parametrize(("seconds", "expected"), [(0, []), (2, [("Shop.await_item", 2)])])
async def test_waiting_for_a_command_does_not_count(config, path, logged, seconds, expected):
    async with opened(config, path) as node, trio.open_nursery() as nursery:
        nursery.start_soon(node.query, Shop.await_item(seconds))
        await until(lambda: node._server.waiters)
        stopwatch.spend(5)
        await node.propose(Shop.add(0))
    assert expected == logged()


async def test_waiting_for_a_thread_does_not_count(config, path, logged):
    async with opened(config, path) as node, trio.open_nursery() as nursery:
        for _ in range(QUERIES_AT_ONCE):
            nursery.start_soon(node.query, Shop.hang())
        await stopwatch.wait_for_runs(QUERIES_AT_ONCE)
        nursery.start_soon(node.query, Shop.count(0))
        await node.barrier()
        stopwatch.spend(2)
        stopwatch.gate.set()
    assert logged() == [("Shop.hang", 2)]


async def test_short_commands_of_a_long_batch_are_not_named(config, path, logged):
    async with opened(config, path) as node, trio.open_nursery() as nursery:
        for name in "abcd":
            nursery.start_soon(node.propose, Shop.add(0.5, name))
    assert logged() == []


def report(shop):
    return shop.count(3)


def test_reads_in_the_callers_thread_are_named(tmp_path, path, logged):
    def read():
        node.query(Shop.count(2), consistency="stale")
        node.read(report, consistency="stale")
        return threading.current_thread()

    with plain_node(tmp_path, Shop(path)) as node:
        node.propose(Shop.add(0))
        caller = in_thread(read).result(PATIENCE)
    assert stopwatch.threads[1] is caller
    assert logged() == [("Shop.count", 2), ("report", 3)]


async def test_function_without_a_name_has_that_of_its_class(config, path, logged):
    class Decorated:
        __call__ = staticmethod(report)

        def __get__(self, instance, owner):
            return self

    async with opened(config, path) as node:
        assert await node.read(Decorated()) == 0
    assert logged() == [(Decorated.__qualname__, 3)]


async def test_simulation_ignores_real_time(path, logged, autojump_clock):
    paths = (path.with_name(f"{number}.db") for number in itertools.count())
    async with running_scenario(machine=lambda: Shop(next(paths))) as cluster:
        leader = await cluster.elected()
        await leader.propose(Shop.add(2))
        await leader.query(Shop.count(2))
    assert logged() == []


async def test_expire_is_named(config, path, logged):
    async with opened(config, path) as node:
        await node.propose(Shop.hold())
        await until(logged)
    assert logged() == [("Shop.expire", 4)]


@pytest.mark.usefixtures("logged")
async def test_faulty_logging_changes_no_outcome(config, path, monkeypatch):
    def fail(record):
        if "was slow" in record.msg:
            raise ValueError

    monkeypatch.setattr(logging.getLogger("trio_raft"), "filters", [fail])
    async with opened(config, path) as node:
        await node.propose(Shop.add(2))
        assert await node.query(Shop.count(2)) == 1
