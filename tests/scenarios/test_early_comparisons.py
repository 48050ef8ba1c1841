"""A member that restarts with later code has its state compared early, but only if a digest is cheap."""

import threading
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

import trio_raft
from tests.sqlite.test_failed_migrations import NEW, OLD
from trio_raft._server.divergence.tasks import early_comparison
from trio_raft._state import hashing
from trio_raft._values import digest_parts
from trio_raft.testing import ClusterSettings
from trio_raft.testing._world.environment import SimulatedClock

LARGE = 100_000
EARLY_SECONDS = 5
"""Both early comparisons come within this time after a start."""


def release(version, *, has_branch=False, in_thread=False, has_own_digest=False):
    class Points(trio_raft.Replicated):
        state_version = version
        runs_in_thread = in_thread
        total: int = 0
        items: list[Any] = []

        @trio_raft.command
        def earn(self) -> None:
            self.total += self.entry.version if has_branch else version

        @trio_raft.command
        def fill(self, count: int) -> None:
            self.items = [0] * count

        @trio_raft.command
        def spoil(self) -> None:
            self.items = [threading.Lock()]

        if has_own_digest:

            def state_digest(self):
                return self.total

    return Points


First = release(1)
Second = release(2)


@asynccontextmanager
async def started(raft_cluster, machine=First, **settings):
    """Yields a cluster, its leader, and the name of a follower, just after a periodic comparison."""
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(), heals=False, **settings)
    async with raft_cluster(machine, settings) as cluster:
        await trio.sleep(settings.timeouts.verify_interval + 0.5)
        leader = await cluster.wait_leader()
        yield cluster, leader, next(name for name in cluster.ids if name != leader.node_id)


async def comparisons(leader, seconds=EARLY_SECONDS, *, after=None):
    """The number of comparisons during a deploy, if any, and the next seconds."""
    marks = leader._server.digests.by_index
    before = set(marks)
    if after is not None:
        await after
    await trio.sleep(seconds)
    return len(marks.keys() - before)


@pytest.fixture
def trial_steps(monkeypatch):
    """Has an item for each step of hashing that a member has spent on learning the cost of a digest."""
    steps = []

    def parts_of(state):
        for step in digest_parts.parts_of(state):
            steps.append(step)
            yield

    monkeypatch.setattr(early_comparison, "parts_of", parts_of)
    return steps


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("write_after", [0, 2])
@pytest.mark.parametrize(("orderly", "in_thread"), [(True, False), (False, False), (True, True)])
async def test_a_forgotten_pause_fences_the_first_member(raft_cluster, orderly, in_thread, write_after):
    async with started(raft_cluster, release(1, in_thread=in_thread)) as (cluster, leader, follower):
        cluster.expect_divergence()
        await cluster.deploy(release(2, in_thread=in_thread), follower, orderly=orderly)
        await trio.sleep(write_after)
        await leader.propose(type(leader.machine).earn())
        await trio.sleep(3)
        assert [follower] == [each.member for each in (await leader.status()).problems if each.code == "fenced"]


@pytest.mark.soak
async def test_a_correct_rolling_deploy_fences_nobody(raft_cluster):
    async with started(raft_cluster) as (cluster, _, _):
        client = cluster.client()
        for name in cluster.ids:
            await cluster.deploy(release(2, has_branch=True), name, orderly=True)
            await client.propose(First.earn())
            await trio.sleep(3)
            assert (await cluster.nodes[name].status()).health == "healthy"


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("interval", "expected"), [(10, 2), (11, 0)])
async def test_a_small_class_is_compared_twice_unless_the_interval_was_raised(raft_cluster, interval, expected):
    async with started(raft_cluster, timeouts=trio_raft.Timeouts(verify_interval=interval)) as (
        cluster,
        leader,
        follower,
    ):
        await leader.propose(First.fill(5000))
        assert expected == await comparisons(leader, after=cluster.deploy(Second, follower, orderly=True))


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    ("old", "new"),
    [(First, First), (Second, Second), (OLD, NEW), (release(1, has_own_digest=True), release(2, has_own_digest=True))],
    ids=["restart", "restart after a switch", "database", "own digest"],
)
async def test_other_starts_get_no_further_digest(raft_cluster, old, new, trial_steps):
    async with started(raft_cluster, old) as (cluster, leader, follower):
        assert await comparisons(leader, after=cluster.deploy(new, follower, orderly=False)) == 0
        assert not trial_steps


async def test_a_pause_gets_no_further_digest(raft_cluster, trial_steps):
    async with started(raft_cluster) as (cluster, leader, follower):
        await leader.pause_writes()
        assert await comparisons(leader, after=cluster.deploy(Second, follower, orderly=True)) == 0
        assert not trial_steps


@pytest.mark.soak
@pytest.mark.parametrize("orderly", [True, False], ids=["snapshot", "no snapshot"])
async def test_a_large_class_is_not_compared(raft_cluster, orderly, trial_steps):
    async with started(raft_cluster) as (cluster, leader, follower):
        await leader.propose(First.fill(LARGE))
        assert await comparisons(leader, after=cluster.deploy(Second, follower, orderly=orderly)) == 0
        assert len(trial_steps) <= early_comparison.CHEAP_STEPS


@pytest.mark.soak
async def test_a_state_that_grows_after_the_first_comparison_gets_no_second(raft_cluster):
    async with started(raft_cluster) as (cluster, leader, follower):
        await cluster.deploy(Second, follower, orderly=True)
        assert await comparisons(leader, 3) == 1
        await leader.propose(First.fill(LARGE))
        assert await comparisons(leader, 2) == 0


@pytest.mark.soak
async def test_a_member_that_lags_does_not_judge_by_its_small_state(raft_cluster):
    async with started(raft_cluster) as (cluster, leader, follower):
        await cluster.deploy(Second, follower, orderly=True)
        cluster.partition([follower], [name for name in cluster.ids if name != follower])
        await leader.propose(First.fill(LARGE))
        await trio.sleep(1.5)
        cluster.heal()
        assert await comparisons(leader, 4) == 0


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_known", [True, False])
async def test_a_small_state_that_is_slow_to_hash_is_not_compared(raft_cluster, is_known, trial_steps, monkeypatch):
    """After a crash, the check of the replay has shown the cost, so the member does not even try."""
    read_graph = hashing.read_graph
    spent = []

    def read_slowly(pieces):
        for _ in range(10):
            spent.append(0.02)
            yield
        return (yield from read_graph(pieces))

    async with started(raft_cluster) as (cluster, leader, follower):
        await leader.propose(First.fill(1))
        await trio.sleep(1)
        monkeypatch.setattr(hashing, "read_graph", read_slowly)
        monkeypatch.setattr(SimulatedClock, "stopwatch", lambda clock: clock.now() + sum(spent))
        assert await comparisons(leader, after=cluster.deploy(Second, follower, orderly=not is_known)) == 0
        assert len(trial_steps) in ([0] if is_known else [5, 6])


async def test_a_state_that_cannot_be_hashed_stops_no_member(raft_cluster):
    async with started(raft_cluster) as (cluster, leader, follower):
        await cluster.deploy(Second, follower, orderly=True)
        await leader.propose(First.spoil())
        assert await comparisons(leader) == 0
        await cluster.nodes[follower].propose(Second.fill(0))
