"""What the gate leaves out of the tests of the simulator, and ``make soak`` does not."""

import pytest

from tests.support.extent import extent
from tests.support.shortcuts import one_hash_seed, shorten_final_check
from trio_raft.testing._machine_check import other_processes

__all__ = ["one_hash_seed"]

WHOLE_CHECK = (
    *("final_check", "programs", "staged_runs", "stories"),
    *("cli", "deploy", "failover", "identity", "membership", "mutants", "progress_check", "swarm"),
)
"""These files test the final check itself, or have random runs."""


@pytest.fixture(autouse=True)
def two_hash_seeds(monkeypatch):
    """``check_machine`` starts an interpreter for each, and two can differ."""
    every = other_processes.HASH_SEEDS
    monkeypatch.setattr(other_processes, "HASH_SEEDS", extent(every[:2], every))


@pytest.fixture(autouse=True)
def short_final_check(request, monkeypatch):
    if request.path.stem.removeprefix("test_") not in WHOLE_CHECK:
        shorten_final_check(monkeypatch)
