"""A call of the state machine does not return, on a real node for plain Python or asyncio."""

import asyncio
import inspect
import math
import threading
import time
from contextlib import contextmanager
from functools import update_wrapper, wraps
from itertools import product
from types import MethodType, new_class

import attrs
import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, on_asyncio
from tests.support.formats import held_at
from tests.sync.support import in_thread
from trio_raft import MachineResumed, MachineStalled, aio, sync
from trio_raft._runtime.loop_pinger import LoopPinger

pytestmark = pytest.mark.slow

TIMEOUTS = trio_raft.Timeouts(
    disk_stall_timeout=0.5, request_timeout=0.5, replication_stall_timeout=0.5, close_timeout=0.5
)

BEGUN = threading.Event()
RELEASED = threading.Event()


def hang():
    BEGUN.set()
    RELEASED.wait()


def line_of(function, text):
    lines, first = inspect.getsourcelines(function)
    return f"{__file__}:{first + next(number for number, line in enumerate(lines) if text in line)}"


class Graph(trio_raft.Replicated):
    count: int = 0

    @trio_raft.command
    def climb(self) -> None:
        hang()

    @trio_raft.command
    def add(self, seconds: float = 0.0) -> int:
        time.sleep(seconds)
        self.count += 1
        return self.count

    @trio_raft.query
    def search(self) -> None:
        hang()


class Folders(trio_raft.ReplicatedSQLite):
    migrations = ("create table folders (id)",)

    @trio_raft.command
    def climb(self) -> None:
        hang()

    @trio_raft.command
    def drop(self) -> None:
        self.db.execute("insert into folders values (1), (2)")
        unfinished = self.db.execute("select * from folders")
        hang()
        del unfinished
        self.db.execute("drop table folders")


class ByHand(trio_raft.StateMachine[str, None]):
    expires_at = None

    def apply(self, entry: trio_raft.Committed[str]) -> None:
        if entry.command == "climb":
            hang()
        self.expires_at = entry.time + 0.05

    def next_expiry(self):
        return self.expires_at

    def expire(self, time):
        hang()
        self.expires_at = None


class InThread(ByHand):
    runs_in_thread = True


@pytest.fixture
def config(tmp_path):
    """Afterwards, the hung call returns, and an abandoned node finishes its close."""
    BEGUN.clear()
    RELEASED.clear()
    before = set(threading.enumerate())
    yield trio_raft.Config(
        node_id="n1",
        cluster_id="c",
        members={"n1": "127.0.0.1:7101"},
        listen="127.0.0.1:0",
        data_directory=tmp_path / "n1",
        timeouts=TIMEOUTS,
    )
    RELEASED.set()
    for thread in set(threading.enumerate()) - before:
        if thread.name == "trio_raft":
            thread.join(PATIENCE)


@contextmanager
def serving(config, machine):
    with sync.open_node(config, machine) as node:
        node.wait_leader(timeout=PATIENCE)
        node.barrier(timeout=PATIENCE)
        yield node


def logged(caplog, kind=MachineStalled):
    """Waits for the first."""
    deadline = time.monotonic() + PATIENCE
    while True:
        events = [record.event for record in caplog.records if isinstance(getattr(record, "event", None), kind)]
        if events:
            return events
        assert time.monotonic() < deadline
        time.sleep(0.02)


def error_of(function, *arguments, **options):
    return in_thread(lambda: function(*arguments, **options)).exception(PATIENCE)


