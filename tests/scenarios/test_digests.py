"""Members compare their states."""

import json
import math
import random
from contextlib import asynccontextmanager, suppress
from itertools import product

import pytest
import trio

import trio_raft
from tests.scenarios.test_cluster_identity import wipe
from tests.support.extent import extent
from tests.support.scenario import running_scenario
from tests.support.status import Compared, Total, begin, problem, until_status
from trio_raft.events import ReplicaDiverged
from trio_raft.testing import ClusterSettings, InvariantViolation, OwnStorage

INTERVAL = trio_raft.Timeouts().verify_interval


@asynccontextmanager
async def comparing(size=3):
    async with running_scenario(size, machine=Compared, snapshots=trio_raft.Snapshots()) as cluster:
        cluster.expect_divergence()
        leader = await cluster.elected()
        await leader.propose(1)
        yield cluster, leader


def spoil(cluster, name, error=1):
    cluster.nodes[name].machine.error = error


@pytest.mark.soak
@pytest.mark.parametrize("victim", extent(["leader"], ["follower", "leader"]))
async def test_diverged_member_is_named_until_it_is_rebuilt(autojump_clock, victim):
    """The leader finds it by itself, and says so once (V1)."""
    async with comparing() as (cluster, leader):
        name = leader.node_id if victim == "leader" else cluster.others(leader)[0]
        spoil(cluster, name)
        await trio.sleep(INTERVAL + 1)
        index = leader.commit_index
        assert cluster.seen(leader.node_id, ReplicaDiverged) == [ReplicaDiverged(name, index)]
        assert leader.statistics().diverged == {name: index}
        for node in cluster.running():
            status = await until_status(node, "degraded", ("diverged", name), within=0.1)
            assert f"at log index {index}" in problem(status, "diverged").text
        for _ in range(extent(2, 6)):
            await leader.propose(1)
            await trio.sleep(INTERVAL)
        assert len(cluster.seen(leader.node_id, ReplicaDiverged)) == 1
        await wipe(cluster, name)
        await cluster.start(name)
        await until_status(await cluster.elected(), "healthy")
        await trio.sleep(2 * INTERVAL)
        assert [node.statistics().diverged for node in cluster.running()] == [{}, {}, {}]


@pytest.mark.soak
async def test_verify(autojump_clock):
    """Any member compares at once (V1)."""
    async with comparing(5) as (cluster, leader):
        asks, one, other, down = cluster.others(leader)
        verification = await cluster.nodes[asks].verify()
        assert (verification.index, verification.diverged, verification.missing) == (leader.commit_index, (), ())
        assert (tuple(verification.digests), len(set(verification.digests.values()))) == (cluster.ids, 1)
        spoil(cluster, one)
        spoil(cluster, other, 2)
        assert (await cluster.nodes[asks].verify()).diverged == (one, other)
        await trio.sleep(0.01)
        assert [event.member for event in cluster.seen(asks, ReplicaDiverged)] == [one, other]
        spoil(cluster, other, 0)
        await cluster.kill(down)
        verification = await cluster.nodes[asks].verify()
        assert (verification.diverged, verification.missing) == ((one,), (down,))
        await until_status(leader, "degraded", ("diverged", one), ("unreachable", down), within=2)


async def test_tie_advises_no_deletion(autojump_clock):
    async with comparing(2) as (cluster, leader):
        spoil(cluster, "n1")
        assert (await leader.verify()).diverged == ("n1", "n2")
        status = await until_status(leader, "degraded", ("diverged", "n1"), ("diverged", "n2"), within=0.1)
        events = cluster.seen(leader.node_id, ReplicaDiverged)
        assert [event.is_tie for event in events] == [True, True]
        assert "empty data directory" not in f"{status} {events[0]}"


async def test_tie_raises_no_alarm_for_one_that_had_the_majority(autojump_clock):
    async with comparing() as (cluster, leader):
        wrong, down = cluster.others(leader)
        spoil(cluster, wrong)
        await leader.verify()
        await cluster.kill(down)
        await leader.verify()
        assert list(leader.statistics().diverged) == [wrong]
        await trio.sleep(0.01)
        assert [event.member for event in cluster.seen(leader.node_id, ReplicaDiverged)] == [wrong]


@pytest.mark.soak
async def test_other_state_version_is_not_compared(autojump_clock):
    class Next(Compared):
        state_version = Compared.state_version + 1

    async with comparing() as (cluster, leader):
        name, cluster.make_machine = cluster.others(leader)[0], Next
        await cluster.restart(name)
        await until_status(leader, "healthy", *(("version_held_back", each) for each in cluster.ids if each != name))
        spoil(cluster, name)
        for node in cluster.running():
            verification = await node.verify()
            assert (verification.diverged, verification.missing) == ((), (name,))


