"""A sample of the drawn repairs, and staged cases of what they have found.  ``make soak`` runs 500 seeds."""

from contextlib import nullcontext
from functools import partial

import pytest
import trio

from tests.simulation import repairs
from tests.simulation.repair_accidents import AccidentRun
from tests.simulation.repair_elections import ElectionRun
from tests.simulation.repair_faults import FaultRun, shop_class
from tests.support.catching import check_some_seed_fails
from tests.support.extent import extent
from tests.support.formats import held_at
from trio_raft import Snapshots
from trio_raft.testing import ClusterSettings

Shop = shop_class(100)
WITH_LOG = ClusterSettings(snapshots=Snapshots())
OTHER_STATE = "the chosen state has|have kept"


@pytest.mark.soak
@pytest.mark.parametrize("seed", extent((2, 4, 5, 6, 10, 14, 16, 19, 25), range(40)))
def test_an_operator_who_obeys_the_messages_and_a_disturbed_repair_both_reach_equal_states(seed):
    """No acknowledged command is lost (V7).  The seeds of the gate have each cause of an accident."""
    assert repairs.run_seed(seed, parts=[AccidentRun, FaultRun])["repairs that succeeded"] > 0


@pytest.mark.parametrize("seed", extent((2,), range(20)))
def test_a_tie_outlasts_elections_but_not_its_end(seed):
    """Some members are down while the tie begins, or while it ends (V6).  ``test_stop_in_a_tie`` stages the first."""
    assert repairs.run_seed(seed, parts=[ElectionRun])["repairs that succeeded"] > 0


class OutvotedLeaderRun(AccidentRun):
    """A deploy reaches all followers between two sales.  Few seeds draw that, and the others end in a tie."""

    async def deploy_to_some(self, members):
        leader = await self.cluster.wait_leader()
        for member in members:
            if member != leader.node_id:
                await self.operator.deploy(self.accident.correct_code, member, orderly=True)
        await trio.sleep(1)
        await self.trade(3)


@pytest.mark.parametrize(
    ("name", "part", "likely_seed", "failure"),
    [
        ("majority-always-wins", OutvotedLeaderRun, 2, "has replaced a better state"),
        ("outvoted-leader-first", AccidentRun, 25, "are lost"),
        ("repair-ends-early", FaultRun, 6, OTHER_STATE),
        ("votes-hide-ties", ElectionRun, 0, "has acknowledged a sale in a tie"),
        ("ended-ties-count", ElectionRun, 2, "has stopped a cluster whose tie has ended"),
        pytest.param("kept-state-unwatched", FaultRun, 76, OTHER_STATE, marks=pytest.mark.soak),
    ],
)
@pytest.mark.fixed_seeds  # Without its likely seed, a search can take minutes.
def test_the_repairs_catch_each_mutant(name, part, likely_seed, failure):
    """A change of the protocol may move the mistake to another seed."""
    # In a later format, the followers of a damaged leader halt, and do not outvote it.
    with repairs.REPAIR_MUTANTS[name].applied(), held_at(6) if name == "outvoted-leader-first" else nullcontext():
        check_some_seed_fails(partial(repairs.run_seed, parts=[part]), (likely_seed, *range(100)), match=failure)


async def make_tie(cluster):
    """The members get the prices 100, 110 and 120, and n1 leads."""
    cluster.expect_divergence()
    await cluster.deploy(shop_class(110), "n2", orderly=True)
    await cluster.deploy(shop_class(120), "n3", orderly=True)
    if (leader := await cluster.wait_leader()).node_id != "n1":
        await leader.transfer_leadership("n1")
    await cluster.nodes["n1"].propose(Shop.sell(0, None))
    await cluster.nodes["n1"].verify()


def trust_of(cluster, member):
    return cluster.members[member].life.server.trust


@pytest.mark.gate_cases(1)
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
