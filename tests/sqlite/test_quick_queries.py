"""Queries that are declared quick run on the event loop, as long as they are quick."""

import asyncio
import contextvars
import itertools
import signal
import sqlite3
import threading
import time
from contextlib import asynccontextmanager, closing

import pytest
import trio

import trio_raft
import trio_raft.aio
import trio_raft.sync
from tests.sqlite.machines import plain_rows
from tests.sqlite.test_queries import ENDLESS, PATIENCE, PATIENT, config, has_settled
from tests.support.scenario import running_scenario
from trio_raft._rules.trust import Finding
from trio_raft._runtime.environment import TrioClock
from trio_raft._sqlite.queries import loop_reads
from trio_raft._sqlite.queries.quick import QuickConnection

pytestmark = pytest.mark.real_clock

__all__ = ["config"]

runs = []
"""The thread of each run of a query."""

hooks = []
caller_name = contextvars.ContextVar("caller_name", default="nobody")


class Items(trio_raft.ReplicatedSQLite):
    migrations = ["create table items (id integer primary key, name text)"]

    def connection_opened(self, db):
        hooks.append(threading.current_thread())

    def _value(self, sql, *parameters):
        runs.append(threading.current_thread())
        return self.db.execute(sql, parameters).fetchone()[0]

    @trio_raft.command
    def add(self, name: str, count: int = 1) -> None:
        self.db.executemany("insert into items (name) values (?)", [(name,)] * count)
        self.notify(name)

    @trio_raft.query(quick=True)
    def last(self) -> int:
        return self._value("select coalesce(max(id), 0) from items")

    @trio_raft.query
    def undeclared(self) -> int:
        return self.last()

    @trio_raft.query(quick=True)
    def text(self, sql: str) -> str:
        return str(self._value(sql))

    @trio_raft.query(quick=True)
    def rows(self) -> int:
        self.last()
        return len(list(self.db.execute("select id from items")))

    @trio_raft.query(quick=True)
    def count_or_zero(self, name: str) -> int:
        try:
            return self._value("select count(*) from items where name = ?", name)
        except BaseException:
            return 0

    @trio_raft.query(quick=True)
    def await_name(self, name: str) -> int:
        if not (count := self.count_or_zero(name)):
            raise trio_raft.NotYet(name)
        return count

    @trio_raft.query(quick=True)
    def rename_caller(self) -> str:
        before = caller_name.get()
        caller_name.set("query")
        return before

    @trio_raft.query(quick=True)
    def cached(self, number: int) -> int:
        return vars(self).setdefault("cache", number)

    @trio_raft.query(quick=True)
    def take_seconds(self, seconds: float) -> None:
        self.last()
        if threading.current_thread() is threading.main_thread():
            stopwatch.seconds += seconds


class Stopwatch:
    """Only queries move it, so a busy machine changes nothing."""

    seconds = 0.0

    def __call__(self):
        return self.seconds


stopwatch = Stopwatch()


@pytest.fixture(autouse=True)
def still_stopwatch(monkeypatch):
    monkeypatch.setattr(TrioClock, "stopwatch", staticmethod(stopwatch))


@asynccontextmanager
async def opened(config, path, kind=Items):
    """The event loop has its connection."""
    with trio.fail_after(PATIENCE):
        async with trio_raft.open_node(config, kind(path)) as node:
            await node.wait_for(has_settled)
            await node.query(Items.last())
            runs.clear()
            yield node


def places():
    """Of the runs since the last call."""
    found = ["loop" if thread is threading.main_thread() else "thread" for thread in runs]
    runs.clear()
    return found


async def test_only_a_declared_query_runs_on_the_loop(config, path):
    """The loop opens no connection, and each query sees the write before it."""
    hooks.clear()
    async with opened(config, path) as node:
        for count, consistency in enumerate(["linearizable", "lease", "stale"], start=1):
            await node.propose(Items.add("a"))
            assert count == await node.query(Items.last(), consistency=consistency)
            assert places() == ["loop"]
            assert count == await node.query(Items.undeclared(), consistency=consistency)
            assert count == await node.read(lambda items: items.last(), consistency=consistency)
            assert places() == ["thread", "thread"]
        async with trio_raft.open_client(config.members, "words", Items, timeouts=PATIENT) as client:
            assert [await client.query(Items.last()), await client.query(Items.undeclared())] == [3, 3]
        assert places() == ["loop", "thread"]
    assert threading.main_thread() not in hooks


def test_other_styles_run_it_in_the_thread_of_the_node(config, path):
    async def main():
        async with trio_raft.aio.open_node(config, Items(path)) as node:
            await node.propose(Items.add("a"))
            assert [await node.query(Items.last(), consistency=each) for each in ("lease", "stale")] == [1, 1]
            assert runs[-1] is await node._call(current_thread)

    async def current_thread():
        return threading.current_thread()

    asyncio.run(main())
    with trio_raft.sync.open_node(config, Items(path)) as node:
        assert [node.query(Items.last()), node.query(Items.last(), consistency="stale", timeout=PATIENCE)] == [1, 1]
        assert runs[-1] is node._caller.ask(None, current_thread)


