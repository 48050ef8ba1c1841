"""A simulated power cut keeps what a machine's thread has synced before it changed the machine's own storage."""

import math

import pytest
import trio

import trio_raft
from trio_raft.testing import ClusterSettings, Latency, OwnStorage, run, running_cluster


class Lock(trio_raft.StateMachine[int, None]):
    runs_in_thread = True

    def __init__(self, storage):
        self.storage = storage

    def apply(self, entry):
        if "ends" in self.storage:
            raise trio_raft.Rejected("taken")
        self.storage.update(ends=entry.time + entry.command, applied=entry.index)

    def next_expiry(self):
        return self.storage.get("ends", math.inf)

    def expire(self, time):
        del self.storage["ends"]

    def applied_index(self):
        return self.storage.get("applied", 0)


async def next_expiry_after_power_cut():
    async with running_cluster(OwnStorage(Lock, dict), ClusterSettings(size=1, disk=Latency(0.05))) as cluster:
        node = await cluster.wait_leader()
        await node.propose(2)
        with pytest.raises(trio_raft.Rejected):
            await node.propose(1000)
        with trio.fail_after(5):
            while "ends" in node.machine.storage:  # noqa: ASYNC110  # No event comes before the thread returns.
                await trio.sleep(0.01)
        await cluster.crash(node.node_id)
        await cluster.start(node.node_id)
        await trio.sleep(5)
        return await (await cluster.wait_leader()).read(Lock.next_expiry)


@pytest.mark.parametrize("seed", range(6))
def test_a_rejected_command_stays_rejected_after_a_power_cut_during_an_expiry(seed):
    """The seed decides which unsynced writes survive."""
    assert run(next_expiry_after_power_cut, seed=seed) == math.inf
