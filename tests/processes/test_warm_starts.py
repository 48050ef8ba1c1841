"""A fork of the template is started like a new interpreter, and runs no other version of the package."""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.processes.programs import TIMEOUT_SECONDS, environment
from tests.processes.terminals import until
from tests.support.warm_starts import TEMPLATE

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has warm starts")

PROGRAM = """
import json, os, signal, sys, warnings

found = {
    "is warm": "trio_raft" in sys.modules,
    "program": [__name__, sys.argv[1:], sys.path, os.getcwd(), os.environ["WORD"], input()],
    "process": [os.getppid(), os.getsid(0) == os.getpid(), sorted(os.listdir("/proc/self/fd"))],
    "warnings": warnings.filters[0][0],
}
print(json.dumps(found), flush=True)
print("error", file=sys.stderr)
os.kill(os.getpid(), signal.SIGKILL)
"""


def run(directory, words, before=()):
    (directory / "program.py").write_text(PROGRAM)
    with open(os.devnull) as passed:
        done = subprocess.run(
            [*before, sys.executable, *words, "-x"],
            input=b"line\n",
            capture_output=True,
            pass_fds=[number := passed.fileno()],
            cwd=directory,
            env=environment() | {"WORD": "word"},
            start_new_session=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    assert (done.returncode, done.stderr) == (-signal.SIGKILL, b"error\n")
    found = json.loads(done.stdout)
    found["process"][-1].remove(str(number))
    return found


@pytest.mark.parametrize("words", [["program.py"], ["-P", "program.py"], ["-m", "program"]], ids=" ".join)
def test_fork_sees_what_a_new_interpreter_sees(tmp_path, words):
    cold = run(tmp_path, words)
    with TEMPLATE.in_use():
        warm = run(tmp_path, words)
    assert (cold.pop("is warm"), warm.pop("is warm")) == (False, True)
    assert warm == cold


def test_fork_has_the_variable_of_env(tmp_path):
    with TEMPLATE.in_use():
        found = run(tmp_path, ["program.py"], before=["env", "WORD=a=b"])
    assert found["is warm"]
    assert "a=b" in found["program"]


def test_another_version_gets_a_new_interpreter(tmp_path):
    (tmp_path / "trio_raft").mkdir()
    with TEMPLATE.in_use():
        assert not run(tmp_path, ["program.py"])["is warm"]


def test_another_orphan_of_that_moment_stays_no_zombie(tmp_path, monkeypatch):
    daemons = []

    def send_fds(*arguments, real=socket.send_fds):
        daemons.append(int(os.read(launcher.stdout.fileno(), 16)))
        launcher.stdin.close()
        launcher.wait()
        return real(*arguments)

    script = "sleep 600 & echo $!; read line"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as launcher:
        monkeypatch.setattr(socket, "send_fds", send_fds)
        with TEMPLATE.in_use():
            run(tmp_path, ["program.py"])
    [daemon] = daemons
    os.kill(daemon, signal.SIGKILL)
    until(lambda: not os.path.exists(f"/proc/{daemon}"))
