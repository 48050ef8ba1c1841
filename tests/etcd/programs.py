"""Shared by the tests that run programs written for etcd. They take minutes, and every wait has a deadline."""

import importlib.util
import os
import time
from collections.abc import Callable
from typing import NoReturn, TypeVar

import pytest

T = TypeVar("T")

DEADLINE_SECONDS = 240
"""Each stall of the machine counts as an outage. So a dead holder's lease can last a minute longer than its ttl."""

POLL_SECONDS = 1


def missing(what: str) -> NoReturn:
    """Skip the test, except in CI, which must run it."""
    stop = pytest.fail if os.environ.get("CI") else pytest.skip
    stop(f"this test needs {what}")


def need_modules(*names: str) -> None:
    if absent := [name for name in names if importlib.util.find_spec(name) is None]:
        missing(f"{', '.join(absent)}: pip install -e '.[test-etcd]'")


def plain_environment() -> dict[str, str]:
    """An environment without this user's proxies, and without settings for pytest, Patroni, PostgreSQL or tooz."""
    return {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ} | {"LANG": "C.UTF-8"}


def eventually(what: str, probe: Callable[[], T]) -> T:
    """Return the first true result. For waits that include a lease's ttl, and for probes that are not cheap."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := probe()):
        assert time.monotonic() < deadline, f"waited {DEADLINE_SECONDS} s for {what}"
        time.sleep(POLL_SECONDS)
    return result


def keep_checking(seconds: float, check: Callable[[], object]) -> None:
    """Call ``check`` again and again, the last time after so many seconds."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        check()
        time.sleep(POLL_SECONDS)
    check()
