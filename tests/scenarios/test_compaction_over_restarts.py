"""The thresholds count from the last one that compacted the log, whichever process applied the entries."""

import pytest
import trio

import trio_raft
from tests.support.scenario import SavedJournal
from trio_raft import Snapshots
from trio_raft.testing import ClusterSettings, Latency, running_cluster

TEXT = bytes(1000)
LIVES = 6
WRITES = 4
"""In each life.  No life reaches a threshold by itself."""

THRESHOLDS = {
    "entries": Snapshots(threshold_entries=16, threshold_bytes=0, trailing_entries=0),
    "bytes": Snapshots(threshold_entries=0, threshold_bytes=12_000, trailing_entries=0),
    "interval": Snapshots(threshold_entries=0, threshold_bytes=0, interval=20, trailing_entries=0),
}


class Note(trio_raft.Replicated):
    text: bytes = b""

    @trio_raft.command
    def put(self, text: bytes) -> None:
        self.text = text


class Notes(trio_raft.ReplicatedSQLite):
    migrations = ["create table notes (text)"]

    @trio_raft.command
    def put(self, text: bytes) -> None:
        self.db.execute("insert into notes values (length(?))", (text,))


class Journal(SavedJournal):
    put = staticmethod(bytes)


def snapshot_indexes(cluster):
    return [node.statistics().snapshots.index or 0 for node in cluster.nodes.values()]


async def write(cluster, machine, count):
    for _ in range(count):
        await (await cluster.wait_leader()).propose(machine.put(TEXT))


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("threshold", THRESHOLDS)
@pytest.mark.parametrize(
    ("machine", "size", "orderly"),
    [
        (Note, 1, True),
        pytest.param(Note, 1, False, marks=pytest.mark.soak),
        (Journal, 1, False),
        pytest.param(Note, 3, True, marks=pytest.mark.soak),
        pytest.param(Notes, 1, True, marks=pytest.mark.slow),
        pytest.param(Notes, 1, False, marks=pytest.mark.soak),
    ],
)
async def test_short_lives_add_up_to_a_threshold(autojump_clock, machine, size, orderly, threshold):
    settings = ClusterSettings(size=size, snapshots=THRESHOLDS[threshold], heals=False)
    async with running_cluster(machine, settings) as cluster:
        for life in range(LIVES):
            await write(cluster, machine, WRITES)
            await trio.sleep(5)
            if life == 0:
                assert snapshot_indexes(cluster) == [0] * size
            await cluster.deploy(machine, orderly=orderly)
        assert min(snapshot_indexes(cluster)) > 2 * WRITES


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("threshold", THRESHOLDS)
async def test_a_start_counts_nothing_that_a_snapshot_covers(autojump_clock, threshold):
    async with running_cluster(Note, ClusterSettings(size=1, snapshots=THRESHOLDS[threshold], heals=False)) as cluster:
        await trio.sleep(18)
        await write(cluster, Note, 20)
        await cluster.nodes["n1"].snapshot()
        covered = snapshot_indexes(cluster)
        for _ in range(2):
            await write(cluster, Note, 1)
            await cluster.deploy(Note, orderly=True)
        await trio.sleep(3)
        assert snapshot_indexes(cluster) == covered


@pytest.mark.parametrize("machine", [Note, Journal])
async def test_a_close_waits_for_the_first_snapshot_and_for_the_removal_of_log_files(autojump_clock, machine):
    """Otherwise a process that lives shorter than a snapshot takes would never finish one."""
    snapshots = Snapshots(threshold_entries=30, threshold_bytes=0, trailing_entries=0)
    settings = ClusterSettings(size=1, snapshots=snapshots, disk=Latency(0.005), heals=False)
    async with running_cluster(machine, settings) as cluster:
        leader = await cluster.wait_leader()
        while leader.last_applied < 30:
            await leader.propose(machine.put(bytes(settings.limits.segment_bytes // 20)))
        await leader.aclose()
        names = [path.name for path in cluster.disks["n1"].paths()]
        assert any(name.endswith(".snapshot") for name in names)
        assert f"log-{1:016d}.segment" not in names
