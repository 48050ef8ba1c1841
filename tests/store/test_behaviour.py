"""What the store does, with real files, sockets and threads.  Each test has nine variants: see ``styles.py``.

House rule: the tests share each variant's ``store``, so a test begins its keys, locks and queues with its own ``name``.
A test that counts leases, or closes its store, uses ``open_own``.  One that needs time to pass calls ``elapse``.
"""

import asyncio
import contextlib
import functools
import inspect
import itertools
import os
import secrets
import socket
import threading
import time
import traceback

import pytest
import trio

from tests.store.styles import ASYNCIO, PATIENCE, PLAIN, TRIO, in_every_style, in_every_variant, in_styles, place_for
from trio_raft.store import (
    Add,
    Batch,
    Change,
    Conflict,
    Delete,
    Holder,
    InvalidArgument,
    Item,
    LeaseLost,
    LockInfo,
    Push,
    Put,
    QueueInfo,
    StoreFull,
)
from trio_raft.store._client import lease_renewer
from trio_raft.store._format import commands_v1 as v1
from trio_raft.testing import MemoryStore

pytestmark = [pytest.mark.usefixtures("awaited_releases", "prompt_founders"), pytest.mark.real_clock]

MOMENTS = (0, 0.0002, 0.0005, 0.001, 0.002, 0.004, 0.02)
"""Timeouts in seconds that end a call at its different steps."""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with place_for("client", tmp_path_factory.mktemp("server")) as address:
        yield address


@pytest.fixture(scope="module")
def variants(address, tmp_path_factory):
    with contextlib.ExitStack() as stack:

        @functools.cache
        def opened(style, role):
            place = address if role == "client" else tmp_path_factory.mktemp(role)
            return stack.enter_context(style.keep_open(style.open(place)))

        yield opened


@pytest.fixture
def variant(variants, style, role):
    """The store, a function that runs a test where it can be used, and the ``MemoryStore`` behind it, if any."""
    if role != "memory":
        yield *variants(style, role), None
        return
    with MemoryStore() as memory, style.keep_open(style.open("unused:1")) as opened:
        yield *opened, memory


@pytest.fixture
def store(variant):
    return variant[0]


@pytest.fixture
def elapse(variant):
    """The clock of a ``MemoryStore`` stands still.  That of a real store needs no help."""

    async def elapse(seconds):
        if (memory := variant[2]) is not None and inspect.isawaitable(advanced := memory.advance(seconds)):
            await advanced

    return elapse


@pytest.fixture
def open_own(style, role, tmp_path):
    """Opens a store that no other test uses.  Each call reaches the same data."""
    with contextlib.nullcontext("unused:1") if role == "memory" else place_for(role, tmp_path) as place:
        yield lambda: style.open(place)


@pytest.fixture
def name():
    return secrets.token_hex(8)


async def wait_for_leases(style, store, count):
    """Each holder and each waiter has one.  So has, for a ttl, a lease that was lost before its release."""

    async def has_them():
        return (await store.usage()).leases == count

    await style.wait_until(has_them)


async def enter(block):
    async with block as held:
        return held


# ---------------------------------------------------------------------------------------- keys


@in_every_variant
async def test_put_get_and_delete(store, name):
    value = {"a": [None, True, 1, 0.5, "é", b"\0"]}
    assert await store.get(name) is None
    revision = await store.put(name, value, ttl=60)
    assert await store.get(name) == Item(name, value, revision)
    assert [await store.delete(name), await store.delete(name), await store.get(name)] == [True, False, None]


@in_every_style
async def test_calls_go_on_after_the_frames_of_an_error_were_cleared(store, name):
    """``unittest``'s ``assertRaises`` clears them."""

    async def fail_under_lock():
        async with store.lock(name):
            await store.put(name, 2, expect=None)

    async def expect(kind, call):
        with pytest.raises(kind) as caught:
            await call
        traceback.clear_frames(caught.tb)

    watch = store.watch(name, after=await store.put(name, 0), value_type=int)
    await store.put(name, "text")
    await expect(Conflict, store.put(name, 2, expect=None))
    await expect(Conflict, fail_under_lock())
    await expect(InvalidArgument, anext(watch))
    async with store.lock(name):
        await store.put(name, 3)
    assert [change.value for _ in range(2) for change in (await anext(watch)).changes] == [3]


