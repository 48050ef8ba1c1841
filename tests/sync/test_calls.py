"""The calls of a node in plain Python: their results, their timeouts, and many threads."""

import gc
import inspect
import threading
from datetime import timedelta

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, Board, config_of
from tests.support.ports import held_ports
from tests.sync.support import commands_of, in_thread, plain_node
from trio_raft import aio, sync
from trio_raft.events import SnapshotTaken


@pytest.fixture
def node(tmp_path):
    with plain_node(tmp_path) as node:
        yield node


@pytest.mark.parametrize("name", ["Node", "Session", "Ticket", "LeadershipScope", "EventReceiver"])
def test_has_the_calls_of_asyncio(name):
    """They have the same parameters, and a timeout if they wait."""
    for member, model in inspect.getmembers(getattr(aio, name)):
        if member.startswith("_") or member == "aclose":
            continue
        own = getattr(getattr(sync, name), member)
        if callable(model):
            parameters = list(inspect.signature(own).parameters)
            assert [each for each in parameters if each != "timeout"] == list(inspect.signature(model).parameters)
            assert "timeout" in parameters or not inspect.iscoroutinefunction(model) or member == "run_while_leading"


def test_writes_and_reads(node):
    assert node.propose("a", timeout="30s") == 1
    assert node.submit("b").wait(timeout=timedelta(seconds=30)) == 2
    ticket = node.submit_nowait("c")
    assert (ticket.wait(), ticket.wait(timeout=0), ticket.settled) == (3, 3, True)
    with pytest.raises(trio_raft.Rejected):
        node.propose("refused")
    assert node.query("b") == 2
    for consistency in "linearizable", "lease", "stale":
        assert node.read(lambda board: len(board.commands), consistency=consistency) == 3
    assert node.snapshot().position.index == node.read_index() == node.last_applied == node.commit_index
    assert node.verify_leader() == node.leader == node.node_id == node.statistics().node_id == "n1"
    assert list(node.members) == ["n1"]
    assert len(node.status().members) == 1
    assert repr(node) == f"<trio_raft.sync.Node n1: leader in term {node.term}>"