@pytest.mark.parametrize(
    ("make", "command", "method"),
    [
        (lambda _: Graph(), Graph.climb(), "Graph.climb"),
        (lambda directory: Folders(directory / "folders.db"), Folders.climb(), "Folders.climb"),
        (lambda _: ByHand(), "climb", "ByHand.apply"),
        (lambda _: InThread(), "climb", "ByHand.apply"),
    ],
)
def test_a_hung_command_is_named_and_the_close_gives_up(config, tmp_path, caplog, make, command, method):
    with held_at(6), serving(config, make(tmp_path)) as node:
        term = node.term
        ticket = node.submit(command)
        [stall] = logged(caplog)
        waiting = in_thread(ticket.wait)
        assert (stall.call, stall.method, stall.index, stall.term) == ("apply", method, ticket.index, term)
        assert stall.place.endswith(f"in hang at {line_of(hang, 'wait')}")
        assert stall.reject_command == f"trio-raft reject {config.data_directory} --index {ticket.index} --term {term}"
        assert str(stall) in (config.data_directory / "trio-raft.stalled").read_text()
    assert [(each.is_abandoned, each.method) for each in logged(caplog)] == [(False, method), (True, method)]
    assert isinstance(waiting.exception(PATIENCE), trio_raft.OutcomeUnknown)


def test_a_hung_command_that_is_not_logged_yet_is_named_without_an_entry(config, tmp_path, caplog):
    with serving(config, Folders(tmp_path / "folders.db")) as node:
        ticket = node.submit(Folders.climb())
        [stall] = logged(caplog)
        waiting = in_thread(ticket.wait)
        assert (stall.method, stall.index, stall.reject_command) == ("Folders.climb", None, "")
        [problem] = [each for each in node.status().problems if each.code == "machine_stalled"]
        assert "It is not logged yet" in problem.remedy
    assert isinstance(waiting.exception(PATIENCE), trio_raft.OutcomeUnknown)


def test_the_status_of_a_machine_in_a_thread_has_the_place_and_the_command(config, caplog):
    with serving(config, InThread()) as node:
        node.submit("climb")
        [stall] = logged(caplog)
        [problem] = [each for each in node.status().problems if each.code == "machine_stalled"]
        place = line_of(ByHand.apply, "hang()")
        assert f"at entry {stall.index} of term {stall.term}, in ByHand.apply at {place}," in problem.text
        assert problem.remedy.endswith(stall.reject_command)
        assert str(stall).endswith(problem.remedy)


@pytest.mark.soak
@pytest.mark.parametrize("is_in_script", [False, True])
@pytest.mark.parametrize(
    ("run", "text", "remedy"), [(1, "the leader's trial", "kill this member"), (2, "the real run", "cannot start")]
)
def test_the_status_tells_a_trial_from_the_real_migration(config, tmp_path, caplog, is_in_script, run, text, remedy):
    runs = []

    def pause(is_due):
        if is_due:
            runs.append(None)
            if len(runs) == run:
                hang()

    class Old(trio_raft.ReplicatedSQLite):
        migrations = ["create table t (n); insert into t values (1)"]

        @trio_raft.command
        def nothing(self) -> None:
            pass

    class New(Old):
        migrations = [*Old.migrations, "select pause() from t"]

        def connection_opened(self, db):
            db.create_function("pause", 0, lambda: pause(is_in_script))

        def switch_version(self, entry):
            if self.state_version < entry.version:
                pause(not is_in_script)

    with serving(config, Old(tmp_path / "n1.db")):
        pass
    with sync.open_node(config, New(tmp_path / "n1.db")) as node:
        logged(caplog)
        [problem] = [each for each in node.status().problems if each.code == "machine_stalled"]
        RELEASED.set()
    assert problem.text.startswith(text)
    assert remedy in problem.remedy


@pytest.mark.parametrize("machine", [ByHand, InThread])
def test_a_hung_expiry_is_named_with_its_entry_but_cannot_be_rejected(config, caplog, machine):
    with serving(config, machine()) as node:
        node.propose("lease")
        [stall] = logged(caplog)
        assert (stall.call, stall.method, stall.reject_command) == ("expire", "ByHand.expire", "")
        assert (stall.index, stall.term) == (node.last_applied + 1, node.term)
        RELEASED.set()


def test_a_hung_switch_is_named_with_its_entry_but_cannot_be_rejected(config, caplog):
    class Migrating(Graph):
        state_version = 2

        def switch_version(self, entry):
            if self is machine:  # Not in the leader's trial on a copy.
                hang()

    machine = Migrating()
    with sync.open_node(config, machine) as node:
        [stall] = logged(caplog)
        assert (stall.call, stall.index, stall.reject_command) == ("switch_version", node.last_applied + 1, "")
        assert stall.method.endswith("Migrating.switch_version")
        RELEASED.set()


