"""A store that is restored from snapshots has the digest of one that applies the log."""

import random

import pytest

from tests.store.comparing import PAUSES, Comparison, random_command
from tests.store.driving import Driver, commit, put
from tests.support.extent import seeds
from tests.support.status import hashed
from trio_raft.store._machine import apply as _machine
from trio_raft.store._machine import history


def digest(driver):
    return hashed(driver.machine.state_digest())


@pytest.mark.parametrize("portion", [pytest.param(1000, marks=pytest.mark.soak), 1])
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_restored_store_has_the_same_digest(seed, portion, monkeypatch):
    """Also later, with a history that overflows, hidden keys, waiters and queues.  Each change shows (V1)."""
    monkeypatch.setattr(_machine, "MAX_ITEMS", portion)
    monkeypatch.setattr(history, "BLOCK_BYTES", 4 << 10)
    monkeypatch.setattr(history, "HISTORY_BYTES", 20 << 10)
    run, states = Comparison(rng := random.Random(seed)), {}
    applies, restores = run.replayed, run.driver
    for number in range(300):
        captured, before = applies.machine.state_digest(), digest(applies)
        run.apply(random_command(run, f"lease {number}", is_format_2=number >= 150))
        run.advance(rng.choice(PAUSES))
        if rng.random() < 0.2:
            run.restore()
        assert hashed(captured) == before
        assert digest(restores) == (after := digest(applies))
        assert states.setdefault(after, state := applies.machine.state_digest()) == state
    assert len(states) > 100


def test_one_value_changes_the_digest():
    one, other = Driver(), Driver()
    one.apply(commit(put("a", b"\1")))
    other.apply(commit(put("a", b"\2")))
    assert digest(one) != digest(other)
