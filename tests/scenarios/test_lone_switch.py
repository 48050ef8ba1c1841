"""A single node switches its version only after it has regained its state."""

import pytest
import trio

import trio_raft
from tests.support.scenario import running_scenario
from trio_raft.testing import Latency


def counter(version):
    class Counter(trio_raft.Replicated):
        runs_in_thread = True
        state_version = version
        value: int = 0

        @trio_raft.command
        def add(self) -> None:
            self.value += 1

    return Counter


@pytest.mark.parametrize("orderly", [True, False])
async def test_submit_nowait_appends_at_once_after_a_deploy(autojump_clock, orderly):
    old, new = counter(1), counter(2)
    async with running_scenario(1, machine=old, disk=Latency(0.001)) as cluster:
        node = await cluster.elected()
        await node.propose(old.add())
        await trio.sleep(2)
        if orderly:
            await node.aclose()
        await cluster.kill("n1")
        cluster.make_machine = new
        await cluster.start()
        node = cluster.nodes["n1"]
        await node.wait_leader()
        await node.wait_applied(node.submit_nowait(new.add()).index)
        assert node.machine.value == 2
