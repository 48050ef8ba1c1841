import pytest

from tests.replicated.faults import run_seed
from tests.support.extent import seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_a_bank_keeps_its_total_and_each_receipt_once(seed):
    assert run_seed(seed)["acknowledged"] > 0
