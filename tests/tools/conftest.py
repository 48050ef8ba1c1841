"""Shared by the tests of the tools."""

import functools

import pytest

from tests.processes.conftest import warm_starts
from tests.support.warm_starts import warmly
from tests.tasks.conftest import without_syncs
from trio_raft import __main__ as command
from trio_raft._recovery import rebuild
from trio_raft._types import lost_indexes

__all__ = ["warm_starts", "without_syncs"]


@pytest.fixture(scope="module")
def warm_module():
    """As ``warm_starts``, for a module whose tests share their servers."""
    with warmly():
        yield


@pytest.fixture
def shared_parser(monkeypatch):
    """Building the parser takes longer than most commands.  Not for ``completion``, which changes it."""
    monkeypatch.setattr(command, "_parser", lambda: _parser_of(command.program()))


@functools.cache
def _parser_of(_program, build=command._parser):
    return build()


@pytest.fixture(autouse=True)
def unix_time(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The Unix time in seconds, which becomes the first term of a recovered cluster.  Change its only item."""
    now = [0]
    monkeypatch.setattr(rebuild, "unix_time", lambda: now[0])
    return now


@pytest.fixture(autouse=True)
def one_placeholder(monkeypatch):
    """Some tests recover a hundred times, into tiny segments."""
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 1)
