"""A state machine that stores its state itself, in the simulated cluster."""

import sqlite3
from contextlib import ExitStack, closing

import pytest

from trio_raft import StateMachine
from trio_raft.testing import InvariantViolation, OwnStorage


class Counter(StateMachine[int, int]):
    def __init__(self, database):
        self.database = database
        self.received = []
        database.execute("create table if not exists counter as select 0 total, 0 applied")

    def applied_index(self):
        return self.database.execute("select applied from counter").fetchone()[0]

    def apply(self, entry):
        self.received.append(entry.command)
        self.database.execute("update counter set total = total + ?, applied = ?", (entry.command, entry.index))
        return self.database.execute("select total from counter").fetchone()[0]


class Forgetful(Counter):
    def applied_index(self):
        return 0


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(sqlite3.connect(":memory:")))


async def add_around_a_restart(cluster, disk):
    client = cluster.client(session_lifetime=60)
    assert await client.propose(1) == 1
    await cluster.until(lambda: cluster.machines["n1"].received, "the first command on n1")
    await cluster.restart("n1", disk=disk)
    assert await client.propose(2) == 3
    await cluster.until(lambda: 2 in cluster.machines["n1"].received, "the second command on n1")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("disk", "received"), [("same", [2]), ("wiped", [1, 2])])
async def test_storage_lasts_as_long_as_the_disk(raft_cluster, connect, disk, received):
    """After a crash the machine goes on from its stored state, unless the disk is gone (S8)."""
    async with raft_cluster(OwnStorage(Counter, connect)) as cluster:
        await add_around_a_restart(cluster, disk)
        assert cluster.machines["n1"].received == received


async def test_wrong_applied_index_is_found(raft_cluster, connect):
    """A machine that keeps its state, but not its index, fails the run (S8)."""
    with pytest.raises(InvariantViolation, match="same result on every member"):
        async with raft_cluster(OwnStorage(Forgetful, connect)) as cluster:
            await add_around_a_restart(cluster, "same")
