"""Runs the store's machine as a node does, and opens stores on a simulated cluster."""

import zlib
from contextlib import asynccontextmanager

from tests.support.extent import extent
from trio_raft import Committed, Limits, SavedState, Snapshots
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.testing import ClusterSettings

SETTINGS = ClusterSettings(max_clients=10, snapshots=Snapshots(threshold_entries=50))
LARGE = ClusterSettings(max_clients=10, snapshots=Snapshots(), limits=Limits(segment_bytes=16 << 20))
"""For commands of the real sizes."""
MEDIUM = ClusterSettings(
    max_clients=10,
    snapshots=Snapshots(),
    limits=Limits(
        max_command_bytes="1100KiB", max_frame_body="1200KiB", journal_batch_bytes="256KiB", segment_bytes="1536KiB"
    ),
)
"""For one value of the largest size.  The files of ``LARGE`` take the simulator a third of a second for each node."""


def in_turn(test, cases):
    """In the gate, only one of the cases.  The test's name decides which, so that a file has them all."""
    return extent([cases[zlib.crc32(test.__name__.encode()) % len(cases)]], cases)


class Driver:
    """One machine without a cluster.  ``topics`` has what it notified."""

    def __init__(self):
        self.time, self.term, self.index, self.topics = 1000.0, 1, 0, set()
        self.machine = self.new_machine()

    def new_machine(self):
        topics = self.topics

        class Observed(StoreMachine):
            def notify(self, topic):
                topics.add(topic)

        return Observed()

    def apply(self, command):
        self.index += 1
        return self.machine.apply(Committed(self.index, self.term, command, self.time))

    def advance(self, seconds):
        self.time += seconds
        if self.machine.next_expiry() <= self.time:
            self.machine.expire(self.time, self.term)
            assert self.machine.next_expiry() > self.time

    def saved(self):
        return b"".join(self.machine.snapshot())

    def restore(self, data, version=None):
        """Without a version, the data has the format of the present machine."""
        version, self.machine = version or self.machine.state_version, self.new_machine()
        self.machine.restore(SavedState(self.index, self.term, version, iter([data[:7], data[7:]])))


def commit(*changes, expect=None, holding="", finish=""):
    return v1.StoreCommitV1(list(changes), expect or {}, holding, finish)


def commit_v2(*changes, expect=None, holding="", finish=""):
    return v2.StoreCommitV2(list(changes), expect or {}, holding, finish)


def take_v2(lease, queue="q", ttl=60.0, *, wait=True, attempts=v2.ATTEMPTS, backoff=v2.BACKOFF):
    return v2.StoreTakeV2(lease, ttl, queue, wait, attempts, backoff)


def put(key, value=b"\1", ttl=None, lease=""):
    return v1.PutV1(key, value, ttl, lease)


@asynccontextmanager
async def client_store(cluster, name=""):
    async with cluster.open_client(name) as client, use_store(client) as store:
        yield store


@asynccontextmanager
async def two_stores(raft_cluster):
    """A simulated cluster of one, and two clients.  The first is ``app``."""
    async with (
        raft_cluster(StoreMachine, SETTINGS, size=1) as cluster,
        client_store(cluster, "app") as store,
        client_store(cluster) as other,
    ):
        yield cluster, store, other


@asynccontextmanager
async def one_store(raft_cluster, settings=SETTINGS):
    """A client of a simulated cluster of one."""
    async with raft_cluster(StoreMachine, settings, size=1) as cluster, client_store(cluster) as store:
        yield store
