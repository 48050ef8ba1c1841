"""Every block gets the grace period that it asked for: around another block, and on the fixture."""

import threading
import time
from contextlib import AsyncExitStack

import pytest
import trio

import trio_raft.store
from tests.store.driving import one_store, two_stores
from tests.store.styles import PATIENCE
from tests.store.test_background import Runs
from tests.support.extent import extent
from trio_raft.testing._store import settling
from trio_raft.testing._store.from_trio import TrioPortal

pytestmark = pytest.mark.slow


class CleansUp:
    """Runs until it is cancelled, and then needs so many seconds."""

    def __init__(self, seconds):
        self.seconds = seconds
        self.is_clean = False

    async def __call__(self, _):
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(self.seconds)
            self.is_clean = True


async def test_a_singleton_can_clean_up_after_an_inner_block_has_used_all_its_time(raft_cluster):
    function = CleansUp(9)
    async with one_store(raft_cluster) as store:
        await store.push("inner", 1)
        async with store.singleton("outer", function, grace=10), store.worker("inner", CleansUp(5), grace=20):
            await trio.sleep(2)
        assert function.is_clean


@pytest.mark.soak
@pytest.mark.parametrize("has_outage", [False, True])
async def test_each_further_worker_adds_a_quarter_of_a_second(raft_cluster, has_outage):
    """Whether its call cleans up, or waits for a write."""

    async def write(_):
        await trio.sleep(3)
        await store.put("key", 1)

    async with two_stores(raft_cluster) as (cluster, store, _):
        async with AsyncExitStack() as blocks:
            for tenant in range(8):
                await store.push(f"mail/{tenant}", 1)
                await blocks.enter_async_context(store.worker(f"mail/{tenant}", write if has_outage else CleansUp(1.9)))
            await trio.sleep(2)
            if has_outage:
                cluster.partition(["app"])
            began = trio.current_time()
        assert 5 <= trio.current_time() - began <= 5 + 2 + 7 * 0.25 + 0.001
        cluster.heal()


async def test_a_longer_grace_period_outlasts_that_of_an_inner_block(raft_cluster):
    outer = Runs(25)
    async with one_store(raft_cluster) as store:
        await store.push("outer", 1)
        await store.push("inner", 1)
        async with store.worker("outer", outer, grace=30), store.worker("inner", Runs(100), grace=10):
            await trio.sleep(1)
    assert outer.ends == ["done"]


async def test_a_block_that_ends_later_gets_a_whole_grace_period(raft_cluster):
    outer = Runs(21)
    async with one_store(raft_cluster) as store:
        await store.push("outer", 1)
        await store.push("inner", 1)
        async with store.worker("outer", outer, grace=10):
            async with store.worker("inner", Runs(100), grace=10):
                await trio.sleep(1)
            await trio.sleep(2)
    assert outer.ends == ["done"]


@pytest.mark.soak
async def test_stopping_a_worker_takes_as_many_steps_among_many(raft_cluster):
    class Steps(trio.abc.Instrument):
        count = 0

        def before_task_step(self, task):
            self.count += 1

    async def steps_for_each(workers):
        async with AsyncExitStack() as blocks:
            for tenant in range(workers):
                await blocks.enter_async_context(store.worker(f"mail/{tenant}", Runs()))
            await trio.sleep(1)
            trio.lowlevel.add_instrument(steps := Steps())
        trio.lowlevel.remove_instrument(steps)
        return steps.count / workers

    async with one_store(raft_cluster) as store:
        assert await steps_for_each(extent(40, 80)) < 1.2 * await steps_for_each(10)


# ---------------------------------------------------------------------------------------- the fixture


@pytest.mark.real_clock
@pytest.mark.parametrize(("grace", "seconds", "end"), [(60, 50, "done"), (1, 2, "cancelled")])
@pytest.mark.parametrize("block", ["worker", "singleton"])
async def test_the_autojump_clock_runs_for_the_grace_period(raft_store, autojump_clock, block, grace, seconds, end):
    function = Runs(seconds)
    options = {"every": "1h"} if block == "singleton" else {}
    raft_store.push("mail", 1)
    async with (
        trio_raft.store.connect_store() as store,
        getattr(store, block)("mail", function, grace=grace, **options),
    ):
        await raft_store.advance(0)
    assert function.ends == [end]


@pytest.mark.real_clock
async def test_the_autojump_clock_waits_for_a_cancel_that_is_on_its_way(raft_store, autojump_clock, monkeypatch):
    def on_loop_late(portal, *arguments):
        time.sleep(0.05)
        return on_loop(portal, *arguments)

    on_loop = TrioPortal.on_loop
    monkeypatch.setattr(TrioPortal, "on_loop", on_loop_late)
    function = Runs(2)
    raft_store.push("mail", 1)
    async with trio_raft.store.connect_store() as store, store.worker("mail", function, grace=1):
        await raft_store.advance(0)
    assert function.ends == ["cancelled"]


@pytest.mark.real_clock
def test_a_slow_thread_gets_its_grace_period_in_real_time(raft_store, monkeypatch):
    def send(_):
        has_begun.set()
        time.sleep(0.3)

    monkeypatch.setattr(settling, "WAIT_TICKS", 20)  # A tenth of a second.
    monkeypatch.setattr(settling, "LATER_WAIT_TICKS", 1)
    has_begun = threading.Event()
    job_id = raft_store.push("mail", 1)
    with raft_store.worker("mail", send, grace=1000):
        has_begun.wait()
    assert raft_store.get_job(job_id) is None


@pytest.mark.real_clock
def test_a_worker_goes_on_after_an_inner_block_although_the_clock_stands_still(raft_store):
    was_sent = threading.Event()
    with raft_store.worker("mail", lambda _: was_sent.set()):
        with raft_store.singleton("report", print, cron="@daily"):
            pass
        raft_store.push("mail", 1)
        assert was_sent.wait(PATIENCE)
