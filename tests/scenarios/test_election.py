"""Elections and failover of whole nodes."""

import math
import random

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent, seeds
from tests.support.scenario import Scenario, running_scenario
from trio_raft._types.messages import Message, RequestVote, RequestVoteReply
from trio_raft.testing._world.member import SimulatedMember

TIMEOUTS = trio_raft.Timeouts()

FAILOVER = 2 * TIMEOUTS.heartbeat_timeout + 2 * TIMEOUTS.election_timeout
"""Seconds for a follower to miss the leader and for two rounds of elections."""


@pytest.mark.parametrize("size", extent([1, 2, 5], [1, 2, 3, 5]))
async def test_first_election(autojump_clock: object, size: int) -> None:
    """A new cluster of any size elects one leader, which commits a write (paper 5.2)."""
    for seed in seeds(1, 3):
        async with running_scenario(size, seed=seed) as cluster:
            leader = await cluster.elected()
            assert await cluster.write(leader, b"a") == 1
            await cluster.converged()


async def test_failover(autojump_clock: object) -> None:
    """When the leader crashes, another one takes over with all acknowledged writes, and the old one follows it."""
    for seed in seeds(1, 6):
        async with running_scenario(seed=seed) as cluster:
            first = await cluster.elected()
            await cluster.write_many(first, [b"%d" % n for n in range(20)])
            await cluster.kill(first.node_id)
            second = await cluster.elected(within=FAILOVER)
            assert second.term > 1
            assert await cluster.write(second, b"after") == 21
            await cluster.start(first.node_id)
            assert (await cluster.converged()).node_id == second.node_id


async def test_restart_of_all(autojump_clock: object) -> None:
    """After a power cut of all servers, the cluster continues in a later term with all acknowledged writes (E1)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            await cluster.write_many(leader, [b"%d" % n for n in range(20)])
            term = leader.term
            await cluster.crash(*cluster.ids)
            await cluster.start()
            leader = await cluster.converged()
            assert leader.term > term
            assert sorted(cluster.commands(leader.node_id)) == sorted(cluster.written)


async def test_restart_without_a_majority_is_reported(autojump_clock: object) -> None:
    """A server that restarts alone says once who is missing, and again when it loses its majority again (X3)."""

    def missing() -> list[tuple[str, ...]]:
        # When the others have just started, they refuse their votes for a moment.  That is another report.
        return [event.unreachable for event in cluster.seen("n1", trio_raft.NoMajority) if event.unreachable]

    async with running_scenario() as cluster:
        await cluster.elected()
        await cluster.kill(*cluster.ids)
        await cluster.start("n1")
        await trio.sleep(extent(12, 30))
        assert missing() == [("n2", "n3")]
        await cluster.start("n2", "n3")
        await cluster.converged()
        await cluster.kill("n2", "n3")
        await trio.sleep(extent(12, 30))
        assert missing() == [("n2", "n3")] * 2
        await cluster.start("n2", "n3")


@pytest.mark.soak
async def test_every_leader_crashes_in_turn(autojump_clock: object) -> None:
    """No acknowledged write is lost when ten leaders crash one after the other (S1)."""
    async with running_scenario(5) as cluster:
        for turn in range(10):
            leader = await cluster.elected()
            await cluster.write_many(leader, [b"%d.%d" % (turn, n) for n in range(10)])
            await cluster.restart(leader.node_id)
        await cluster.converged()
        assert len(cluster.written) == 100


@pytest.mark.soak
async def test_minority_keeps_its_term(autojump_clock: object) -> None:
    """Servers without a majority of pre-votes never increment their term (E8)."""
    async with running_scenario(5) as cluster:
        leader = await cluster.elected()
        lost = cluster.others(leader)[:2]
        cluster.partition(lost, [name for name in cluster.ids if name not in lost])
        await trio.sleep(extent(10, 60))
        assert [cluster.nodes[name].term for name in lost] == [leader.term, leader.term]
        assert [cluster.nodes[name].role for name in lost] == ["candidate", "candidate"]


async def test_returning_follower_does_not_depose_the_leader(autojump_clock: object) -> None:
    """A follower that returns from a partition does not depose the leader (E5, E8)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            term, lost = leader.term, cluster.others(leader)[0]
            cluster.partition([lost], [name for name in cluster.ids if name != lost])
            await trio.sleep(10 + seed / 7)
            await cluster.write(leader, b"meanwhile")
            assert (await cluster.converged()).term == term
            assert [cluster.nodes[name].term for name in cluster.ids] == [term] * 3


