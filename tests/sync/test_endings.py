"""A node in plain Python that cannot open, is closed or fails, while threads wait."""

import threading

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, Board, assert_no_thread_is_left, config_of
from tests.support.ports import held_ports
from tests.sync.support import commands_of, in_thread, plain_node
from trio_raft import sync
from trio_raft.events import NodeStopped


def start_waits(node):
    changes = node.changes(after=99)
    waits = lambda: node.query("never"), lambda: node.wait_applied(99), lambda: next(changes)
    return [in_thread(wait) for wait in waits]


def test_close_ends_all_waits_and_frees_the_directory_and_the_port(tmp_path):
    before = set(threading.enumerate())
    with held_ports() as [port]:
        for number in 1, 2:
            node = sync.open_node(config_of(tmp_path, port), Board())
            node.wait_leader()
            with node.session() as session, node.events() as events:
                assert session.propose("a") == number
                waits = start_waits(node)
                quiet = [in_thread(list, events), in_thread(node.wait_closed), in_thread(node.close)]
                node.close()
            assert [type(wait.exception(PATIENCE)) for wait in waits] == [trio.ClosedResourceError] * 3
            assert [wait.exception(PATIENCE) for wait in quiet] == [None] * 3
            for call in node.barrier, node.statistics, node.session, node.wait_leader:
                with pytest.raises(trio.ClosedResourceError):
                    call()
    assert_no_thread_is_left(before)


def test_writes_during_a_close_tell_the_truth(tmp_path):
    outcomes = {}

    def write(writer):
        through = session if writer % 2 else node
        for number in range(10**6):
            text = f"{writer}.{number}"
            try:
                outcomes[text] = through.propose(text)
            except (trio.ClosedResourceError, trio_raft.OutcomeUnknown) as error:
                outcomes[text] = error
                return

    with held_ports() as [port]:
        with sync.open_node(config_of(tmp_path, port), Board()) as node:
            node.wait_leader()
            session = node.session()
            writers = [in_thread(write, writer) for writer in range(8)]
            node.query("1.5", timeout=PATIENCE)
        assert [writer.result(PATIENCE) for writer in writers] == [None] * 8
        with sync.open_node(config_of(tmp_path, port), Board()) as node:
            node.wait_leader()
            commands = commands_of(node)
    for text, outcome in outcomes.items():
        if not isinstance(outcome, trio_raft.OutcomeUnknown):
            assert commands.count(text) == isinstance(outcome, int), (text, outcome)


def test_failure_reaches_every_call_and_the_end_of_the_block(tmp_path):
    with pytest.raises(trio_raft.StateMachineError), plain_node(tmp_path) as node:
        session = node.session()
        session.propose("a")
        waits = start_waits(node)
        with node.events() as events:
            crash = in_thread(node.propose, "crash").exception(PATIENCE)
            node.wait_closed()
            later = [in_thread(node.propose, "b"), in_thread(session.propose, "b"), in_thread(node.barrier)]
            errors = [call.exception(PATIENCE) for call in waits + later]
            last_events = list(events)
    assert isinstance(crash, trio_raft.StateMachineError)
    assert any(isinstance(event, NodeStopped) for event in last_events)
    for error in errors:
        assert isinstance(error, trio.ClosedResourceError)
        assert isinstance(error.__cause__, trio_raft.StateMachineError)
        assert "the state machine failed" in str(error)
    with pytest.raises(trio_raft.StateMachineError):
        node.close()


@pytest.mark.parametrize("ending", [KeyboardInterrupt, SystemExit])
def test_failure_does_not_replace_ctrl_c(tmp_path, ending):
    with pytest.raises(ending), plain_node(tmp_path) as node:
        node.submit("crash")
        node.wait_closed()
        raise ending


def test_ticket_keeps_its_outcome_after_the_close(tmp_path):
    with plain_node(tmp_path) as node:
        ticket = node.submit("a")
        node.query("a")
    assert ticket.wait() == 1


@pytest.mark.parametrize(("variable", "advice"), [("WERKZEUG_RUN_MAIN", "--no-reload"), ("RUN_MAIN", "--noreload")])
def test_second_opening_under_a_reloader_names_it(tmp_path, monkeypatch, variable, advice):
    with plain_node(tmp_path) as node, held_ports() as [port]:
        monkeypatch.setenv(variable, "true")
        with pytest.raises(trio_raft.DirectoryInUse, match=advice):
            sync.open_node(config_of(tmp_path, port), Board())
        assert node.propose("a") == 1


def test_close_ends_a_job_and_its_loop(tmp_path):
    began, errors = threading.Event(), []

    def job(leadership):
        began.set()
        for step in lambda: leadership.sleep(PATIENCE * 2), leadership.check:
            with pytest.raises(trio_raft.LeadershipLost) as raised:
                step()
            errors.append(raised.value)

    with plain_node(tmp_path) as node:
        running = in_thread(node.run_while_leading, job)
        assert began.wait(PATIENCE)
    assert (running.result(PATIENCE), len(errors)) == (None, 2)


def test_failure_ends_a_job_and_its_loop_with_the_cause(tmp_path):
    def job(leadership):
        node.submit("crash")
        leadership.sleep(PATIENCE * 2)

    with pytest.raises(trio_raft.StateMachineError), plain_node(tmp_path) as node:
        error = in_thread(node.run_while_leading, job).exception(PATIENCE)
    assert isinstance(error.__cause__, trio_raft.StateMachineError)


def test_block_that_outlives_its_node_raises_leadership_lost(tmp_path):
    with plain_node(tmp_path) as node, pytest.raises(trio_raft.LeadershipLost), node.leadership() as leadership:
        node.close()
    assert leadership.is_over


async def async_job(leadership):
    pass


def closed_channel(leadership):
    raise trio.ClosedResourceError


@pytest.mark.parametrize(
    ("job", "error"),
    [
        (lambda _: 1 / 0, ZeroDivisionError),
        (closed_channel, trio.ClosedResourceError),
        (async_job, TypeError),
        (lambda leadership: async_job(leadership), TypeError),  # noqa: PLW0108
    ],
)
def test_error_of_a_job_ends_only_its_loop(tmp_path, job, error):
    with plain_node(tmp_path) as node:
        with pytest.raises(error):
            node.run_while_leading(job)
        with node.leadership(timeout=PATIENCE) as leadership:
            leadership.sleep("1ms")
            leadership.check()
            assert node.propose("a") == 1
