"""The swarms of wrong deploys, of right ones, and of mistakes that combine.  ``make soak`` runs 500 seeds of each."""

import re

import pytest
import trio

from tests.simulation import doubts, right_deploys, wrong_deploys
from tests.simulation.hotels import INSIDE_SQLITE, REWRITES, RIGHT, WRONG, changes_of, hotel
from tests.support.catching import check_some_seed_fails
from tests.support.extent import extent
from trio_raft import Timeouts
from trio_raft.testing import Cluster, ClusterSettings, run
from trio_raft.testing._running_cluster import checked_cluster

VERIFY_SECONDS = 30


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seed", extent([2, 6], range(3 * len(WRONG))))
def test_a_wrong_deploy_is_contained(seed):
    """It changes no past in silence, and a member that differs is fenced (V2, V4)."""
    assert wrong_deploys.run_seed(seed)["acknowledged"] > 0


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seed", extent([1, 7], range(2 * len(RIGHT))))
def test_a_right_deploy_fences_nobody(seed):
    assert right_deploys.run_seed(seed)["acknowledged"] > 0


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("seed", extent([2, 3], range(20)))
def test_the_steps_of_the_status_mend_mistakes_that_combine(seed):
    """Meanwhile a quorum serves, no copy decides a tie, and no state in doubt is lost (V4, V5, V6)."""
    assert doubts.run_seed(seed)["acknowledged"] > 0


async def fenced_after_a_deploy(change, seconds):
    """Without faults, a follower gets the changed code.  Returns it, and who is fenced so long after the next calls."""
    old = hotel(change[0])
    settings = ClusterSettings(size=3, seed=0, timeouts=Timeouts(verify_interval=VERIFY_SECONDS))
    async with checked_cluster(lambda nursery: Cluster(nursery, old, settings)) as cluster:
        await cluster.start()
        cluster.expect_divergence()
        leader = await cluster.wait_leader()
        await leader.propose(old.book(1, 2))
        follower = min(set(cluster.ids) - {leader.node_id})
        await cluster.deploy(hotel(*change), follower)
        await leader.propose(old.walk_in(2, 2))
        await leader.propose(old.book(3, 2))
        await trio.sleep(seconds)
        return follower, [server.node_id for server in cluster.servers() if not server.trust.may.serve]


@pytest.mark.gate_cases(2)
@pytest.mark.usefixtures("in_format_6")
@pytest.mark.parametrize("kind", changes_of("database", WRONG))
def test_a_wrong_database_is_fenced_within_5_s_or_by_the_next_digest(kind):
    seconds = VERIFY_SECONDS + 1 if kind == INSIDE_SQLITE else 5
    follower, fenced = run(fenced_after_a_deploy, WRONG[kind], seconds, seed=0)
    assert fenced == [follower]


@pytest.mark.gate_cases(1)
@pytest.mark.usefixtures("in_format_6")
@pytest.mark.parametrize("kind", REWRITES)
def test_a_rewrite_of_sql_fences_nobody(kind):
    _, fenced = run(fenced_after_a_deploy, REWRITES[kind], 5, seed=0)
    assert fenced == []


@pytest.mark.parametrize(
    ("name", "failure", "likely_seed"),
    [
        ("no-closing-snapshot", "fails after an orderly close", 2),
        pytest.param("no-fresh-snapshot", "has got a changed past", 10, marks=pytest.mark.soak),
        ("unchecked-replay", "has got a changed past", 3),
        ("no-fence", "are the majority, but set() are fenced", 2),
        pytest.param("fenced-never-campaigns", "virtual seconds: a leader", 2, marks=pytest.mark.soak),
    ],
)
def test_the_wrong_deploys_catch_each_mutant(name, failure, likely_seed):
    """A change of the protocol may move the mistake to another seed."""
    with wrong_deploys.GUARD_MUTANTS[name].applied():
        check_some_seed_fails(wrong_deploys.run_seed, (likely_seed, *range(50)), match=re.escape(failure))


@pytest.mark.parametrize(
    ("name", "failure"),
    [
        ("copies-vouch", "copies have"),
        ("nothing-kept", "without keeping its own"),
        pytest.param("no-state-in-a-tie", "a wiped member returns", marks=pytest.mark.soak),
    ],
)
def test_the_combined_mistakes_catch_each_mutant(name, failure):
    with doubts.TRUST_MUTANTS[name].applied():
        check_some_seed_fails(doubts.run_seed, range(3, 50), match=re.escape(failure))
