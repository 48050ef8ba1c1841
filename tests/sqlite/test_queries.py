"""Queries of a database run beside its commands, on nodes and for clients.

The simulator has no threads, so most of these tests use a real member.  Gates decide the order of events.
"""

import asyncio
import contextvars
import itertools
import logging
import sqlite3
import threading
from collections import defaultdict
from contextlib import asynccontextmanager, contextmanager

import pytest
import trio
import trio.testing

import trio_raft
import trio_raft.aio
import trio_raft.sync
from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from tests.support.scenario import running_scenario
from trio_raft._calls.machine_types import MAX_CLIENT_CALLS
from trio_raft._runtime.environment import QUERIES_AT_ONCE, Worker
from trio_raft._types.entry import no_op_data_in
from trio_raft.monitoring._readiness import readiness

pytestmark = pytest.mark.real_clock

PATIENCE = 60
"""Seconds after which a test that hangs fails."""

PATIENT = trio_raft.Timeouts(**TIMEOUTS)
"""For clients, which ask again if their member seems silent."""

ENDLESS = "with recursive numbers(n) as (select 1 union all select n + 1 from numbers) select max(n) from numbers"


class Gate:
    """Where the runs of a query wait for the test."""

    def __init__(self):
        self.runs = []
        self.arrived = threading.Semaphore(0)
        self.permits = threading.Semaphore(0)
        self.ended = threading.Semaphore(0)

    def arrive(self):
        self.runs.append(threading.current_thread())
        self.arrived.release()

    def hold(self):
        self.arrive()
        take(self.permits)


def take(semaphore):
    assert semaphore.acquire(timeout=PATIENCE)


async def wait_for(semaphore, times=1):
    for _ in range(times):
        await trio.to_thread.run_sync(take, semaphore)


gates = defaultdict(Gate)


@pytest.fixture
def gate():
    gates.clear()
    return gates["gate"]


class Words(trio_raft.ReplicatedSQLite):
    migrations = ["create table words (word text)"]

    @trio_raft.command
    def add(self, word: str) -> None:
        self.db.execute("insert into words values (?)", (word,))
        self.notify(word)

    @trio_raft.command
    def add_slowly(self, word: str) -> None:
        self.add(word)
        gates["command"].hold()

    @trio_raft.query
    def count(self, word: str) -> int:
        return self.db.execute("select count(*) from words where word = ?", (word,)).fetchone()[0]

    @trio_raft.query
    def count_slowly(self, word: str) -> int:
        count = self.count(word)
        gates["gate"].hold()
        return count

    @trio_raft.query
    def await_slowly(self, word: str) -> int:
        count = self.count_slowly(word)
        if not count:
            raise trio_raft.NotYet(word)
        return count

    @trio_raft.query
    def await_word(self, word: str) -> int:
        gates["gate"].arrive()
        count = self.count(word)
        if not count:
            raise trio_raft.NotYet(word)
        return count

    @trio_raft.query
    def endless(self) -> int:
        gate = gates["gate"]
        gate.arrive()
        try:
            return self.db.execute(ENDLESS).fetchone()[0]
        finally:
            gate.ended.release()

    @trio_raft.query
    def write(self) -> None:
        self.db.execute("insert into words values ('query')")


@pytest.fixture
def config(tmp_path, short_first_start):
    with held_ports() as [port]:
        yield trio_raft.Config(
            node_id="n1",
            cluster_id="words",
            members={"n1": f"127.0.0.1:{port}"},
            data_directory=tmp_path / "n1",
            max_clients=4,
        )


@pytest.fixture
def words(tmp_path):
    return Words(tmp_path / "words.db")


@pytest.fixture(params=["node", "client"])
def kind(request):
    return request.param


def has_settled(node):
    """A new leader logs the hash of its migrations last.  Like any entry, that makes a query with NotYet run again."""
    log, applied = node._server.state.log, node._server.state.last_applied
    return applied and no_op_data_in(*log.records(applied, applied, max_bytes=1000)).startswith(b"migrations")


