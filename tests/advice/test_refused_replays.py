"""An operator obeys ``status`` after a power cut, from which some members return with edited code, and others never."""

import attrs
import pytest
import trio

from tests.advice.test_deploys import says
from tests.replicated.deploys import hotel
from tests.replicated.doubts import WITH_LOG, both_kinds, differ, income, lead, left_in_doubt, pay, problems, rebuild

GO_BACK = "stop the writers, and then go back to the earlier code"


def of_size(size):
    return attrs.evolve(left_in_doubt(WITH_LOG), size=size)


async def pay_thrice(cluster):
    """The clients are told of an income of 30, which code with a fee does not replay."""
    cluster.expect_divergence()
    leader = await lead(cluster, "n1")
    for _ in range(3):
        await pay(leader, 10)
    await trio.sleep(2)


async def add_learner(cluster):
    learner = await cluster.start_new()
    await (await cluster.wait_leader()).add_member(learner, f"{learner}:1", voter=False)
    await trio.sleep(5)  # The leader takes a snapshot for the learner, which must not cover later payments.
    return learner


async def go_back(cluster, program, running):
    """Take the steps of the runbook's "A refused replay".  Then each member has every payment, and takes another."""
    await cluster.deploy(program(), *running, orderly=True)
    leader = await cluster.wait_leader()
    for name in sorted(set(cluster.ids) - set(running)):
        await leader.remove_member(name)
    assert await leader.repair() == ()
    await pay(leader, 10)
    assert [await income(cluster.nodes[name]) for name in running] == [40] * len(running)
    assert not (await leader.verify()).diverged
    assert await problems(leader, "fenced") == {}


@pytest.mark.gate_cases(1)
@pytest.mark.usefixtures("in_format_6")
@both_kinds
@pytest.mark.parametrize(("size", "dead"), [(3, ["n3"]), (5, ["n5"]), (5, ["n4", "n5"])])
async def test_the_running_members_go_back_if_the_others_cannot_return(raft_cluster, program, size, dead):
    async with raft_cluster(program(), of_size(size)) as cluster:
        await pay_thrice(cluster)
        running = [name for name in cluster.ids if name not in dead]
        await cluster.kill(*dead)
        await rebuild(cluster, program(fee=1), *running)
        for name in running:
            remedy = (await problems(cluster.nodes[name], "fenced"))[name].remedy
            says(remedy, f"First bring back {', '.join(dead)}", "cannot return", GO_BACK, "Only if", "unfence")
        await go_back(cluster, program, running)


async def test_members_without_a_quorum_go_back_too(raft_cluster):
    """That does not end the outage, but it gives the member its right state again."""
    async with raft_cluster(hotel(), of_size(3)) as cluster:
        await pay_thrice(cluster)
        await cluster.kill("n2", "n3")
        await rebuild(cluster, hotel(fee=1), "n1")
        remedy = (await problems(cluster.nodes["n1"], "fenced"))["n1"].remedy
        says(remedy, "First bring back n2, n3", "cannot return", GO_BACK)
        assert "unfence" not in remedy
        await cluster.deploy(hotel(), orderly=True)
        assert await problems(cluster.nodes["n1"], "fenced") == {}
        await cluster.start("n2")
        await cluster.wait_leader()
        assert [await income(cluster.nodes[name]) for name in ("n1", "n2")] == [30, 30]


async def test_the_voters_go_back_without_waiting_for_a_learner(raft_cluster):
    async with raft_cluster(hotel(), of_size(3)) as cluster:
        voters = cluster.ids
        learner = await add_learner(cluster)
        await pay_thrice(cluster)
        await cluster.kill(learner)
        await rebuild(cluster, hotel(fee=1), *voters)
        remedy = (await problems(cluster.nodes["n1"], "fenced"))["n1"].remedy
        assert remedy.startswith(f"Every member has refused its replay, so {GO_BACK}")
        await go_back(cluster, hotel, voters)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("has_refused", [False, True])
@pytest.mark.parametrize(
    ("size", "wrong", "dead"), [(3, ["n2"], "n3"), (5, ["n2", "n3"], "n5"), (3, ["n2"], "learner")]
)
async def test_nobody_goes_back_while_a_right_member_serves(raft_cluster, size, wrong, dead, has_refused):
    async with raft_cluster(hotel(), of_size(size)) as cluster:
        if dead == "learner":
            dead = await add_learner(cluster)
        leader = await differ(cluster, hotel, **dict.fromkeys(wrong, 1))
        await cluster.kill(dead)
        if has_refused:
            await rebuild(cluster, hotel(fee=2), *wrong)
        await trio.sleep(2)
        assert await income(leader) == 10
        for name in "n1", *wrong:
            fence = (await problems(cluster.nodes[name], "fenced"))["n2"]
            says(fence.remedy, f"First bring back {dead} with unchanged code", "trio-raft repair")
            assert "go back" not in fence.remedy
            assert "unfence" not in fence.remedy
        await cluster.start(dead)
        await trio.sleep(3)
        assert await leader.repair() == tuple(wrong)
        assert [await income(node) for node in cluster.nodes.values()] == [10] * len(cluster.ids)