@in_every_style
async def test_a_write_expects_a_revision(store, name):
    first = await store.put(name, 1, expect=None)
    second = await store.put(name, 2, expect=first)
    assert second > first
    for wrong in (None, first):
        with pytest.raises(Conflict):
            await store.put(name, 3, expect=wrong)
        with pytest.raises(Conflict):
            await store.delete(name, expect=wrong)
    assert await store.delete(name, expect=second)


@in_every_style
async def test_overlapping_adds_each_get_their_own_sum(store, style, name):
    async def add():
        sums.append(await store.add(name, 2))

    sums = []
    await store.put(name, 1)
    async with style.tasks() as start:
        for _ in range(10):
            start(add)
    assert (sorted(sums), await store.add(name)) == (list(range(3, 23, 2)), 22)


@in_every_style
async def test_a_commit_makes_all_changes_or_none(store, name):
    changes = [Delete(name), Put(f"{name}/n", 3), Add(f"{name}/n", 4), Push(name, "job")]
    before = await store.put(name, 0)
    with pytest.raises(Conflict):
        await store.commit(changes, expect={name: None})
    assert ((await store.list(name)).items, await store.queue_length(name)) == ([Item(name, 0, before)], 0)
    after = await store.commit(changes, expect={name: before})
    assert ((await store.list(name)).items, await store.queue_length(name)) == ([Item(f"{name}/n", 7, after)], 1)


@in_every_style
async def test_a_generator_of_changes_runs_in_the_thread_of_its_caller(store, name):
    def changes():
        yield Put(name, threading.get_ident())

    await store.commit(changes())
    assert (await store.get(name)).value == threading.get_ident()


@in_every_style
async def test_a_list_comes_in_pages(store, name):
    revision = await store.commit([Put(name + letter, letter) for letter in "cab"])
    first = await store.list(name, limit=2)
    second = await store.list(name, start=first.next)
    assert first.items + second.items == [Item(name + letter, letter, revision) for letter in "abc"]
    assert (first.next, second.next) == (name + "c", None)


@in_every_style
async def test_a_counter_gets_its_ttl_when_it_is_created(store, name, elapse):
    watch = store.watch(name, after=await store.put(name, 1))
    assert [await store.add(name, ttl=0.001), await store.add(f"{name}/new", ttl=0.001)] == [2, 1]
    await elapse(1)
    assert [await anext(watch) for _ in range(3)][-1].changes == [Change("expired", f"{name}/new")]


@in_every_style
async def test_delete_prefix(store, name):
    await store.commit([Put(f"{name}/{number:04}", 1) for number in range(1000)])
    await store.commit([Put(name, 1), *(Put(f"{name}/more/{number}", 1) for number in range(3))])
    with pytest.raises(InvalidArgument):
        await store.delete_prefix(f"{name}/")
    async with store.lock(name) as lock:
        assert await store.delete_prefix(f"{name}/more/1", holding=lock) == 1
    with pytest.raises(LeaseLost):
        await store.delete_prefix(f"{name}/", atomic=False, holding=lock)
    assert await store.delete_prefix(f"{name}/", atomic=False) == 1002
    assert [item.key for item in (await store.list(name)).items] == [name]


@in_every_style
async def test_a_value_of_one_mebibyte_fits(store, name):
    await store.put(name, bytes(1 << 20))
    assert (await store.get(name)).value == bytes(1 << 20)
    with pytest.raises(InvalidArgument):
        await store.put(name, bytes((1 << 20) + 1))


@in_every_style
async def test_wrong_arguments_are_refused(store, name):
    with pytest.raises(InvalidArgument):
        await store.get("")
    with pytest.raises(TypeError):
        await store.put(name, {1})
    with pytest.raises(InvalidArgument):
        await enter(store.lock(name, ttl=1))
    with pytest.raises(TypeError):
        store.watch(after=7)
    with pytest.raises(InvalidArgument):
        await store.push(name, 1, delay=-1)
    for keywords in ({"attempts": 0}, {"backoff": float("nan")}):
        with pytest.raises(InvalidArgument):
            await enter(store.take(name, **keywords))


@in_every_style
async def test_the_quota_limits_the_size(store, name):
    await store.set_quota(0)
    try:
        with pytest.raises(StoreFull):
            await store.put(name, 1)
    finally:
        await store.set_quota(1 << 30)
    assert (await store.usage()).quota == 1 << 30


# ---------------------------------------------------------------------------------------- watches


