"""Lease and stale reads that a plain thread makes itself."""

import decimal
import gc
import itertools
import os
import signal
import sqlite3
import sys
import threading
import time
import warnings
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial, wraps

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, Board, config_of
from tests.processes.programs import STEADY_SECONDS
from tests.sqlite.test_queries import has_settled
from tests.support.formats import held_at
from tests.support.ports import held_ports
from tests.sync.support import in_thread, plain_node
from trio_raft import sync
from trio_raft._rules.trust import Finding
from trio_raft._runtime.environment import QUERIES_AT_ONCE, Worker, no_work
from trio_raft._server.raft.reads import lease
from trio_raft._sqlite.queries import kept_transaction

STEADY = trio_raft.Timeouts(heartbeat_timeout=STEADY_SECONDS, election_timeout=STEADY_SECONDS)

ENDLESS = "with recursive counted(n) as (select 1 union all select n + 1 from counted) select count(*) from counted"


class Pair(trio_raft.Replicated):
    """Both numbers are equal, except during a command."""

    left: int = 0
    right: int = 0
    tags: defaultdict[str, int] = defaultdict(int)

    @trio_raft.command
    def add(self, fails: bool = False) -> int:
        self.left += 1
        time.sleep(0.001)
        if fails:
            raise MemoryError
        self.right += 1
        self.tags[str(self.right)] = 1
        self.notify("added")
        return self.right

    @trio_raft.query
    def both(self, least: int = 0) -> tuple[int, int]:
        if self.left < least:
            raise trio_raft.NotYet("added")
        return self.left + self.tags["missing"], self.right


class PairInSQL(trio_raft.ReplicatedSQLite):
    migrations = ("create table pair (one, other); insert into pair values (0, 0)",)

    @trio_raft.command
    def add(self, fails: bool = False) -> int:
        self.db.execute("update pair set one = one + 1")
        time.sleep(0.001)
        if fails:
            raise MemoryError
        self.db.execute("update pair set other = other + 1")
        self.notify("added")
        return self.both()[1]

    @trio_raft.query
    def both(self, least: int = 0) -> tuple[int, int]:
        [one] = self.db.execute("select one from pair").fetchone()
        if one < least:
            raise trio_raft.NotYet("added")
        return one, self.db.execute("select other from pair").fetchone()[0]


def new(kind, directory, name="n1"):
    return kind(directory / f"{name}.db") if kind is PairInSQL else kind()


@pytest.fixture(params=[Pair, PairInSQL])
def kind(request):
    return request.param


@pytest.fixture
def node(tmp_path, kind):
    with plain_node(tmp_path, new(kind, tmp_path)) as node:
        if kind is PairInSQL:  # Afterwards only the test writes to the file.
            node.wait_for(lambda _: has_settled(node._inner), timeout=PATIENCE)
        node.propose(kind.add())
        node.barrier()
        yield node


only_database = pytest.mark.parametrize("kind", [PairInSQL])
only_class = pytest.mark.parametrize("kind", [Pair])


@pytest.fixture(autouse=True)
def without_signal_handlers():
    """Whatever runs the tests may have some."""
    with ExitStack() as stack:
        for number in signal.valid_signals() - {signal.SIGINT}:
            if callable(signal.getsignal(number)):
                stack.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))
        yield


@contextmanager
def two_nodes(directory, kind, before_join=lambda leader, follower: None, **settings):
    """A leader, and a voter that has joined it."""
    with held_ports(2) as ports, ExitStack() as stack:
        first, second = (f"127.0.0.1:{port}" for port in ports)
        stack.enter_context(suppress(trio_raft.Removed))

        def start(name, **place):
            config = config_of(directory, None, name, timeouts=STEADY, **place, **settings)
            return stack.enter_context(sync.open_node(config, new(kind, directory, name)))

        leader = start("n1", members={"n1": first})
        leader.propose(kind.add(), timeout=PATIENCE)
        follower = start("n2", address=second, join=[first])
        before_join(leader, follower)
        leader.add_member("n2", second, timeout=PATIENCE)
        follower.barrier(timeout=PATIENCE)
        yield leader, follower