@asynccontextmanager
async def opened(kind, config, words):
    """Yields the node, the caller, and a nursery."""
    with trio.fail_after(PATIENCE):
        async with trio_raft.open_node(config, words) as node:
            await node.wait_for(has_settled)
            async with (
                trio_raft.open_client(config.members, "words", Words, timeouts=PATIENT) as client,
                trio.open_nursery() as nursery,
            ):
                yield node, node if kind == "node" else client, nursery


def start(nursery, caller, question):
    """Returns a channel that gets the answer."""
    sender, receiver = trio.open_memory_channel(1)

    async def ask():
        sender.send_nowait(await caller.query(question))

    nursery.start_soon(ask)
    return receiver


# ---------------------------------------------------------------------------------------- beside other calls


async def test_calls_complete_while_a_query_runs(kind, config, words, gate):
    """The slow query keeps the state with which it began."""
    async with opened(kind, config, words) as (_, caller, nursery):
        slow = start(nursery, caller, Words.count_slowly("a"))
        await wait_for(gate.arrived)
        for count in (1, 2, 3):
            await caller.propose(Words.add("a"))
            assert count == await caller.query(Words.count("a"))
        gate.permits.release()
        assert await slow.receive() == 0


@pytest.mark.parametrize("consistency", ["linearizable", "lease", "stale"])
async def test_writes_complete_while_a_read_function_runs(consistency, config, words, gate):
    async with opened("node", config, words) as (node, _, nursery):
        await node.propose(Words.add("a"))
        nursery.start_soon(lambda: node.read(lambda _: gate.hold(), consistency=consistency))
        await wait_for(gate.arrived)
        await node.propose(Words.add("a"))
        assert await node.read(lambda words: words.count("a"), consistency=consistency) == 2
        gate.permits.release()


@pytest.mark.slow
async def test_queries_of_one_batch_do_not_wait_for_each_other(config, words, gate):
    async with opened("client", config, words) as (_, client, nursery):
        await client.propose(Words.add("a"))
        start(nursery, client, Words.count_slowly("a"))
        quick = [start(nursery, client, Words.count("a")) for _ in range(50)]
        assert [await each.receive() for each in quick] == [1] * 50
        gate.permits.release()


@pytest.mark.parametrize("slow", [Words.count_slowly("a"), Words.endless()], ids=["python", "sql"])
async def test_slow_queries_hold_up_none_that_wait_with_them(slow, config, words, gate):
    """Neither the answers before them, nor the queries behind them."""
    async with opened("node", config, words) as (node, _, nursery):
        answers = []
        for _ in range(QUERIES_AT_ONCE - 1):
            answers += [start(nursery, node, Words.count("a")) for _ in range(10)]
            start(nursery, node, slow)
        answers += [start(nursery, node, Words.count("a")) for _ in range(10)]
        assert {0} == {await each.receive() for each in answers}
        await wait_for(gate.arrived, QUERIES_AT_ONCE - 1)
        nursery.cancel_scope.cancel()
        gate.permits.release(QUERIES_AT_ONCE)


async def test_reads_that_share_a_thread_keep_their_own_context_and_cancellation(config, words, gate):
    name = contextvars.ContextVar("name")

    def look(_):
        trio.from_thread.check_cancelled()
        return name.get(), trio.from_thread.run_sync(name.get)

    def wait_for_cancel(_):
        gate.hold()
        with pytest.raises(trio.Cancelled):
            trio.from_thread.check_cancelled()
        gate.ended.release()

    async def read(number):
        name.set(number)
        assert await node.read(look) == (number, number)

    async with opened("node", config, words) as (node, _, nursery):
        async with trio.open_nursery() as cancelled:
            cancelled.start_soon(node.read, wait_for_cancel)
            await wait_for(gate.arrived)
            cancelled.cancel_scope.cancel()
        for number in range(20):
            nursery.start_soon(read, number)
        gate.permits.release()
        await wait_for(gate.ended)


