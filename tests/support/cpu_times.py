"""A plugin that ends a run with the CPU time of its costliest files.

The gate is bound by CPU time, and a test's duration says little about that.  A test is charged for its fixtures, its
threads and the child processes that were waited for.
"""

import os
from collections import Counter
from pathlib import Path

import pytest

FILES_SHOWN = 15
SECONDS_WORTH_SHOWING = 10


class CpuTimes:
    def __init__(self, path):
        self._path = path
        self._charged = 0.0
        self._by_test = Counter()

    def pytest_runtest_logstart(self):
        self._charged = cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        """A worker's report carries the figure to the process that prints."""
        report = yield
        now = cpu_seconds()
        report.cpu_seconds = now - self._charged
        self._charged = now
        return report

    def pytest_runtest_logreport(self, report):
        self._by_test[report.nodeid] += getattr(report, "cpu_seconds", 0)  # The report of a crash has none.

    def pytest_terminal_summary(self, terminalreporter):
        if hasattr(terminalreporter.config, "workerinput"):
            return
        if self._path is not None:
            self._path.write_text("".join(f"{seconds:.2f} {test}\n" for test, seconds in self._by_test.most_common()))
        by_file = Counter()
        for test, seconds in self._by_test.items():
            by_file[test.partition("::")[0]] += seconds
        if by_file.total() < SECONDS_WORTH_SHOWING:
            return
        terminalreporter.section(f"CPU time: {by_file.total():.0f} s")
        for file, seconds in by_file.most_common(FILES_SHOWN):
            terminalreporter.line(f"{seconds:6.1f} s  {file}")


def cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def add_option(parser):
    parser.addoption("--cpu-times", type=Path, metavar="FILE", help="write the CPU seconds of each test to this file")


def register(config):
    config.pluginmanager.register(CpuTimes(config.option.cpu_times))
