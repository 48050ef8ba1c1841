"""Whole programs with a node in plain Python: their exit, signals, forks and gevent."""

import importlib.util
import subprocess
import sys
from contextlib import nullcontext

import pytest

from tests.aio.support import PATIENCE
from tests.processes.programs import ROOT, environment
from tests.support.ports import held_ports
from tests.support.warm_starts import warmly

START = """
import os, pathlib, signal, sys, threading, time, trio, trio_raft.sync, warnings
from tests.aio.support import Board, config_of

class Noting(Board):
    def node_closed(self):
        print("closed", flush=True)

config = config_of(pathlib.Path(sys.argv[1]), sys.argv[2])
"""

OPEN = """
node = trio_raft.sync.open_node(config, Noting())
node.wait_leader()
"""


@pytest.fixture
def run(tmp_path):
    def run(*parts, starting=warmly):
        """``starting=nullcontext`` gives the program a new interpreter, with its own imports and its whole exit."""
        script = tmp_path / "program.py"
        script.write_text("".join(parts))
        command = [sys.executable, str(script), str(tmp_path), str(port)]
        with starting():
            return subprocess.run(
                command, capture_output=True, text=True, timeout=PATIENCE * 2, cwd=ROOT, env=environment(), check=False
            )

    with held_ports() as [port]:
        yield run


@pytest.mark.soak
def test_global_node_is_closed_at_exit_while_daemons_wait(run):
    program = """
session = node.session()
job = lambda leadership: (node.propose("job"), leadership.sleep(999))
threading.Thread(target=node.run_while_leading, args=[job], daemon=True).start()
node.query("job")
print(session.propose("a"))
"""
    done = run(START, OPEN, program, starting=nullcontext)
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\nclosed\n", "")


def test_closing_starts_no_thread(run):
    """Python 3.12 refuses that at exit."""
    program = """
node.propose("a")
threading.Thread.start = trio._threads.start_thread_soon = None
node.close()
"""
    done = run(START, OPEN, program)
    assert (done.returncode, done.stdout, done.stderr) == (0, "closed\n", "")


def test_failure_of_a_global_node_is_not_silent(run):
    done = run(START, OPEN, "node.submit('crash'); node.wait_closed()")
    assert "the state machine failed" in done.stderr


SIGNALLED = """
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
signal.signal(signal.SIGHUP, lambda *_: node.close())
main = threading.get_ident()

def send(number):
    threading.Thread(target=send_when_blocked, args=[number], daemon=True).start()

def send_when_blocked(number):
    earlier = None
    while (frame := sys._current_frames()[main]) is not earlier or frame.f_code.co_qualname != "Alarm.wait":
        earlier = frame
        time.sleep(0.05)
    signal.pthread_kill(main, number)
"""


def test_ctrl_c_ends_each_wait_and_the_node_goes_on(run):
    program = """
changes = node.changes()
for wait in (
    lambda: next(changes),
    lambda: node.query("never"),
    node.wait_closed,
    lambda: node.run_while_leading(lambda leadership: leadership.sleep(999)),
    lambda: node.run_while_leading(lambda leadership: None),
):
    try:
        send(signal.SIGINT)
        wait()
    except KeyboardInterrupt:
        print("interrupted")
with node.leadership():
    node.propose("a")
print(next(changes).command)
"""
    done = run(START, OPEN, SIGNALLED, program)
    assert (done.returncode, done.stdout, done.stderr) == (0, "interrupted\n" * 5 + "a\nclosed\n", "")


@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_handler_of_a_signal_may_exit_or_close(run, name):
    program = f"""
with node:
    node.run_while_leading(lambda leadership: (send(signal.{name}), leadership.sleep(999)))
"""
    done = run(START, OPEN, SIGNALLED, program)
    assert (done.returncode, done.stdout, done.stderr) == (0, "closed\n", "")


def test_forked_child_is_refused_and_leaves_the_node_alone(run):
    program = """
warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
with node, node.session() as session, node.events(), node.leadership() as leadership:
    session.propose("before")
    changes = node.changes()
    if not (child := os.fork()):
        calls = node.barrier, node.statistics, leadership.check, changes.__next__, session.new_key, lambda: node.role
        for call in calls:
            try:
                call()
            except RuntimeError as error:
                print("--preload" in str(error), flush=True)
        sys.exit(not leadership.is_over)
    assert os.waitpid(child, 0)[1] == 0
    leadership.check()
    print(session.propose("after"))
"""
    done = run(START, OPEN, program)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n" * 6 + "2\nclosed\n", "")


PATCH = "from gevent import monkey; monkey.patch_all()\n"


@pytest.mark.soak
@pytest.mark.skipif(importlib.util.find_spec("gevent") is None, reason="gevent is not installed")
@pytest.mark.parametrize(
    "steps", [(PATCH, START, OPEN), pytest.param((START, OPEN, PATCH), marks=pytest.mark.soak)], ids=["before", "after"]
)
def test_error_names_gevent(run, steps):
    # gevent cannot join a real thread that has started a green one, so the program must not wait at its exit.
    report = "import os, sys; sys.excepthook = lambda _, error, __: (print(repr(error), flush=True), os._exit(1))\n"
    done = run(report, *steps, "node.propose('a')", starting=nullcontext)
    assert 'RuntimeError("trio_raft needs a real thread' in done.stdout