async def test_read_fails_alone_if_the_system_allows_no_thread(config, words, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    async with opened("node", config, words) as (node, _, _):
        with monkeypatch.context() as patch:
            patch.setattr(trio.lowlevel, "start_thread_soon", refuse)
            with pytest.raises(RuntimeError, match="new thread"):
                await node.query(Words.count("a"))
        assert await node.query(Words.count("a")) == 0


async def test_large_query_of_a_client(config, words):
    async with opened("client", config, words) as (_, client, _):
        await client.propose(Words.add("a" * 100_000))
        assert await client.query(Words.count("a" * 100_000)) == 1


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
async def test_queries_are_bounded(kind, config, words, gate):
    """Further ones wait for a place.  They delay no write, even if they are more than a client's limit of calls."""
    async with opened(kind, config, words) as (_, caller, nursery):
        for _ in range(QUERIES_AT_ONCE):
            start(nursery, caller, Words.count_slowly("a"))
        await wait_for(gate.arrived, QUERIES_AT_ONCE)
        further = [start(nursery, caller, Words.await_word("a")) for _ in range(MAX_CLIENT_CALLS + 10)]
        await trio.testing.wait_all_tasks_blocked()
        await caller.propose(Words.add("a"))
        assert len(gate.runs) == QUERIES_AT_ONCE
        gate.permits.release(QUERIES_AT_ONCE)
        assert {1} == {await each.receive() for each in further}


@pytest.mark.real_clock
@pytest.mark.slow
async def test_status_names_slow_reads_while_they_have_every_place(kind, config, words, gate, monkeypatch):
    async def stalls():
        status = await node.status()
        assert status.health == "healthy"
        assert await readiness(node, status) == (True, "it has caught up")
        return [each.text for each in status.problems if each.code == "reads_slow"]

    async with opened(kind, config, words) as (node, caller, nursery):
        now = 0.0
        monkeypatch.setattr(node._server.host._reads.running, "_stopwatch", lambda: now)
        answers = [start(nursery, caller, Words.count_slowly("secret")) for _ in range(QUERIES_AT_ONCE)]
        await wait_for(gate.arrived, QUERIES_AT_ONCE)
        assert await stalls() == []
        now += config.timeouts.replication_stall_timeout
        [text] = await stalls()
        assert text.endswith(f"s: Words.count_slowly ({QUERIES_AT_ONCE})")
        answers.append(start(nursery, caller, Words.count_slowly("secret")))
        gate.permits.release()
        await wait_for(gate.arrived)
        assert await stalls() == []
        gate.permits.release(QUERIES_AT_ONCE)
        assert {await each.receive() for each in answers} == {0}


async def test_cancelled_query_keeps_its_place_until_it_returns(config, words, gate):
    async with opened("node", config, words) as (node, _, nursery):
        async with trio.open_nursery() as cancelled:
            for _ in range(QUERIES_AT_ONCE):
                start(cancelled, node, Words.count_slowly("a"))
            await wait_for(gate.arrived, QUERIES_AT_ONCE)
            cancelled.cancel_scope.cancel()
        further = start(nursery, node, Words.await_word("a"))
        await node.propose(Words.add("a"))
        assert len(gate.runs) == QUERIES_AT_ONCE
        gate.permits.release(QUERIES_AT_ONCE)
        assert await further.receive() == 1


async def test_write_in_a_query_is_refused(kind, config, words):
    async with opened(kind, config, words) as (_, caller, _):
        with pytest.raises(trio_raft.MethodFailed, match="a query must not change the database"):
            await caller.query(Words.write())
        assert await caller.query(Words.count("query")) == 0


async def test_read_is_refused_all_that_only_a_command_may_do(config, words):
    refusals = [
        (RuntimeError, "only a command", lambda view: view.publish("topic", "message")),
        (RuntimeError, "only in a command", lambda view: view.entry),
        (AttributeError, "not annotated as state", lambda view: setattr(view, "log", logging.getLogger())),
        (sqlite3.NotSupportedError, "must not change the database", lambda view: view.add("word")),
    ]
    async with opened("node", config, words) as (node, _, _):
        for error, text, function in refusals:
            with pytest.raises(error, match=text):
                await node.read(function)


# ---------------------------------------------------------------------------------------- interruption


async def test_cancel_interrupts(kind, config, words, gate):
    """Those that waited for a place are dropped too, so the next query is answered."""
    async with opened(kind, config, words) as (_, caller, _):
        async with trio.open_nursery() as cancelled:
            for _ in range(3 * QUERIES_AT_ONCE):
                start(cancelled, caller, Words.endless())
            await wait_for(gate.arrived, QUERIES_AT_ONCE)
            cancelled.cancel_scope.cancel()
        await wait_for(gate.ended, QUERIES_AT_ONCE)
        assert await caller.query(Words.count("a")) == 0


async def test_lost_connection_interrupts(config, words, gate):
    async with opened("node", config, words), trio.open_nursery() as nursery:

        async def ask():
            async with trio_raft.open_client(config.members, "words", Words) as client:
                await client.query(Words.endless())

        nursery.start_soon(ask)
        await wait_for(gate.arrived)
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await wait_for(gate.ended)


async def test_close_interrupts(config, words, gate):
    """The node is closed only when the query has returned."""

    async def ask(node):
        with pytest.raises(trio.ClosedResourceError):
            await node.query(Words.endless())

    async with trio.open_nursery() as nursery:
        async with trio_raft.open_node(config, words) as node:
            nursery.start_soon(ask, node)
            await wait_for(gate.arrived)
        assert gate.ended.acquire(blocking=False)


async def test_close_ends_the_calls_of_functions_that_hang(config, words, gate):
    """Also of those that wait for a place."""

    async def ask(node):
        with pytest.raises(trio.ClosedResourceError):
            await node.query(Words.count_slowly("a"))

    async with opened("node", config, words) as (node, _, nursery):
        async with trio.open_nursery() as callers:
            for _ in range(2 * QUERIES_AT_ONCE):
                callers.start_soon(ask, node)
            await wait_for(gate.arrived, QUERIES_AT_ONCE)
            nursery.start_soon(node.aclose)
        gate.permits.release(QUERIES_AT_ONCE)
    assert len(gate.runs) == QUERIES_AT_ONCE


def test_asyncio_cancel_interrupts(kind, config, words, gate):
    async def main():
        async with (
            trio_raft.aio.open_node(config, words) as node,
            trio_raft.aio.open_client(config.members, "words", Words) as client,
        ):
            caller = node if kind == "node" else client
            task = asyncio.ensure_future(caller.query(Words.endless()))
            await asyncio.to_thread(take, gate.arrived)
            await caller.propose(Words.add("a"))
            task.cancel()
            await asyncio.to_thread(take, gate.ended)
            assert await caller.query(Words.count("a")) == 1

    asyncio.run(main())


@contextmanager
def plain_caller(kind, config, words):
    with (
        trio_raft.sync.open_node(config, words) as node,
        trio_raft.SyncClient(config.members, "words", Words) as client,
    ):
        yield node if kind == "node" else client


def test_timeout_of_a_plain_call_interrupts(kind, config, words, gate):
    """After a series of quick calls, a client's thread uses the socket itself."""
    with plain_caller(kind, config, words) as caller:
        while not gate.runs:  # On a busy machine, the time may be over before the query begins.
            for _ in range(20):
                caller.query(Words.count("a"))
            with pytest.raises(TimeoutError):
                caller.query(Words.endless(), timeout=0.05)
        take(gate.ended)
        assert caller.query(Words.count("a")) == 0


# ---------------------------------------------------------------------------------------- waiting


@pytest.mark.parametrize("earlier_writes", [0, 1])
async def test_notification_during_a_query_is_not_lost(earlier_writes, kind, config, words, gate):
    """The command is applied after the query has read, and before it raises NotYet (Q6)."""
    async with opened(kind, config, words) as (_, caller, nursery):
        answer = start(nursery, caller, Words.await_slowly("a"))
        for word in ["other"] * earlier_writes + ["a"]:
            await wait_for(gate.arrived)
            await caller.propose(Words.add(word))
            gate.permits.release()
        gate.permits.release()
        assert await answer.receive() == 1


async def test_notification_before_a_query_is_not_lost(kind, config, words, gate):
    """The command has notified, but its transaction is still open when the query raises NotYet (Q6)."""
    async with opened(kind, config, words) as (node, caller, nursery):
        answer = start(nursery, caller, Words.await_slowly("a"))
        await wait_for(gate.arrived)
        nursery.start_soon(node.propose, Words.add_slowly("a"))
        await wait_for(gates["command"].arrived)
        gate.permits.release(2)
        while not node._server.waiters:  # noqa: ASYNC110
            await trio.sleep(0.001)
        gates["command"].permits.release()
        assert await answer.receive() == 1


async def test_waiting_query_does_not_spin_under_other_writes(kind, config, words, gate):
    """Although a command is applied during each of its runs (Q6)."""
    async with opened(kind, config, words) as (_, caller, nursery):
        answer = start(nursery, caller, Words.await_slowly("a"))
        for _ in range(2):
            await wait_for(gate.arrived)
            await caller.propose(Words.add("other"))
            gate.permits.release()
        for _ in range(10):
            await caller.propose(Words.add("other"))
        assert len(gate.runs) == 2
        gate.permits.release()
        await caller.propose(Words.add("a"))
        assert await answer.receive() == 1


@pytest.mark.slow
async def test_waiting_queries_race_with_their_commands(kind, config, words, gate):
    """They hold no place while they wait, and leave no waiter behind (Q6)."""
    async with opened(kind, config, words) as (node, caller, nursery):
        never = [start(nursery, caller, Words.await_word("last")) for _ in range(2 * QUERIES_AT_ONCE)]
        for number in range(30):
            nursery.start_soon(caller.propose, Words.add(str(number)))
            assert await caller.query(Words.await_word(str(number))) == 1
        await caller.propose(Words.add("last"))
        assert {1} == {await each.receive() for each in never}
        assert len(node._server.waiters) == 0


# ---------------------------------------------------------------------------------------- in the simulator


def simulated(tmp_path):
    numbers = itertools.count()
    return running_scenario(machine=lambda: Words(tmp_path / f"{next(numbers)}.db"))


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["linearizable", "lease", "stale"])
async def test_first_read_of_a_new_cluster_finds_the_tables(consistency, tmp_path, autojump_clock):
    async def read(node):
        await node.wait_for(lambda node: node.last_applied > 0)
        assert await node.read(lambda words: words.count("a"), consistency=consistency) == 0

    async with simulated(tmp_path) as cluster, trio.open_nursery() as nursery:
        for node in cluster.running():
            nursery.start_soon(read, node)


