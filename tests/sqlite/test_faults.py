import pytest

from tests.sqlite.faults import run_seed
from trio_raft._sqlite import writer
from trio_raft.testing import SimulationFailed


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_bank_keeps_its_total_and_each_transfer_once(seed):
    assert run_seed(seed)["acknowledged"] > 0


@pytest.mark.slow
def test_a_database_that_does_not_store_its_index_fails(monkeypatch):
    """A newer snapshot hides this at a restart, so not every seed fails."""
    monkeypatch.setattr(writer, "STORE_INDEX", "select ?, ?, ?, ?, ?, ?")
    with pytest.raises(SimulationFailed):
        list(map(run_seed, range(1, 6)))
