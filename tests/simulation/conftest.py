"""What the gate leaves out of the tests of the simulator, and ``make soak`` does not."""

import pytest

from tests.support.shortcuts import one_hash_seed, shorten_final_check

__all__ = ["one_hash_seed"]

WHOLE_CHECK = (
    *("final_check", "programs", "staged_runs", "stories"),
    *("cli", "deploy", "failover", "identity", "membership", "mutants", "progress_check", "swarm"),
)
"""These files test the final check itself, or have random runs."""


@pytest.fixture(autouse=True)
def short_final_check(request, monkeypatch):
    if request.path.stem.removeprefix("test_") not in WHOLE_CHECK:
        shorten_final_check(monkeypatch)
