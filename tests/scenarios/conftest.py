"""In the gate, a scenario ends with the short final check."""

import pytest

from tests.support.shortcuts import one_hash_seed, shorten_final_check

__all__ = ["one_hash_seed"]


@pytest.fixture(autouse=True)
def short_final_check(monkeypatch):
    shorten_final_check(monkeypatch)
