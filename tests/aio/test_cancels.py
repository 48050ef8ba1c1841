"""A cancel that crosses the bridge is never lost, and loses nothing."""

import asyncio
import threading
import time
from contextlib import asynccontextmanager, nullcontext, suppress

import anyio
import pytest
import trio

import trio_raft
from tests.aio.support import (
    PATIENCE,
    Board,
    assert_no_thread_is_left,
    assert_not_cancelled,
    cluster,
    commands_of,
    config_of,
    on_asyncio,
)
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft import aio
from trio_raft._bridge import thread as bridge_thread
from trio_raft._bridge.blocking import call
from trio_raft._bridge.from_asyncio import in_own_thread


async def by_timeout(function, seconds):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await function()


async def by_wait_for(function, seconds):
    with suppress(TimeoutError):
        await asyncio.wait_for(function(), seconds)


async def by_task_cancel(function, seconds):
    task = asyncio.create_task(function())
    await asyncio.sleep(seconds)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() or task.exception() is None


async def by_task_group(function, seconds):
    with pytest.raises(ExceptionGroup) as caught:
        async with asyncio.TaskGroup() as group:
            group.create_task(function())
            await asyncio.sleep(seconds)
            raise KeyError
    assert [type(error) for error in caught.value.exceptions] == [KeyError]


async def by_anyio(function, seconds):
    with anyio.move_on_after(seconds):
        await function()


each_way = pytest.mark.parametrize("cancel", [by_timeout, by_wait_for, by_task_cancel, by_task_group, by_anyio])


def hold_time_until(condition):
    """No timer of this event loop expires before the condition holds."""
    loop = asyncio.get_running_loop()
    read, held = loop.time, loop.time()
    loop.time = lambda: read() if condition() else held


async def ignore_cancel():
    """A call whose outcome comes before its cancel takes effect."""
    with suppress(trio.Cancelled):
        await trio.sleep_forever()
    return "outcome"


@each_way
@on_asyncio
async def test_cancelled_call_is_never_applied(tmp_path, cancel):
    with held_ports() as [port]:
        async with aio.open_client(f"127.0.0.1:{port}", "aio", Board) as client:
            await cancel(lambda: client.propose("cancelled"), 0.02)
            await assert_not_cancelled()
            async with aio.open_node(config_of(tmp_path, port), Board()) as node:
                await client.propose("later")
                await cancel(lambda: client.query("never"), 0.02)
                await cancel(lambda: node.query("never"), 0.02)
                assert await commands_of(node) == ["later"]


@pytest.mark.gate_cases(2)
@each_way
@on_asyncio
async def test_changes_skip_nothing(tmp_path, cancel):
    async with cluster(tmp_path) as [node]:
        changes, seen, texts = node.changes(), [], list(map(str, range(extent(20, 100))))

        async def write():
            for text in texts:
                await node.propose(text)

        async def follow():
            async for entry in changes:
                seen.append(entry.command)  # noqa: PERF401  # a cancel would lose a new list

        writing = asyncio.create_task(write())
        while texts[-1] not in seen:
            for seconds in (0, 0.0001, 0.001):
                await cancel(follow, seconds)
        await writing
        assert seen == texts


@each_way
@on_asyncio
async def test_outcome_first(cancel):
    """The call raises the cancel all the same, and none is left for later."""
    outcomes = []

    async def work():
        outcomes.append(await portal.call(ignore_cancel))

    async with in_own_thread(nullcontext) as (portal, _):
        await cancel(work, 0.1)
        await assert_not_cancelled()
    assert outcomes == []


async def cancel_after(is_done, coroutine):
    """Cancel a task when Trio's side has done its part, but before this loop has learnt of that."""
    task = asyncio.create_task(coroutine)
    for _ in range(2):
        await asyncio.sleep(0)  # Its call begins.
    gives_up = time.monotonic() + PATIENCE
    while not is_done():
        assert time.monotonic() < gives_up
        time.sleep(0.001)  # noqa: ASYNC251
    time.sleep(0.05)  # noqa: ASYNC251  # the call ends
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


@on_asyncio
async def test_block_that_was_entered_meanwhile_is_left():
    steps = []

    @asynccontextmanager
    async def manager():
        steps.append("entered")
        try:
            yield
        finally:
            steps.append("left")

    async def work():
        async with portal.enter(manager):
            steps.append("body")

    async with in_own_thread(nullcontext) as (portal, _):
        await cancel_after(lambda: steps, work())
        assert steps == ["entered", "left"]