def here(node, function=lambda machine: None, consistency="stale"):
    """Read until this thread calls the function.  The node makes a read whenever it is busy."""
    thread = threading.get_ident()
    deadline = time.monotonic() + PATIENCE
    while True:
        assert time.monotonic() < deadline
        found = node.read(
            lambda machine: threading.get_ident() == thread and [function(machine)], consistency=consistency
        )
        if found:
            return found[0]
        time.sleep(0.001)


def outside_main_thread(test):
    """The main thread leaves the reads of a database to the node."""

    @wraps(test)
    def run(**arguments):
        in_thread(partial(test, **arguments)).result(10 * PATIENCE)

    return run


def threads_of_reads(node, **options):
    return {node.read(lambda _: threading.get_ident(), **{"consistency": "stale"} | options) for _ in range(20)}


@contextmanager
def reading(read, threads=3):
    """The block runs beside threads that read again and again.  Yields what they have got."""
    seen = set()
    is_over = threading.Event()

    def repeat():
        with suppress(trio.ClosedResourceError):
            while not is_over.is_set():
                seen.add(read())

    readers = [in_thread(repeat) for _ in range(threads)]
    try:
        yield seen
    finally:
        is_over.set()
        for reader in readers:
            reader.result(PATIENCE)


# ---------------------------------------------------------------------------------------------------- who reads


@pytest.mark.parametrize("consistency", ["lease", "stale"])
@outside_main_thread
def test_caller_gets_the_value_or_the_error(node, kind, consistency):
    assert here(node, lambda pair: pair.both(), consistency) == (1, 1)
    assert node.query(kind.both(), consistency=consistency) == (1, 1)
    with pytest.raises(ZeroDivisionError):
        here(node, lambda _: 1 / 0, consistency)
    with pytest.raises(TypeError):
        node.query(kind.both("wrong"), consistency=consistency)
    with pytest.raises(TypeError, match="async"):
        node.read(trio.sleep, consistency=consistency)


class InThread(Pair):
    runs_in_thread = True


@pytest.mark.parametrize("machine", [Board, InThread])
def test_other_machines_keep_their_thread(tmp_path, machine):
    with plain_node(tmp_path, machine()) as node:
        assert threads_of_reads(node) == threads_of_reads(node, consistency="linearizable") != {threading.get_ident()}


@outside_main_thread
def test_node_makes_the_reads_that_it_may_have_to_end(node):
    here(node)
    assert threading.get_ident() not in threads_of_reads(node, timeout=PATIENCE)
    with node.leadership(timeout=PATIENCE):
        assert threading.get_ident() not in threads_of_reads(node)
        in_thread(here, node).result(PATIENCE)


@only_class
def test_main_thread_leaves_reads_to_the_node_while_a_signal_handler_may_call_that(node):
    here(node)
    before = signal.signal(signal.SIGTERM, lambda *_: node.close())
    try:
        assert threading.get_ident() not in threads_of_reads(node)
        in_thread(here, node).result(PATIENCE)
    finally:
        signal.signal(signal.SIGTERM, before)


@only_class
def test_function_still_gets_the_nodes_thread_if_it_needs_that(node):
    db = node.read(lambda _: sqlite3.connect(":memory:"))
    here(node)
    for _ in range(5):
        assert node.read(lambda _: trio.current_time(), consistency="stale") > 0
        assert node.read(lambda _: db.execute("select 1").fetchone(), consistency="stale") == (1,)
        assert node.read(lambda _: list(node.members), consistency="stale") == ["n1"]
    node.read(lambda _: db.close())


