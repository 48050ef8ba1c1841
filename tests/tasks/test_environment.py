"""The environment: the timer that recognises a pause of the process, random numbers, and worker threads."""

import math
import random
import threading
import weakref

import attrs
import pytest
import trio
from trio.testing import MockClock

from tests.tasks.leftovers import descriptors_now, nothing_left
from trio_raft._runtime.environment import (
    TrioClock,
    Worker,
    draw_interval,
    sleep_until_due,
)
from trio_raft._runtime.threads import WorkerThreads, real_environment
from trio_raft.testing._world.environment import test_environment

pytestmark = pytest.mark.real_clock

INTERVAL = 1.0


@attrs.define
class PausingClock(TrioClock):
    """A clock whose sleeps end late by the given delays, as after a pause of the process."""

    delays: list[float]
    sleeps: list[tuple[float, float]] = attrs.field(factory=list)
    """The begin and the end of each sleep."""

    async def sleep(self, seconds: float) -> None:
        await self.sleep_until(self.now() + seconds)

    async def sleep_until(self, deadline: float) -> None:
        began = self.now()
        await trio.sleep_until(deadline + (self.delays.pop(0) if self.delays else 0))
        self.sleeps.append((began, self.now()))


async def due_at(clock: PausingClock, deadline: float) -> float:
    await sleep_until_due(clock, lambda: deadline, interval=INTERVAL)
    return clock.now()


async def test_sleep_until_due_on_time(autojump_clock: MockClock) -> None:
    """If the timer wakes on time, the deadline has passed (E10)."""
    assert await due_at(PausingClock([]), 10) == 10


async def test_sleep_until_due_in_the_past_for_a_moment(autojump_clock: MockClock) -> None:
    """A deadline that passed a moment ago ends the sleep at once (E10)."""
    await trio.sleep(10.4)
    assert await due_at(PausingClock([]), 10) == 10.4


@pytest.mark.parametrize(("late", "expected"), [(0.5, 10.5), (0.51, 11.51), (100.0, 111.0)])
async def test_sleep_until_due_rings_late(autojump_clock: MockClock, late: float, expected: float) -> None:
    """If the timer wakes more than half an interval late, it checks again one interval later (E10, K2)."""
    assert await due_at(PausingClock([late]), 10) == pytest.approx(expected)


async def test_sleep_until_due_second_look_is_late_too(autojump_clock: MockClock) -> None:
    """The second check is the last, however late it is, so that a slow machine can still campaign (E10)."""
    clock = PausingClock([50.0, 70.0])
    assert await due_at(clock, 10) == pytest.approx(10 + 50 + INTERVAL + 70)
    assert len(clock.sleeps) == 2


async def test_sleep_until_due_deadline_moves_during_the_second_look(autojump_clock: MockClock) -> None:
    """A message that arrives before the second check moves the deadline, and the sleep begins again (E10, K2)."""
    clock = PausingClock([100.0])
    deadline = 10.0

    async def hear() -> None:
        nonlocal deadline
        await trio.sleep_until(110.5)
        deadline = 120.0

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hear)
        await sleep_until_due(clock, lambda: deadline, interval=INTERVAL)
        assert trio.current_time() == 120.0


async def test_sleep_until_due_paused_again_after_hearing(autojump_clock: MockClock) -> None:
    """After a message, a second pause gets a second check of its own (E10)."""
    clock = PausingClock([100.0, 0.0, 100.0])
    deadline = 10.0

    async def hear() -> None:
        nonlocal deadline
        await trio.sleep_until(110.5)
        deadline = 120.0

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hear)
        await sleep_until_due(clock, lambda: deadline, interval=INTERVAL)
    assert trio.current_time() == pytest.approx(120 + 100 + INTERVAL)


async def test_sleep_until_due_follows_a_moving_deadline(autojump_clock: MockClock) -> None:
    """While the deadline moves, the sleep goes on, and wakes only once for each deadline that it waited for."""
    clock = PausingClock([])
    heard = [0.0]

    async def hear() -> None:
        for _ in range(100):
            await trio.sleep(0.9)
            heard[0] = trio.current_time()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hear)
        await sleep_until_due(clock, lambda: heard[0] + 10, interval=INTERVAL)
    assert trio.current_time() == pytest.approx(100 * 0.9 + 10)
    assert len(clock.sleeps) < 15


@pytest.mark.fixed_seeds
def test_draw_interval_is_spread_and_injected() -> None:
    """Waits are drawn from [t, 2t), and differently on nodes with different generators (E9)."""
    draws = [draw_interval(test_environment(seed), 3.0) for seed in range(200)]
    assert all(3.0 <= draw < 6.0 for draw in draws)
    assert len(set(draws)) == 200
    environment = test_environment(1)
    again = random.Random(1)
    assert [draw_interval(environment, 1.0) for _ in range(5)] == [1 + again.random() for _ in range(5)]


async def test_worker_threads_keep_order_in_a_worker() -> None:
    """A worker runs one call at a time, in the order of arrival."""
    workers, ran, inside = WorkerThreads(), list[int](), [0]

    def work(number: int) -> None:
        inside[0] += 1
        assert inside[0] == 1
        ran.append(number)
        inside[0] -= 1

    async with trio.open_nursery() as nursery:

        async def ask(number: int) -> None:
            await workers(Worker.JOURNAL, work, number)

        for number in range(20):
            nursery.start_soon(ask, number)
            await trio.lowlevel.checkpoint()
    assert ran == list(range(20))
    workers.close()


