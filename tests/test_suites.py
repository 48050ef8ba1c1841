"""The plugins that choose the gate's tests, and that watch over the real clock."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.real_clock, pytest.mark.slow]

CONFTEST = """
from tests.support import gate_cases, real_clock

real_clock.BOUND_SECONDS = 0.5

def pytest_configure(config):
    real_clock.register(config)

def pytest_collection_modifyitems(items):
    items[:] = gate_cases.in_gate(items)
"""

CLOCKS = """
import threading, time, pytest, trio

@pytest.fixture
def thread():
    threading.Thread().start()

async def test_virtual(autojump_clock):
    await trio.sleep(3600)

async def test_unmarked():
    pass

def test_unmarked_fixture(thread):
    pass

@pytest.mark.real_clock
async def test_hangs_in_trio(nursery):
    try:
        await trio.sleep_forever()
    finally:
        open("cleaned", "w").close()

@pytest.mark.real_clock
def test_hangs_in_a_call():
    time.sleep(3600)

def test_later():
    pass
"""

CASES = """
import pytest

@pytest.mark.gate_cases
@pytest.mark.parametrize("letter", ["a", "b", "c"])
@pytest.mark.parametrize("digit", [1, 2, 3])
def test_product(letter, digit):
    pass

@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("row", range(5))
def test_table(row):
    pass

@pytest.mark.soak
def test_repetition():
    pass

@pytest.mark.alone
def test_duration():
    pass
"""


@pytest.fixture
def run(tmp_path):
    """Runs pytest on ``test_it.py``, and returns the outcome of each test, and all output."""

    def run(source, *arguments):
        (tmp_path / "conftest.py").write_text(CONFTEST)
        (tmp_path / "test_it.py").write_text(source)
        options = ["-v", "-p", "pytest_trio.plugin", "-o", "trio_mode=true", "-o", "faulthandler_timeout=60"]
        variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", *options, *arguments]
        output = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        ).stdout
        return dict(re.findall(r"^test_it.py::test_(\S+) (PASSED|FAILED|ERROR)", output, re.MULTILINE)), output

    return run


@pytest.mark.skipif(sys.platform == "win32", reason="it has no SIGALRM")
def test_the_real_clock_needs_the_marker_and_a_hang_fails_only_its_test(run, tmp_path):
    outcomes, output = run(CLOCKS)
    failed = dict.fromkeys(["unmarked", "unmarked_fixture", "hangs_in_trio", "hangs_in_a_call"], "FAILED")
    assert outcomes == {"virtual": "PASSED", **failed, "later": "PASSED"}, output
    assert "mark it with @pytest.mark.real_clock" in output
    assert "interrupted after 0.5 s" in output
    assert (tmp_path / "cleaned").exists()


def test_the_gates_cases_cover_each_value(run):
    outcomes, output = run(CASES)
    assert [name.partition("[")[0] for name in outcomes] == ["product"] * 3 + ["table"] * 2, output
    values = [value for name in [*outcomes][:3] for value in name.removeprefix("product").strip("[]").split("-")]
    assert sorted(values) == [*"123abc"]


def test_a_named_file_has_all_cases(run):
    outcomes, output = run(CASES, "test_it.py")
    assert len(outcomes) == 9 + 5, output
