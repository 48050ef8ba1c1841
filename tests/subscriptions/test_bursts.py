"""Reads that become ready together take turns with other tasks, and a client's messages wait for no round."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import pytest
import trio

from tests.simulation.simulated import simulated
from tests.subscriptions.machines import Ledger, LedgerDatabase, drained, paid
from trio_raft import NoLeader, NotYet, State, query
from trio_raft._runtime import read_turns
from trio_raft.testing import ClusterSettings, Latency, running_cluster

CROWD = 300
ROUND_TRIP = 0.04

reads = []
"""The turn of the event loop of each."""


class Turns(trio.abc.Instrument):
    count = 0

    def after_io_wait(self, timeout):
        Turns.count += 1


class Counted(Ledger):
    @query
    def once_paid(self, account: str) -> list[int]:
        reads.append(Turns.count)
        if not self.amounts(account):
            raise NotYet(account)
        return self.amounts(account)


class CountedDatabase(LedgerDatabase):
    @query(quick=True)
    def once_paid(self, account: str) -> list[int]:
        reads.append(Turns.count)
        if not self.amounts(account):
            raise NotYet(account)
        return self.amounts(account)


@asynccontextmanager
async def crowd(call, sides):
    reads.clear()
    trio.lowlevel.add_instrument(turns := Turns())
    async with trio.open_nursery() as nursery:
        for number in range(CROWD):
            nursery.start_soon(call, sides[number % len(sides)])
        yield
    trio.lowlevel.remove_instrument(turns)
    assert len(reads) >= CROWD
    assert max(Counter(reads).values()) <= 128


def follower_of(cluster):
    return next(node for node in cluster.nodes.values() if node.role == "follower")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    ("ledger", "place"),
    [
        (Counted, "leader"),
        (Counted, "follower"),
        (Counted, "clients"),
        (CountedDatabase, "leader"),
        pytest.param(CountedDatabase, "follower", marks=pytest.mark.soak),
        pytest.param(CountedDatabase, "clients", marks=pytest.mark.soak),
    ],
)
@pytest.mark.slow
@simulated
async def test_a_simulated_turn_has_at_most_128_reads(ledger, place):
    """New queries, woken ones and states (Q10)."""

    async def ask(side):
        assert await side.query(ledger.once_paid("a")) == [1]

    async def subscribe(side):
        async with side.subscribe(ledger.once_paid("a"), "a") as updates:
            assert await anext(updates) == State([1])

    settings = ClusterSettings(max_clients=9, link=Latency(0.001))
    async with running_cluster(ledger, settings) as cluster, AsyncExitStack() as stack:
        leader = await cluster.wait_leader()
        await leader.propose(ledger.pay("b", 1))
        sides = [leader if place == "leader" else follower_of(cluster)]
        if place == "clients":
            sides = [await stack.enter_async_context(cluster.open_client(members=[leader.node_id])) for _ in range(2)]
        for side in sides:
            await side.query(ledger.once_paid("b"))
        async with crowd(ask, sides):
            await trio.sleep(0.5)
            await leader.propose(ledger.pay("a", 1))
        async with crowd(subscribe, sides):
            pass


@pytest.mark.parametrize("consistency", ["lease", "stale"])
@simulated
async def test_reads_without_a_round_take_turns(consistency):
    async def read(node):
        await node.read(lambda _: reads.append(Turns.count), consistency=consistency)

    async with running_cluster(Ledger, size=1) as cluster:
        node = await cluster.wait_leader()
        await read(node)
        async with crowd(read, [node]):
            pass


@pytest.mark.parametrize("reads_before", [64, 150], ids=["none in line yet", "some in line"])
@simulated
async def test_a_read_that_waited_for_its_turn_sees_no_half_restored_state(reads_before):
    restoring = []

    def begin_restore(_):
        restoring.append(snapshots.restore_due)
        if len(restoring) == reads_before:
            patch.setattr(snapshots, "restore_index", node.last_applied + 1)

    async with running_cluster(Ledger, size=1) as cluster:
        node = await cluster.wait_leader()
        await trio.sleep(1)
        snapshots = node._server.snapshots
        async with trio.open_nursery() as nursery:
            with pytest.MonkeyPatch.context() as patch:
                for _ in range(CROWD):
                    nursery.start_soon(partial(node.read, begin_restore, consistency="stale"))
                await trio.sleep(0.001)
            await node.propose(Ledger.pay("a", 1))
    assert restoring == [False] * CROWD


@asynccontextmanager
async def subscribed_client():
    """The subscriber has just got a message from the leader."""
    settings = ClusterSettings(max_clients=4, link=Latency(ROUND_TRIP / 2), disk=Latency(0.0002))
    async with running_cluster(Ledger, settings) as cluster:
        leader = await cluster.wait_leader()
        async with (
            cluster.open_client(members=[leader.node_id]) as client,
            client.subscribe(Ledger.amounts("a"), "a") as updates,
        ):
            await leader.propose(Ledger.pay("a", 0))
            assert [await anext(updates), await anext(updates)] == [State([]), *paid("a", 0)]
            yield cluster, leader, updates


@simulated
async def test_a_clients_message_takes_one_round_trip_although_its_subscriber_never_waits():
    async with subscribed_client() as (_, leader, updates):
        for amount in range(30):
            await leader.propose(Ledger.pay("a", amount))
            with trio.fail_after(1.1 * ROUND_TRIP):
                assert [await anext(updates)] == paid("a", amount)


@pytest.mark.parametrize("patience", [0.1, 5])
@simulated
async def test_a_clients_subscriber_leaves_a_member_that_is_cut_off(patience):
    """Also one that gives up each wait soon (Q6)."""
    async with subscribed_client() as (cluster, leader, updates):
        other = follower_of(cluster)
        cluster.partition([leader.node_id])
        await other.wait_for(lambda node: node.leader not in (None, leader.node_id))
        await other.propose(Ledger.pay("a", 1))
        with trio.fail_after(10):
            while not (found := await drained(updates, patience)):
                pass
        assert found == paid("a", 1)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("busy_for", [0, 0.4, 3])
@simulated
async def test_a_clients_subscriber_learns_of_an_outage_within_17_seconds(busy_for):
    async with subscribed_client() as (cluster, _, updates):
        cluster.partition(["n1"], ["n2"], ["n3"])
        with trio.fail_after(17):
            await trio.sleep(busy_for)
            with pytest.raises(NoLeader):
                await anext(updates)
        cluster.heal()
        await (await cluster.wait_leader()).propose(Ledger.pay("a", 1))
        assert [await anext(updates)] == paid("a", 1)


@simulated
async def test_a_machine_that_hangs_keeps_no_applied_message_from_a_crowd():
    """The subscribers leave its thread only a moment in each turn."""
    arrivals = []

    async def follow(node, task_status):
        async with node.subscribe(LedgerDatabase.amounts("a"), "a") as updates:
            await anext(updates)
            task_status.started()
            arrivals.append(await anext(updates))

    async with running_cluster(LedgerDatabase, ClusterSettings(size=1)) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        for _ in range(80):
            await nursery.start(follow, leader)
        await leader.propose(LedgerDatabase.pay("a", 1))
        async with leader._server.machine_thread.turn:
            assert len(arrivals) < 80
            await trio.sleep(0.02)
            assert arrivals == paid("a", 1) * 80


@pytest.mark.parametrize("kind", ["new", "woken"])
@simulated
async def test_a_close_finishes_the_reads_that_wait_for_their_turn(kind, monkeypatch):
    """But it does not wait for tasks that read in a loop."""
    monkeypatch.setattr(read_turns, "SLICE_READS", 4)

    async def ask(node):
        assert await node.query(Counted.once_paid("a"), consistency="stale") == [1]

    async def read_for_ever():
        with suppress(trio.ClosedResourceError):
            while True:
                await node.read(id, consistency="stale")

    async with running_cluster(Counted, size=1) as cluster, trio.open_nursery() as nursery:
        node = await cluster.wait_leader()
        await node.propose(Counted.pay("a" if kind == "new" else "b", 1))
        async with crowd(ask, [node]):
            if kind == "woken":
                await trio.sleep(0.5)
                await node.propose(Counted.pay("a", 1))
            for _ in range(20):
                nursery.start_soon(read_for_ever)
            for _ in range(5):
                await trio.lowlevel.checkpoint()
            await node.aclose()