@on_asyncio
async def test_job_that_came_with_the_cancel_uses_no_attempt(tmp_path):
    async def work():
        async with store.take("mail"):
            pytest.fail("the block has begun")

    def is_taken():
        return not call(store._portal._bridge, store._inner.queue_length, "mail")

    async with aio.open_store(tmp_path) as store:
        await store.push("mail", 1)
        await cancel_after(is_taken, work())
        assert (await store.usage()).leases == 0
        async with store.take("mail", wait=False) as job:
            assert job.attempt == 1


@on_asyncio
async def test_watch_keeps_the_batch_that_came_with_the_cancel(tmp_path):
    async with aio.open_store(tmp_path) as store:
        watch = store.watch(after=(before := await store.put("a", 0)))
        revision = await store.put("a", 1)
        await cancel_after(lambda: watch._batches, anext(watch))
        assert watch.revision == before
        assert (await anext(watch)).revision == watch.revision == revision


@on_asyncio
async def test_feeds_keep_the_item_that_came_with_the_cancel(tmp_path):
    async with cluster(tmp_path) as [node]:
        changes = node.changes()
        with node.events() as events:
            await node.propose("a")
            await node.snapshot()
            for feed in (changes, events):
                await cancel_after(lambda feed=feed: feed._kept, anext(feed))
            assert (await anext(changes)).command == "a"
            assert await anext(events) in [event for _, event in node.recent_events()]


@on_asyncio
async def test_later_timeout_does_not_swallow_the_cancel_of_a_block():
    """As when a lock is lost just as the answer to a call arrives."""
    scope = trio.CancelScope()

    @asynccontextmanager
    async def manager():
        with scope:
            yield
        raise KeyError

    async def lose():
        scope.cancel()
        await ignore_cancel()

    async with in_own_thread(nullcontext) as (portal, _):
        with pytest.raises(KeyError):
            async with portal.enter(manager):
                await portal.call(lose)
                pytest.fail("the block goes on")


@pytest.fixture
def awaited_calls(monkeypatch):
    """The thread ends only after its calls."""
    monkeypatch.setattr(bridge_thread, "LAST_SECONDS", PATIENCE)


@each_way
@pytest.mark.usefixtures("awaited_calls")
@on_asyncio
async def test_cancel_while_the_thread_ends(cancel):
    steps, begun = [], threading.Event()

    async def end_slowly(task):
        begun.set()
        while not task.cancelling():  # noqa: ASYNC110
            await trio.sleep(0.005)

    async def work():
        async with in_own_thread(nullcontext) as (portal, _):
            slow.append(asyncio.create_task(portal.call(end_slowly, asyncio.current_task())))
            await asyncio.to_thread(begun.wait)
            is_ending.set()
        steps.append("not cancelled")

    slow, is_ending = [], asyncio.Event()
    hold_time_until(is_ending.is_set)
    await cancel(work, 0.1)
    await asyncio.gather(*slow, return_exceptions=True)
    assert steps == []


@pytest.mark.parametrize("scope", ["timeout", "anyio"])
@on_asyncio
async def test_call_of_cancelled_task_does_not_begin(scope):
    """Also if the batch was opened by another task, before the cancel was due."""
    begun = []

    async def note(name):
        begun.append(name)

    async def cancelled():
        if scope == "anyio":
            with anyio.CancelScope() as anyio_scope:
                anyio_scope.cancel()
                await portal.call(note, "cancelled")
        else:
            await by_timeout(lambda: portal.call(note, "cancelled"), 0)

    async with in_own_thread(nullcontext) as (portal, _):
        for _ in range(50):
            await asyncio.gather(portal.call(note, "other"), cancelled())
    assert begun == ["other"] * 50


@on_asyncio
async def test_timeout_does_not_withdraw_another_cancel():
    async def work():
        async with asyncio.timeout(None) as timeout:
            timeouts.append(timeout)
            await portal.call(wait_for_release)
        await asyncio.Event().wait()

    async def wait_for_release():
        begun.set()
        release.wait()

    timeouts, begun, release = [], threading.Event(), threading.Event()
    async with in_own_thread(nullcontext) as (portal, _):
        task = asyncio.create_task(work())
        await asyncio.to_thread(begun.wait)
        timeouts[0].reschedule(0)
        task.cancel()
        await asyncio.sleep(0)
        release.set()
        await asyncio.wait([task])
        assert task.cancelled()


