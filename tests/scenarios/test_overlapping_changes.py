"""A change of the members meets another change, a transfer, or a member that has missed it."""

import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial

import pytest
import trio

import trio_raft
from tests.scenarios.test_membership import SNAPSHOTS, THREE, ends_removed, join, start_three, voters, writing
from tests.scenarios.test_transfer import failure_of
from tests.support.scenario import Scenario, running_scenario
from trio_raft import Node
from trio_raft._runtime.environment import Worker
from trio_raft._server.raft.elections.transfer import answer_timeout_now
from trio_raft._transport.handshake import Handshake
from trio_raft._types.messages import TimeoutNow
from trio_raft.abc import SaveVote
from trio_raft.testing import InvariantViolation

FOUR = [*THREE, "n4"]


async def begin(cluster: Scenario, change: Callable[[], Awaitable[None]], *, until: Callable[[], bool]) -> None:
    """Cancel a call as soon as the condition holds.  The change itself goes on."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(change)
        await cluster.until(until, within=5, step=0.0001)
        nursery.cancel_scope.cancel()


async def start_with_learner(cluster: Scenario) -> Node:
    """Start three voters and the learner n4."""
    leader = await start_three(cluster)
    await join(cluster, "n4")
    await leader.add_member("n4", "n4:1", voter=False)
    return await cluster.converged()


async def wipe(cluster: Scenario, leader: Node, name: str) -> None:
    """Restart a voter with an empty disk, and wait until it is readmitted as a learner."""
    await cluster.kill(name)
    cluster.replace_disk(name)
    await join(cluster, name)
    await cluster.until(lambda: leader.members[name].role == "joining")


# ---------------------------------------------------------------------------------------------- another change


async def test_replace_a_voter_that_is_returning(autojump_clock: object) -> None:
    """A voter loses its disk, and fails for good while it catches up.  The server that replaces it votes (M5)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_three(cluster)
        old = cluster.others(leader)[0]
        await wipe(cluster, leader, old)
        await cluster.kill(old)
        await join(cluster, "n4")
        await trio.sleep(1)
        await leader.replace_member(old, "n4", "n4:1")
        assert voters(leader) == list(leader.members) == sorted({*FOUR} - {old})


@pytest.mark.soak
async def test_replace_a_successor(autojump_clock: object) -> None:
    """A server fails before it has taken the place of a voter.  The server that replaces it takes that place (M5)."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_three(cluster)
        old = cluster.others(leader)[0]
        await join(cluster, "n4", "n5")
        await begin(cluster, partial(leader.replace_member, old, "n4", "n4:1"), until=lambda: "n4" in leader.members)
        await cluster.kill("n4")
        await trio.sleep(1)
        await leader.replace_member("n4", "n5", "n5:1")
        await ends_removed(cluster, old)
        assert voters(leader) == list(leader.members) == sorted({*THREE, "n5"} - {old})


async def start_stuck_replacement(cluster: Scenario) -> tuple[Node, str, str]:
    """n4 crashes before it has replaced a voter.  Returns the leader, that voter, and the third one."""
    leader = await start_three(cluster)
    old, other = cluster.others(leader)[:2]
    await join(cluster, "n4")
    await begin(cluster, partial(leader.replace_member, old, "n4", "n4:1"), until=lambda: "n4" in leader.members)
    await cluster.kill("n4")
    await trio.sleep(1)
    return leader, old, other


async def test_one_successor_for_two_voters(autojump_clock: object) -> None:
    """A server cannot replace a second voter while it catches up: the cluster would lose a voter."""
    async with running_scenario(4, start=False) as cluster:
        leader, _, other = await start_stuck_replacement(cluster)
        with trio.fail_after(5), pytest.raises(trio_raft.MembershipRefused, match="n4 is becoming a voter already"):
            await leader.replace_member(other, "n4", "n4:1")


async def test_two_successors_for_one_voter(autojump_clock: object) -> None:
    """A second successor is refused, with the next step: the call would wait for the first one, too."""
    async with running_scenario(5, start=False) as cluster:
        leader, old, _ = await start_stuck_replacement(cluster)
        await join(cluster, "n5")
        with trio.fail_after(5), pytest.raises(trio_raft.MembershipRefused, match="waits for n4"):
            await leader.replace_member(old, "n5", "n5:1")


@pytest.mark.soak
async def test_return_during_a_stuck_replacement(autojump_clock: object) -> None:
    """A voter that lost its disk votes again, although the successor of another voter is down (O1)."""
    async with running_scenario(4, start=False) as cluster:
        leader, old, other = await start_stuck_replacement(cluster)
        await wipe(cluster, leader, other)
        await cluster.until(lambda: voters(leader) == THREE, within=5)
        await join(cluster, "n4")
        await ends_removed(cluster, old)
        assert voters(leader) == sorted({*FOUR} - {old})


@pytest.mark.soak
async def test_replacement_during_a_stuck_return(autojump_clock: object) -> None:
    """A successor votes early while the cluster lacks a voter.  The call may still be repeated (M5)."""
    async with running_scenario(4, start=False) as cluster:
        leader, old, other = await start_stuck_replacement(cluster)
        await wipe(cluster, leader, other)
        await cluster.kill(other)
        await join(cluster, "n4")
        await cluster.until(lambda: voters(leader) == sorted({*FOUR} - {other}), within=5)
        await join(cluster, other)
        await leader.replace_member(old, "n4", "n4:1")
        await ends_removed(cluster, old)
        assert voters(leader) == sorted({*FOUR} - {old})


async def test_replace_a_learner(autojump_clock: object) -> None:
    """The server that replaces a learner is a learner."""
    async with running_scenario(5, start=False) as cluster:
        leader = await start_with_learner(cluster)
        await cluster.kill("n4")
        await join(cluster, "n5")
        await leader.replace_member("n4", "n5", "n5:1")
        assert (list(leader.members), leader.members["n5"].role) == ([*THREE, "n5"], "learner")


async def test_replace_by_a_voter(autojump_clock: object) -> None:
    """One voter cannot replace another: the cluster would lose a voter."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        old, new = cluster.others(leader)
        with pytest.raises(trio_raft.MembershipRefused, match=f"{new} is a voter already"):
            await leader.replace_member(old, new, f"{new}:1")
        assert leader.statistics().configuration_index == 0


