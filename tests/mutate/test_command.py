"""``python -m tests.mutate`` gives the right verdicts on a tiny project."""

import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.soak,
    pytest.mark.slow,
    pytest.mark.real_clock,
    pytest.mark.skipif(not importlib.util.find_spec("cosmic_ray"), reason="needs the extra test-mutate"),
]

ROOT = Path(__file__).parents[2]

MODULE = """\
def hidden(function):
    return lambda *arguments: function(*arguments)


@hidden
def count_down(number, seen):
    seen.append(number)
    steps = 0
    while number:
        number -= 1
        steps += 1
    return steps
"""
SURVIVING = "tiny.py:7:4:Skip"
HANGING = "tiny.py:10:8:Skip"
CAUGHT = "tiny.py:11:8:Skip"

TESTS = """\
from tiny import count_down

def test_steps():
    assert count_down(2, []) == 2

def test_nothing_of_it():
    pass
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("tiny.py").write_text(MODULE)
    Path("test_tiny.py").write_text(TESTS)


def mutate(*arguments, status):
    """The lines of its output."""
    command = [sys.executable, "-m", "tests.mutate", *arguments, "--tests=test_tiny.py", "--seed=1", "--processes=1"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout.strip().splitlines()


def test_a_fault_is_caught_hangs_or_survives():
    assert mutate(CAUGHT, HANGING, SURVIVING, status=1) == [
        "Learning what 2 tests reach, once.",
        f"caught {CAUGHT}: test_tiny.py::test_steps",
        f"caught {HANGING}: test_tiny.py::test_steps hangs or crashes",
        f"survived {SURVIVING}: all 1 tests that reach it pass",
        "    - seen.append(number)",
        "    + if False: seen.append(number)",
        "Tried 3 of 3 faults, with seed 1: 2 caught, 1 survived",
    ]
    assert Path("tiny.py").read_text() == MODULE


def test_a_test_that_fails_or_crashes_anyway_is_left_out_alone():
    Path("test_tiny.py").write_text(
        f"import os\ndef test_fails(): assert not count_down(1, [])\ndef test_crashes(): os._exit(1)\n{TESTS}"
    )
    assert mutate(CAUGHT, status=0)[1:-1] == [
        "Left out, because it does not pass without a fault: test_tiny.py::test_fails",
        "Left out, because it does not pass without a fault: test_tiny.py::test_crashes",
        f"caught {CAUGHT}: test_tiny.py::test_steps",
    ]


def test_a_later_run_finds_the_tests_of_a_new_function():
    mutate(CAUGHT, status=0)
    Path("tiny.py").write_text(MODULE.replace("count_down", "renamed") + "count_down = renamed\n")
    assert mutate(CAUGHT, status=0)[0] == f"caught {CAUGHT}: test_tiny.py::test_steps"
