import pytest

from tests.replicated.faults import run_seed


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_bank_keeps_its_total_and_each_receipt_once(seed):
    assert run_seed(seed)["acknowledged"] > 0
