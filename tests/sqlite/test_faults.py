import re
from functools import partial

import pytest

from tests.replicated.readers import MISSED_RECEIPTS
from tests.simulation import takeovers
from tests.sqlite.faults import only_with, run_seed
from tests.sqlite.mutants import STORAGE_MUTANTS
from tests.support.extent import seeds
from trio_raft._sqlite import writer
from trio_raft.testing import SimulationFailed
from trio_raft.testing._mutants import MUTANTS

pytestmark = pytest.mark.slow

without_readers = partial(run_seed, inline_writes=False, has_readers=False)
"""Changes of the reads then leave a seed's faults alone."""

CATCHING_SEEDS = {
    "index-outside-savepoint": (without_readers, 24),
    "lost-transaction-unnoticed": (only_with("host error"), 5),
    "index-before-lock": (takeovers.run_seed, 6),
    "snapshots-before-lock": (takeovers.run_seed, 9),
    "abandoned-call-unlocked": (takeovers.run_seed, 3),
    "late-call-runs": (takeovers.run_seed, 0),
    "abandoned-machine-stays-open": (without_readers, 12),
    "node-closed-after-release": (takeovers.run_seed, 3),
    "lost-wal-trusted": (without_readers, 24),
    "old-file-trusted": (without_readers, 20),
    "checkpoint-before-note": (without_readers, 2),
    "checkpoints-by-sqlite": (without_readers, 2),
    "always-rebuilt": (without_readers, 35),
    "failed-commit-noted": (without_readers, 26),
    "replaced-file-unnoticed": (only_with("replaced file"), 0),
    "replaced-file-read": (without_readers, 34),
    "overwritten-file-unnoticed": (only_with("replaced file"), 0),
}
"""For each mutant: the run, and a seed that catches it."""

FURTHER_SEEDS = 40
"""A change of the code may give a seed other faults.  Then these are tried, and the table should get a new one."""


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_a_bank_keeps_its_total_and_each_transfer_once(seed):
    assert run_seed(seed)["acknowledged"] > 0


def test_each_mutant_has_a_seed():
    assert CATCHING_SEEDS.keys() == STORAGE_MUTANTS.keys()


@pytest.mark.parametrize("name", CATCHING_SEEDS)
def test_the_seeds_catch_a_mutant(name):
    """Each takes out one thing that keeps the index and the rows together (S8)."""
    run, seed = CATCHING_SEEDS[name]
    with STORAGE_MUTANTS[name].applied(), pytest.raises((SimulationFailed, AssertionError)) as caught:
        list(map(run, range(seed, seed + 1 + FURTHER_SEEDS)))
    # So fails a mutant that no longer fits the code.
    assert not re.search("AttributeError|TypeError|NameError", str(caught.value))


def test_the_seeds_catch_a_lease_read_without_a_lease():
    """About one seed in four does, such as the first of these (Q2)."""
    with MUTANTS["lease-unchecked"].applied(), pytest.raises((AssertionError, ExceptionGroup)) as caught:
        list(map(only_with("crash", has_readers=True), range(4, 24)))
    assert re.search(f"a lease .* {MISSED_RECEIPTS}", repr(caught.value))


def test_a_database_that_does_not_store_its_index_fails(monkeypatch):
    """A newer snapshot hides this at a restart, so not every seed fails."""
    monkeypatch.setattr(writer, "STORE_INDEX_AND_TIME", "select ?, ?, ?, ?, ?, ?, ?")
    with pytest.raises(SimulationFailed):
        list(map(without_readers, range(1, 6)))