@on_asyncio
async def test_shield_of_anyio_holds():
    async with in_own_thread(nullcontext) as (portal, _):
        with anyio.move_on_after(0.1):
            try:
                await portal.call(ignore_cancel)
            finally:
                with anyio.CancelScope(shield=True):
                    await assert_shielded()


async def assert_shielded():
    try:
        await asyncio.sleep(0.01)
    except asyncio.CancelledError:
        pytest.fail("cancelled in a shield")


@on_asyncio
async def test_cancel_of_anyio_hides_no_error():
    with pytest.raises(KeyError), anyio.CancelScope() as scope:
        async with in_own_thread(nullcontext):
            scope.cancel()
            raise KeyError


@each_way
@pytest.mark.parametrize("body", [asyncio.Future, None], ids=["in the body", "at the end"])
@on_asyncio
async def test_cancelled_block_has_ended(cancel, body):
    """When ``async with`` ends, so has the context manager on Trio."""
    steps, entered = [], threading.Event()

    @asynccontextmanager
    async def manager():
        try:
            entered.set()
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(0.02)
            steps.append("ended")

    async def work():
        try:
            async with portal.enter(manager):
                await (body() if body else portal.call(ignore_cancel))
        finally:
            steps.append("left")

    async with in_own_thread(nullcontext) as (portal, _):
        hold_time_until(entered.is_set)
        await cancel(work, 0.1)
        assert steps == ["ended", "left"]


@each_way
@on_asyncio
async def test_cancelled_node_frees_its_directory(tmp_path, cancel):
    threads = set(threading.enumerate())
    for seconds in (0, 0.002, 0.1):
        with held_ports() as [port]:

            async def run(port=port, seconds=seconds):
                async with aio.open_node(config_of(tmp_path / str(seconds), port), Board()) as node, node.leadership():
                    await asyncio.Future()

            (tmp_path / str(seconds)).mkdir()
            for _ in range(2):
                await cancel(run, seconds)
                assert_no_thread_is_left(threads)


# ------------------------------------------------------------------------------------ jobs


@pytest.mark.soak
@pytest.mark.slow
@on_asyncio
async def test_transfer_cancels_the_job(tmp_path):
    """The next job on this server begins only when the old one has ended."""
    steps, may_end = asyncio.Queue(), asyncio.Event()

    async def job(leadership):
        leadership.check()
        steps.put_nowait(leadership)
        try:
            await asyncio.Future()
        finally:
            steps.put_nowait("cancelled")
            await may_end.wait()
            steps.put_nowait("ended")

    async with cluster(tmp_path, 3) as [node, other, _]:
        jobs = asyncio.create_task(node.run_while_leading(job))
        first = await steps.get()
        assert await node.transfer_leadership(other.node_id) == other.node_id
        assert (await steps.get(), first.is_over) == ("cancelled", True)
        with pytest.raises(trio_raft.LeadershipLost):
            first.check()
        await first.wait_end_of_leadership()
        await other.transfer_leadership(node.node_id)
        await node.propose("leads again")
        await node.barrier()
        assert steps.empty()
        may_end.set()
        assert await steps.get() == "ended"
        assert (await steps.get()).token > first.token
        jobs.cancel()
        await asyncio.wait([jobs])
        assert jobs.cancelled()
        with pytest.raises(trio_raft.LeadershipLost):
            async with node.leadership():
                await node.step_down()
                await asyncio.Future()


@on_asyncio
async def test_error_of_a_block_does_not_swallow_a_cancel():
    """As when a cancelled job raises NoLeader in ``finally``, and ``run_while_leading`` gets LeadershipLost."""

    @asynccontextmanager
    async def manager():
        try:
            yield
        except ValueError as error:
            raise KeyError from error

    async def work():
        with suppress(KeyError):
            async with portal.enter(manager):
                try:
                    began.set()
                    await asyncio.Future()
                finally:
                    raise ValueError
        await asyncio.Future()

    began = asyncio.Event()
    async with in_own_thread(nullcontext) as (portal, _):
        task = asyncio.create_task(work())
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()


@pytest.mark.usefixtures("awaited_calls")
@on_asyncio
async def test_call_ends_with_its_own_error():
    """A command that waits to be sent again when the client closes must not look as if it was never sent."""

    async def pause_and_fail():
        begun.set()
        await trio.sleep(0.05)
        raise KeyError

    begun = threading.Event()
    async with in_own_thread(nullcontext) as (portal, _):
        task = asyncio.create_task(portal.call(pause_and_fail))
        await asyncio.to_thread(begun.wait)
    with pytest.raises(KeyError):
        await task