@outside_main_thread
def test_query_still_gets_a_thread_of_the_node_if_it_needs_that(tmp_path, kind):
    class WithTrio(kind):
        @trio_raft.query
        def call_trio(self) -> None:
            trio.current_time() if kind is Pair else trio.from_thread.check_cancelled()

    with plain_node(tmp_path, WithTrio() if kind is Pair else WithTrio(tmp_path / "n1.db")) as node:
        node.propose(kind.add())
        for _ in range(5):
            here(node)
            assert node.query(WithTrio.call_trio(), consistency="stale") is None


@outside_main_thread
def test_function_neither_sees_nor_changes_its_callers_context(node):
    def divide(_):
        third = decimal.Decimal(1) / 3
        decimal.getcontext().prec = 5
        return third

    with decimal.localcontext(prec=2):
        assert here(node, divide) == here(node, divide) == node.read(divide)
        assert decimal.getcontext().prec == 2


@outside_main_thread
def test_function_must_not_wait_for_the_node(node, kind):
    for call in node.close, node.barrier, lambda: node.read(id, consistency="stale"):
        with pytest.raises(RuntimeError, match="would wait for the node"):
            here(node, lambda _, call=call: call())
    with pytest.raises(RuntimeError, match="would wait for the node"):
        node.read(lambda _: node.read(id, consistency="stale"))
    assert node.propose(kind.add()) == 2


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_child_is_refused(node):
    in_thread(here, node).result(PATIENCE)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if not child:
        try:
            node.read(id, consistency="stale")
        except RuntimeError as error:
            os._exit(0 if "before a fork" in str(error) else 1)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0


@outside_main_thread
def test_read_waits_after_not_yet(node, kind):
    here(node)
    answer = in_thread(lambda: node.query(kind.both(3), consistency="stale"))
    node.propose(kind.add())
    node.propose(kind.add())
    assert answer.result(PATIENCE) == (3, 3)


# ---------------------------------------------------------------------------------------------------- what it sees


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@outside_main_thread
@held_at(6)  # From format 7 on, a MemoryError fails only a database's command, and stops no node.
def test_no_read_sees_half_a_command_even_if_that_stops_the_node(tmp_path, kind):
    """And readers without a pause let commands and snapshots pass (Q8)."""
    with pytest.raises(trio_raft.StateMachineError), plain_node(tmp_path, new(kind, tmp_path)) as node:
        with reading(lambda: node.query(kind.both(), consistency="stale")) as seen:
            for count in range(1, 21):
                assert node.propose(kind.add(), timeout=PATIENCE) == count
                assert node.query(kind.both(), consistency="lease") == (count, count)
            node.snapshot(timeout=PATIENCE)
            with suppress(trio_raft.RaftError):
                node.propose(kind.add(fails=True))
            node.wait_closed(timeout=PATIENCE)
        with pytest.raises(trio.ClosedResourceError, match="the node has failed"):
            node.read(id, consistency="stale")
    assert seen
    assert seen <= {(count, count) for count in range(21)}


@pytest.mark.slow
def test_no_read_sees_half_a_restore(tmp_path, monkeypatch):
    """``restore`` begins with the defaults (Q8)."""
    reads = []
    followers = []
    question = Pair.both()

    def restore_slowly(self, state):
        vars(self)["left"] = 99
        for _ in range(5):  # One that finds the loop awake waits in the node.
            reads.append(in_thread(partial(followers[0].query, question, consistency="stale")))
            time.sleep(0.01)
        trio_raft.Replicated.restore(self, state)

    def before_join(leader, follower):
        leader.snapshot(timeout=PATIENCE)
        here(follower)
        followers.append(follower)

    monkeypatch.setattr(Pair, "restore", restore_slowly, raising=False)
    with two_nodes(tmp_path, Pair, before_join, snapshots=trio_raft.Snapshots(trailing_entries=0)):
        assert {read.result(PATIENCE) for read in reads} == {(1, 1)}