@in_every_style
async def test_a_watch_gives_the_present_items_and_then_each_change(store, name):
    first = await store.put(name, 1)
    watch = store.watch(name)
    assert (await anext(watch)).changes == [Change("put", name, 1)]
    await store.add(name, 2)
    last = await store.commit([Delete(name)])
    for each in (watch, store.watch(name, after=first)):
        batch = await anext(each)
        assert (batch.changes, each.revision) == ([Change("put", name, 3)], batch.revision)
        assert await anext(each) == Batch(last, [Change("deleted", name)])


@in_every_style
async def test_a_watch_goes_on_from_a_get(store, name):
    await store.put(name, 1)
    later = await store.put(f"other/{name}", 1)
    assert (item := await store.get(name)).read_revision >= later
    await store.put(name, 2)
    assert (await anext(store.watch(name, after=item.read_revision))).changes == [Change("put", name, 2)]


@in_every_style
async def test_a_key_expires_after_its_ttl_or_with_its_lease(store, name, elapse):
    async with store.lease() as lease:
        watch = store.watch(name, after=await store.put(name, 1, lease=lease))
    assert await store.get(name) is None
    await store.put(name, 2, ttl=0.001)
    await elapse(1)
    assert [(await anext(watch)).changes[0].kind for _ in range(3)] == ["expired", "put", "expired"]


@in_every_style
async def test_a_watch_goes_on_after_a_timeout(store, style, name):
    watch = store.watch(name, after=await store.put(name, 0))
    with pytest.raises(TimeoutError):
        async with style.timeout(0.02):
            await anext(watch)
    assert [await store.add(name), (await anext(watch)).changes] == [1, [Change("put", name, 1)]]


# ---------------------------------------------------------------------------------------- locks


@in_every_style
async def test_a_semaphore_shows_its_holders(store, name, role):
    """Without a value, a holder names its process, except where a test must repeat exactly."""
    process = None if role == "memory" else {"host": socket.gethostname(), "pid": os.getpid()}
    async with store.lock(name, limit=2, value=0) as first, store.lock(name, limit=2, wait=False) as second:
        assert await store.holders(name) == (Holder(first.token, 0), Holder(second.token, process))
        assert first.token < second.token
        with pytest.raises(Conflict):
            await enter(store.lock(name, limit=2, wait=False))
    assert await store.holders(name) == ()


@in_every_style
async def test_waiters_get_a_lock_in_their_order(open_own, style, name):
    async def wait(number):
        async with store.lock(name):
            order.append(number)

    order = []
    async with open_own() as store, style.tasks() as start, store.lock(name):
        for number in range(3):
            start(wait, number)
            await wait_for_leases(style, store, number + 2)
        assert order == []
    assert order == [0, 1, 2]


def warnings_about(caplog, name):
    return [record for record in caplog.records if f"the lock {name!r}, which it holds itself" in record.getMessage()]


@in_every_style
async def test_waiting_for_ones_own_lock_is_logged_once(open_own, style, name, caplog):
    """The wait goes on, and ends when another holder leaves."""

    async def hold_other_place():
        async with store.lock(name, limit=2):
            await wait_for_leases(style, store, 3)
            await style.wait_until(is_logged)

    async def is_logged():
        return warnings_about(caplog, name)

    async with open_own() as store, style.tasks() as start, store.lock(name, limit=2):
        start(hold_other_place)
        await wait_for_leases(style, store, 2)
        await enter(store.lock(name, limit=2))
    assert [record.levelname for record in warnings_about(caplog, name)] == ["WARNING"]


@in_every_style
async def test_other_uses_of_a_held_lock_are_not_logged(open_own, style, name, caplog):
    """A free place, a try, another task that waits, and a wait of a former holder."""

    async def hold_until_one_waits():
        async with lock:
            holding.append(True)
            await wait_for_leases(style, store, 2)

    async def is_holding():
        return holding

    holding = []
    async with open_own() as store, style.tasks() as start:
        async with store.lock(name, limit=2), store.lock(name, limit=2):
            with pytest.raises(Conflict):
                await enter(store.lock(name, limit=2, wait=False))
        lock = store.lock(name)
        async with lock:
            start(hold_until_one_waits)
            await wait_for_leases(style, store, 2)
        await style.wait_until(is_holding)
        await enter(lock)
    assert warnings_about(caplog, name) == []


@in_every_style
async def test_a_lock_object_can_be_used_again_and_by_many(store, style, name):
    async def count():
        for _ in range(2):
            async with lock as held:
                await store.put(name, (await store.get(name)).value + 1, holding=held)

    lock = store.lock(name)
    await store.put(name, 0)
    async with style.tasks() as start:
        start(count)
        start(count)
    assert ((await store.get(name)).value, await store.holders(name)) == (4, ())


