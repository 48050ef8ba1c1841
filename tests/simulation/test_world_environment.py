"""The clock and the worker threads of a simulated node."""

import errno
import gc
import math
import random
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from trio_raft._runtime.environment import Worker
from trio_raft.testing._world.determinism import Latency, run
from trio_raft.testing._world.disk import SECTOR_BYTES, SimDisk
from trio_raft.testing._world.environment import SCOPES_KEPT, SimulatedClock, SimulatedWorkers

FILE = Path("/disk/file")
A_SECOND = Latency(1.0)
"""Latency of each call."""


async def rings_at(clock: SimulatedClock, deadline: float, *, note: list[float]) -> None:
    """Sleep, and record when the sleep ended."""
    await clock.sleep_until(deadline)
    note.append(round(trio.current_time(), 9))


# -------------------------------------------------------------------------------------------- clock


async def test_clock_drifts(autojump_clock: MockClock) -> None:
    """A fast clock shows more time, and its sleeps are shorter."""
    clock = SimulatedClock(rate=1.25, offset=100.0)
    assert (clock.now(), clock.stopwatch()) == (100.0, 100.0)
    await clock.sleep(5)
    assert (trio.current_time(), clock.now()) == (4.0, 105.0)
    with clock.move_on_after(5) as scope:
        await trio.sleep_forever()
    assert scope.cancelled_caught
    assert (trio.current_time(), clock.now()) == (8.0, 110.0)


async def test_alarm_is_never_early(autojump_clock: MockClock) -> None:
    """A sleep never ends before its deadline on this clock, in spite of rounding."""
    generator = random.Random(1)
    for _ in range(300):
        clock = SimulatedClock(
            rate=0.9 + generator.random() / 5, offset=generator.random() * 10.0 ** generator.randrange(9)
        )
        deadline = clock.now() + generator.random()
        await clock.sleep_until(deadline)
        assert 0 <= clock.now() - deadline < 1e-6


async def test_clock_jumps_ahead(autojump_clock: MockClock) -> None:
    """After a jump, expired timers fire at once, and all others earlier."""
    clock, note = SimulatedClock(), list[float]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: rings_at(clock, 5, note=note))
        nursery.start_soon(lambda: rings_at(clock, 20, note=note))
        await trio.sleep(1)
        clock.jump(10)
        assert clock.now() == 11
    assert note == [1.0, 10.0]
    with pytest.raises(ValueError, match="cannot go back"):
        clock.jump(-1)
    with pytest.raises(ValueError, match="must be positive"):
        SimulatedClock(rate=0)


async def test_clock_jump_moves_scopes(autojump_clock: MockClock) -> None:
    """A jump also moves a deadline that was changed later; a scope without a deadline stays as it is."""
    clock = SimulatedClock(rate=2.0)
    with clock.move_on_at(math.inf) as outer, clock.move_on_at(math.inf) as inner:
        clock.set_deadline(inner, 30)
        clock.jump(10)
        await trio.sleep_forever()
    assert (inner.cancelled_caught, outer.cancelled_caught) == (True, False)
    assert trio.current_time() == 10.0


async def test_pause_holds_timers(autojump_clock: MockClock) -> None:
    """During a pause the time goes on but no timer fires; expired timers fire late, on resume."""
    clock, note = SimulatedClock(), list[float]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: rings_at(clock, 2, note=note))
        nursery.start_soon(lambda: rings_at(clock, 30, note=note))
        await trio.sleep(1)
        clock.pause()
        clock.pause()
        nursery.start_soon(lambda: rings_at(clock, 3, note=note))
        await trio.sleep(9)
        assert (note, clock.now()) == ([], 10.0)
        clock.resume()
        clock.resume()
    assert note == [10.0, 10.0, 30.0]


def test_pause_in_the_moment_of_an_alarm() -> None:
    """A pause at the moment when a timer fires still holds it, unless its task has already run."""

    async def race() -> str:
        clock, story = SimulatedClock(), list[str]()

        async def alarm() -> None:
            await clock.sleep(1)
            story.append("alarm")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(alarm)
            await trio.sleep(1)
            clock.pause()
            story.append("pause")
            await trio.sleep(1)
            story.append("resume")
            clock.resume()
        return " ".join(story)

    assert {run(race, seed=seed) for seed in range(20)} == {"alarm pause resume", "pause resume alarm"}


