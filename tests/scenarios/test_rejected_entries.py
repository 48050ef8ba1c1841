"""A cluster goes on after the operator has rejected an entry on the members that stopped there (X4)."""

import json

import pytest
import trio

import trio_raft
from tests.simulation import poison
from trio_raft import Rejected, Snapshots, StateMachineError
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format.commands_v2 import StoreBatchV2
from trio_raft.testing import ClusterSettings, running_cluster

POISON = 13
ONLY_ON_DEMAND = Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)


class Numbers(trio_raft.StateMachine[int, None]):
    def __init__(self):
        self.numbers = []

    def apply(self, entry):
        if entry.command == POISON:
            raise ValueError
        self.numbers.append(entry.command)


class WithSnapshots(Numbers):
    def snapshot(self):
        return [json.dumps(self.numbers).encode()]

    def restore(self, state):
        self.numbers = json.loads(b"".join(state))


async def reject_where_stopped(cluster, members):
    """Until these members have applied the whole log.  Returns those that needed the mark."""
    marked = set()
    while True:
        await cluster.until(lambda: cluster.failures or are_current(cluster, members), "a failure, or calm")
        if not cluster.failures:
            return marked
        for member, error in cluster.failures.items():
            cluster.reject(member, index=error.index, term=error.term)
            marked.add(member)
            await cluster.start(member)


def are_current(cluster, members):
    last = max((server.state.log.last_index for server in cluster.servers()), default=0)
    nodes = [cluster.nodes[member] for member in members]
    return cluster.leader() and all(node and node.last_applied == last for node in nodes)


async def poison_without(cluster, late):
    """Returns the other two members."""
    for member in cluster.ids:
        cluster.expect_failure(member, StateMachineError)
    await (await cluster.wait_leader()).propose(1)
    await cluster.crash(late)
    with pytest.raises(StateMachineError):
        await (await cluster.wait_leader()).propose(POISON)
    others = {"n1", "n2", "n3"} - {late}
    assert await reject_where_stopped(cluster, others) == others
    return others


@pytest.mark.parametrize(
    ("disk", "snapshots"),
    [
        ("same", Snapshots()),
        pytest.param("same", ONLY_ON_DEMAND, marks=pytest.mark.soak),
        pytest.param("wiped", Snapshots(), marks=pytest.mark.soak),
        ("wiped", ONLY_ON_DEMAND),
    ],
)
async def test_a_member_that_lacks_the_entry_gets_a_snapshot(autojump_clock, disk, snapshots):
    """Also after the others have restarted, and although their logs reach back."""
    async with running_cluster(WithSnapshots, ClusterSettings(seed=1, snapshots=snapshots)) as cluster:
        others = await poison_without(cluster, "n3")
        await cluster.restart(*sorted(others))
        await (await cluster.wait_leader()).propose(2)
        assert {server.state.log.base_index for server in cluster.servers()} == {0}
        await cluster.restart("n3", disk=disk)
        assert await reject_where_stopped(cluster, cluster.ids) == set()
        assert [machine.numbers for machine in cluster.machines.values()] == [[1, 2]] * 3


async def test_the_snapshot_needs_no_quorum(autojump_clock):
    """The leader's only partner lacks the entry."""
    async with running_cluster(WithSnapshots, ClusterSettings(seed=2, snapshots=ONLY_ON_DEMAND)) as cluster:
        await poison_without(cluster, "n3")
        await cluster.crash("n1", "n2")
        await cluster.start("n1", "n3")
        assert await reject_where_stopped(cluster, ["n1", "n3"]) == set()
        assert cluster.machines["n3"].numbers == [1]


async def test_without_snapshots_a_late_member_needs_the_mark(autojump_clock):
    async with running_cluster(Numbers, size=3, seed=3) as cluster:
        await poison_without(cluster, "n3")
        await cluster.start("n3")
        assert await reject_where_stopped(cluster, cluster.ids) == {"n3"}
        assert [machine.numbers for machine in cluster.machines.values()] == [[1]] * 3