@in_every_style
async def test_holding_admits_writes_only_during_the_block(store, name):
    async def commit(key, value, holding):
        await store.commit([Put(key, value)], holding=holding)

    async def delete(key, _, holding):
        await store.delete(key, holding=holding)

    writes = delete, commit, store.put, store.push, store.add
    async with store.lock(name) as lock:
        for write in writes:
            await write(name, 1, holding=lock)
    for write in writes:
        with pytest.raises(LeaseLost):
            await write(name, 1, holding=lock)
    assert ((await store.get(name)).value, await store.queue_length(name)) == (2, 1)


@in_every_style
async def test_a_timeout_leaves_the_line(store, style, name):
    async with store.lock(name):
        for waiting in (store.lock, store.take):
            with pytest.raises(TimeoutError):
                async with style.timeout(0.05):
                    await enter(waiting(name))
    await store.push(name, 1)
    assert (await store.holders(name), await store.queue_length(name)) == ((), 1)
    assert (await enter(store.take(name))).attempt == 1


@pytest.fixture
def lose_leases(monkeypatch, variant):
    """Each lease is released behind its holder's back, just before its first renewal."""
    confirm = lease_renewer.LeaseRenewer._confirm

    async def confirm_and_release(renewer, command):
        if isinstance(command, v1.StoreRenewV1):
            await trio.to_thread.run_sync(may_lose.wait, PATIENCE, abandon_on_cancel=True)
            await renewer._calls.propose(v1.StoreReleaseV1(command.lease, 5.0, was_used=True))
        return await confirm(renewer, command)

    async def lose(lease):
        may_lose.set()
        if memory is not None and inspect.isawaitable(ended := memory.end_lease(lease)):
            await ended

    may_lose, memory = threading.Event(), variant[2]
    if memory is None:
        monkeypatch.setattr(lease_renewer.LeaseRenewer, "_confirm", confirm_and_release)
    return lose


@pytest.mark.slow
@in_styles(TRIO, ASYNCIO)
async def test_a_lost_lease_cancels_its_block(store, style, name, lose_leases):
    with pytest.raises(LeaseLost):
        async with store.lock(name) as lock:
            await lose_leases(lock)
            await style.sleep(2 * PATIENCE)
    assert (lock.lost.is_set(), style.is_cancelled()) == (True, False)


@pytest.mark.slow
@in_styles(PLAIN)
async def test_a_block_that_cannot_be_cancelled_learns_of_a_lost_lease(store, name, lose_leases):
    with pytest.raises(LeaseLost):
        async with store.lock(name) as lock:
            lock.check()
            await lose_leases(lock)
            assert lock.lost.wait(PATIENCE)
            with pytest.raises(LeaseLost):
                lock.check()


# ---------------------------------------------------------------------------------------- queues


@in_every_style
async def test_a_waiter_gets_the_next_job(open_own, style, name):
    async def work():
        jobs.append(await enter(store.take(name)))

    jobs = []
    async with open_own() as store, style.tasks() as start:
        start(work)
        await wait_for_leases(style, store, 1)
        job_id = await store.push(name, "job")
    assert [(job.id, job.value, job.attempt) for job in jobs] == [(job_id, "job", 1)]


@in_every_style
async def test_a_job_comes_back_after_an_exception_and_is_finished_once(store, name):
    jobs_before = (await store.usage()).jobs
    job_id = await store.push(name, "job")
    with pytest.raises(KeyError):
        async with store.take(name, backoff=0):
            raise KeyError
    assert await store.queue_length(name) == 1
    async with store.take(name) as job:
        assert (job.id, job.value, job.attempt, job.error) == (job_id, "job", 2, "KeyError")
        await store.commit([Add(name)], finish=job)
        with pytest.raises(LeaseLost):
            await store.commit([Add(name)], finish=job)
    assert ((await store.get(name)).value, (await store.usage()).jobs) == (1, jobs_before)


@in_every_style
async def test_take_without_waiting(store, name):
    await store.push(name, "job")
    async with store.take(name, wait=False) as job:
        assert (job.value, job.attempt) == ("job", 1)
        with pytest.raises(Conflict):
            await enter(store.take(name, wait=False))
    await store.push(name, "next")
    assert await store.queue_length(name) == 1