def test_bad_input_leaves_the_node_running(node):
    with pytest.raises(TypeError):
        node.propose(1)
    with pytest.raises(ValueError, match="timeout"):
        node.propose("a", timeout=-1)
    with pytest.raises(TypeError, match="timeout"):
        node.wait_applied(1, timeout="soon")
    with pytest.raises(ValueError, match="lifetime"):
        node.session(lifetime=0)
    with pytest.raises(ZeroDivisionError):
        node.read(lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        node.wait_for(lambda _: 1 / 0)
    assert node.propose("a") == 1


def test_threads_share_a_node_and_a_session(node):
    """Each command is applied once, and its caller gets its own result."""

    def write(writer):
        through = session if writer % 2 else node
        return {text: through.propose(text) for text in (f"{writer}.{number}" for number in range(10))}

    with node.session() as session:
        writers = [in_thread(write, writer) for writer in range(16)]
        places = {text: place for writer in writers for text, place in writer.result(PATIENCE).items()}
    assert commands_of(node) == sorted(places, key=places.get)
    assert sorted(places.values()) == list(range(1, 161))


def test_key_outlives_its_session(node):
    with node.session() as session:
        key = session.new_key()
        assert session.propose("a", key=key) == 1
    session.close()
    with pytest.raises(trio.ClosedResourceError, match="session"):
        session.propose("b")
    other = node.session()
    assert other.propose("a", key=key) == 1
    other.release_key(key)
    with pytest.raises(trio_raft.SessionExpired):
        other.propose("a", key=key)


@pytest.mark.slow
def test_forgotten_session_ends(node):
    session = node.session()
    session.propose("a")
    index = node.last_applied
    del session
    gc.collect()
    node.wait_applied(index + 1, timeout=PATIENCE)


def test_timeout_without_a_leader_says_why_and_that_nothing_was_written(tmp_path):
    with held_ports(2) as ports:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        config = config_of(tmp_path, None, members=members, timeouts=trio_raft.Timeouts(election_timeout=PATIENCE))
        with sync.open_node(config, Board()) as node, node.session() as session:
            for call in node.propose, node.submit, session.propose, node.query:
                with pytest.raises(TimeoutError, match=r"waits for.*nothing was written") as raised:
                    call("a", timeout=0.01)
                assert isinstance(raised.value, trio_raft.NoLeader)
            with pytest.raises(TimeoutError, match="waits for"):
                node.wait_leader(timeout=0)
            with pytest.raises(TimeoutError), node.leadership(timeout=0):
                pass


class Stuck(Board):
    runs_in_thread = True

    def __init__(self):
        super().__init__()
        self.may_go_on = threading.Event()

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        self.may_go_on.wait(PATIENCE)
        return super().apply(entry)


def test_timeout_of_a_command_in_the_log_is_no_no_leader(tmp_path):
    machine = Stuck()
    with plain_node(tmp_path, machine) as node:
        ticket = node.submit("a")
        with pytest.raises(TimeoutError, match="may still be applied") as of_ticket:
            ticket.wait(timeout=0)
        # On a busy machine, the time may pass before the command is in the log.
        error = None
        while error is None or isinstance(error, trio_raft.NoLeader):
            error = in_thread(lambda: node.propose("b", timeout=0.05)).exception(PATIENCE)
        machine.may_go_on.set()
        assert type(of_ticket.value) is type(error) is TimeoutError
        assert (ticket.wait(), node.query("b")) == (1, 2)
        assert commands_of(node) == ["a", "b"]


def test_timeout_0_gets_what_is_there(node):
    node.propose("a")
    node.wait_applied(node.last_applied, timeout=0)
    node.wait_for(lambda inner: inner.machine.commands, timeout=0)
    assert node.wait_leader(timeout=0) == "n1"
    with node.leadership(timeout=0):
        pass
    changes = node.changes(after=0, timeout=0)
    assert next(changes).command == "a"
    for wait in (
        lambda: next(changes),
        lambda: node.wait_applied(99, timeout=0),
        lambda: node.wait_for(lambda _: False, timeout=0),
        lambda: node.wait_closed(timeout=0),
    ):
        with pytest.raises(TimeoutError, match="the wait timed out after 0") as raised:
            wait()
        assert not isinstance(raised.value, trio_raft.NoLeader)
    node.propose("b")
    assert next(changes).command == "b"


def test_timeouts_skip_no_change(node):
    texts, seen = [str(number) for number in range(50)], []
    changes = node.changes(timeout=0.0005)
    writer = in_thread(lambda: [node.propose(text) for text in texts])
    while len(seen) < len(texts):
        try:
            seen.append(next(changes).command)
        except TimeoutError:
            assert not writer.done() or writer.result()
    assert seen == texts


def test_threads_that_share_changes_get_each_once(node):
    texts = [str(number) for number in range(100)]
    changes = node.changes(timeout=PATIENCE)
    readers = [in_thread(lambda: [next(changes).command for _ in range(25)]) for _ in range(4)]
    for text in texts:
        node.submit(text)
    assert sorted((text for reader in readers for text in reader.result(PATIENCE)), key=int) == texts


def test_slow_reader_delays_nothing_and_learns_of_a_compaction(tmp_path):
    with held_ports() as [port]:
        snapshots = trio_raft.Snapshots(trailing_entries=0)
        config = config_of(tmp_path, None, members={"n1": f"127.0.0.1:{port}"}, snapshots=snapshots)
        with sync.open_node(config, Board()) as node:
            node.wait_leader()
            changes = node.changes(timeout=PATIENCE)
            node.propose("a")
            assert next(changes).command == "a"
            node.propose("b")
            node.snapshot()
            with pytest.raises(trio_raft.LogCompacted):
                next(changes)


def test_events(node):
    with node.events(timeout=0) as events:
        node.propose("a")
        node.snapshot()
        assert any(isinstance(event, SnapshotTaken) for event in events)
        with pytest.raises(TimeoutError):
            list(events)
        assert events.dropped == 0
    assert any(isinstance(event, SnapshotTaken) for _, event in node.recent_events())


class Calling(Board):
    """Calls its own node, and keeps the errors."""

    def apply(self, entry: trio_raft.Committed[str]) -> int:
        self.errors = []
        for call in lambda: self.node.propose("b"), self.node.barrier, self.node.close:
            try:
                call()
            except RuntimeError as error:
                self.errors.append(error)
        return self.node.statistics().term


class CallingInThread(Calling):
    runs_in_thread = True


@pytest.mark.parametrize("kind", [Calling, CallingInThread])
def test_call_from_the_machine_raises_and_does_not_wait_for_itself(tmp_path, kind):
    machine = kind()
    with plain_node(tmp_path, machine) as machine.node:
        assert machine.node.propose("a", timeout=PATIENCE) == machine.node.term
        assert ["waits for the caller" in str(error) for error in machine.errors] == [True] * 3
        with pytest.raises(RuntimeError, match="waits for the caller"):
            machine.node.read(lambda _: machine.node.propose("c"), timeout=PATIENCE)
        with pytest.raises(RuntimeError, match="waits for the caller"):
            machine.node.wait_for(lambda _: machine.node.query("c"), timeout=PATIENCE)


def test_trio_program_is_refused_but_its_threads_are_not(node, tmp_path):
    async def main():
        for call in node.barrier, lambda: sync.open_node(config_of(tmp_path, 1), Board()):
            with pytest.raises(RuntimeError, match=r"trio_raft\.open_node"):
                call()
        return await trio.to_thread.run_sync(node.propose, "a")

    assert trio.run(main) == 1


def test_a_write_waits_in_a_pause(node):
    index = node.pause_writes(timeout=PATIENCE)
    assert node.writes_paused
    write = in_thread(node.propose, "a")
    with pytest.raises(TimeoutError, match="the writes are paused"):
        node.propose("given up", timeout=0.05)
    with node.session() as session, pytest.raises(TimeoutError, match="the writes are paused"):
        session.propose("given up", timeout=0.05)
    assert node.pause_writes(timeout=PATIENCE) == index
    assert commands_of(node) == []
    node.resume_writes(timeout=PATIENCE)
    assert not node.writes_paused
    assert write.result(PATIENCE) == 1
