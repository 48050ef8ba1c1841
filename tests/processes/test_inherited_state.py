"""Programs that inherit an ignored SIGCHLD, and exit handlers and log handlers that call the store."""

import subprocess
import sys

import pytest

import trio_raft
import trio_raft.sync
from tests.processes.programs import ROOT, TIMEOUT_SECONDS, environment
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

IGNORING_SIGCHLD = """
import os, signal, sys
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""


def python(*arguments):
    command = [sys.executable, *map(str, arguments)]
    return subprocess.run(
        command, env=environment(), capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )


@pytest.fixture
def served(tmp_path):
    """A store, and its address."""
    with held_ports(1) as (port,):
        address = f"127.0.0.1:{port}"
        config = trio_raft.Config(
            node_id="n1", cluster_id="store", members={"n1": address}, data_directory=tmp_path / "n1", max_clients=4
        )
        with trio_raft.sync.open_store(config) as store:
            store.put("ready", 1)
            yield store, address


@pytest.mark.soak
def test_lock_reports_a_failed_command_if_sigchld_is_ignored(served):
    _, address = served
    ended = python(
        "-c", IGNORING_SIGCHLD, "-m", "trio_raft", "lock", "a", "--address", address, "--", "sh", "-c", "exit 42"
    )
    assert ended.returncode == 42, ended.stderr


@pytest.mark.soak
def test_a_failed_backup_removes_nothing_if_sigchld_is_ignored(tmp_path):
    backups = [tmp_path / f"auto-2020010{day}T000000Z.snapshot" for day in range(1, 8)]
    for each in backups:
        each.touch()
    recipe = ROOT / "examples" / "recipes" / "rotate_backups.py"
    assert python("-c", IGNORING_SIGCHLD, recipe, tmp_path / "absent", tmp_path).returncode != 0
    assert sorted(tmp_path.glob("auto-*")) == backups


@pytest.mark.parametrize("is_in_order", [True, False])
def test_an_exit_handler_can_use_the_store_if_it_was_registered_after_the_first_call(served, tmp_path, is_in_order):
    store, address = served
    steps = ['store.put("workers/w1", "running")', 'atexit.register(store.delete, "workers/w1")']
    lines = steps if is_in_order else reversed(steps)
    program = tmp_path / "program.py"
    opening = ["import atexit, trio_raft.sync", f"store = trio_raft.sync.connect_store([{address!r}])"]
    program.write_text("\n".join([*opening, *lines]))
    ended = python(program)
    assert ended.returncode == 0, ended.stderr
    assert ("ClosedResourceError" in ended.stderr) is not is_in_order, ended.stderr
    assert (store.get("workers/w1") is None) is is_in_order


LOGGING_TO_THE_STORE = """
import contextlib, logging, logging.handlers, queue, sys, threading, trio_raft.sync
timeouts = trio_raft.Timeouts(heartbeat_timeout=0.2, election_timeout=0.2)  # The client warns after this time.
store = trio_raft.sync.connect_store([sys.argv[1]], timeouts=timeouts)
has_handled_warning = threading.Event()

class ToStore(logging.Handler):
    def emit(self, record):
        with contextlib.suppress(trio_raft.NoLeader, TimeoutError):
            store.put("log", record.getMessage(), timeout=1)
        if record.name == "trio_raft":
            has_handled_warning.set()

listener = logging.handlers.QueueListener(queue.SimpleQueue(), ToStore())
listener.start()
logging.root.addHandler(logging.handlers.QueueHandler(listener.queue))
logging.warning("hello")
has_handled_warning.wait()
print("goes on")
"""


@pytest.mark.soak
def test_a_log_handler_behind_a_queue_may_call_a_store_that_refuses_it(tmp_path):
    """Without the queue, the client's warning would wait for the lock of the handler that waits for that client."""
    with held_ports(1) as (port,):
        address = f"127.0.0.1:{port}"
        config = trio_raft.Config(
            node_id="n1", cluster_id="store", members={"n1": address}, data_directory=tmp_path / "n1", max_clients=0
        )
        with trio_raft.sync.open_store(config):
            ended = python("-c", LOGGING_TO_THE_STORE, address)
    assert (ended.returncode, ended.stdout) == (0, "goes on\n"), ended.stderr
