"""Settings for all tests: repeatable task schedules, and limits for property tests.

Trio runs ready tasks in random order. Here the order depends only on the run's seed and the test's name. The
run prints its seed, and `--schedule-seed` repeats it. That does not make threads, sockets and the real clock
repeatable.
"""

import os

# When hypothesis is imported, Trio's plugin for it turns on deterministic scheduling for the whole process. Then
# a test's schedule would depend on which other files were collected. The fixture below decides instead.
os.environ["HYPOTHESIS_NO_PLUGINS"] = "1"

import random
import secrets
import signal
from pathlib import Path

import hypothesis
import pytest
import trio._core._run

# Property tests cover only pure code. They use the same examples in each run, so every failure can be repeated.
hypothesis.settings.register_profile("project", derandomize=True, max_examples=100, deadline=None, database=None)
hypothesis.settings.load_profile("project")


PROCESSES = Path(__file__).parent / "processes"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--schedule-seed",
        default=None,
        help="repeat the Trio schedules of the run that printed this seed (default: a new one)",
    )
    parser.addoption(
        "--lock-faults",
        type=int,
        default=4,
        help="kill, pause and cut off the servers of the lock service so many times (default: %(default)s)",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.schedule_seed is None:
        config.option.schedule_seed = secrets.token_hex(4)
    # A shell lets its background jobs ignore Ctrl-C, and Python then raises no KeyboardInterrupt. Some tests press it.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """One worker runs a whole file, and one runs all of ``tests/processes``: those programs draw free ports, and two at
    a time could draw the same.
    """
    if config.pluginmanager.hasplugin("xdist"):
        for item in items:
            group = PROCESSES if PROCESSES in item.path.parents else item.path
            item.add_marker(pytest.mark.xdist_group(str(group)))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """One worker more than cores, because the one that runs ``tests/processes`` mostly waits."""
    return len(os.sched_getaffinity(0)) + 1


def pytest_report_header(config: pytest.Config) -> str:
    return f"schedules: --schedule-seed={config.option.schedule_seed}"


@pytest.fixture(autouse=True)
def repeatable_schedule(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Seed the order in which Trio runs this test's tasks."""
    seed = f"{request.config.option.schedule_seed}:{request.node.nodeid}"
    # Both are private, and both are needed: the switch makes Trio sort the ready tasks before it shuffles them.
    monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(trio._core._run, "_r", random.Random(seed))
