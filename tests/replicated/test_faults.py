import re

import pytest

from tests.replicated.faults import run_seed
from tests.replicated.readers import MISSED_RECEIPTS
from tests.support.extent import seeds
from trio_raft.testing._mutants import MUTANTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_a_bank_keeps_its_total_and_each_receipt_once(seed):
    assert run_seed(seed)["acknowledged"] > 0


def test_the_seeds_catch_a_lease_read_without_a_lease():
    """About one seed in four does, such as the first of these (Q2)."""
    with MUTANTS["lease-unchecked"].applied(), pytest.raises((AssertionError, ExceptionGroup)) as caught:
        list(map(run_seed, range(4, 24)))
    assert re.search(f"a lease .* {MISSED_RECEIPTS}", repr(caught.value))