@pytest.mark.parametrize("question", [Items.count_or_zero("a"), Items.rows()], ids=["steps", "rows"])
async def test_grown_table_moves_it_to_a_thread(question, config, path, caplog):
    """Also if the method catches everything.  The loop tries again after a rest, and the log tells of it once."""
    async with opened(config, path) as node:
        await node.propose(Items.add("a", 100))
        assert (await node.query(question), places()) == (100, ["loop"])
        await node.propose(Items.add("a", 9900))
        assert (await node.query(question), places()) == (10_000, ["loop", "thread"])
        assert (await node.query(question), places()) == (10_000, ["thread"])
        assert (await node.query(Items.last()), places()) == (10_000, ["loop"])
        stopwatch.seconds += 2 * loop_reads.REST_SECONDS
        assert (await node.query(question), places()) == (10_000, ["loop", "thread"])
    assert caplog.text.count(f"{type(question).__qualname__} is declared quick, but needs more than 20,000 steps") == 1
    assert "has raised" not in caplog.text


async def test_limits_of_the_loop_change_no_answer(config, path, caplog):
    async with opened(config, path) as node:
        await node.propose(Items.add("a" * 50_000))
        await node.propose(Items.add("b" * 100_000))
        assert (await node.query(Items.text("select printf('%03d', 7)")), places()) == ("007", ["loop"])
        for sql in ["name from items where id = 2", "printf('%s%s', name, name) from items where id = 1"]:
            stopwatch.seconds += 2 * loop_reads.REST_SECONDS
            assert (len(await node.query(Items.text(f"select {sql}"))), places()) == (100_000, ["loop", "thread"])
        assert "Items.text is declared quick, but has a value of more than 64 KiB" in caplog.text
        stopwatch.seconds += 2 * loop_reads.REST_SECONDS
        with pytest.raises(trio_raft.MethodFailed, match="no such table"):
            await node.query(Items.text("select * from missing"))
        with pytest.raises(trio_raft.MethodFailed, match="a query must not change the database"):
            await node.query(Items.text("delete from items"))


async def test_endless_one_can_be_cancelled(config, path):
    """The interrupt reaches no later query."""
    async with opened(config, path) as node:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.query, Items.text(ENDLESS))
            while len(runs) < 2:  # noqa: ASYNC110
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        assert [await node.query(Items.last()), await node.query(Items.undeclared())] == [0, 0]


@pytest.mark.slow
async def test_progress_handler_of_the_program_holds_beside_the_budget(config, path):
    interrupts = threading.Event()

    class Bounded(Items):
        def connection_opened(self, db):
            db.set_progress_handler(interrupts.is_set, 100)

    async with opened(config, path, Bounded) as node:
        await node.propose(Items.add("a", 10_000))
        assert (await node.query(Items.count_or_zero("a")), places()) == (10_000, ["loop", "thread"])
        interrupts.set()
        with pytest.raises(trio_raft.MethodFailed, match="interrupted"):
            await node.query(Items.text("select sum(id) from items where id < 500"))
        interrupts.clear()


async def test_loop_waits_for_no_lock(config, path):
    class Patient(Items):
        def connection_opened(self, db):
            db.execute("pragma busy_timeout = 30000")

    async with opened(config, path, Patient) as node:
        assert (await node.query(Items.text("pragma busy_timeout")), places()) == ("0", ["loop"])


async def test_lock_moves_it_to_a_thread(config, path, monkeypatch):
    """A reader meets one only for moments, such as while another program recovers the write-ahead log."""

    def locked(*_):
        error = sqlite3.OperationalError("database is locked")
        error.sqlite_errorcode = sqlite3.SQLITE_BUSY
        raise error

    async with opened(config, path) as node:
        monkeypatch.setattr(QuickConnection, "begin_statement", locked)
        assert (await node.query(Items.last()), places()) == (0, ["loop", "thread"])


async def test_removed_file_is_noticed_at_once(config, path):
    async with opened(config, path) as node:
        await node.query(Items.last(), consistency="lease")
        path.rename(path.with_suffix(".moved"))
        with pytest.raises(OSError, match="removed or replaced"):
            await node.query(Items.last(), consistency="lease")


@pytest.mark.parametrize("sql", ["\ud800", 7, b"select 1"])
async def test_arguments_are_checked_as_for_a_client(sql, config, path):
    async with opened(config, path) as node:
        with pytest.raises((TypeError, ValueError)):
            await node.query(Items.text(sql))
        assert places() == []


async def test_idle_loop_holds_no_state(config, path):
    """That would keep the write-ahead log from shrinking."""
    async with opened(config, path) as node:
        await node.query(Items.last())
        await node.propose(Items.add("a"))
        with closing(sqlite3.connect(path, timeout=0)) as other:
            [(_, frames, copied)] = other.execute("pragma wal_checkpoint(passive)")
        assert frames == copied
        assert await node.query(Items.last()) == 1


