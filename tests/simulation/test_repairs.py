"""A sample of the repairs under faults, and staged cases of what they have found.  ``make soak`` runs 500 seeds."""

import pytest
import trio

from tests.simulation import repairs
from tests.support.catching import check_some_seed_fails
from tests.support.extent import extent
from trio_raft import Snapshots
from trio_raft.testing import ClusterSettings

Shop = repairs.shop_class(100)
WITH_LOG = ClusterSettings(snapshots=Snapshots())


@pytest.mark.parametrize("seed", extent(range(5), range(40)))
def test_a_repair_leaves_the_chosen_state_on_every_member(seed):
    """No acknowledged command is lost, and repeating an interrupted repair finishes it (V7)."""
    assert repairs.run_seed(seed)["repairs that succeeded"] > 0


@pytest.mark.parametrize(
    ("name", "likely_seed"),
    [("repair-ends-early", 0), pytest.param("kept-state-unwatched", 76, marks=pytest.mark.soak)],
)
def test_the_repairs_catch_each_mutant(name, likely_seed):
    """A change of the protocol may move the mistake to another seed."""
    with repairs.REPAIR_MUTANTS[name].applied():
        check_some_seed_fails(repairs.run_seed, (likely_seed, *range(100)), match="the chosen state has|have kept")


async def make_tie(cluster):
    """The members get the prices 100, 110 and 120, and n1 leads."""
    cluster.expect_divergence()
    await cluster.deploy(repairs.shop_class(110), "n2", orderly=True)
    await cluster.deploy(repairs.shop_class(120), "n3", orderly=True)
    if (leader := await cluster.wait_leader()).node_id != "n1":
        await leader.transfer_leadership("n1")
    await cluster.nodes["n1"].propose(Shop.sell(0, None))
    await cluster.nodes["n1"].verify()


def trust_of(cluster, member):
    return cluster.members[member].life.server.trust


@pytest.mark.parametrize("director", ["n1", "n2"])
async def test_keep_is_refused_if_the_state_is_replaced_while_the_first_reports_are_gathered(raft_cluster, director):
    """Otherwise the repair would spread the state of n1, and report that it has kept that of n2 (V7)."""
    async with raft_cluster(Shop, WITH_LOG) as cluster:
        await make_tie(cluster)
        cluster.slow_restores(0.3)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.nodes["n1"].repair, "n1")
            await cluster.until(lambda: trust_of(cluster, "n2").taken_at, "n2 has the snapshot of n1")
            nursery.cancel_scope.cancel()
        assert cluster.machines["n2"].prices == {0: 110}
        with pytest.raises(ValueError, match="n2 takes, or has taken, another member's state"):
            await cluster.nodes[director].repair("n2")
        assert cluster.machines["n3"].prices == {0: 120}
