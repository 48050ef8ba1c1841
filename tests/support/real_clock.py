"""A plugin that lets a test use the real clock only with the marker ``real_clock``, and bounds the time of such a test.

A test uses the real clock if it or one of its fixtures starts Trio without a mock clock, asyncio, a thread or a
process.  No seed repeats such a test, and a busy machine changes its course.

A marked test that exceeds its bound gets a Ctrl-C, so that it stops its servers and fails alone.  If that does not end
it, ``faulthandler`` ends the process, as it does for a test without the marker.  ``-o faulthandler_timeout=0`` lifts
both limits.
"""

import asyncio
import faulthandler
import functools
import os
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest
import trio._core._run
import trio._core._thread_cache
from _pytest.faulthandler import fault_handler_stderr_fd_key, get_timeout_config_value

from tests.support.extent import extent

BOUND_SECONDS = extent(300, 1800)
"""For a test with its fixtures.  It only ends a hang, so it leaves a busy machine much room."""

CLEANUP_SECONDS = 60

SIGNS = {
    "Trio without a mock clock": (trio._core._run.SystemClock, "start_clock"),
    "a worker thread of Trio": (trio._core._thread_cache.ThreadCache, "start_thread_soon"),
    "asyncio": (asyncio.BaseEventLoop, "__init__"),
    "a thread": (threading.Thread, "start"),
    "a process": (subprocess.Popen, "__init__"),
}


class Permission:
    """Fails a test that has used the real clock without the marker."""

    def __init__(self):
        self._started = None
        os.register_at_fork(before=functools.partial(self._note, "a process"))
        for what, (owner, name) in SIGNS.items():
            setattr(owner, name, self._noting(what, getattr(owner, name)))

    def _note(self, what):
        # Another thread was noted when it started, perhaps in an earlier test.
        if threading.current_thread() is threading.main_thread():
            self._started = self._started or what

    def _noting(self, what, method):
        @functools.wraps(method)
        def noting(*arguments, **options):
            self._note(what)
            return method(*arguments, **options)

        return noting

    def pytest_runtest_logstart(self):
        self._started = None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        yield
        if self._started and not item.get_closest_marker("real_clock"):
            pytest.fail(
                f"This test has started {self._started}, so it depends on the real clock. If it needs that, mark it "
                "with @pytest.mark.real_clock. Otherwise run it on trio_raft.testing, or with autojump_clock.",
                pytrace=False,
            )


class Bound:
    """Interrupts a marked test that takes too long."""

    def __init__(self):
        self._is_exceeded = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_setup(self, item):
        if item.get_closest_marker("real_clock"):
            stderr = item.config.stash[fault_handler_stderr_fd_key]
            faulthandler.dump_traceback_later(BOUND_SECONDS + CLEANUP_SECONDS, file=stderr, exit=True)
            signal.signal(signal.SIGALRM, self._interrupt)
            signal.setitimer(signal.ITIMER_REAL, BOUND_SECONDS)
        with self._as_failure():
            yield

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        with self._as_failure():
            yield

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self):
        with self._as_failure():
            try:
                yield
            finally:
                self._disarm()

    def pytest_enter_pdb(self):
        self._disarm()

    def _disarm(self):
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)

    def _interrupt(self, *_):
        self._is_exceeded = True
        faulthandler.dump_traceback(sys.__stderr__)
        signal.raise_signal(signal.SIGINT)

    @contextmanager
    def _as_failure(self):
        """pytest would take the ``KeyboardInterrupt`` for the user's, and end the run."""
        try:
            yield
        finally:
            if self._is_exceeded:
                self._is_exceeded = False
                pytest.fail(
                    f"This test was interrupted after {BOUND_SECONDS} s. Its stderr has the stack of each thread."
                )


def register(config):
    config.pluginmanager.register(Permission())
    if get_timeout_config_value(config) and hasattr(signal, "SIGALRM"):
        config.pluginmanager.register(Bound())