async def test_address_of_a_member_that_is_down(autojump_clock: object) -> None:
    """A new server may come at that address, so the call waits and says so.  Until then the member keeps it."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.kill(down := cluster.others(leader)[0])
        add = partial(leader.add_member, "n4", f"{down}:1")
        await begin(cluster, add, until=lambda: bool(cluster.seen(leader.node_id, trio_raft.MemberAwaited)))
        assert (list(leader.members), leader.members[down].address) == (list(THREE), f"{down}:1")


async def test_removal_right_after_that_of_the_leader(autojump_clock):
    """The second call waits for the successor (M4)."""
    async with running_scenario(4, forwarding=True) as cluster:
        leader = await cluster.elected()
        caller, stays, leaves = cluster.others(leader)
        for member in (leader.node_id, leaves):
            await cluster.nodes[caller].remove_member(member)
        assert list(cluster.nodes[caller].members) == [caller, stays]
        for member in (leader.node_id, leaves):
            await ends_removed(cluster, member)


async def test_taking_a_change_back_needs_a_majority(autojump_clock: object) -> None:
    """A call that keeps the voters must commit that: otherwise the next leader would carry out the old plan (M5)."""
    async with running_scenario(4, start=False, forwarding=False) as cluster:
        leader = await start_three(cluster)
        await join(cluster, "n4")
        await begin(cluster, partial(leader.add_member, "n4", "n4:1"), until=lambda: "n4" in leader.members)
        await cluster.kill("n4")
        await trio.sleep(1)
        cluster.partition([leader.node_id], cluster.others(leader))
        same = {name: f"{name}:1" for name in THREE}
        with pytest.raises(trio_raft.NotLeader):
            await leader.change_members(same)
        leader = await cluster.converged()
        await leader.change_members(same)
        assert leader.members["n4"].role == "learner"


async def test_progress_of_each_return(autojump_clock: object) -> None:
    """A leader reports how a member catches up, also the second time."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        for _ in range(2):
            before = len(cluster.seen(leader.node_id, trio_raft.CatchingUp))
            await wipe(cluster, leader, cluster.others(leader)[0])
            await cluster.until(lambda: voters(leader) == THREE)
            await cluster.converged()
            percents = [event.percent for event in cluster.seen(leader.node_id, trio_raft.CatchingUp)[before:]]
            assert percents == [0, 100]