@in_every_style
async def test_a_delayed_job_is_passed_and_then_comes(store, name, elapse):
    await store.push(name, "never", delay=1e6)
    await store.commit([Push(name, "soon", delay=0.05), Push(name, "now")])
    await elapse(0.05)
    assert [(await enter(store.take(name))).value for _ in range(2)] == ["now", "soon"]
    with pytest.raises(Conflict):
        await enter(store.take(name, wait=False))


@in_every_style
async def test_an_orderly_stop_uses_no_attempt(store, name):
    await store.commit([Push(name, "first"), Push(name, "second")])
    for stop in (SystemExit, KeyboardInterrupt):
        with pytest.raises(stop):
            async with store.take(name, attempts=1):
                raise stop
    job = await enter(store.take(name))
    assert (job.value, job.attempt) == ("first", 1)


@in_every_style
async def test_a_job_that_always_times_out_fails(store, style, name):
    await store.push(name, "job")
    for _ in range(21):
        with pytest.raises(TimeoutError):
            async with style.timeout(PATIENCE) as timeout, store.take(name, attempts=1):
                style.expire(timeout)
                await style.sleep(PATIENCE)
        if not await store.queue_length(name):
            break
    assert "timeout" in (await enter(store.take(f"{name}/failed", wait=False))).error.lower()


# ---------------------------------------------------------------------------------------- look and repair


@in_every_style
async def test_a_failed_job_is_listed_requeued_and_deleted(store, name):
    failed, other = await store.push(name, "bad"), await store.push(name, "other", delay=1e6)
    with pytest.raises(KeyError):
        async with store.take(name, attempts=1):
            raise KeyError("<b>")
    first = await store.list_queues(name, limit=1)
    second = await store.list_queues(name, start=first.next)
    assert (first.items, second.items) == ([QueueInfo(name, 1, 0)], [QueueInfo(f"{name}/failed", 1, 0)])
    [job] = (await store.list_jobs(f"{name}/failed")).items
    assert (job.id, job.value, job.is_taken, job.error) == (failed, "bad", False, "KeyError: '<b>'")
    await store.requeue_job(failed)
    first = await store.list_jobs(name, limit=1)
    assert [job.id for job in first.items + (await store.list_jobs(name, start=first.next)).items] == [failed, other]
    await store.delete_job(other)
    assert (await enter(store.take(name))).id == failed
    for repair in (store.requeue_job, store.delete_job):
        with pytest.raises(Conflict):
            await repair(failed)
    assert (await store.list_queues(name)).items == []


@in_every_style
async def test_a_lock_is_listed_and_ended(store, style, name, monkeypatch):
    """The holder learns of it long before its next renewal."""
    monkeypatch.setattr(lease_renewer, "WATCH_AFTER", 0.01)
    with pytest.raises(LeaseLost):
        async with store.lock(name, ttl=30 * PATIENCE, value="me") as lock, store.lock(f"{name}/2"):
            page = await store.list_locks(name, limit=1)
            assert (page.items, page.next) == ([LockInfo(name, 1, (Holder(lock.token, "me"),), 0)], f"{name}/2")
            assert [each.name for each in (await store.list_locks(name, start=page.next)).items] == [page.next]
            await store.end_lock(name, lock.token)
            while not lock.lost.is_set():
                await style.sleep(0.005)
    with pytest.raises(LeaseLost):
        await store.put(name, 1, holding=lock)
    with pytest.raises(Conflict):
        await store.end_lock(name, lock.token)


# ---------------------------------------------------------------------------------------- arguments


@in_styles(TRIO, ASYNCIO)
async def test_tasks_may_reuse_one_argument(store, style, name):
    """Threads cannot change an argument and begin a call in one step, so they need a lock of their own for this."""

    async def put(key):
        await store.put(key, value)

    async def commit(key):
        expect.clear()
        expect[key] = None
        await store.commit([Put(key, value)], expect=expect)

    async def push(key):
        await store.push(key, value)
        await store.put(key, (await enter(store.take(key))).value)

    async def lock(key):
        async with store.lock(key, value=value):
            await store.put(key, (await store.holders(key))[0].value)

    async def change_and_call(write, key):
        value["keys"][0] = key
        await write(key)

    value, expect = {"keys": [None]}, {}
    writes = {f"{name}/{write.__name__}/{number}": write for write in (put, commit, push, lock) for number in range(3)}
    async with style.tasks() as start:
        for key, write in writes.items():
            start(change_and_call, write, key)
    found = {item.key: item.value for item in (await store.list(name)).items}
    assert found == {key: {"keys": [key]} for key in writes}


