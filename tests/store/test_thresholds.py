"""When a member takes snapshots, so that its start is short.  A stopwatch of the test says how long applying takes."""

import attrs
import pytest
import trio

from tests.store.driving import MEDIUM, Driver, commit_v2, put
from tests.support.extent import extent
from trio_raft import Snapshots
from trio_raft._server.raft.snapshots.taking import SPACING_BYTES_PER_SECOND
from trio_raft.store import Put, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._machine import keys, snapshot_timing
from trio_raft.store._machine.snapshot_timing import SNAPSHOTS
from trio_raft.testing._world.environment import SimulatedClock

SECONDS_PER_ENTRY = 0.0325
IN_TWO_SECONDS = 64
"""Of each lone entry, the first millisecond hardly counts."""


@pytest.fixture
def seconds_per_entry():
    return SECONDS_PER_ENTRY


@pytest.fixture
def slow_store(monkeypatch, seconds_per_entry):
    """The class of a store whose commands take time."""
    applied = []

    class Slow(StoreMachine):
        def apply(self, entry):
            applied.append(entry.index)
            return super().apply(entry)

    monkeypatch.setattr(SimulatedClock, "stopwatch", lambda _clock: len(applied) * seconds_per_entry)
    return Slow


def alone(snapshots=SNAPSHOTS):
    return attrs.evolve(MEDIUM, size=1, snapshots=snapshots)


async def write(store, entries):
    for number in range(entries):
        await store.put("k", number)
    await trio.sleep(0.1)


def taken(node):
    return node.statistics().snapshots.taken


@pytest.mark.soak
@pytest.mark.parametrize(
    "snapshots", [SNAPSHOTS, Snapshots(), pytest.param(Snapshots(keep=1, interval=3600), marks=pytest.mark.soak)]
)
async def test_a_snapshot_follows_two_seconds_of_applying(raft_cluster, slow_store, snapshots):
    async with raft_cluster(slow_store, alone(snapshots)) as cluster:
        async with use_store(node := await cluster.wait_leader()) as store:
            await write(store, 1)
            await node.snapshot()
            for before in range(1, extent(3, 4)):
                await write(store, IN_TWO_SECONDS - 1)
                await trio.sleep(10)
                assert taken(node) == before
                await write(store, 1)
                assert taken(node) == before + 1


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    "snapshots",
    [
        Snapshots(threshold_entries=1000),
        Snapshots(threshold_entries=0, threshold_bytes=0),
        attrs.evolve(SNAPSHOTS, threshold_bytes="1GiB"),
    ],
)
async def test_a_threshold_of_the_program_wins(raft_cluster, slow_store, snapshots):
    async with raft_cluster(slow_store, alone(snapshots)) as cluster:
        async with use_store(node := await cluster.wait_leader()) as store:
            await write(store, 2 * IN_TWO_SECONDS)
            assert taken(node) == 0


@pytest.mark.parametrize("seconds_per_entry", [0.0005])
async def test_quick_writes_count_a_tenth_unless_they_come_in_batches(raft_cluster, slow_store, monkeypatch):
    """A lone write wakes the node and is answered, which a replay saves.  The entries of a batch share that cost."""
    monkeypatch.setattr(snapshot_timing, "REPLAY_SECONDS", 0.01)
    async with raft_cluster(slow_store, alone()) as cluster:
        async with use_store(node := await cluster.wait_leader()) as store:
            await write(store, 1)
            await node.snapshot()
            await write(store, 195)
            assert taken(node) == 1
            await write(store, 10)
            assert taken(node) == 2
            await trio.sleep(1)
            for ticket in [node.submit_nowait(commit_v2(put("k"))) for _ in range(30)]:
                await ticket.wait()
            await trio.sleep(1)
            assert taken(node) == 3


async def test_the_replay_counts_after_a_restart(raft_cluster, slow_store):
    """Otherwise the start of a member that restarts often would take ever longer."""
    async with raft_cluster(slow_store, alone()) as cluster:
        async with use_store(await cluster.wait_leader()) as store:
            await write(store, IN_TWO_SECONDS - 10)
        await cluster.restart("n1")
        async with use_store(node := await cluster.wait_leader()) as store:
            await write(store, 10)
            assert taken(node) == 1


async def test_a_large_store_pauses_between_snapshots(raft_cluster, slow_store):
    async with raft_cluster(slow_store, alone()) as cluster:
        async with use_store(node := await cluster.wait_leader()) as store:
            for key in "abcd":
                await store.commit([Put(key, bytes(1 << 20))])
            pause = (await node.snapshot()).size / SPACING_BYTES_PER_SECOND
            ends = trio.current_time() + pause
            await write(store, IN_TWO_SECONDS)
            assert trio.current_time() < ends - 0.05
            await trio.sleep_until(ends - 0.05)
            assert taken(node) == 1
            await trio.sleep(0.1)
            assert taken(node) == 2


def test_keys_that_are_restored_in_several_runs_are_in_order(monkeypatch):
    monkeypatch.setattr(keys, "SORTED_AT_ONCE", 7)
    driver = Driver()
    driver.apply(commit_v2(*(put(f"é{number * 37 % 100}", ttl=5.0 if number % 3 else None) for number in range(100))))

    def content():
        return (
            driver.saved(),
            driver.machine.query(v1.StoreListV1("", "", 1000)),
            driver.machine.query(v1.StoreUsageV1()),
        )

    before = content()
    driver.restore(before[0])
    assert content() == before