@pytest.mark.soak
@pytest.mark.slow
@outside_main_thread
def test_no_read_sees_a_database_that_is_still_being_rebuilt(tmp_path, monkeypatch):
    """After a start, the state is never older than before (Q8)."""
    monkeypatch.setattr(PairInSQL, "guards_state", False)  # Or ``open_node`` would wait for the replay.
    with held_ports(1) as [port]:
        config = config_of(tmp_path, port)
        with sync.open_node(config, new(PairInSQL, tmp_path)) as node:
            for ticket in [node.submit(PairInSQL.add()) for _ in range(100)]:
                ticket.wait()
        (tmp_path / "n1.db").unlink()
        with sync.open_node(config, new(PairInSQL, tmp_path)) as node:
            node.wait_applied(10, timeout=PATIENCE)
            assert node.query(PairInSQL.both(), consistency="stale") == (100, 100)


@outside_main_thread
def test_fenced_member_serves_no_read(node):
    here(node, consistency="lease")
    server = node._inner._server
    node._caller.wait(PATIENCE, lambda: server.trust.conclude(Finding.MINORITY, node.last_applied))
    for _ in range(5):
        with pytest.raises(trio_raft.NoLeader):
            node.read(id, consistency="stale")


@pytest.mark.soak
@pytest.mark.slow
@outside_main_thread
def test_lease_read_stays_current_through_transfers_and_a_removal(tmp_path, kind):
    """The first one makes the heartbeats ask for promises, or ``here`` would never end (Q5, Q8)."""
    with two_nodes(tmp_path, kind) as nodes:
        count = 1
        for old, successor in nodes, nodes[::-1]:
            assert here(old, lambda pair: pair.both(), "lease") == (count, count)
            old.transfer_leadership(successor.node_id, timeout=PATIENCE)
            count = successor.propose(kind.add(), timeout=PATIENCE)
            assert old.query(kind.both(), consistency="lease") == (count, count)
            assert threading.get_ident() not in threads_of_reads(old, consistency="lease")
        leader, follower = nodes
        here(leader, consistency="lease")
        with suppress(trio.ClosedResourceError, trio_raft.OutcomeUnknown):
            leader.remove_member("n1", timeout=PATIENCE)
        follower.wait_for(lambda node: node.role == "leader", timeout=PATIENCE)
        follower.propose(kind.add(), timeout=PATIENCE)
        with pytest.raises((trio.ClosedResourceError, trio_raft.NoLeader)):
            leader.query(kind.both(), consistency="lease")


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@outside_main_thread
def test_caller_looks_at_the_clock_of_the_lease_itself(tmp_path, kind, monkeypatch):
    """As after a pause, when the node's thread has not run yet (Q2, Q8)."""
    with two_nodes(tmp_path, kind) as (leader, _):
        here(leader, consistency="lease")
        clock = leader._inner._server.environment.clock
        now = clock.now_for_leases
        caller = threading.get_ident()
        monkeypatch.setattr(
            clock, "now_for_leases", lambda: now() + 2 * STEADY_SECONDS * (threading.get_ident() == caller)
        )
        assert caller not in threads_of_reads(leader, consistency="lease")
        here(leader, consistency="stale")


@only_class
def test_commit_index_that_rises_during_the_check_does_not_count(node):
    """A new leader's no-op may commit between two steps of the caller, with entries that are not applied (Q3, Q8)."""

    class State:
        last_applied = 1
        commits = itertools.chain([1], itertools.repeat(99))
        commit_index = property(lambda self: next(self.commits))

    here(node, consistency="lease")
    real = node._inner._server
    server = type("Server", (), {"state": State(), "environment": real.environment})
    leadership = type(real.leadership).__new__(type(real.leadership))
    leadership.no_op_index = 2
    leadership.gate = real.leadership.gate
    assert not lease.covers_read(server, leadership)


@outside_main_thread
def test_series_of_reads_sees_each_write(node, kind, kept_for_ever):
    """On a database they share a read transaction (Q8)."""
    for count in range(2, 8):
        for _ in range(3):
            node.query(kind.both(), consistency="stale")
        node.propose(kind.add())
        assert node.query(kind.both(), consistency="stale") == (count, count)