@in_every_style
async def test_a_lock_keeps_the_value_of_its_call(store, name):
    value = ["then"]
    lock = store.lock(name, value=value)
    value[0] = "later"
    async with lock:
        assert (await store.holders(name))[0].value == ["then"]


@in_every_variant
async def test_a_write_that_timed_out_keeps_its_value(store, style, name):
    for moment in MOMENTS:
        value = ["then"]
        with contextlib.suppress(TimeoutError):
            async with style.timeout(moment):
                await store.put(f"{name}/{moment}", value)
        value[0] = "later"
    await store.put(name, ["then"])
    assert {item.value[0] for item in (await store.list(name)).items} == {"then"}


# ---------------------------------------------------------------------------------------- cancels and closing


@pytest.mark.gate_cases(3)
@in_every_variant
async def test_timeouts_of_a_watch_skip_nothing(store, style, name):
    async def write():
        for _ in range(20):
            await store.add(name)

    watch, seen, moments = store.watch(name, after=await store.put(name, 0)), [], itertools.cycle(MOMENTS)
    async with style.tasks() as start:
        start(write)
        while seen[-1:] != [20]:
            before = watch.revision
            try:
                async with style.timeout(next(moments)):
                    seen.append((await anext(watch)).changes[0].value)
            except TimeoutError:
                assert watch.revision == before
    assert seen == list(range(1, 21))


@in_styles(ASYNCIO)
async def test_a_cancel_that_comes_with_a_batch_is_not_lost_and_skips_nothing(store, name):
    watch = store.watch(name, after=(before := await store.put(name, 0)))
    have_begun = threading.Event()
    store._portal.soon(lambda: have_begun.wait(PATIENCE))  # Or Trio's thread might answer during the next turns.
    tasks = [asyncio.create_task(each) for each in (anext(watch), store.add(name))]
    for _ in range(5):
        await asyncio.sleep(0)  # Both calls begin.
    have_begun.set()
    time.sleep(0.1)  # noqa: ASYNC251  # Their answers arrive while this loop is busy.
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert ([task.cancelled() for task in tasks], watch.revision) == ([True, True], before)
    await store.add(name)
    assert (await anext(watch)).changes == [Change("put", name, 1)]


@in_every_variant
async def test_every_end_of_a_block_frees_what_it_held(store, style, name):
    async def fail():
        raise KeyError

    async def cancel():
        style.expire(timeout)
        await style.sleep(PATIENCE)

    await store.push(name, "job")
    for attempt, (end, error) in enumerate([(fail, KeyError), (cancel, TimeoutError)], start=1):
        with pytest.raises(error):
            async with (
                style.timeout(PATIENCE) as timeout,
                store.lease() as lease,
                store.lock(name),
                store.take(name, backoff=0) as job,
            ):
                await store.put(name, 1, lease=lease)
                await end()
        assert job.attempt == attempt
        assert (await store.get(name), await store.holders(name), await store.queue_length(name)) == (None, (), 1)


@pytest.mark.slow
@in_every_variant
async def test_a_timeout_at_any_moment_leaves_no_lock_and_costs_no_attempt(store, style, name):
    for moment in MOMENTS:
        queue, jobs = f"{name}/{moment}", []
        await store.push(queue, "job")
        with contextlib.suppress(TimeoutError):
            async with style.timeout(moment):
                await enter(store.lock(name, ttl=2 * PATIENCE))
        with contextlib.suppress(TimeoutError):
            async with style.timeout(moment), store.take(queue, ttl=2 * PATIENCE) as job:
                jobs.append(job)
        await enter(store.lock(name))
        assert (jobs[0] if jobs else await enter(store.take(queue))).attempt == 1


@in_every_style
async def test_closing_ends_the_waits_and_withdraws_them(open_own, style, name):
    async def wait(function, argument):
        with pytest.raises(trio.ClosedResourceError):
            await function(argument)

    async with style.tasks() as start, open_own() as store:
        start(wait, anext, store.watch(name, after=await store.put(name, 0)))
        for _ in range(2):
            start(wait, enter, store.take(name, ttl=2 * PATIENCE))
        await wait_for_leases(style, store, 2)
    with pytest.raises(trio.ClosedResourceError):
        await store.get(name)
    async with open_own() as successor:
        assert (await successor.usage()).leases == 0
