"""Several nodes in plain Python: members, and leader jobs whose leadership ends."""

import queue
import threading
from contextlib import ExitStack, suppress

import pytest

import trio_raft
from tests.aio.support import PATIENCE, Board, config_of
from tests.processes.programs import STEADY_SECONDS
from tests.support.ports import held_ports
from tests.sync.support import commands_of, in_thread
from trio_raft import sync

STEADY = trio_raft.Timeouts(heartbeat_timeout=STEADY_SECONDS, election_timeout=STEADY_SECONDS)


@pytest.fixture
def nodes(tmp_path):
    """A leader, and a voter that has joined it."""
    with held_ports(2) as ports, ExitStack() as stack:
        first, second = (f"127.0.0.1:{port}" for port in ports)
        configs = [
            config_of(tmp_path, None, "n1", members={"n1": first}, timeouts=STEADY),
            config_of(tmp_path, None, "n2", address=second, join=[first], timeouts=STEADY),
        ]
        stack.enter_context(suppress(trio_raft.Removed))
        leader, follower = (stack.enter_context(sync.open_node(config, Board())) for config in configs)
        leader.wait_leader(timeout=PATIENCE)
        leader.add_member("n2", second, timeout=PATIENCE)
        follower.barrier(timeout=PATIENCE)
        yield leader, follower


def test_removed_member_raises_at_its_close(nodes):
    leader, follower = nodes
    assert follower.propose("a") == 1
    leader.remove_member("n2", timeout=PATIENCE)
    follower.wait_closed(timeout=PATIENCE)
    assert list(leader.members) == ["n1"]
    with pytest.raises(trio_raft.Removed):
        follower.close()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    "wait",
    [
        lambda node, leadership: leadership.sleep(PATIENCE * 2),
        lambda node, leadership: leadership.wait_end_of_leadership(),
        lambda node, leadership: next(node.changes()),
        lambda node, leadership: node.query("never"),
    ],
    ids=["sleep", "end", "changes", "query"],
)
def test_job_learns_of_a_transfer_and_runs_on_the_next_leader(nodes, wait):
    began = queue.SimpleQueue()

    def lead(node):
        def job(leadership):
            began.put((node.node_id, leadership.token))
            wait(node, leadership)

        node.run_while_leading(job)

    loops = [in_thread(lead, node) for node in nodes]
    runs = [began.get(timeout=PATIENCE)]
    for successor in "n2", "n1":
        assert nodes[0].transfer_leadership(successor, timeout=PATIENCE) == successor
        runs.append(began.get(timeout=PATIENCE))
    assert [name for name, _ in runs] == ["n1", "n2", "n1"]
    assert runs[0][1] < runs[1][1] < runs[2][1]
    for node in reversed(nodes):
        node.close()
    assert [loop.result(PATIENCE) for loop in loops] == [None, None]


def test_old_job_writes_nothing_but_other_threads_go_on(nodes):
    """A job that was busy elsewhere learns of the end at its next step, whichever that is."""
    node, _ = nodes
    session = node.session()
    with pytest.raises(trio_raft.LeadershipLost), node.leadership() as leadership:
        in_thread(node.step_down).result(PATIENCE)
        steps = [leadership.check, lambda: node.propose("late"), lambda: session.propose("late")]
        refused = [step for step in steps if is_refused(step)]
        in_thread(session.propose, "of another thread").result(PATIENCE)
    assert (refused, leadership.is_over) == (steps, True)
    session.propose("after the block")
    assert commands_of(node) == ["of another thread", "after the block"]


def is_refused(step):
    try:
        step()
    except trio_raft.LeadershipLost:
        return True
    return False


def test_shared_session_applies_each_command_once_through_transfers(nodes):
    must_end = threading.Event()

    def write(writer):
        written = []
        while not must_end.is_set():
            written.append(f"{writer}.{len(written)}")
            session.propose(written[-1], timeout=PATIENCE)
        return written

    with nodes[0].session() as session:
        writers = [in_thread(write, writer) for writer in range(4)]
        try:
            for successor in "n2", "n1", "n2":
                nodes[0].wait_applied(nodes[0].last_applied + 5, timeout=PATIENCE)
                nodes[0].transfer_leadership(successor, timeout=PATIENCE)
        finally:
            must_end.set()
        written = [text for writer in writers for text in writer.result(PATIENCE)]
    assert sorted(commands_of(nodes[1])) == sorted(written)
