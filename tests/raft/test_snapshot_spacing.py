"""The thresholds of a hand-written machine grow with its last snapshot only beyond the default ``threshold_bytes``."""

import itertools

import pytest
import trio

import trio_raft
from trio_raft import Snapshots
from trio_raft._server.raft.core import snapshot_timing
from trio_raft.testing import ClusterSettings

STATE_BYTES = 12_000


class InMemory(trio_raft.StateMachine[bytes, None]):
    def __init__(self):
        self.index = 0

    def apply(self, entry):
        self.index = entry.index

    def snapshot(self):
        return [self.index.to_bytes(STATE_BYTES)]

    def restore(self, state):
        self.index = int.from_bytes(b"".join(state))


class WithOwnStorage(InMemory):
    def applied_index(self):
        return self.index


each_machine = pytest.mark.parametrize("machine", [InMemory, WithOwnStorage])
each_threshold = pytest.mark.parametrize(
    "snapshots",
    [Snapshots(threshold_entries=2, threshold_bytes=4000), Snapshots(threshold_entries=0, threshold_bytes=2000)],
    ids=["entries", "bytes"],
)
"""Each is reached by two commands."""


async def gaps_between_snapshots(raft_cluster, machine, snapshots):
    async with raft_cluster(machine, ClusterSettings(size=1, snapshots=snapshots)) as cluster:
        node = await cluster.wait_leader()
        for _ in range(16):
            await node.propose(bytes(1000))
            await trio.sleep(0.1)
        indexes = [event.index for _, event in node.recent_events() if isinstance(event, trio_raft.SnapshotTaken)]
    return {later - earlier for earlier, later in itertools.pairwise(indexes)}


@each_machine
@each_threshold
async def test_low_thresholds_hold_for_a_snapshot_of_up_to_64_mib(raft_cluster, machine, snapshots):
    """Although it is larger than ``threshold_bytes``."""
    assert await gaps_between_snapshots(raft_cluster, machine, snapshots) == {2}


@each_machine
@each_threshold
async def test_thresholds_grow_in_proportion_to_a_larger_snapshot(raft_cluster, monkeypatch, machine, snapshots):
    """Here the default is not 64 MiB, but a little more than a third of the snapshot."""
    monkeypatch.setattr(snapshot_timing, "_DEFAULT_BYTES", 4400)
    assert await gaps_between_snapshots(raft_cluster, machine, snapshots) == {6}