async def test_a_loop_that_the_program_itself_holds_is_not_blamed_on_the_machine(config, caplog):
    RELEASED.set()
    async with trio_raft.open_node(config, InThread()) as node:
        await node.wait_leader()
        await node.barrier()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.read, lambda _: (BEGUN.set(), time.sleep(0.1)))
            while not BEGUN.is_set():
                await trio.lowlevel.checkpoint()
            time.sleep(1.2)  # noqa: ASYNC251
    assert "has not returned" not in caplog.text


async def test_a_hung_snapshot_is_not_blamed_on_another_node_of_the_process(config, tmp_path):
    class Saving(ByHand):
        def snapshot(self):
            time.sleep(1.2)
            return []

        def restore(self, state):
            pass

    other_config = attrs.evolve(config, data_directory=tmp_path / "other")
    async with trio_raft.open_node(config, Saving()) as node, trio_raft.open_node(other_config, ByHand()) as other:
        await node.wait_leader()
        await node.barrier()
        await node.snapshot()
        with trio.fail_after(PATIENCE):
            while not any(isinstance(event, MachineResumed) for _, event in node.recent_events()):  # noqa: ASYNC110
                await trio.sleep(0.02)
        assert not any(isinstance(event, MachineStalled) for _, event in other.recent_events())


def test_a_hung_query_is_named_and_its_end_is_reported(config, caplog):
    caplog.set_level("INFO")
    with serving(config, Graph()) as node:
        assert isinstance(error_of(node.query, Graph.search(), timeout=0.2), trio_raft.NoLeader)
        [stall] = logged(caplog)
        assert (stall.call, stall.method, stall.index) == ("a query or a read function", "Graph.search", None)
        RELEASED.set()
        logged(caplog, MachineResumed)
        seen = [type(event) for _, event in node.recent_events() if isinstance(event, MachineStalled | MachineResumed)]
        assert seen == [MachineStalled, MachineResumed]
        assert logged(caplog) == [stall]
        assert not (config.data_directory / "trio-raft.stalled").exists()


def test_looking_at_a_slow_command_keeps_none_of_its_cursors_open(config, tmp_path, caplog):
    with serving(config, Folders(tmp_path / "folders.db")) as node:
        ticket = node.submit(Folders.drop())
        logged(caplog)
        RELEASED.set()
        assert ticket.wait(timeout=PATIENCE) is None


def offers(name, ends):
    try:
        yield
    finally:
        ends.append((name, threading.get_ident()))


def with_generators(ends):
    """A method or a read function that drops one generator after it has hung, and ends another by its return."""

    def method(self, command=None) -> None:
        dropped = offers("dropped", ends)
        kept = offers("kept", ends)
        next(dropped)
        next(kept)
        hang()
        del dropped
        ends.append(("returns", threading.get_ident()))

    return method


@pytest.mark.parametrize(
    ("call", "is_in_thread"),
    [*product(["apply", "query", "read", "expire"], [False, True]), ("check", False), ("command", False)],
)
def test_looking_at_a_slow_call_delays_none_of_its_generators(config, caplog, call, is_in_thread):
    ends = []
    method = with_generators(ends)
    body = {"runs_in_thread": is_in_thread, "apply": lambda self, entry: None}
    if call == "expire":
        body["next_expiry"] = lambda self: None if ends else 1.0
    if call == "command":
        machine = type("Seats", (trio_raft.Replicated,), {"method": trio_raft.command(method)})()
    else:
        machine = new_class(
            "Seats", (trio_raft.StateMachine[str, None],), {}, lambda it: it.update(body, **{call: method})
        )()
    with sync.open_node(config, machine) as node:
        make_call = {
            "query": lambda: node.query("seats"),
            "read": lambda: node.read(method),
            "command": lambda: node.propose(type(machine).method()),
        }.get(call, lambda: node.propose("take"))
        made = in_thread(make_call)
        assert logged(caplog)[0].place
        RELEASED.set()
        made.result(PATIENCE)
        node.read(lambda _: None, timeout=PATIENCE)
        thread = ends[0][1]
        assert ends == [("dropped", thread), ("returns", thread), ("kept", thread)]