async def test_progress_of_a_learner(autojump_clock: object) -> None:
    """A leader reports how a new learner catches up.  The next leader does not repeat that."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_with_learner(cluster)
        await trio.sleep(2)
        assert [event.percent for event in cluster.seen(leader.node_id, trio_raft.CatchingUp)] == [0, 100]
        successor = await leader.transfer_leadership()
        await trio.sleep(2)
        assert not cluster.seen(successor, trio_raft.CatchingUp)


async def test_each_configuration_is_reported(autojump_clock: object) -> None:
    """Members report the configurations in order, newcomers too.  Adding one voter needs no joint consensus (M5)."""
    async with running_scenario(start=False) as cluster:
        await cluster.start("n1", members=["n1"])
        leader = await cluster.elected()
        for name in ("n2", "n3"):
            await join(cluster, name)
            await leader.add_member(name, f"{name}:1")
        await cluster.converged()
        first, second, third = (cluster.seen(name, trio_raft.ConfigurationChanged) for name in THREE)
        assert [(len(each.voters), each.old_voters) for each in first] == [(1, ()), (2, ()), (2, ()), (3, ())]
        assert (second, third) == (first[-len(second) :], first[-len(third) :])


async def test_leaving_leader_does_not_count_its_disk(autojump_clock: object) -> None:
    """A write behind the leader's own removal needs both of the other voters (M4)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        own = leader.node_id
        slow = cluster.workers[cluster.others(leader)[0]]
        await begin(cluster, partial(leader.remove_member, own), until=lambda: own not in leader.members)
        slow.stall(math.inf, Worker.JOURNAL)
        committed = leader.commit_index
        ticket = await leader.submit(b"behind the removal")
        await trio.sleep(0.5)
        assert leader.commit_index == committed
        slow.mend()
        assert await ticket.wait() == 1
        await ends_removed(cluster, own)


# ---------------------------------------------------------------------------------------------- a transfer


async def test_changes_during_a_transfer(autojump_clock: object) -> None:
    """During a transfer the successor cannot be removed, and the leader cannot take the transfer back (T1, X3)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        stuck = cluster.others(leader)[0]
        cluster.network.cut(leader.node_id, stuck)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(failure_of, leader, stuck)
            await trio.sleep(0.1)
            with pytest.raises(trio_raft.ConfigurationChangeInProgress, match="taking over the leadership"):
                await leader.remove_member(stuck)
            assert "is in progress" in await failure_of(leader, leader.node_id)
        assert voters(leader) == THREE
        await leader.remove_member(stuck)


async def test_transfer_in_a_joint_configuration(autojump_clock: object) -> None:
    """The newcomer that replaces the leader takes over in the middle, and ends the joint configuration (M5, T2)."""
    async with running_scenario(4, start=False) as cluster:
        old = await start_with_learner(cluster)
        state = old._server.state
        replace = partial(old.replace_member, old.node_id, "n4", "n4:1")
        await begin(cluster, replace, until=lambda: state.configuration.is_joint)
        assert await old.transfer_leadership("n4") == "n4"
        assert state.configuration.is_joint
        await ends_removed(cluster, old.node_id)
        new = await cluster.elected()
        assert (new.node_id, voters(new)) == ("n4", cluster.others(old))


async def test_order_that_cannot_be_delivered(autojump_clock: object) -> None:
    """If no server listens at the successor's address any more, the transfer fails, and the leader goes on (T1)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.kill(gone := cluster.others(leader)[0])
        assert gone in await failure_of(leader, gone)
        await cluster.write(leader, b"after")
        assert leader.term == 1


async def test_order_that_arrives_late(autojump_clock: object) -> None:
    """An order that arrives after the leader has resumed costs an election, but no write (T2, E3)."""
    async with running_scenario() as cluster:
        old = await cluster.elected()
        late = cluster.others(old)[0]
        cluster.network.cut(old.node_id, late)
        await cluster.write(old, b"not on the successor")
        cluster.invariants.truth.orders[old.term, late] = None  # As if the leader had sent it before the write.
        assert answer_timeout_now(cluster.nodes[late]._server, TimeoutNow(old.term, old.node_id))[0].accepted
        await trio.sleep(10)
        assert 2 not in cluster.leaders_by_term()
        await cluster.converged()


# ---------------------------------------------------------------------------------------------- a member missed it


async def promote_unnoticed(cluster: Scenario, leader: Node) -> None:
    """The learner n4 becomes a voter, but crashes before it has stored that."""
    await begin(cluster, partial(leader.add_member, "n4", "n4:1"), until=lambda: "n4" in voters(leader))
    assert voters(cluster.nodes["n4"]) == THREE
    await cluster.kill("n4")
    await cluster.converged()


