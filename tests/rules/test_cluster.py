"""Random runs of whole clusters: the properties of Figure 3 hold, and a broken rule is noticed."""

from collections.abc import Callable
from random import Random

import pytest

from tests.rules.building import N1, N2, N3, N4, N5, PLENTY, THREE
from tests.rules.cluster import Cluster, Violation
from tests.support.extent import seeds
from trio_raft._errors import Contradiction
from trio_raft._rules import append_entries, commit, install_snapshot, request_vote
from trio_raft._rules.log import Log
from trio_raft._rules.request_vote import Tally
from trio_raft._rules.state import RaftState
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import AppendEntries, RequestVote

FIVE = Configuration((N1, N2, N3, N4, N5))
WITH_LEARNER = Configuration((N1, N2, N3), (N4,))

EPISODES = 40
BUDGET = 200
"""A broken rule must be noticed within this many runs."""


def run(seed: int, configuration: Configuration) -> Cluster:
    """Run a cluster at random, check it all the time, and check that it agrees in the end."""
    random = Random(seed)
    cluster = Cluster(configuration, memory_bytes=random.choice([0, 100, PLENTY]))
    for _ in range(EPISODES):
        cluster.episode(random)
        cluster.check()
    committed = list(cluster.watch.committed)
    leader = cluster.heal(random)
    cluster.check()
    for node in cluster.nodes.values():
        if node.disk != leader.disk or node.state.commit_index != len(leader.disk):
            raise Violation(f"{node.name} does not agree with {leader.name} in the end")
    if [each.record for each in leader.disk[: len(committed)]] != committed:
        raise Violation("a committed entry was lost")
    return cluster


@pytest.mark.parametrize("configuration", [THREE, FIVE, WITH_LEARNER], ids=["three", "five", "learner"])
@pytest.mark.parametrize("seed", seeds(3, 12))
def test_cluster_keeps_the_five_properties(seed: int, configuration: Configuration) -> None:
    """The five properties of Figure 3 hold, also with log compaction and installed snapshots (N1, N2)."""
    run(seed, configuration)


def test_runs_contain_elections_and_repairs() -> None:
    """The random runs contain enough elections, commits and repairs to prove something."""
    clusters = [run(seed, FIVE) for seed in range(3)]
    assert min(len(cluster.watch.leaders) for cluster in clusters) >= 5
    assert min(len(cluster.watch.committed) for cluster in clusters) >= 20
    assert min(cluster.rejections for cluster in clusters) >= 3


def test_runs_install_snapshots() -> None:
    """The random runs install snapshots that keep a part of the log, and others that discard it (N1, R9)."""
    installs = [kept for seed in range(10) for kept in run(seed, FIVE).installs]
    assert min(installs.count(True), installs.count(False)) >= 3


# ---------------------------------------------------------------------------------------------- broken rules


def _accept_any_log(state: RaftState, request: RequestVote) -> str:
    return ""


def _vote_for_every_candidate(state: RaftState, candidate: object) -> str:
    state.voted_for = None
    return ""


def _win_with_two_votes(tally: Tally) -> bool:
    return len(tally.votes) >= 2


def _commit_earlier_terms(state: RaftState, matches: dict[object, LogIndex]) -> LogIndex:
    reached = state.configuration.quorum_value(matches)  # type: ignore[arg-type]
    return max(state.commit_index, reached or LogIndex(0))


def _commit_unverified_entries(state: RaftState, request: AppendEntries) -> append_entries.Answer:
    answered = _ANSWER(state, request)
    if answered.reply.success:
        commit = max(state.commit_index, min(request.leader_commit, state.log.last_index))
        state.raise_commit(commit)
    return answered


def _match_any_term(log: Log, index: LogIndex, term: Term) -> bool:
    return index <= log.last_index


def _keep_conflicting_entries(
    state: RaftState, *, last_included_index: LogIndex, last_included_term: Term, configuration: Configuration
) -> install_snapshot.Installed | None:
    kept = last_included_index < state.log.last_index
    if kept:
        state.log.compact(last_included_index)
    else:
        state.log.reset(last_included_index, last_included_term)
    state.raise_commit(last_included_index)
    return install_snapshot.Installed(kept)


_ANSWER = append_entries.answer

FAULTS: dict[str, Callable[[pytest.MonkeyPatch], None]] = {
    "E1": lambda patch: patch.setattr(request_vote, "_vote_objection", _vote_for_every_candidate),
    "E3": lambda patch: patch.setattr(request_vote, "_log_objection", _accept_any_log),
    "E4": lambda patch: patch.setattr(Tally, "won", property(_win_with_two_votes)),
    "R2": lambda patch: patch.setattr(commit, "new_commit_index", _commit_earlier_terms),
    "R3": lambda patch: patch.setattr(append_entries, "answer", _commit_unverified_entries),
    "N1": lambda patch: patch.setattr(install_snapshot, "install", _keep_conflicting_entries),
    "R4": lambda patch: patch.setattr(Log, "matches", _match_any_term),
}


@pytest.mark.parametrize("rule", FAULTS)
def test_cluster_without_one_rule_fails(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each broken rule leads to a violation within a bounded number of random runs."""
    FAULTS[rule](monkeypatch)
    for seed in range(BUDGET):
        try:
            run(seed, FIVE)
        except (Violation, Contradiction, AssertionError):
            return
    pytest.fail(f"{BUDGET} runs without rule {rule} ended without a violation")
