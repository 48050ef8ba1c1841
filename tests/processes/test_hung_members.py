"""Real processes whose state machine holds the event loop, as an operator sees them."""

import re
import shlex
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

from tests.aio.support import PATIENCE
from tests.processes.programs import ROOT, environment
from tests.support.warm_starts import warmly

PROGRAM = """
import logging, re, signal, sys, time, trio, trio_raft, trio_raft.sync

class Graph(trio_raft.Replicated):
    @trio_raft.command
    def climb(self) -> None:
        while True: time.sleep(0.001)

    @trio_raft.command
    def match(self) -> None:
        re.match("(a+)+$", "a" * 99 + "b")

    @trio_raft.command
    def rest(self) -> None:
        print("resting", flush=True)
        for _ in range(20): time.sleep(0.02)

logging.basicConfig(stream=sys.stdout, format="%(message)s")
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
timeouts = trio_raft.Timeouts(disk_stall_timeout=1, request_timeout=1, replication_stall_timeout=1, close_timeout=0.5)
config = trio_raft.Config(
    node_id="n1", cluster_id="c", members={"n1": "127.0.0.1:7101"}, listen="127.0.0.1:0", data_directory=sys.argv[1],
    timeouts=timeouts,
)
async def on_trio():
    async with trio_raft.open_node(config, Graph()) as node:
        await node.wait_leader()
        await node.propose(Graph.climb())

if sys.argv[2:] == ["trio"]:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        trio.run(on_trio)
    except KeyboardInterrupt:
        sys.exit(130)
node = trio_raft.sync.open_node(config, Graph())
node.wait_leader()
for name in sys.argv[2:]:
    node.propose(getattr(Graph, name)())
    time.sleep(0.6)
    print("done", flush=True)
time.sleep(60)
"""


@contextmanager
def member(tmp_path, *commands, **variables):
    script = tmp_path / "program.py"
    script.write_text(PROGRAM)
    arguments = [sys.executable, str(script), str(tmp_path / "n1"), *commands]
    with warmly():
        process = subprocess.Popen(
            arguments, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=environment() | variables
        )
    with process:
        try:
            yield process
        finally:
            process.kill()


def read_until(process, text):
    """The output up to the line that has the text."""
    output = ""
    while text not in output:
        line = process.stdout.readline()
        assert line, output
        output += line
    return output


def status(tmp_path):
    return trio_raft("status", "-d", str(tmp_path / "n1"), "--timeout", "0.3")


def trio_raft(*words):
    arguments = [sys.executable, "-m", "trio_raft", *words]
    with warmly():
        return subprocess.run(
            arguments, capture_output=True, text=True, timeout=PATIENCE, cwd=ROOT, env=environment(), check=False
        )


def test_status_names_the_command_at_each_start_until_it_is_rejected(tmp_path):
    with member(tmp_path, "climb") as process:
        line = read_until(process, "has not returned").splitlines()[-1]
        [(index, term)] = re.findall(r"at entry (\d+) of term (\d+), in Graph.climb at \S+program.py:7\.", line)
        command = f"trio-raft reject {tmp_path / 'n1'} --index {index} --term {term}"
        assert line.endswith(command)
        asked = status(tmp_path)
        assert (asked.returncode, line.removeprefix("n1: ") in asked.stderr) == (6, True)
        process.send_signal(signal.SIGTERM)
        read_until(process, "closing has given up")
        assert process.wait(PATIENCE) == 0
    asked = status(tmp_path)
    assert (asked.returncode, command in asked.stderr) == (5, True)
    with member(tmp_path) as process:
        assert command in read_until(process, "has not returned")
        assert command in status(tmp_path).stderr
    assert trio_raft(*shlex.split(command)[1:]).returncode == 0
    with member(tmp_path, "rest") as process:
        assert "has not returned" not in read_until(process, "done")
        assert not (tmp_path / "n1" / "trio-raft.stalled").exists()


def test_ctrl_c_ends_a_trio_program_and_its_next_start_replays_the_command(tmp_path):
    with member(tmp_path, "trio") as process:
        read_until(process, "has not returned")
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE) == 130
    with member(tmp_path) as process:
        assert "in Graph.climb" in read_until(process, "has not returned")


def test_a_stopped_process_is_no_hang(tmp_path):
    with member(tmp_path, "rest") as process:
        read_until(process, "resting")
        time.sleep(0.3)
        process.send_signal(signal.SIGSTOP)
        time.sleep(1.5)
        process.send_signal(signal.SIGCONT)
        assert "has not returned" not in read_until(process, "done")


def test_a_traced_member_names_a_command_that_holds_the_gil(tmp_path):
    with member(tmp_path, "match", TRIO_RAFT_TRACE_COMMANDS="1"):
        deadline = time.monotonic() + PATIENCE
        while not (tmp_path / "n1" / "trio-raft.stalled").exists():
            assert time.monotonic() < deadline
            time.sleep(0.02)
        assert re.search(
            r"entry (\d+) of term (\d+).* Only if no member serves.* trio-raft reject \S+ --index \1 --term \2$",
            status(tmp_path).stderr,
        )