def test_looking_at_a_slow_read_keeps_no_frame_of_its_caller(config, caplog):
    """A stale read runs in the caller's thread."""
    ends = []

    def handler():
        kept = offers("kept", ends)
        next(kept)
        node.query(Graph.search(), consistency="stale")

    with serving(config, Graph()) as node:
        made = in_thread(lambda: (handler(), threading.get_ident(), [*ends]))
        logged(caplog)
        RELEASED.set()
        _, thread, ended = made.result(PATIENCE)
    assert ended == [("kept", thread)]


class Counted:
    """A decorator that is a class."""

    def __init__(self, function):
        self.function = function
        update_wrapper(self, function)

    def __get__(self, instance, owner=None):
        return self if instance is None else MethodType(self, instance)

    def __call__(self, *arguments):
        return self.function(*arguments)


def counted(function):
    @wraps(function)
    def wrapper(self, *arguments):
        return function(self, *arguments)

    return wrapper


@pytest.mark.parametrize("decorator", [counted, Counted])
def test_a_hung_hook_is_named_behind_its_decorator(config, caplog, decorator):
    class Checking(ByHand):
        @decorator
        def check(self, command: str) -> None:
            hang()

    with serving(config, Checking()) as node:
        made = in_thread(lambda: node.submit("add"))
        assert logged(caplog)[0].call == "check"
        RELEASED.set()
        made.result(PATIENCE)


def test_many_slow_commands_are_no_hang(config):
    with serving(config, Graph()) as node:
        tickets = [node.submit(Graph.add(0.02)) for _ in range(50)]
        assert tickets[-1].wait(timeout=PATIENCE) == 50
        assert not any(isinstance(event, MachineStalled) for _, event in node.recent_events())


def test_every_call_with_a_timeout_ends_while_the_loop_is_held_and_says_what_it_has_written(config):
    with serving(config, Graph()) as node:
        with node.session() as session, node.events(timeout=0.1) as events:
            changes = node.changes(timeout=0.1)
            sent = in_thread(lambda: node.propose(Graph.climb(), timeout=1))
            assert BEGUN.wait(PATIENCE)
            unsent = [
                in_thread(lambda: node.propose(Graph.add(), timeout=0.1)),
                in_thread(lambda: node.submit(Graph.add(), timeout=0.1)),
                in_thread(lambda: session.propose(Graph.add(), timeout=0.1)),
                in_thread(lambda: node.read(len, timeout=0.1)),
            ]
            waits = [
                in_thread(lambda: node.status(timeout=0.1)),
                in_thread(lambda: node.leadership(timeout=0.1).__enter__()),
                in_thread(list, events),
                in_thread(next, changes),
            ]
            for call in unsent:
                assert isinstance(call.exception(PATIENCE), TimeoutError)
                assert isinstance(call.exception(), trio_raft.NoLeader)
            assert [type(call.exception(PATIENCE)) for call in [sent, *waits]] == [TimeoutError] * 5
            assert "may still be applied" in str(sent.exception())
        RELEASED.set()
        assert node.propose(Graph.add(), timeout=PATIENCE) == 1


def test_calls_without_a_timeout_wait_for_a_long_method(config):
    with serving(config, Graph()) as node, node.leadership() as leadership:
        node.submit(Graph.climb())
        assert BEGUN.wait(PATIENCE)
        functions = [node.statistics, node.session, leadership.check, lambda: node.submit_nowait(Graph.add()).wait()]
        calls = [in_thread(function) for function in functions]
        time.sleep(3 * TIMEOUTS.replication_stall_timeout)
        assert not any(call.done() for call in calls)
        RELEASED.set()
        assert [call.exception(PATIENCE) for call in calls] == [None] * 4
        assert calls[-1].result() == 1


