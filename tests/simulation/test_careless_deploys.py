"""A sample of the careless deploys.  ``make soak`` runs 500 seeds."""

from functools import partial

import pytest

from tests.simulation import careless_deploys
from tests.sqlite.rollout_mutants import ROLLOUT_MUTANTS
from tests.support.catching import check_some_seed_fails
from tests.support.extent import extent
from trio_raft._server import start_steps


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("seed", extent(range(8, 15), range(40)))
def test_a_careless_deploy_gives_no_wrong_result_and_no_dead_end(seed):
    """The seeds of the gate have each program.  (C10, D1, D3)"""
    careless_deploys.run_seed(seed)


@pytest.mark.fixed_seeds
def test_the_run_catches_members_that_refuse_nothing(monkeypatch):
    async def check(*_, **__):
        pass

    monkeypatch.setattr(start_steps, "check_start", check)
    check_some_seed_fails(partial(careless_deploys.run_seed, program="class"), range(8, 60, 4), match="a wrong result")


@pytest.mark.fixed_seeds
@pytest.mark.parametrize(
    ("mutant", "first_seed", "finding"),
    [("edit-before-conversion", 3, "a wrong conversion"), ("missed-member-deploys", 9, "an undone deploy")],
)
def test_the_run_catches_a_wrong_rollout(mutant, first_seed, finding):
    run_seed = partial(careless_deploys.run_seed, program="database")
    with ROLLOUT_MUTANTS[mutant].applied():
        check_some_seed_fails(run_seed, range(first_seed, first_seed + 100), match=finding)
