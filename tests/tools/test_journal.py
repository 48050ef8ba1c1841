"""Warnings and errors get a priority if standard error is systemd's journal, and only then."""

import logging
import os
import re
import subprocess
import sys

import pytest

from trio_raft._cli.serve.log import line_handler

pytestmark = pytest.mark.real_clock

MODULE = """
import logging, trio_raft
log = logging.getLogger("app")
log.info("<0>an info\\n<0>more")
log.warning("<7>a warning\\n<7>more")
log.error("an error", exc_info=ValueError("why"))
log.critical("the worst")
"""


def name_of(file):
    found = os.fstat(file.fileno())
    return f"{found.st_dev}:{found.st_ino}"


def lines_of(directory, *arguments, is_journal=True, module=MODULE):
    """Run a command that fails, and return the lines of its standard error."""
    (directory / "app.py").write_text(module)
    with open(directory / "stream", "w") as stream, open(directory / "other", "w") as other:
        variables = os.environ | {"JOURNAL_STREAM": name_of(stream if is_journal else other)}
        command = [sys.executable, "-m", "trio_raft", *arguments]
        done = subprocess.run(command, cwd=directory, env=variables, stderr=stream, timeout=60, check=False)
    assert done.returncode in (1, 2)
    return (directory / "stream").read_text().splitlines()


def priorities(lines):
    return [re.match(r"(<\d>)?", line)[0] for line in lines]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("log_format", ["text", "json"])
@pytest.mark.parametrize("command", [["serve", "--machine", "app:Absent"], ["worker", "app:absent", "--queue", "q"]])
def test_only_warnings_and_errors_get_a_priority(tmp_path, command, log_format):
    lines = lines_of(tmp_path, *command, "--log-format", log_format)
    assert priorities(lines) == ["", "<4>", "<3>", "<3>", "<3>"]
    assert lines[-1].startswith("<3>error: ")


@pytest.mark.soak
@pytest.mark.slow
def test_a_redirected_stream_gets_no_priorities(tmp_path):
    assert priorities(lines_of(tmp_path, "serve", "--machine", "app:Absent", is_journal=False)) == [""] * 5


@pytest.mark.soak
@pytest.mark.slow
def test_a_wrong_setting_gets_its_priority_although_the_log_never_starts(tmp_path):
    [error] = lines_of(tmp_path, "serve", "--timeouts-request", "1M")
    assert error.startswith("<3>error: ")


@pytest.mark.soak
@pytest.mark.slow
def test_each_line_of_a_fatal_traceback_is_an_error(tmp_path):
    module = "import gc, trio_raft\ngc.collect = lambda: 1 / 0\nclass App(trio_raft.Replicated):\n    count: int = 0\n"
    lines = lines_of(tmp_path, "serve", "--machine", "app:App", module=module)
    assert set(priorities(lines)) == {"<3>"}
    assert lines[-1].startswith("<3>ZeroDivisionError")


@pytest.mark.parametrize("text", ["one\n<7>two", "x" * 100_000, "\N{GRINNING FACE}" * 30_000], ids=len)
def test_each_line_that_the_journal_sees_has_the_priority(tmp_path, monkeypatch, text):
    """A program's own formatter may write several lines, and the journal splits long ones."""
    with open(tmp_path / "stream", "w", encoding="utf-8") as stream, monkeypatch.context() as patch:
        patch.setenv("JOURNAL_STREAM", name_of(stream))
        patch.setattr(sys, "stderr", stream)
        handler = line_handler("text", None, longest=100)
        handler.setFormatter(logging.Formatter())
        handler.handle(logging.makeLogRecord({"msg": text, "levelno": logging.WARNING}))
    lines = (tmp_path / "stream").read_text(encoding="utf-8").splitlines()
    assert set(priorities(lines)) == {"<4>"}
    assert max(len(line.encode()) for line in lines) < 48 * 1024
    assert "".join(line[3:] for line in lines) == text.replace("\n", "")