async def test_restarted_follower_does_not_depose_the_leader(autojump_clock: object) -> None:
    """A restarted follower that cannot hear the leader gets no vote from a server that can (E5, E8)."""
    async with running_scenario() as cluster:
        leader = await cluster.elected()
        term, (deaf, other) = leader.term, cluster.others(leader)
        cluster.partition([deaf], [leader.node_id])
        await cluster.restart(deaf)
        await trio.sleep(extent(8, 30))
        assert (leader.role, leader.term) == ("leader", term)
        assert cluster.nodes[deaf].term == term
        assert "hears a leader" in cluster.nodes[deaf].statistics().why_no_leader
        await cluster.write(leader, b"by two")
        assert await cluster.nodes[other].wait_leader() == leader.node_id


async def test_former_leader_waits_before_it_campaigns(autojump_clock: object) -> None:
    """A leader that stepped down waits a full timeout before it campaigns (E9)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed) as cluster:
            leader = await cluster.elected()
            await trio.sleep(extent(3, 10))
            await cluster.kill(*cluster.others(leader))
            await cluster.until(lambda: leader.role == "follower")  # noqa: B023
            await trio.sleep(TIMEOUTS.heartbeat_timeout - 0.01)
            assert leader.role == "follower"
            await trio.sleep(TIMEOUTS.heartbeat_timeout + 0.01)
            assert leader.role == "candidate"


async def test_leader_has_an_up_to_date_log(autojump_clock: object) -> None:
    """Only a server whose log is at least as up-to-date as a majority's becomes leader (E3)."""
    for seed in seeds(1, 6):
        # n2 and n5 have the later last term; n1 has the longest log; all have the same current term.
        logs = {"n1": [1] * 9, "n2": [1, 1, 2], "n3": [1] * 4, "n4": [1] * 4, "n5": [1, 2]}
        async with running_scenario(5, seed=seed, start=False) as cluster:
            cluster.prepare(logs, current_terms=dict.fromkeys(logs, 2))
            await cluster.start()
            leader = await cluster.elected()
            assert leader.node_id != "n3"
            assert leader.node_id != "n4"
            if leader.node_id == "n1":
                # n3 and n4 vote for it, since their logs are shorter; n2 and n5 never do.
                assert "elected by n1, n3, n4" in [e.reason for e in cluster.seen("n1", trio_raft.RoleChanged)]
            await cluster.converged()


async def test_long_log_with_low_term_and_short_log_with_high_term_elect_a_leader(autojump_clock: object) -> None:
    """A long log with a low term and a short log with a high term do not block each other (E5)."""
    for seed in seeds(1, 5):
        async with running_scenario(seed=seed, start=False) as cluster:
            cluster.prepare({"n1": [1] * 50, "n2": [1], "n3": [1]}, current_terms={"n2": 40})
            await cluster.start("n1", "n2")
            leader = await cluster.elected("n1", "n2")
            assert leader.node_id == "n1"
            assert leader.term > 40
            await cluster.write(leader, b"more")


