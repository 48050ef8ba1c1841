"""A sample of the careless deploys.  ``make soak`` runs 500 seeds."""

import pytest

from tests.simulation import careless_deploys
from tests.support.catching import check_some_seed_fails
from tests.support.extent import extent
from trio_raft._server import start_steps


@pytest.mark.parametrize("seed", extent(range(8, 14), range(40)))
def test_a_careless_deploy_gives_no_wrong_result_and_no_dead_end(seed):
    """The seeds of the gate have each program, a learner, refused starts and accepted edits (C10)."""
    careless_deploys.run_seed(seed)


@pytest.mark.fixed_seeds
def test_the_run_catches_members_that_refuse_nothing(monkeypatch):
    async def check(*_, **__):
        pass

    monkeypatch.setattr(start_steps, "check_start", check)
    check_some_seed_fails(careless_deploys.run_seed, range(8, 60), match="a wrong result")