def test_calls_without_a_timeout_end_when_the_close_gives_up(config):
    with serving(config, Graph()) as node:
        node.submit(Graph.climb())
        assert BEGUN.wait(PATIENCE)
        calls = [in_thread(each) for each in (node.statistics, node.session, lambda: node.submit_nowait(Graph.add()))]
    assert [type(call.exception(PATIENCE)) for call in calls] == [trio.ClosedResourceError] * 3


def test_waiting_threads_sleep_until_the_close_gives_up(config, monkeypatch):
    """Each look at the event loop takes the GIL from it, so a crowd of threads that kept looking would starve it."""
    lookers = set()
    is_held_for = LoopPinger.is_held_for

    def look(pinger, seconds):
        lookers.add(threading.current_thread())
        return is_held_for(pinger, seconds)

    with serving(config, Graph()) as node:
        node.submit(Graph.climb())
        assert BEGUN.wait(PATIENCE)
        monkeypatch.setattr(LoopPinger, "is_held_for", look)
        calls = [in_thread(lambda each=each: node.barrier(timeout=each)) for each in (None, 3600, 1e300, math.inf)]
    assert [type(call.exception(PATIENCE)) for call in calls] == [trio.ClosedResourceError] * 4
    assert lookers == {threading.current_thread()}


@on_asyncio
async def test_the_end_of_a_block_waits_for_a_long_method_under_asyncio(config):
    async with aio.open_store(config, machine=Graph()) as store:
        async with store.lock("lock"):
            climbing = asyncio.create_task(store.propose(Graph.climb()))
            assert await asyncio.to_thread(BEGUN.wait, PATIENCE)
            asyncio.get_running_loop().call_later(3 * TIMEOUTS.replication_stall_timeout, RELEASED.set)
        assert await store.holders("lock") == ()
        await climbing


def test_a_ticket_of_a_held_node_stays_in_doubt_and_the_directory_locked(config):
    with serving(config, Graph()) as node:
        ticket = node.submit(Graph.climb())
        assert BEGUN.wait(PATIENCE)
        assert type(error_of(ticket.wait, timeout=0.1)) is TimeoutError
    assert isinstance(error_of(node.barrier), trio.ClosedResourceError)
    with pytest.raises(trio_raft.DirectoryInUse):
        sync.open_node(config, Graph())


def test_the_calls_and_blocks_of_a_store_end_while_its_own_machine_hangs(config, caplog):
    with sync.open_store(config, machine=Graph()) as store:
        with pytest.raises(TimeoutError, match="may still be applied"), store.lock("lock"):
            store.propose(Graph.climb(), timeout=1)
        assert isinstance(error_of(store.get, "key", timeout=0.1), trio_raft.NoLeader)
        assert isinstance(error_of(store.put, "key", 1, timeout=0.1), trio_raft.NoLeader)
        assert isinstance(error_of(store.lock("other", timeout=0.1).__enter__), TimeoutError)
        [stall] = logged(caplog)
        assert (stall.call, stall.method) == ("apply", "Graph.climb")
        assert stall.reject_command


@on_asyncio
async def test_cancels_and_the_close_end_under_asyncio(config, caplog):
    async def climb():
        async with node.session() as session, asyncio.timeout(None) as limit:
            proposing = asyncio.create_task(session.propose(Graph.climb()))
            await asyncio.to_thread(BEGUN.wait, PATIENCE)
            limit.reschedule(0)
            await proposing

    async with aio.open_node(config, Graph()) as node:
        await node.wait_leader()
        waiting = asyncio.create_task(node.wait_applied(99))
        with node.events():
            with pytest.raises(TimeoutError):
                await climb()
        for call in node.status, node.barrier, node.leadership().__aenter__:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call(), 0.05)
    with pytest.raises(trio.ClosedResourceError):
        await waiting
    with pytest.raises(trio.ClosedResourceError):
        await node.barrier()
    assert [each.method for each in logged(caplog) if each.is_abandoned] == ["Graph.climb"]