# ---------------------------------------------------------------------------------------------------- bounds and ends


@pytest.fixture
def kept_for_ever(monkeypatch):
    monkeypatch.setattr(kept_transaction, "KEEP_SECONDS", PATIENCE)
    monkeypatch.setattr(kept_transaction, "POLL_SECONDS", PATIENCE)


def has_read_transaction(path, seconds):
    with closing(sqlite3.connect(path, timeout=seconds)) as db:
        return bool(db.execute("pragma wal_checkpoint(restart)").fetchone()[0])


@only_database
@outside_main_thread
def test_kept_transaction_is_released_when_the_reads_end(node, tmp_path, monkeypatch):
    monkeypatch.setattr(kept_transaction, "KEEP_SECONDS", PATIENCE)
    for _ in range(2):
        here(node)
        here(node)
        assert not has_read_transaction(tmp_path / "n1.db", PATIENCE)
        node.propose(PairInSQL.add())


@only_database
@outside_main_thread
def test_kept_transaction_ends_with_a_write_and_with_the_node(node, tmp_path, kept_for_ever):
    """The file cannot tell: soon after the start, the node appends a mark, and holds the state for a digest."""
    kept = node._caller._reads.kept
    here(node)
    assert any(here(node) or kept._transaction for _ in range(1000))
    node.propose(PairInSQL.add())
    assert kept._transaction is None
    assert here(node, lambda pair: pair.both()) == (2, 2)
    here(node, lambda _: in_thread(node.propose, PairInSQL.add()).result(PATIENCE))
    assert here(node, lambda pair: pair.both()) == (3, 3)
    node.close()
    assert [each.name for each in tmp_path.glob("n1.db*")] == ["n1.db"]


@only_database
@outside_main_thread
def test_kept_transaction_hides_no_removed_file_and_serves_no_late_statement(node, tmp_path, kept_for_ever):
    here(node)
    with pytest.raises(RuntimeError, match="the query has ended"):
        here(node, lambda pair: pair).both()
    os.rename(tmp_path / "n1.db", tmp_path / "moved")
    with pytest.raises(OSError, match=r"n1\.db"):
        here(node)


@only_database
@outside_main_thread
def test_reads_that_share_a_transaction_share_no_attribute(node, kept_for_ever):
    """Such as the cache of a descriptor."""
    for number in range(3):
        assert here(node, lambda pair, number=number: vars(pair).setdefault("cached", number)) == number


@only_database
def test_callers_and_workers_share_the_places(node):
    arrived = threading.Semaphore(0)
    permits = threading.Semaphore(0)

    def hold(_):
        arrived.release()
        assert permits.acquire(timeout=PATIENCE)

    reads = [in_thread(here, node, hold) for _ in range(QUERIES_AT_ONCE - 2)]
    for _ in reads:
        assert arrived.acquire(timeout=PATIENCE)
    reads += [in_thread(partial(node.read, hold, consistency=each)) for each in ["linearizable", "stale"] * 3]
    for _ in range(2):
        assert arrived.acquire(timeout=PATIENCE)
    for _ in range(4):
        assert not arrived.acquire(timeout=0.03)
        permits.release()
        assert arrived.acquire(timeout=PATIENCE)
    permits.release(QUERIES_AT_ONCE)
    for read in reads:
        read.result(PATIENCE)


@only_database
def test_close_interrupts_the_sql_and_leaves_a_whole_file(node, tmp_path):
    has_begun = threading.Event()
    read = in_thread(here, node, lambda pair: (has_begun.set(), pair.db.execute(ENDLESS)))
    assert has_begun.wait(PATIENCE)
    node.propose(PairInSQL.add(), timeout=PATIENCE)
    node.close()
    with pytest.raises(trio.ClosedResourceError):
        read.result(PATIENCE)
    with pytest.raises(trio.ClosedResourceError):
        node.read(id, consistency="stale")
    assert [path.name for path in tmp_path.glob("n1.db*")] == ["n1.db"]
    with closing(sqlite3.connect(tmp_path / "n1.db")) as db:
        assert db.execute("select * from pair").fetchall() == [(2, 2)]


