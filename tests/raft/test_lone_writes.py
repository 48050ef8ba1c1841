"""The short ways of a lone write, with real threads."""

import signal
import sys
import threading
import time
from contextlib import nullcontext
from functools import partial

import pytest
import trio
import trio.testing

import trio_raft
import trio_raft.sync
from tests.support.ports import held_ports
from tests.sync.support import in_thread
from trio_raft._runtime import threads
from trio_raft._runtime.environment import Worker
from trio_raft._server.machine.watchdog import Watchdog
from trio_raft._server.pacing import quick_writes
from trio_raft._storage.log_store import FileLogStore

pytestmark = pytest.mark.real_clock

PATIENCE = 30


class Counter(trio_raft.StateMachine[int, int]):
    value = 0

    def apply(self, entry):
        self.value += entry.command
        return self.value


@pytest.fixture(autouse=True)
def every_disk_is_quick(monkeypatch):
    """Also on a busy machine."""
    monkeypatch.setattr(quick_writes, "INLINE_SECONDS", PATIENCE)
    monkeypatch.setattr(quick_writes, "BRIEF_SECONDS", PATIENCE)
    monkeypatch.setattr("trio_raft._server.pacing.slow_disk.SLOW_WRITE", PATIENCE)


@pytest.fixture
def settings(tmp_path):
    with held_ports() as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        yield {"node_id": "n1", "cluster_id": "c", "members": members, "data_directory": tmp_path / "n1"}


@pytest.fixture
def before_entry(monkeypatch):
    """A list of functions.  Each is called before one write of entries, where that is made."""
    calls, execute = [], FileLogStore.execute

    def execute_later(store, plan):
        if calls and isinstance(plan.items[-1], tuple):
            calls.pop(0)()
        execute(store, plan)

    monkeypatch.setattr(FileLogStore, "execute", execute_later)
    return calls


@pytest.mark.parametrize("inline", [False, True])
async def test_only_the_setting_lets_the_event_loop_write(settings, before_entry, inline):
    writers = []
    async with trio_raft.open_node(trio_raft.Config(**settings, inline_writes=inline), Counter()) as node:
        before_entry += [lambda: writers.append(threading.current_thread())] * 10
        assert [await node.propose(1) for _ in range(10)] == list(range(1, 11))
    assert (threading.current_thread() in writers) == inline


async def test_by_default_the_event_loop_outlives_a_hang(settings, before_entry):
    """The write ends only when a task lets it."""
    hangs, goes_on, outcomes = threading.Event(), threading.Event(), []
    async with trio_raft.open_node(trio_raft.Config(**settings), Counter()) as node:
        for _ in range(3):
            await node.propose(1)
        before_entry.append(lambda: (hangs.set(), outcomes.append(goes_on.wait(PATIENCE))))
        ticket = await node.submit(1)
        assert await trio.to_thread.run_sync(hangs.wait, PATIENCE)
        assert not ticket.settled
        goes_on.set()
        assert [await ticket.wait(), await node.propose(1)] == [4, 5]
    assert outcomes == [True]


async def test_the_event_loop_blocks_only_while_no_other_task_has_work(monkeypatch):
    """Beside such a task, each write ends only after the event loop has gone on."""
    monkeypatch.setattr(threads, "BRIEF_SECONDS", PATIENCE)
    workers = threads.WorkerThreads()
    try:
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                goes_on = threading.Event()
                nursery.start_soon(trio.lowlevel.checkpoint)
                rest = workers.start_briefly(partial(goes_on.wait, PATIENCE))
                goes_on.set()
                await rest()
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(threads.POLITE_WRITES):
            if rest := workers.start_briefly(bool):
                await rest()
        assert workers.start_briefly(partial(time.sleep, 0.01)) is None
    finally:
        workers.close()


