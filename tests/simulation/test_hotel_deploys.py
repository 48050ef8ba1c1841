"""The swarms of wrong and of right deploys.  ``make soak`` runs 500 seeds of each."""

import pytest

from tests.simulation import right_deploys, wrong_deploys
from tests.simulation.hotels import RIGHT, WRONG
from tests.support.extent import extent


@pytest.mark.parametrize("seed", extent([2, 3], range(4 * len(WRONG))))
def test_a_wrong_deploy_is_contained(seed):
    """It changes no past in silence, and a member that differs is fenced (V2, V4)."""
    assert wrong_deploys.run_seed(seed)["acknowledged"] > 0


@pytest.mark.parametrize("seed", extent([1, 7], range(2 * len(RIGHT))))
def test_a_right_deploy_fences_nobody(seed):
    assert right_deploys.run_seed(seed)["acknowledged"] > 0


@pytest.mark.parametrize(
    ("name", "failure", "likely_seed"),
    [
        ("no-closing-snapshot", "fails after an orderly close", 2),
        ("no-fresh-snapshot", "has got a changed past", 10),
        ("unchecked-replay", "has got a changed past", 3),
        ("no-fence", "are the majority, but set() are fenced", 2),
        pytest.param("fenced-never-campaigns", "virtual seconds: a leader", 2, marks=pytest.mark.soak),
    ],
)
def test_the_wrong_deploys_catch_each_mutant(name, failure, likely_seed):
    """A change of the protocol may move the mistake to another seed."""
    with wrong_deploys.GUARD_MUTANTS[name].applied(), pytest.raises((AssertionError, ExceptionGroup)) as caught:
        for seed in (likely_seed, *range(50)):
            wrong_deploys.run_seed(seed)
    assert failure in repr(caught.value)
