"""``trio-raft serve`` outlives the readers of its output, and closes in order when its terminal goes."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest
import trio

import trio_raft
from tests.support.ports import held_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

TALKER = """
import signal, sys, warnings, trio_raft
signal.signal(signal.SIGHUP, {sighup})

class Talker(trio_raft.StateMachine[int, int]):
    def apply(self, entry):
        for number in range(entry.command):
            print(f"line {{number}} ".ljust(999, "."), file=sys.stderr if number % 2 else sys.stdout)
        warnings.warn("a warning")
        return entry.command
"""

MORE_THAN_FIT = 6000


class Talker(trio_raft.StateMachine[int, int]):
    """The client needs only its types."""


async def make_talk(address, lines):
    with trio.fail_after(30):
        async with trio_raft.open_client(address, "c", Talker) as client:
            assert await client.propose(lines) == lines


@contextmanager
def serving(directory, sighup="signal.SIG_DFL"):
    """The process, with both streams in one pipe, and a function that makes it print so many lines."""
    (directory / "talker.py").write_text(TALKER.format(sighup=sighup))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    with held_ports() as [port]:
        address = f"127.0.0.1:{port}"
        command = [sys.executable, "-m", "trio_raft", "serve", "--machine", "talker:Talker", "--address", address]
        command += ["--cluster-id", "c"]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, cwd=directory, env=environment, **output) as process:
            try:
                assert any("is serving" in line for line in process.stdout)
                yield process, partial(trio.run, make_talk, address)
            finally:
                process.kill()


def numbers_in(text):
    return [int(each) for each in re.findall(r"^line (\d+) \.+$", text, re.MULTILINE)]


def test_dropped_lines_are_counted_when_the_log_flows_again(tmp_path):
    with serving(tmp_path) as (process, talk):
        talk(MORE_THAN_FIT)
        process.terminate()
        text = process.stdout.read()
        assert process.wait(30) == 0
    kept = numbers_in(text)
    dropped = sum(map(int, re.findall(r"(\d+) lines of the log were dropped", text)))
    assert kept == list(range(len(kept)))
    # The rest are the node's own lines.
    assert 0 < MORE_THAN_FIT - len(kept) <= dropped < MORE_THAN_FIT - len(kept) + 20


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_reader_that_never_returns_stops_neither_commands_nor_the_exit(is_closed, tmp_path):
    with serving(tmp_path) as (process, talk):
        if is_closed:
            process.stdout.close()
        talk(200)
        process.terminate()
        assert process.wait(30) == 0


def test_sighup_closes_in_order_and_a_late_reader_loses_nothing(tmp_path):
    with serving(tmp_path) as (process, talk):
        talk(1000)
        process.send_signal(signal.SIGHUP)
        text = process.stdout.read()
        assert process.wait(30) == 0
    assert numbers_in(text) == list(range(1000))
    assert "n1 is stopping: SIGHUP" in text
    assert text.endswith("n1 stopped\n")


@pytest.mark.parametrize("sighup", ["signal.SIG_IGN", "lambda *_: None"])
def test_sighup_stays_ignored_or_handled(sighup, tmp_path):
    with serving(tmp_path, sighup) as (process, talk):
        process.send_signal(signal.SIGHUP)
        talk(1)
        process.terminate()
        assert "n1 is stopping: SIGTERM" in process.stdout.read()