async def test_worker_threads_are_apart_from_each_other_and_from_the_users_threads() -> None:
    """A write to the log is not delayed by a hanging read, nor by a program that uses all of Trio's threads."""
    workers, go = WorkerThreads(), threading.Event()
    limiter = trio.to_thread.current_default_thread_limiter()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers, Worker.READ, go.wait, 30)
        for _ in range(int(limiter.total_tokens)):
            nursery.start_soon(trio.to_thread.run_sync, go.wait, 30)
        while limiter.borrowed_tokens < limiter.total_tokens:
            await trio.lowlevel.checkpoint()
        assert await workers(Worker.JOURNAL, threading.current_thread) is not threading.main_thread()
        go.set()
    workers.close()


async def test_worker_threads_abandon_a_hung_call() -> None:
    """A cancelled call that hangs is left behind, and the worker stays busy until it returns."""
    workers, entered, go, ran = WorkerThreads(), threading.Event(), threading.Event(), list[str]()

    def hang() -> None:
        entered.set()
        go.wait(30)
        ran.append("hung")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers, Worker.JOURNAL, hang)
        await trio.to_thread.run_sync(entered.wait, 30)
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers, Worker.JOURNAL, ran.append, "next")
        await trio.testing.wait_all_tasks_blocked()
        assert ran == []
        go.set()
    assert ran == ["hung", "next"]
    workers.close()


async def test_worker_threads_skip_a_call_that_is_cancelled_while_it_waits() -> None:
    """It neither runs nor holds up the calls behind it, and the worker is free afterwards."""
    workers, go, ran, scope = WorkerThreads(), threading.Event(), list[str](), trio.CancelScope()

    async def give_up() -> None:
        with scope:
            await workers(Worker.READ, ran.append, "cancelled")

    async with trio.open_nursery() as nursery:
        for call in [(workers, Worker.READ, go.wait, 30), (give_up,), (workers, Worker.READ, ran.append, "behind")]:
            nursery.start_soon(*call)
            await trio.testing.wait_all_tasks_blocked()
        scope.cancel()
        go.set()
    await workers(Worker.READ, ran.append, "later")
    assert ran == ["behind", "later"]
    workers.close()


async def test_worker_threads_raise_what_the_function_raises() -> None:
    """An exception in the thread is raised at the caller."""
    workers = WorkerThreads()
    with pytest.raises(ZeroDivisionError):
        await workers(Worker.READ, lambda: 1 // 0)
    workers.close()


async def test_trio_clock_is_the_runs_clock(mock_clock: MockClock) -> None:
    """The clock of production is the clock of the Trio run."""
    workers = WorkerThreads()
    clock = real_environment(workers).clock
    workers.close()
    mock_clock.jump(7)
    assert clock.now() == trio.current_time() == 7
    with clock.move_on_after(3) as scope:
        assert scope.deadline == 10
        clock.set_deadline(scope, math.inf)
        assert scope.deadline == math.inf
    with clock.move_on_at(7) as scope:
        await clock.sleep(1)
    assert scope.cancelled_caught
    first = clock.stopwatch()
    assert clock.stopwatch() >= first


def test_real_environment_draws_differ() -> None:
    """Two nodes of one process do not draw the same numbers (E9)."""
    workers = WorkerThreads()
    assert real_environment(workers).random.random() != real_environment(workers).random.random()
    workers.close()


async def test_worker_survives_a_thread_that_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the system allows no further thread, the call fails, and the next one works (R13)."""
    workers, start = WorkerThreads(), threading.Thread.start

    def refuse(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(RuntimeError, match="new thread"):
        await workers(Worker.READ, int)
    monkeypatch.setattr(threading.Thread, "start", start)
    assert await workers(Worker.READ, int) == 0
    workers.close()


async def test_worker_keeps_nothing_of_work_that_is_done() -> None:
    """Objects of a call are released when it returns, because a plan to read old entries keeps files open."""

    class Plan:
        pass

    def fail(_: Plan) -> None:
        raise ZeroDivisionError

    workers = WorkerThreads()
    held, done = weakref.WeakSet[Plan](), Plan()
    held.add(done)
    assert await workers(Worker.READ, repr, done)
    with pytest.raises(ZeroDivisionError):
        await workers(Worker.READ, fail, done)
    del done
    while held:  # The thread lets go of its own references after it has rung.
        await trio.lowlevel.checkpoint()
    workers.close()


async def test_worker_survives_whatever_its_work_raises() -> None:
    """An exception that is no ``Exception`` is raised at the caller, too, and the worker goes on (R13)."""
    workers = WorkerThreads()

    def leave() -> None:
        raise SystemExit(3)

    with pytest.raises(SystemExit):
        await workers(Worker.READ, leave)
    assert await workers(Worker.READ, int) == 0
    workers.close()


async def test_thread_of_a_closed_worker_ends() -> None:
    """A worker's thread ends with its node."""
    workers = WorkerThreads()
    thread = await workers(Worker.JOURNAL, threading.current_thread)
    assert thread.is_alive()
    assert thread is await workers(Worker.JOURNAL, threading.current_thread)
    workers.close()
    workers.close()
    await trio.to_thread.run_sync(thread.join, 30)
    assert not thread.is_alive()


async def test_closing_workers_leaves_no_descriptor() -> None:
    """Closing releases all sockets at once, except those of a busy worker, which its thread closes later (X2)."""
    entered, go = threading.Event(), threading.Event()

    def hang() -> None:
        entered.set()
        go.wait(30)

    def sockets() -> int:
        return sum("socket" in name for name in descriptors_now().values())

    with nothing_left():
        before = sockets()
        workers = WorkerThreads()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(workers, Worker.JOURNAL, hang)
            await trio.to_thread.run_sync(entered.wait, 30)
            nursery.cancel_scope.cancel()
        workers.close()
        workers.close()
        assert sockets() == before + 2
        go.set()
        with trio.fail_after(30):
            while sockets() > before:  # noqa: ASYNC110  # The thread closes them one by one.
                await trio.sleep(0.001)
