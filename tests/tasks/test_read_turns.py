"""The turns of reads, on a stopwatch that only the test moves."""

import random
from collections import Counter

import pytest
import trio
import trio.testing

from tests.support.extent import seeds
from trio_raft._runtime.read_turns import ReadTurns

pytestmark = pytest.mark.real_clock


class Loop(trio.abc.Instrument):
    def __init__(self, heartbeat_timeout=1):
        self.now = 0.0
        self.turn = 0
        self.reads = Counter()
        self.turns = ReadTurns(self, heartbeat_timeout)
        self.running = trio.CancelScope()

    def stopwatch(self):
        return self.now

    def after_io_wait(self, timeout):
        self.turn += 1

    async def run(self, task_status):
        trio.lowlevel.add_instrument(self)
        task_status.started()
        with self.running:
            await self.turns.run()

    async def read(self, seconds):
        if not self.turns.take():
            await self.turns.wait()
        self.reads[self.turn] += 1
        self.now += seconds


@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize(
    ("heartbeat_timeout", "seconds", "most"), [(1, 0, 128), (1, 0.002, 26), (9, 0.002, 26), (0.2, 0.002, 6), (1, 1, 2)]
)
async def test_a_turn_is_bounded_however_reads_come_and_go(nursery, seed, heartbeat_timeout, seconds, most):
    """Each that is not cancelled gets its turn (Q10)."""

    async def read(scope):
        with scope:
            await loop.read(seconds)

    draws = random.Random(seed)
    loop = Loop(heartbeat_timeout)
    await nursery.start(loop.run)
    scopes = []
    async with trio.open_nursery() as readers:
        for _ in range(30):
            for _ in range(draws.choice([1, 1, 1, most // 2, 2 * most])):
                scopes.append(trio.CancelScope())
                readers.start_soon(read, scopes[-1])
            await trio.lowlevel.checkpoint()
            draws.choice(scopes[-most:]).cancel()
    assert max(loop.reads.values()) <= most
    assert loop.reads.total() == sum(not scope.cancelled_caught for scope in scopes)


async def test_cheap_reads_and_rare_ones_do_not_wait(nursery):
    loop = Loop()
    await nursery.start(loop.run)
    for _ in range(3):
        with trio.testing.assert_no_checkpoints():
            for _ in range(1000):
                await loop.read(0.00001)
        await trio.testing.wait_all_tasks_blocked()
        loop.now += 1


async def test_a_read_is_starved_neither_by_tight_loops_nor_by_slow_tasks(nursery):
    async def read_for_ever():
        while True:
            await loop.read(0.01)

    async def compute():
        while loop.turn < 500:
            loop.now += 1
            await trio.lowlevel.checkpoint()
        pytest.fail("the read still waits")

    loop = Loop()
    await nursery.start(loop.run)
    async with trio.open_nursery() as others:
        for task in (compute, *[read_for_ever] * 5):
            others.start_soon(task)
        while not loop.reads:
            await trio.lowlevel.checkpoint()
        await loop.read(0)
        others.cancel_scope.cancel()


async def test_no_read_waits_for_a_node_that_has_ended(nursery):
    loop = Loop()
    await nursery.start(loop.run)
    async with trio.open_nursery() as readers:
        for _ in range(200):
            readers.start_soon(loop.read, 1)
        while not loop.reads:
            await trio.lowlevel.checkpoint()
        loop.running.cancel()
    with trio.testing.assert_no_checkpoints():
        await loop.read(1)
    assert loop.reads.total() == 201
