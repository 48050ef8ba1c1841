"""Which errors a flipped bit explains: only those about the part of the file that contains it."""

import random

import pytest
import trio

from tests.simulation.simulated import simulated
from tests.simulation.test_snapshots_cluster import SMALL, Remembered, files_of, write
from trio_raft import LogCorrupt, SnapshotCorrupt
from trio_raft._server.notes import NotesFile
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import StoreIdentity
from trio_raft.testing import Cluster, InvariantViolation, NodeFailed, SimDisk, run, running_cluster
from trio_raft.testing._checks.run_checker import flip_explains
from trio_raft.testing._world.member import CLUSTER_ID, DIRECTORY, SimulatedMember

FLIPS = 100

SUFFIXES = (".segment", ".snapshot")


async def write_and_rest(cluster: Cluster[Remembered]) -> None:
    """Leave each member with a log and one snapshot.  Right after a write, it may still have the previous one too."""
    await write(cluster, 30)
    await trio.sleep(1)


def simulated_disk() -> SimDisk:
    """The disk of a member with a log and a snapshot."""
    disks: list[SimDisk] = []

    async def main() -> None:
        async with running_cluster(Remembered, SMALL) as cluster:
            await write_and_rest(cluster)
            disks.append(cluster.disks["n1"].snapshot())

    run(main, seed=0)
    return disks[0]


def start(member: SimulatedMember[Remembered]) -> None:
    """Read the disk as a start does."""
    identity = StoreIdentity(CLUSTER_ID, ServerId(member.id), Incarnation("0"))
    found = member.snapshot_store().open(identity)
    if found.damaged:
        raise found.damaged[0]
    store = member.store()
    log = store.open(identity, memory_bytes=1 << 30, snapshot=found.newest.position if found.newest else None)
    for path in member.disk.paths():
        if path.suffix == ".notes":
            NotesFile(store, path.stem, log.incarnation).read()


def test_flip_explains_whatever_it_leads_to() -> None:
    """A flip in a log, a snapshot or notes explains the error of reading them; without it nothing does (S3)."""
    intact = simulated_disk()
    draws, kinds = random.Random(1), set[tuple[str, type[Exception]]]()
    for _ in range(FLIPS):
        member = SimulatedMember[Remembered]("n1", SMALL, disk=intact.snapshot())
        found = member.disk.flip_any_bit(draws)
        assert found is not None
        with pytest.raises((LogCorrupt, SnapshotCorrupt)) as caught:
            start(member)
        error = caught.value
        assert isinstance(error, LogCorrupt | SnapshotCorrupt)
        assert flip_explains(member, error), (found, error)
        kinds.add((found[0].suffix, type(error)))
        blameless = SimulatedMember[Remembered]("n1", SMALL, disk=intact.snapshot())
        assert not flip_explains(blameless, error)
    assert kinds == {(".segment", LogCorrupt), (".snapshot", SnapshotCorrupt), (".notes", LogCorrupt)}


def test_flip_excuses_no_other_file_and_no_other_place() -> None:
    """A flipped bit explains no error about another file, or about a distant part of the same file."""
    member = SimulatedMember[Remembered]("n1", SMALL, disk=simulated_disk())
    log, snapshot = (next(path for path in member.disk.paths() if path.suffix == kind) for kind in SUFFIXES)
    member.disk.flip_bit(log, position=700)
    assert flip_explains(member, LogCorrupt(log, offset=512, index=1, problem=""))
    assert not flip_explains(member, LogCorrupt(log, offset=1024, index=1, problem=""))
    assert not flip_explains(member, SnapshotCorrupt(snapshot, offset=0, problem=""))


@simulated
async def test_past_flip_does_not_excuse_a_snapshot_that_is_damaged_otherwise() -> None:
    """A flipped bit in the log explains no damaged snapshot, so such a run fails (S7)."""
    with pytest.raises(NodeFailed, match="n1 failed, and no injected fault explains it: snapshot /data/snapshot-"):
        async with running_cluster(Remembered, SMALL) as cluster:
            await write_and_rest(cluster)
            await cluster.crash("n1")
            disk = cluster.disks["n1"]
            disk.flip_bit(next(path for path in disk.paths() if path.suffix == ".segment"), position=700)
            [name] = [name for name in files_of(cluster, "n1") if name.endswith(".snapshot")]
            disk.overwrite(DIRECTORY / name, b"no snapshot")
            await cluster.start("n1")


@simulated
async def test_snapshot_that_nobody_damaged_on_purpose() -> None:
    """Ignoring a damaged snapshot is a violation if no flip explains the damage, although the member continues (S7)."""
    with pytest.raises(InvariantViolation, match="A snapshot file with a final name is complete"):
        async with running_cluster(Remembered, SMALL) as cluster:
            await write_and_rest(cluster)
            await cluster.crash("n1")
            disk = cluster.disks["n1"]
            disk.overwrite(DIRECTORY / "notes", b"of somebody else")
            disk.flip_bit(DIRECTORY / "notes", position=0)
            [name] = [name for name in files_of(cluster, "n1") if name.endswith(".snapshot")]
            disk.overwrite(DIRECTORY / name, disk.contents(DIRECTORY / name)[:-1])
            await cluster.start("n1")