@pytest.mark.slow
async def test_queries_on_followers_are_linearizable(tmp_path, autojump_clock):
    """Also on one that is slow to apply (Q1)."""
    async with simulated(tmp_path) as cluster:
        leader = await cluster.elected()
        for count, follower in enumerate([node for node in cluster.running() if node is not leader], start=1):
            cluster.workers[follower.node_id].stall(0.5, Worker.MACHINE)
            await leader.propose(Words.add("a"))
            assert count == await follower.query(Words.count("a"))


@pytest.mark.soak
@pytest.mark.slow
async def test_client_asks_another_member_if_its_own_closes(tmp_path, autojump_clock):
    async with simulated(tmp_path) as cluster, cluster.open_client("client") as client:
        await client.propose(Words.add("a"))
        await trio.sleep(1)
        member = client._members.link.member
        cluster.workers[member].stall(5, Worker.QUERY)
        async with trio.open_nursery() as nursery:
            answer = start(nursery, client, Words.count("a"))
            await trio.sleep(1)
            await cluster.nodes[member].aclose()
            assert await answer.receive() == 1


@pytest.mark.soak
@pytest.mark.slow
async def test_query_may_outlast_every_timeout(tmp_path, autojump_clock, gate):
    """The client keeps its connection, so the query runs once.  No member reports a stalled machine."""
    async with simulated(tmp_path) as cluster, cluster.open_client("client") as client:
        leader = await cluster.elected()
        await client.propose(Words.add("a"))
        await trio.sleep(1)
        link, seconds = client._members.link, 2 * trio_raft.Timeouts().replication_stall_timeout
        for workers in cluster.workers.values():
            workers.stall(seconds, Worker.QUERY)
        async with trio.open_nursery() as nursery:
            answers = [start(nursery, caller, Words.await_word("a")) for caller in (client, leader)]
            await trio.sleep(seconds - 5)
            assert "machine_stalled" not in [problem.code for problem in (await leader.status()).problems]
            assert [await each.receive() for each in answers] == [1, 1]
        assert link is client._members.link
        assert len(gate.runs) == 2
