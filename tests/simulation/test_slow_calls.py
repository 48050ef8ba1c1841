"""State machines whose ``apply`` blocks the event loop: leader and followers are deaf, one after the other."""

from itertools import product

import pytest
import trio

import trio_raft
from tests.simulation.simulated import Counter, simulated
from tests.support.extent import extent, seeds
from trio_raft.testing import Cluster, ClusterSettings, running_cluster

TIMEOUTS = trio_raft.Timeouts()


class Slow(Counter):
    """A counter that needs ``seconds`` for each command."""

    seconds = 0.0
    cluster: Cluster[Counter] | None = None

    def apply(self, entry: trio_raft.Committed[int]) -> int:
        if self.cluster is not None and self.seconds:
            [node_id] = [name for name, machine in self.cluster.machines.items() if machine is self]
            self.cluster.block(node_id, self.seconds)
        return super().apply(entry)


async def terms_used(seed: int, seconds: float, *, callers: int, size: int) -> int:
    """How many elections there are while these callers write, each one command after the other."""
    async with running_cluster(Slow, ClusterSettings(seed=seed, size=size, heals=False)) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(1)
        term = leader.term
        await cluster.clock.sleep(2 * TIMEOUTS.heartbeat_timeout)
        for machine in cluster.machines.values():
            assert isinstance(machine, Slow)
            machine.cluster, machine.seconds = cluster, seconds

        async def write() -> None:
            for _ in range(12 // callers):
                await leader.propose(1)
                await cluster.clock.sleep(0.1)

        async with trio.open_nursery() as nursery:
            for _ in range(callers):
                nursery.start_soon(write)
        await cluster.clock.sleep(5)
        assert all(server.state.last_applied == leader.last_applied for server in cluster.servers())
        return leader.term - term


@pytest.mark.parametrize(
    ("seconds", "callers", "size"),
    extent([(1.0, 1, 3)], [*product([0.3, 0.6, 1.0], [1, 4], [2, 3, 5])]),
)
@simulated
async def test_slow_apply(seconds: float, callers: int, size: int) -> None:
    """An ``apply`` of up to ``heartbeat_timeout`` costs no leadership, and every write is answered (K1, K2, E10)."""
    for seed in seeds(1, 4):
        assert await terms_used(seed, seconds, callers=callers, size=size) == 0


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("leader_blocks", [True, False])
@simulated
async def test_other_slow_calls(leader_blocks: bool) -> None:
    """Code of the program that blocks one event loop for up to ``heartbeat_timeout`` costs no leadership (K2, E10)."""
    for seed in seeds(1, 4):
        async with running_cluster(Counter, ClusterSettings(seed=seed, heals=False)) as cluster:
            leader = await cluster.wait_leader()
            term = leader.term
            await cluster.clock.sleep(2 * TIMEOUTS.heartbeat_timeout)
            follower = next(name for name in cluster.ids if name != leader.node_id)
            for seconds in (0.5, 0.7, 0.8, 0.9, 1.0):
                cluster.block(leader.node_id if leader_blocks else follower, seconds)
                await cluster.clock.sleep(seconds + 0.3)
                assert (leader.role, leader.term) == ("leader", term)
            assert await leader.propose(1) == 1