async def test_comparisons_at_the_same_time(raft_cluster):
    """A mark that the next one displaces does not leave its caller without digests."""

    async def verify(node):
        assert (await node.verify()).missing == ()

    async with raft_cluster(Compared) as cluster:
        await begin(cluster)
        async with trio.open_nursery() as nursery:
            for node in [*cluster.nodes.values()] * 3:
                nursery.start_soon(verify, node)


@pytest.mark.soak
async def test_idle_cluster_writes_no_marks(raft_cluster):
    async with raft_cluster(Compared) as cluster:
        leader, _ = await begin(cluster)
        before = leader.commit_index
        await trio.sleep(extent(3, 10) * INTERVAL)
        assert leader.commit_index == before + 1


async def test_mark_waits_for_a_transfer(raft_cluster):
    """The successor must not lack an entry (T1)."""
    async with raft_cluster(Compared) as cluster:
        leader, (one, _) = await begin(cluster)
        term, last = leader.term, leader.commit_index
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.transfer_leadership, one)
            await trio.sleep(0.0001)
            verification = await leader.verify()
        assert (leader.leader, leader.term, verification.index) == (one, term + 1, last + 2)


async def test_verify_needs_state_digest(raft_cluster):
    async with raft_cluster(Total, size=1) as cluster:
        with pytest.raises(TypeError, match="Total defines no state_digest"):
            await (await cluster.wait_leader()).verify()


async def test_simulator_fails_a_run_that_diverges(raft_cluster):
    with pytest.raises(InvariantViolation, match="that of n2 differs"):
        async with raft_cluster(Compared) as cluster:
            cluster.machines["n2"].error = 1
            await trio.sleep(2 * INTERVAL)


# ---------------------------------------------------------------------------------------------- equal states


class Leases(trio_raft.StateMachine[tuple[str, float], None]):
    """Each machine shuffles its digest, and a snapshot reorders its dict.  ``expire`` stores no index."""

    def __init__(self, disk=None):
        self.disk = {} if disk is None else disk
        self.disk.setdefault("state", {"ends": {}, "expiries": []})

    @property
    def state(self):
        return self.disk["state"]

    def __eq__(self, other):
        return self.state == other.state

    __hash__ = None

    def apply(self, entry):
        name, seconds = entry.command
        if name in self.state["ends"]:
            raise trio_raft.Rejected("taken")
        self.state["ends"][name] = entry.time + seconds
        self.disk["index"] = entry.index

    def next_expiry(self):
        return min(self.state["ends"].values(), default=math.inf)

    def expire(self, time):
        self.state["ends"] = {name: ends for name, ends in self.state["ends"].items() if ends > time}
        self.state["expiries"].append(time)

    def snapshot(self):
        return [json.dumps(self.state, sort_keys=True).encode()]

    def restore(self, state):
        self.disk.update(state=json.loads(b"".join(state)), index=state.index)

    def state_digest(self):
        ends = sorted(self.state["ends"].items(), key=lambda item: hash((id(self), item)))
        return dict(ends), {name for name, _ in ends}, tuple(self.state["expiries"])


class LeasesInThread(Leases):
    runs_in_thread = True


class StoredLeases(Leases):
    def applied_index(self):
        return self.disk.get("index", 0)


class StoredLeasesInThread(StoredLeases):
    runs_in_thread = True


EQUAL = {
    "plain": Leases,
    "thread": LeasesInThread,
    "stored": OwnStorage(StoredLeases, dict),
    "stored in thread": OwnStorage(StoredLeasesInThread, dict),
}


@pytest.mark.soak
@pytest.mark.parametrize(
    ("machine", "threshold"),
    extent([("stored in thread", 5)], [*product(EQUAL, [5, 1000])]),
)
async def test_equal_states_raise_no_alarm(raft_cluster, raft_seed, machine, threshold):
    """With expiries at marks, and marks that are replayed after restarts and installs (V1)."""
    turns = extent(6, 14)
    rng, compared = random.Random(raft_seed), 0
    snapshots = trio_raft.Snapshots(threshold_entries=threshold, trailing_entries=0, pinned_entries=0, chunk_bytes=4096)
    async with raft_cluster(EQUAL[machine], ClusterSettings(snapshots=snapshots)) as cluster:
        for _ in range(turns):
            victim = rng.choice(cluster.ids)
            if rng.random() < 0.3:
                await cluster.kill(victim)
            leader = await cluster.wait_leader()
            for _ in range(rng.randrange(5)):
                with suppress(trio_raft.Rejected):
                    await leader.propose((rng.choice("abcdefgh"), rng.choice([0, 0.02, 0.25, 3])))
            await trio.sleep(0.021)
            compared += len((await leader.verify()).digests)
            if rng.random() < 0.5:  # So a stored state is later than the mark that the restart replays.
                await leader.propose((f"after {leader.commit_index}", 0.1))
            await trio.sleep(rng.choice([0, 0.3]))
            await cluster.restart(victim)
            await cluster.wait_leader()
            await trio.sleep(0.5)
            assert "diverged" not in [each.code for each in (await cluster.nodes[victim].status()).problems]
    assert compared >= 2 * turns
