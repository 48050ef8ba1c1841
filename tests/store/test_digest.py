"""A store that is restored from snapshots has the digest of one that applies the log."""

import random

import pytest

from tests.store.driving import Driver, commit, put
from tests.store.test_model import Model, outcome, random_command, step
from tests.support.status import hashed
from trio_raft.store import _history, _machine


def digest(driver):
    return hashed(driver.machine.state_digest())


@pytest.mark.parametrize("portion", [1000, 1])
@pytest.mark.parametrize("seed", range(3))
def test_restored_store_has_the_same_digest(seed, portion, monkeypatch):
    """Also later, with a history that overflows, hidden keys, waiters and queues.  Each change shows (V1)."""
    monkeypatch.setattr(_machine, "MOST_ITEMS", portion)
    monkeypatch.setattr(_history, "BLOCK_BYTES", 4 << 10)
    monkeypatch.setattr(_history, "HISTORY_BYTES", 20 << 10)
    rng, applies, restores, model = random.Random(seed), Driver(), Driver(), Model()
    states = {}
    for number in range(300):
        command = random_command(rng, model, f"lease {number}", has_quota=portion > 1)
        captured, before = applies.machine.state_digest(), digest(applies)
        model = step(applies, model, command)
        outcome(restores.apply, command)
        seconds = rng.choice([0.01] * 12 + [0.4] * 6 + [6])
        for driver in (applies, restores):
            driver.advance(seconds)
        model.end([name for name, lease in model.leases.items() if lease.ends <= applies.time], time=applies.time)
        model.serve()
        if rng.random() < 0.2:
            restores.restore(restores.saved())
        assert hashed(captured) == before
        assert digest(restores) == digest(applies)
        assert states.setdefault(digest(applies), applies.machine._capture()) == applies.machine._capture()
    assert len(states) > 100


def test_one_value_changes_the_digest():
    one, other = Driver(), Driver()
    one.apply(commit(put("a", b"\1")))
    other.apply(commit(put("a", b"\2")))
    assert digest(one) != digest(other)