async def test_a_mark_does_not_hold_for_the_entry_that_replaces_its_own(autojump_clock):
    async with running_cluster(Numbers, size=3, seed=4) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(1)
        cluster.partition([leader.node_id])
        await leader.submit(7)
        lost = await leader.submit(8)
        await trio.sleep(0.1)
        await cluster.crash(leader.node_id)
        cluster.reject(leader.node_id, index=lost.index, term=lost.term)
        successor = await cluster.wait_leader()
        assert (await successor.submit(2)).index == lost.index
        cluster.heal()
        await cluster.start()
        assert await reject_where_stopped(cluster, cluster.ids) == set()
        assert [machine.numbers for machine in cluster.machines.values()] == [[1, 2]] * 3


async def reject_while_callers_wait(cluster, *calls):
    """The calls make the last entry, which is marked before it is committed.  One member stays down."""
    [server] = [server for server in cluster.servers() if server.leadership]
    leader = server.node_id
    log = server.state.log
    followers = [member for member in cluster.ids if member != leader]
    await cluster.crash(*followers)
    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(expect_rejection, *call)
        await trio.sleep(0.1)
        index = log.last_index
        await cluster.crash(leader)
        cluster.reject(leader, index=index, term=log.term_at(index))
        cluster.expect_failure(followers[0], StateMachineError)
        await cluster.start(leader, followers[0])
        await reject_where_stopped(cluster, [leader, followers[0]])


async def test_a_waiting_client_gets_the_rejection(autojump_clock):
    """Its retry is a copy in its session, so no member runs that either."""
    settings = ClusterSettings(seed=5, max_clients=1)
    async with running_cluster(WithSnapshots, settings) as cluster, cluster.open_client() as client:
        await client.propose(1)
        await reject_while_callers_wait(cluster, (client.propose, POISON))
        await client.propose(2)
        assert cluster.machines[cluster.leader().node_id].numbers == [1, 2]


async def test_a_store_does_not_send_the_writes_of_a_rejected_batch_again(autojump_clock, monkeypatch):
    apply = StoreMachine.apply

    def fail_on_batch(machine, entry):
        if isinstance(entry.command, StoreBatchV2):
            raise MemoryError
        return apply(machine, entry)

    monkeypatch.setattr(StoreMachine, "apply", fail_on_batch)
    async with (
        running_cluster(StoreMachine, ClusterSettings(seed=7, max_clients=1)) as cluster,
        cluster.open_client() as client,
        use_store(client) as store,
    ):
        await store.put("first", 0)
        await trio.sleep(1)

        # The first of concurrent writes goes alone.
        async with trio.open_nursery() as nursery:
            await cluster.crash(*(member for member in cluster.ids if member != cluster.leader().node_id))
            nursery.start_soon(store.put, "alone", 0)
            await trio.sleep(0.01)
            await reject_while_callers_wait(cluster, (store.put, "a", 0), (store.put, "b", 0))
        assert [await store.get(key) for key in "ab"] == [None, None]


class Leases(WithSnapshots):
    """Each number expires after a second."""

    def apply(self, entry):
        super().apply(entry)
        self.numbers[-1] = entry.time + 1

    def next_expiry(self):
        return min(self.numbers, default=None)

    def expire(self, time):
        self.numbers = [each for each in self.numbers if each > time]


async def test_the_state_still_expires(autojump_clock):
    async with running_cluster(Leases, size=3, seed=6) as cluster:
        await poison_without(cluster, "n3")
        await cluster.start("n3")
        await cluster.until(lambda: not any(each.numbers for each in cluster.machines.values()), "all have expired")
        assert await reject_where_stopped(cluster, cluster.ids) == set()
        await (await cluster.wait_leader()).propose(2)
        assert len(cluster.machines[cluster.leader().node_id].numbers) == 1


async def expect_rejection(call, *arguments):
    with pytest.raises(Rejected, match="the operator has rejected this command"):
        await call(*arguments)


@pytest.mark.soak
@pytest.mark.parametrize("seed", [0, 2])
def test_rejected_entries_under_faults_keep_the_replicas_equal(seed):
    """``make soak`` runs 500 seeds."""
    assert poison.run_seed(seed)["marks"] > 0