@pytest.mark.soak
async def test_voter_that_missed_its_promotion(autojump_clock: object) -> None:
    """A server that believes that it is a learner gives the vote that the next leader needs (E7)."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_with_learner(cluster)
        await promote_unnoticed(cluster, leader)
        await cluster.kill(leader.node_id)
        await join(cluster, "n4")
        assert voters(cluster.nodes["n4"]) == THREE
        await cluster.write(await cluster.elected(), b"three of four")


@pytest.mark.parametrize("counts_by_id", [False, True])
async def test_candidate_that_missed_a_readmission(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, counts_by_id: bool
) -> None:
    """The vote of a new data directory does not count for the old one (M6).  Only the handshake prevents that."""
    outcome = (
        pytest.raises(InvariantViolation, match="needs a majority of pre-votes") if counts_by_id else nullcontext()
    )
    with outcome:
        async with running_scenario() as cluster:
            leader = await cluster.elected()
            wiped, behind = cluster.others(leader)
            await cluster.kill(wiped)
            await trio.sleep(2)
            cluster.replace_disk(wiped)
            await join(cluster, wiped)
            await cluster.until(lambda: leader.members[wiped].role == "joining", within=1, step=0.0001)
            cluster.partition([leader.node_id], [behind])
            await cluster.until(lambda: cluster.nodes[wiped]._server.standing.bootstrap.done, within=1, step=0.0001)
            await cluster.kill(leader.node_id)
            if counts_by_id:
                monkeypatch.setattr(Handshake, "_incarnation_objection", lambda *_: None)
            await trio.sleep(10)
            assert len(cluster.leaders_by_term()) == 1


async def test_promotion_in_a_snapshot(autojump_clock: object) -> None:
    """A learner learns from a snapshot that it is a voter, and can lead then (N6)."""
    async with running_scenario(4, start=False, snapshots=SNAPSHOTS) as cluster:
        leader = await start_with_learner(cluster)
        await promote_unnoticed(cluster, leader)
        await trio.sleep(5)
        await cluster.write_many(leader, [b"%d" % number for number in range(20)])
        await cluster.until(lambda: leader.statistics().first_index > leader.statistics().configuration_index + 1)
        await join(cluster, "n4")
        await cluster.converged()
        assert cluster.nodes["n4"].statistics().snapshots.installed == 1
        assert await leader.transfer_leadership("n4") == "n4"


@pytest.mark.soak
async def test_learner_through_failures(autojump_clock: object) -> None:
    """Writes go on when a learner crashes.  It follows the next leader, and passes writes on to it."""
    async with running_scenario(4, start=False) as cluster:
        leader = await start_with_learner(cluster)
        async with writing(cluster) as acknowledged:
            await trio.sleep(0.1)
            await cluster.kill("n4")
            await trio.sleep(1)
            assert acknowledged() > 50
        await join(cluster, "n4")
        await cluster.converged()
        await cluster.kill(leader.node_id)
        assert (await cluster.elected()).members["n4"].role == "learner"
        await cluster.write(cluster.nodes["n4"], b"through the learner")
        await cluster.converged()


async def test_removed_server_of_a_later_term(autojump_clock: object) -> None:
    """A removed server of a far later term changes no term, even while the others have no leader (E14)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        gone, other = cluster.others(leader)
        await cluster.kill(gone)
        await leader.remove_member(gone)
        await cluster.converged()
        await cluster.kill(leader.node_id)
        cluster.write_to_disk(gone, [SaveVote(trio_raft.Term(20), None)])
        await cluster.start(gone)
        await ends_removed(cluster, gone)
        assert cluster.nodes[other].term == 1


async def test_added_again_with_the_old_directory(autojump_clock: object) -> None:
    """A server is added again just before it learns of its removal, and stops.  An empty directory helps (M6)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        await cluster.kill(gone := cluster.others(leader)[0])
        await leader.remove_member(gone)
        await trio.sleep(10)
        await cluster.start(gone)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, gone, f"{gone}:1")
            await cluster.until(lambda: gone in leader.members, step=0.0001)
            cluster.nodes[gone]._server.standing.note_removed()
            await ends_removed(cluster, gone)
            await cluster.write(leader, b"meanwhile")
            cluster.replace_disk(gone)
            await join(cluster, gone)
        await cluster.converged()
        await cluster.until(lambda: voters(leader) == THREE)
