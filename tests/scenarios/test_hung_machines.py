"""A call of a state machine that runs in a thread does not return."""

import math
import threading

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import SavedJournal, running_scenario
from tests.support.status import problem, problems, until_status
from trio_raft import MachineResumed, MachineStalled
from trio_raft._runtime.environment import Worker


class InThread(SavedJournal):
    runs_in_thread = True


@pytest.mark.soak
@pytest.mark.parametrize("size", extent([3], [1, 3]))
async def test_a_hung_apply_is_named_in_place_of_the_lag(autojump_clock, size):
    async with running_scenario(size, machine=InThread) as cluster:
        leader = await cluster.elected()
        name = leader.node_id
        await leader.propose(b"a")
        cluster.workers[name].stall(math.inf, Worker.MACHINE)
        await leader.submit(b"b")
        await trio.sleep(5)
        assert problems(await leader.status()) == {("lagging", name)}
        await trio.sleep(25)
        for node in cluster.nodes.values():
            status = await node.status()
            assert (status.health, problems(status)) == ("degraded", {("machine_stalled", name)})
        found = problem(status, "machine_stalled")
        assert "because apply has not returned for 3" in found.text
        assert found.text.endswith(f"the last applied entry is {leader.last_applied}")
        cluster.workers[name].mend()
        await until_status(leader, "healthy")
        await trio.sleep(1)
        assert [each.call for each in cluster.seen(name, MachineStalled | MachineResumed)] == ["apply", "apply"]


async def test_a_machine_that_is_only_far_behind_is_not_stalled(autojump_clock):
    async with running_scenario(1, machine=InThread) as cluster:
        node = await cluster.elected()
        for _ in range(5):
            cluster.workers["n1"].stall(8, Worker.MACHINE)
            await node.propose(b"a")
        await trio.sleep(30)
        assert cluster.seen("n1", MachineStalled) == []


async def test_a_close_waits_for_a_hung_thread_only_once(autojump_clock):
    class Closing(InThread):
        def applied_index(self):
            return 0

        def node_closed(self):
            pass

    async with running_scenario(1, machine=Closing) as cluster:
        node = await cluster.elected()
        cluster.workers["n1"].stall(math.inf, Worker.MACHINE)
        await node.submit(b"a")
        await trio.sleep(1)
        began = trio.current_time()
        await node.aclose()
        assert trio.current_time() - began < 1.25 * trio_raft.Timeouts().close_timeout


@pytest.mark.soak
async def test_a_hung_restore_is_named(autojump_clock):
    """Every machine is restored in a thread."""
    async with running_scenario(machine=SavedJournal) as cluster:
        leader = await cluster.elected()
        name = min({*cluster.ids} - {leader.node_id})
        await leader.propose(b"a")
        await cluster.nodes[name].barrier()
        await cluster.nodes[name].snapshot()
        await cluster.kill(name)
        cluster.slow_restores(30, name)
        await cluster.start(name)
        status = await until_status(leader, "degraded", ("machine_stalled", name))
        assert "restore has not returned" in status.problems[0].text
        await until_status(leader, "healthy")


@pytest.mark.real_clock
async def test_a_hung_read_is_named_although_its_caller_has_given_up(tmp_path):
    """With a real thread, because a simulated one cannot block."""
    has_begun, released = threading.Event(), threading.Event()

    def hang(_):
        has_begun.set()
        released.wait()

    timeouts = trio_raft.Timeouts(disk_stall_timeout=0.3, request_timeout=0.3, replication_stall_timeout=0.3)
    config = trio_raft.Config(
        node_id="n1",
        cluster_id="c",
        members={"n1": "127.0.0.1:7101"},
        listen="127.0.0.1:0",
        data_directory=tmp_path / "n1",
        timeouts=timeouts,
    )
    async with trio_raft.open_node(config, InThread()) as node:
        try:
            with trio.fail_after(30), node.events() as events:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(lambda: node.read(hang, consistency="stale"))
                    await trio.to_thread.run_sync(has_begun.wait, 30)
                    nursery.cancel_scope.cancel()
                async for event in events:
                    if isinstance(event, MachineStalled) and "read" in event.call:
                        break
            found = problem(await node.status(), "machine_stalled")
            assert "a query or a read function has not returned" in found.text
        finally:
            released.set()