async def test_pause_holds_scopes(autojump_clock: MockClock) -> None:
    """Deadlines from before and during a pause are held until its end."""
    clock = SimulatedClock(rate=2.0, offset=7.0)
    with clock.move_on_after(2) as early, clock.move_on_after(20) as late:
        clock.pause()
        with clock.move_on_after(1) as inner:
            clock.set_deadline(early, clock.now() + 100)
            with trio.move_on_after(5):
                await trio.sleep_forever()
            assert not inner.cancelled_caught
            clock.resume()
            await trio.sleep_forever()
        assert inner.cancelled_caught
        assert trio.current_time() == 5.0
        await trio.sleep_forever()
    assert (early.cancelled_caught, late.cancelled_caught) == (False, True)
    assert trio.current_time() == 10.0


async def test_jump_of_a_paused_clock(autojump_clock: MockClock) -> None:
    """After a jump during a pause, timers fire only at the end of the pause."""
    clock, note = SimulatedClock(), list[float]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: rings_at(clock, 50, note=note))
        await trio.sleep(1)
        clock.pause()
        clock.jump(100)
        await trio.sleep(1)
        assert note == []
        clock.resume()
    assert note == [2.0]


@pytest.mark.soak
async def test_clock_forgets_scopes(autojump_clock: MockClock) -> None:
    """A clock releases the references to dead scopes."""
    clock = SimulatedClock()
    with clock.move_on_after(1e9) as kept:
        for _ in range(10 * SCOPES_KEPT):
            await clock.sleep(0.001)
            clock.set_deadline(kept, 1e9)
        assert len(clock._scopes) <= 2 * SCOPES_KEPT
        gc.collect()
        # The last scope may still have a reference.
        assert clock._live_scopes()[0] is kept
        assert len(clock._live_scopes()) <= 2


# -------------------------------------------------------------------------------------------- workers


def make_workers(*, latency: Latency = A_SECOND) -> SimulatedWorkers:
    """Workers on a disk with a synced file of one sector."""
    disk = SimDisk()
    disk.make_directory(FILE.parent)
    descriptor = disk.create(FILE)
    disk.sync_directory(FILE.parent)
    disk.write(descriptor, b"." * SECTOR_BYTES, offset=0)
    disk.sync(descriptor)
    return SimulatedWorkers(disk, generator=random.Random(1), latency=latency)


def writing(workers: SimulatedWorkers, letter: bytes) -> Callable[[], str]:
    """Write and sync one sector."""

    def work() -> str:
        descriptor = workers.disk.open(FILE, write=True)
        workers.disk.write(descriptor, letter * SECTOR_BYTES, offset=0)
        workers.disk.sync(descriptor)
        return f"wrote {letter.decode()}"

    return work


def durable(workers: SimulatedWorkers) -> str:
    """The letter that is durable."""
    return chr(workers.disk.snapshot().contents(FILE)[0])


async def test_call_is_durable_when_its_latency_has_passed(autojump_clock: MockClock) -> None:
    """A call runs immediately, but its sync takes effect, and its caller gets the result, after the latency."""
    workers, told = make_workers(), list[str]()

    async def call() -> None:
        told.append(await workers(Worker.JOURNAL, writing(workers, b"A")))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call)
        await trio.sleep(0.999)
        assert (durable(workers), chr(workers.disk.contents(FILE)[0]), told) == (".", "A", [])
        await trio.sleep(0.002)
        assert (durable(workers), told) == ("A", ["wrote A"])


async def test_crash_during_a_call(autojump_clock: MockClock) -> None:
    """After a crash during a call, its write is kept or lost, and the call never returns."""
    found: set[str] = set()
    for seed in range(40):
        workers = make_workers()
        with trio.move_on_after(10) as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(workers, Worker.JOURNAL, writing(workers, b"A"))
                await trio.sleep(0.5)
                workers.freeze()
        assert scope.cancelled_caught
        found.add(chr(workers.disk.crash(random.Random(seed)).contents(FILE)[0]))
    assert found == {".", "A"}