@pytest.mark.slow
def test_hung_function_of_a_class_is_named_and_ends_no_other_wait_later(tmp_path):
    def hang(_):
        has_begun.set()
        released.wait(PATIENCE)

    has_begun = threading.Event()
    released = threading.Event()
    timeouts = trio_raft.Timeouts(
        disk_stall_timeout=0.5, request_timeout=0.5, replication_stall_timeout=0.5, close_timeout=0.5
    )
    with held_ports(1) as [port]:
        config = config_of(tmp_path, None, members={"n1": f"127.0.0.1:{port}"}, timeouts=timeouts)
        with sync.open_node(config, Pair()) as node:
            node.wait_leader(timeout=PATIENCE)
            read = in_thread(here, node, hang)
            assert has_begun.wait(PATIENCE)
            with pytest.raises(TimeoutError, match=r"here.*hang"):
                node.propose(Pair.add(), timeout=1)
        assert not read.done()
        released.set()
        read.result(PATIENCE)
        node._opened.bridge.join(PATIENCE)


@only_class
def test_slow_function_of_a_class_is_reported(node):
    with node.events(timeout=PATIENCE) as events:
        here(node, lambda _: time.sleep(trio_raft.Timeouts().loop_blocked_threshold * 1.1))
        assert any(isinstance(event, trio_raft.LoopBlocked) and "read function here" in str(event) for event in events)


@only_database
def test_ctrl_c_ends_long_sql(node):
    def count(pair):
        timer.start()
        pair.db.execute(ENDLESS)

    timer = threading.Timer(0.05, os.kill, [os.getpid(), signal.SIGINT])
    with pytest.raises(KeyboardInterrupt):
        node.read(count, consistency="stale")
    assert node.query(PairInSQL.both(), consistency="stale") == (1, 1)
    workers = node._inner._server.environment.run_blocking
    node._caller.wait(PATIENCE, partial(workers, Worker.QUERY, no_work))


@only_database
def test_main_thread_leaves_a_database_to_the_node(node):
    """``sqlite3`` drops a KeyboardInterrupt that is raised in one of its callbacks (Q8)."""
    in_thread(here, node).result(PATIENCE)
    assert threading.get_ident() not in threads_of_reads(node)


@pytest.mark.soak
@pytest.mark.slow
@only_class
def test_ctrl_c_at_any_step_is_raised_and_leaves_nothing_behind(node, kind):
    """The errors are kept, as a notebook keeps its last one, and are dropped after further commands (Q8)."""

    def press(frame, event, argument):
        """Python looks for signals when a function begins, and when one in C has returned."""
        nonlocal left
        if frame.f_code.co_name == "ask":
            sys.setprofile(None)  # The node is busy, and the usual way has its own test.
        left -= event in ("call", "c_return")
        if left == 0:
            raise KeyboardInterrupt

    count = 1
    errors = []
    before = sys.getprofile()
    for step in itertools.count(1):
        here(node)
        left = step
        try:
            sys.setprofile(press)
            node.query(kind.both(), consistency="stale")
            sys.setprofile(before)
        except KeyboardInterrupt as error:
            errors.append(error)
        else:
            assert left > 0
            if step - left > 40:
                break
        finally:
            sys.setprofile(before)
        assert node.read(lambda pair: len(pair.tags), timeout=PATIENCE) == count
        if step % 10 == 0:
            count = node.propose(kind.add(), timeout=PATIENCE)
            errors.clear()
            gc.collect(1)
        assert here(node, lambda pair: pair.both()) == (count, count)
    assert node.query(kind.both(), timeout=PATIENCE) == (count, count)
