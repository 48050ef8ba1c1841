"""A plugin that learns which tests use the real clock.  ``--real-clock`` runs only those.

A test uses it if it starts Trio without a mock clock, asyncio, a thread or a process, or has a fixture of its module.
As for ``--last-failed``, pytest's cache keeps what the earlier runs found.  A test that has not passed yet is run.
"""

import asyncio
import functools
import os
import subprocess
import threading

import pytest
import trio._core._run
import trio._core._thread_cache

SIGNS = (
    (trio._core._run.SystemClock, "start_clock"),
    (trio._core._thread_cache.ThreadCache, "start_thread_soon"),
    (asyncio.BaseEventLoop, "__init__"),
    (threading.Thread, "start"),
    (subprocess.Popen, "__init__"),
)
CACHE_KEY = "trio_raft/without_real_clock"


class RealClock:
    def __init__(self, config):
        self._config = config
        self._is_used = False
        self._used_by = {}
        os.register_at_fork(before=self._note)
        for owner, name in SIGNS:
            setattr(owner, name, self._noting(getattr(owner, name)))

    def _note(self):
        self._is_used = True

    def _noting(self, method):
        @functools.wraps(method)
        def noting(*arguments, **options):
            self._note()
            return method(*arguments, **options)

        return noting

    def pytest_collection_modifyitems(self, items):
        if self._config.option.real_clock:
            others = self._known_without()
            self._config.hook.pytest_deselected(items=[item for item in items if name_of(item) in others])
            items[:] = [item for item in items if name_of(item) not in others]

    def pytest_runtest_logstart(self):
        self._is_used = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        """A worker's report carries the finding to the process that stores it."""
        report = yield
        report.uses_real_clock = self._is_used or shares_a_fixture(item)
        return report

    def pytest_runtest_logreport(self, report):
        name = name_of(report)
        # One that failed or was skipped may not have come so far.
        self._used_by[name] = self._used_by.get(name) or not report.passed or report.uses_real_clock

    def pytest_sessionfinish(self):
        if hasattr(self._config, "workerinput"):
            return
        without = {name for name, is_used in self._used_by.items() if not is_used}
        self._config.cache.set(CACHE_KEY, sorted((self._known_without() - self._used_by.keys()) | without))

    def _known_without(self):
        return set(self._config.cache.get(CACHE_KEY, []))


def name_of(item_or_report):
    """Unlike the node id, it does not contain xdist's group."""
    _, _, test = item_or_report.location
    return f"{item_or_report.nodeid.partition('::')[0]}::{test}"


def shares_a_fixture(item):
    """With the other tests of its file.  Such a fixture is a server or a browser."""
    return any(each.scope == "module" for found in item._fixtureinfo.name2fixturedefs.values() for each in found)


def add_option(parser):
    parser.addoption("--real-clock", action="store_true", help="skip the tests that have passed without the real clock")


def register(config):
    if config.pluginmanager.hasplugin("cacheprovider"):
        config.pluginmanager.register(RealClock(config))
