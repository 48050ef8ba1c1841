"""Fixtures that shorten the store's tests, and that spare those on the real clock a race."""

import pytest

from tests.store.styles import PATIENCE
from tests.support.shortcuts import shorten_final_check
from trio_raft._server.raft.membership import bootstrap
from trio_raft.store._client import renewal


@pytest.fixture(autouse=True)
def short_final_check(monkeypatch):
    shorten_final_check(monkeypatch)


@pytest.fixture
def awaited_releases(monkeypatch):
    """A block and a store end only after their releases.  Otherwise a slow disk lets them go on after a second."""
    monkeypatch.setattr(renewal, "RELEASE_SECONDS", PATIENCE)
    monkeypatch.setattr(renewal, "CLOSE_SECONDS", PATIENCE)


@pytest.fixture
def prompt_founders(monkeypatch):
    """A new member does not listen for an earlier cluster, which would be most of a short test's time."""
    monkeypatch.setattr(bootstrap, "LISTENING_INTERVALS", 0)