async def test_it_has_a_copy_of_the_callers_context(config, path):
    async with opened(config, path) as node:
        caller_name.set("caller")
        assert await node.query(Items.rename_caller()) == "caller"
        assert caller_name.get() == "caller"


async def test_those_of_one_turn_share_no_attribute(config, path):
    """Such as the cache of a descriptor."""
    async with opened(config, path) as node:
        assert [await node.query(Items.cached(number), consistency="lease") for number in range(9)] == [*range(9)]


@pytest.mark.slow
@pytest.mark.usefixtures("in_format_6")  # Only a logged call lets a command hold the commit up.
async def test_later_one_of_a_turn_sees_a_commit_of_that_turn(config, path):
    """A reader in a thread may have seen it already, and reads must not go backwards."""
    has_begun, may_go_on, seen = threading.Event(), threading.Event(), []

    class Held(Items):
        @trio_raft.command
        def add_later(self) -> None:
            has_begun.set()
            may_go_on.wait(PATIENCE)
            self.add("a")

    async def query_and_hold_the_loop_for_the_commit():
        seen.append(await node.query(Items.last(), consistency="stale"))
        may_go_on.set()
        ends = time.monotonic() + PATIENCE
        while plain_rows(path, "select id from items") != [(1,)]:
            assert time.monotonic() < ends
            time.sleep(0.001)  # noqa: ASYNC251

    async with opened(config, path, Held) as node:
        ticket = await node.submit(Held.add_later())
        assert await trio.to_thread.run_sync(has_begun.wait, PATIENCE)
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(query_and_hold_the_loop_for_the_commit)
        assert (seen, places()) == ([0, 1], ["loop", "loop"])
        await ticket.wait()


async def test_fenced_member_answers_none(config, path):
    async with opened(config, path) as node:
        await node.query(Items.last(), consistency="lease")
        assert places() == ["loop"]
        await node._server.trust.conclude(Finding.MINORITY, node.last_applied)
        for consistency in "lease", "stale", "linearizable":
            with pytest.raises(trio_raft.NoLeader):
                await node.query(Items.last(), consistency=consistency)
        assert places() == []


async def test_waiting_ones_race_with_their_commands(config, path):
    """No notification is lost (Q6)."""
    async with opened(config, path) as node, trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(node.propose, Items.add(str(number)))
            assert await node.query(Items.await_name(str(number)), consistency="lease") == 1


@pytest.mark.parametrize(("callers", "seconds"), [(1, 0.001), (64, 0.00003), (64, 0.01)])
async def test_tight_loops_do_not_starve_other_tasks(callers, seconds, config, path):
    async def read():
        for _ in range(20):
            await node.query(Items.take_seconds(seconds), consistency="lease")

    async with opened(config, path) as node, trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(read)
        while nursery.child_tasks:
            before = stopwatch.seconds
            await trio.lowlevel.checkpoint()
            # This task may be the first of one turn, and the last of the next.
            assert stopwatch.seconds - before < 3 * (loop_reads.YIELD_SECONDS + min(callers * seconds, 0.04))
    assert "loop" in places()


async def test_slow_python_is_named(config, path):
    async with opened(config, path) as node:
        for _ in range(2):
            await node.query(Items.take_seconds(0.9))
        assert places() == ["loop", "thread"]
        [blocked] = [event for _, event in node.recent_events() if isinstance(event, trio_raft.LoopBlocked)]
        assert "quick query Items.take_seconds" in blocked.call or blocked.call == "a garbage collection"


@pytest.mark.slow
async def test_followers_answer_them_linearizably(tmp_path, autojump_clock):
    """In the simulator (Q1)."""
    numbers = itertools.count()
    async with running_scenario(machine=lambda: Items(tmp_path / f"{next(numbers)}.db")) as cluster:
        leader = await cluster.elected()
        for count, node in enumerate(3 * list(cluster.running()), start=1):
            await leader.propose(Items.add("a"))
            assert [count] * 2 == [await node.query(Items.last(), consistency="lease") for _ in range(2)]


def test_ctrl_c_ends_one_that_hangs(config, path):
    class Hanging(Items):
        @trio_raft.query(quick=True)
        def hang(self) -> None:
            signal.raise_signal(signal.SIGINT)
            threading.Event().wait(PATIENCE)
            runs.append("not interrupted")

    async def main():
        async with opened(config, path, Hanging) as node:
            with pytest.raises(KeyboardInterrupt):
                await node.query(Hanging.hang())
            assert (await node.query(Items.last()), places()) == (0, ["loop"])

    trio.run(main)


def test_declaration_is_no_part_of_a_version():
    def declared(decorator):
        class Box(trio_raft.Replicated):
            value: int = 3

            @decorator
            def get(self, more: int) -> int:
                return self.value + more

        return Box()

    boxes = [declared(each) for each in (trio_raft.query, trio_raft.query(), trio_raft.query(quick=True))]
    assert len({box._raft_host().code_key for box in boxes}) == 1
    assert [box.get(1) for box in boxes] == [4, 4, 4]
    with pytest.raises(TypeError, match="quick must be True or False"):
        trio_raft.query(quick="yes")