async def test_a_brief_call_gets_its_own_outcome_whenever_it_ends():
    """Before the event loop stops blocking, at that moment, or later."""

    ended = []

    def work(number):
        time.sleep(threads.BRIEF_SECONDS * (number % 20) / 15)
        ended.append(number)
        if number % 7 == 0:
            raise OSError(number)

    workers = threads.WorkerThreads()
    try:
        for number in range(140):
            with nullcontext() if number % 7 else pytest.raises(OSError, match=f"^{number}$"):
                if rest := workers.start_briefly(partial(work, number)):
                    await rest()
            assert ended[-1] == number
    finally:
        workers.close()


@pytest.mark.parametrize("inline", [False, True])
def test_ctrl_c_during_a_write_reaches_the_program(settings, before_entry, inline):
    """The write is finished, and the node goes on."""

    async def main():
        async with trio_raft.open_node(trio_raft.Config(**settings, inline_writes=inline), Counter()) as node:
            for _ in range(3):
                await node.propose(1)
            before_entry.append(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT))
            node.submit_nowait(1)
            with pytest.raises(KeyboardInterrupt):
                await trio.sleep(PATIENCE)
            assert await node.propose(1) == 5

    trio.run(main)


@pytest.mark.real_clock
@pytest.mark.slow
def test_a_hang_on_the_event_loop_blames_no_command(settings, before_entry, caplog, monkeypatch):
    """A plain thread's timeout ends, the log names the disk, and no note tells the operator to reject an entry."""
    timeouts = trio_raft.Timeouts(disk_stall_timeout=0.2, request_timeout=0.2, replication_stall_timeout=0.2)
    hangs, goes_on, node_threads, watching = threading.Event(), threading.Event(), [], Watchdog.watching

    def watching_impatiently(watchdog):
        """With these timeouts in its config, the leader would step down for a late write in the thread."""
        watchdog._timeouts = timeouts
        return watching(watchdog)

    def hang_if_inline():
        if threading.current_thread() in node_threads:
            hangs.set()
            goes_on.wait(PATIENCE)

    def write_until_hang():
        while not hangs.is_set():
            node.propose(1)

    monkeypatch.setattr(Watchdog, "watching", watching_impatiently)
    config = trio_raft.Config(**settings, inline_writes=True)
    with trio_raft.sync.open_node(config, Counter()) as node:
        node_threads.append(node.read(lambda _: threading.current_thread()))
        before_entry += [hang_if_inline] * 100
        writer = in_thread(write_until_hang)
        try:
            assert hangs.wait(PATIENCE)
            with pytest.raises(TimeoutError, match="inline_writes"):
                node.propose(1, timeout=0.5)
            ends = time.monotonic() + PATIENCE
            while trio_raft.DiskStalled not in (logged := [type(getattr(r, "event", None)) for r in caplog.records]):
                assert time.monotonic() < ends
                time.sleep(0.01)
            assert trio_raft.MachineStalled not in logged
            assert not (config.data_directory / "trio-raft.stalled").exists()
        finally:
            goes_on.set()
        writer.result(PATIENCE)
        assert node.propose(0) > 0


async def test_a_brief_call_does_not_take_the_end_of_the_call_before_for_its_own():
    """A debugger or a tracer lets a thread stop between any two lines: here, just after it has become idle."""
    is_idle, next_began, goes_on = threading.Event(), threading.Event(), threading.Event()
    workers = threads.WorkerThreads()
    worker = workers._threads[Worker.JOURNAL]

    def stop_when_idle(*_):
        if worker.is_idle and not is_idle.is_set():
            is_idle.set()
            next_began.wait(0.1)
        return stop_when_idle

    def first():
        goes_on.wait(PATIENCE)
        sys.settrace(stop_when_idle)

    start = worker._start
    try:
        rest = workers.start_briefly(first)
        goes_on.set()
        assert is_idle.wait(PATIENCE)
        await rest()
        goes_on.clear()
        worker._start = lambda function: (start(function), next_began.set())
        assert worker.start_briefly(partial(goes_on.wait, PATIENCE), 0.01) is not None
    finally:
        goes_on.set()
        workers.close()
