"""A few seeds of the drawn growth of a cluster of one.  ``make soak`` runs fresh ones."""

import pytest

from tests.simulation.growing import run_seed, serve_at_once
from tests.support.catching import check_some_seed_fails


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("seed", [0, 4, 15, 174111])
def test_one_cluster_serves_and_keeps_every_write(seed):
    """(O6)"""
    assert run_seed(seed)["acknowledged writes"]


def test_a_founder_that_does_not_wait_is_caught():
    with serve_at_once.applied():
        check_some_seed_fails(run_seed, range(30), match="two clusters serve under one list")
