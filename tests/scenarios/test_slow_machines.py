"""State machines that are too slow for the event loop, and run in a thread (``runs_in_thread``)."""

import threading
import time
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.support.ports import held_ports
from tests.support.scenario import Journal, SavedJournal, Scenario, running_scenario
from trio_raft import Committed, ConfigurationError, LoopBlocked, Rejected, Snapshots, StateMachineError
from trio_raft._runtime.environment import Worker

SLOW = 3.0
"""Seconds of one call; the others elect a new leader after 1 to 2 s of silence."""


class Slow(SavedJournal):
    """A journal in a thread.  It refuses and fails on command."""

    runs_in_thread = True

    def apply(self, entry: Committed[bytes]) -> int:
        if entry.command == b"refuse":
            raise Rejected("the test says so")
        if entry.command == b"fail":
            raise ValueError("a mistake")
        return super().apply(entry)


def len_of(machine: Journal) -> int:
    return len(machine.applied)


def slow_down(cluster: Scenario, seconds: float) -> None:
    """From now on, each call of a state machine takes so long."""
    for name in cluster.ids:
        workers = cluster.workers[name]

        async def call(worker: Worker, function: object, *args: object, original: object = workers.__call__) -> object:
            if worker is Worker.MACHINE:
                await trio.sleep(seconds)
            return await original(worker, function, *args)  # type: ignore[operator]

        cluster.nodes[name]._server.machine_thread._run_blocking = call  # type: ignore[union-attr]


@pytest.mark.soak
async def test_slow_calls_cost_no_leadership(autojump_clock: object) -> None:
    """Each ``apply`` takes seconds, and every write and read is answered by the same leader (K1)."""
    async with running_scenario(machine=Slow) as cluster:
        leader = await cluster.elected()
        slow_down(cluster, SLOW)
        for count in range(1, 4):
            assert await leader.propose(b"a") == count
            assert await leader.read(lambda machine: len(machine.applied)) == count
        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(leader.propose, b"b")
        assert (leader.role, leader.term) == ("leader", 1)
        await cluster.until(lambda: all(len(cluster.commands(name)) == 33 for name in cluster.ids))
        assert all(cluster.seen(name, LoopBlocked) == [] for name in cluster.ids)


async def test_results_and_errors_of_a_slow_machine(autojump_clock: object) -> None:
    """``Rejected`` is a result, sessions apply once, and any other exception stops the node with the index (X4)."""
    async with running_scenario(size=1, machine=Slow, heals=False) as cluster:
        node = await cluster.elected()
        assert await node.propose(b"a") == 1
        with pytest.raises(Rejected, match="the test says so"):
            await node.propose(b"refuse")
        async with node.session() as session:
            assert await session.propose(b"b") == 2
        cluster.expect_failure("n1", StateMachineError)
        index = node.statistics().last_index + 1
        with pytest.raises(StateMachineError, match="a mistake"):
            await node.propose(b"fail")
        await cluster.stopped("n1")
        failure = cluster.failures["n1"]
        assert isinstance(failure, StateMachineError)
        assert failure.index == index


async def test_snapshots_of_a_slow_machine(autojump_clock: object) -> None:
    """A snapshot matches its index although commands are applied all the time, and a restart continues from it (S8)."""
    snapshots = Snapshots(threshold_entries=10, trailing_entries=0)
    async with running_scenario(machine=Slow, snapshots=snapshots) as cluster:
        leader = await cluster.elected()
        for number in range(10):
            await cluster.write_many(leader, [b"%d %d" % (number, each) for each in range(10)])
        follower = cluster.others(leader)[0]
        await cluster.restart(follower)
        machine = cluster.lives[follower][-1]
        await cluster.until(lambda: len(machine.applied) == 100)
        assert isinstance(machine, Slow)
        assert machine.restored
        assert machine.applied == leader.machine.applied


async def test_close_during_a_slow_call(autojump_clock: object) -> None:
    """Closing does not wait for a machine that hangs, beyond ``close_timeout`` (X2)."""
    async with running_scenario(size=1, machine=Slow) as cluster:
        node = await cluster.elected()
        slow_down(cluster, float("inf"))
        ticket = await node.submit(b"a")

        async def read() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await node.read(len_of, consistency="stale")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.sleep(1)
            nursery.start_soon(read)
            await trio.sleep(1)
            began = trio.current_time()
            await node.aclose()
        assert trio.current_time() - began <= trio_raft.Timeouts().close_timeout + 0.1
        with pytest.raises(trio_raft.LeadershipLost):
            await ticket.wait()


@pytest.mark.real_clock
async def test_slow_machine_without_check() -> None:
    """A machine in a thread cannot have a ``check``, because that runs on the event loop."""

    class Checked(Slow):
        def check(self, command: bytes) -> None:
            raise Rejected("never")

    config = trio_raft.Config(node_id="n1", cluster_id="c", members={"n1": "127.0.0.1:1"}, data_directory="/nowhere")
    with pytest.raises(ConfigurationError, match="runs in a thread"):
        async with trio_raft.open_node(config, Checked()):
            pass


@pytest.mark.real_clock
async def test_real_thread(tmp_path: Path) -> None:
    """A real node calls the machine in another thread, one call at a time, while the event loop goes on."""
    threads: set[int] = set()
    busy = threading.Lock()

    class Real(trio_raft.StateMachine[int, int]):
        runs_in_thread = True
        total = 0

        def apply(self, entry: Committed[int]) -> int:
            assert busy.acquire(blocking=False)
            threads.add(threading.get_ident())
            time.sleep(0.01)
            self.total += entry.command
            busy.release()
            return self.total

    def read(machine: Real) -> int:
        assert busy.acquire(blocking=False)
        busy.release()
        return machine.total

    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        config = trio_raft.Config(node_id="n1", cluster_id="c", members=members, data_directory=tmp_path)
        async with trio_raft.open_node(config, Real()) as node, trio.open_nursery() as nursery:
            await node.wait_leader()
            for _ in range(20):
                nursery.start_soon(node.propose, 1)
                nursery.start_soon(node.read, read)
    assert threading.get_ident() not in threads