async def test_split_vote_is_resolved(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers with equal first timeouts split their votes, and later random timeouts resolve it (paper 5.2)."""
    environment_of = SimulatedMember.environment

    def alike_at_first(member, observe):
        environment = environment_of(member, observe)
        return attrs.evolve(environment, random=AlikeAtFirst(environment.random.random()))

    monkeypatch.setattr(SimulatedMember, "environment", alike_at_first)
    for seed in seeds(1, 5):
        async with running_scenario(4, seed=seed, start=False) as cluster:
            cluster.prepare({f"n{number}": [1] for number in range(1, 5)})
            # Start all at the same moment; otherwise the first one would win before the others' timers fire.
            async with trio.open_nursery() as starting:
                for name in cluster.ids:
                    starting.start_soon(cluster.start, name)
            leader = await cluster.elected()
            led = cluster.leaders_by_term()
            assert [term for term in range(2, leader.term) if term not in led], "no vote was split"


async def test_voter_waits_for_its_own_disk(autojump_clock: object) -> None:
    """A voter replies only after its vote is durable, so there is no leader while the voters' disks hang (E2, S1)."""
    async with running_scenario(start=False) as cluster:
        cluster.favoured = "n1"
        asked: list[str] = []
        cluster.checker.watchers.append(lambda sender, receiver, message: _note_votes(asked, sender, message))
        await cluster.start()
        await cluster.until(lambda: len(cluster.seen("n1", trio_raft.BootstrapDone)) == 1)
        for voter in ("n2", "n3"):
            cluster.workers[voter].stall(math.inf)
        await cluster.until(lambda: "n1 asks" in asked)
        await trio.sleep(10)
        assert cluster.leaders_by_term() == {}
        assert [answer for answer in asked if "grants" in answer] == []
        cluster.workers["n2"].mend()
        await cluster.until(cluster.leaders_by_term)
        assert "n2 grants" in asked


async def test_candidate_waits_for_its_own_disk(autojump_clock: object) -> None:
    """A candidate requests votes only after its own vote is durable (E2)."""
    async with running_scenario(start=False) as cluster:
        cluster.favoured = "n1"
        asked: list[str] = []
        cluster.checker.watchers.append(lambda sender, receiver, message: _note_votes(asked, sender, message))
        await cluster.start()
        await cluster.until(lambda: len(cluster.seen("n1", trio_raft.BootstrapDone)) == 1)
        cluster.workers["n1"].stall(math.inf)
        await cluster.until(lambda: cluster.nodes["n1"].term == 1)
        leader = await cluster.elected("n2", "n3")
        assert "n1 asks" not in asked
        await cluster.write(leader, b"by two")
        cluster.workers["n1"].mend()
        await cluster.converged()


async def test_voter_that_crashes_votes_once(autojump_clock: object) -> None:
    """A voter that crashes at any moment of an election never votes for two candidates in one term (E1, E2)."""
    for seed in seeds(1, 16):
        async with running_scenario(seed=seed) as cluster:
            await first_request_for_votes(cluster)
            for _ in range(3):
                victim = cluster.random.choice(cluster.ids)
                await trio.sleep(cluster.random.choice([0.0001, 0.0005, 0.002, 0.5]))
                await cluster.restart(victim)
            await cluster.converged()
            assert {len(candidates) for candidates in durable_votes(cluster).values()} == {1}


class AlikeAtFirst(random.Random):
    """A random generator whose first draws are the same for all servers."""

    draws = 3

    def random(self) -> float:
        self.draws -= 1
        return 0.25 if self.draws >= 0 else super().random()


def _note_votes(noted: list[str], sender: str, message: Message) -> None:
    if isinstance(message, RequestVote) and not message.pre_vote:
        noted.append(f"{sender} asks")
    elif isinstance(message, RequestVoteReply) and not message.pre_vote and message.granted:
        noted.append(f"{sender} grants")


async def first_request_for_votes(cluster: Scenario) -> None:
    """Wait until an election begins.  It may be over before ``until`` looks again."""
    asked = trio.Event()
    cluster.checker.watchers.append(
        lambda _sender, _receiver, message: isinstance(message, RequestVote) and asked.set()
    )
    await asked.wait()


def durable_votes(cluster: Scenario) -> dict[tuple[str, int], set[str]]:
    """The candidates of the durable votes in all lives, by server and term."""
    voted: dict[tuple[str, int], set[str]] = {}
    for name in cluster.ids:
        for life in cluster.invariants.observed(name).durable_states:
            for term, candidate in life.votes.items():
                voted.setdefault((name, term), set()).add(candidate)
    return voted