async def test_frozen_workers_begin_nothing(autojump_clock: MockClock) -> None:
    """After a freeze no call starts."""
    workers = make_workers()
    workers.freeze()
    with trio.move_on_after(10):
        await workers(Worker.READ, writing(workers, b"A"))
    assert workers.disk.contents(FILE)[:1] == b"."


async def test_pause_holds_completions(autojump_clock: MockClock) -> None:
    """During a pause no call starts or returns."""
    workers, told = make_workers(), list[tuple[str, float]]()

    async def call(worker: Worker, letter: bytes) -> None:
        result = await workers(worker, writing(workers, letter))
        told.append((result, trio.current_time()))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, Worker.JOURNAL, b"A")
        await trio.sleep(0.5)
        workers.pause()
        nursery.start_soon(call, Worker.READ, b"B")
        await trio.sleep(10)
        assert (told, workers.disk.contents(FILE)[:1], durable(workers)) == ([], b"A", ".")
        workers.resume()
    assert told == [("wrote A", 10.5), ("wrote B", 11.5)]


async def test_stall_for_a_time(autojump_clock: MockClock) -> None:
    """A stall blocks the calls of one worker, including running ones, and is counted; other workers continue."""
    workers, told = make_workers(), list[tuple[str, float]]()

    async def call(worker: Worker, name: str) -> None:
        await workers(worker, str)
        told.append((name, trio.current_time()))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, Worker.JOURNAL, "begun")
        await trio.sleep(0.5)
        workers.stall(4.5, Worker.JOURNAL)
        nursery.start_soon(call, Worker.JOURNAL, "next")
        nursery.start_soon(call, Worker.READ, "read")
    assert told == [("read", 1.5), ("begun", 5.0), ("next", 6.0)]
    assert workers.disk.injected == {"stall": 1}


async def test_stall_until_mended(autojump_clock: MockClock) -> None:
    """An endless stall ends with ``mend``."""
    workers = make_workers()
    workers.stall(math.inf)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers, Worker.JOURNAL, writing(workers, b"A"))
        await trio.sleep(1000)
        assert workers.disk.contents(FILE)[:1] == b"."
        workers.mend()
    assert durable(workers) == "A"
    assert trio.current_time() == 1001


async def test_failure_takes_its_time(autojump_clock: MockClock) -> None:
    """A failing call raises after its latency, and what it synced before the failure is durable."""
    workers = make_workers()

    def work() -> None:
        writing(workers, b"A")()
        workers.disk.fail("sync", errno.EIO)
        writing(workers, b"B")()

    with pytest.raises(OSError, match="Input/output error"):
        await workers(Worker.JOURNAL, work)
    assert trio.current_time() == 1.0
    assert durable(workers) == "A"


async def test_slow_calls_are_counted(autojump_clock: MockClock) -> None:
    """Each call draws its latency from the seeded generator; slow ones are counted."""
    latency = Latency(0.001, jitter=0.5, tail=0.2, longest=2.0)
    times: list[list[float]] = []
    for _ in range(2):
        workers = make_workers(latency=latency)
        began, ends = trio.current_time(), list[float]()
        for _ in range(50):
            await workers(Worker.READ, str)
            ends.append(round(trio.current_time() - began, 9))
        times.append(ends)
        assert 3 <= workers.disk.injected["slow disk"] <= 20
    assert times[0] == times[1]


async def test_cancelled_call_frees_its_worker(autojump_clock: MockClock) -> None:
    """A cancelled call frees its worker, and its writes stay unsynced."""
    workers = make_workers()
    with trio.move_on_after(0.5):
        await workers(Worker.JOURNAL, writing(workers, b"A"))
    assert (workers.disk.contents(FILE)[:1], durable(workers)) == (b"A", ".")
    assert await workers(Worker.JOURNAL, writing(workers, b"B")) == "wrote B"
    assert durable(workers) == "B"
