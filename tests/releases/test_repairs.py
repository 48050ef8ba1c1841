"""Real processes of the last release and of this checkout repair each other's states.

n1 leads, and n2 directs the repair.
"""

import itertools

import pytest

from tests.releases.test_doubts import start
from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, cluster, ports
from tests.support.extent import extent
from tests.support.releases import LAST

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes

MIXTURES = [each for each in itertools.product([LAST, NEW], repeat=3) if len(set(each)) == 2]
"""The releases of n1, n2 and n3."""


async def check_all_go_on_from(cluster, income):
    assert await cluster.call_all("income") == [[income, "serves"]] * 3
    assert await cluster.call("n2", "differ", dict.fromkeys(FOUNDERS, 5)) == []
    assert await cluster.call_all("income") == [[income + 5, "serves"]] * 3


@pytest.mark.parametrize(FOUNDERS, extent([(LAST, NEW, LAST)], MIXTURES))
async def test_a_wrong_member_takes_the_state_of_the_majority(cluster, n1, n2, n3):
    await start(cluster, n1, n2, n3)
    assert await cluster.call("n1", "differ", {"n1": 10, "n2": 10, "n3": 11}) == ["n3"]

    assert await cluster.call("n2", "repair", None) == ["n3"]
    await check_all_go_on_from(cluster, 10)


@pytest.mark.parametrize("keep", extent(["n1"], ["n1", "n3"]))
@pytest.mark.parametrize(FOUNDERS, extent([(NEW, LAST, NEW)], MIXTURES))
async def test_in_a_tie_all_take_the_state_that_the_operator_keeps(cluster, n1, n2, n3, keep):
    incomes = {"n1": 10, "n2": 11, "n3": 12}
    await start(cluster, n1, n2, n3)
    assert await cluster.call("n1", "differ", incomes) == list(FOUNDERS)
    assert "--keep n1" in await cluster.call("n2", "repair", None)

    assert await cluster.call("n2", "repair", keep) == [each for each in FOUNDERS if each != keep]
    await check_all_go_on_from(cluster, incomes[keep])
