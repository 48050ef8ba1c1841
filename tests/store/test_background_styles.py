"""``mirror``, ``singleton`` and ``worker`` where their functions run in asyncio's tasks or in threads."""

import asyncio
import contextvars
import os
import sys
import threading
import time
import warnings

import pytest

import trio_raft
from tests.store.driving import in_turn
from tests.store.styles import PATIENCE, ROLES, place_for
from tests.support.extent import extent
from trio_raft import aio, sync
from trio_raft.store._client import renewal
from trio_raft.sync import Put

pytestmark = [pytest.mark.usefixtures("prompt_founders"), pytest.mark.real_clock]

REQUEST = contextvars.ContextVar("request")


def pytest_generate_tests(metafunc):
    if "place" in metafunc.fixturenames:
        metafunc.parametrize("place", in_turn(metafunc.function, ROLES), indirect=True)


@pytest.fixture
def place(request, tmp_path):
    with place_for(request.param, tmp_path) as place:
        yield place


def opening(package, place):
    return package.connect_store(place) if isinstance(place, str) else package.open_store(place)


@pytest.fixture
def store(place):
    with opening(sync, place) as store:
        yield store


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def on_asyncio(place, program):
    async def main():
        async with asyncio.timeout(PATIENCE), opening(aio, place) as store:
            await program(store)

    asyncio.run(main())


def summary(page):
    return [(job.value, job.attempts, job.is_taken) for job in page.items]


# ---------------------------------------------------------------------------------------- asyncio


def test_functions_run_in_the_loop_and_context_of_their_block(place):
    async def program(store):
        seen = asyncio.Queue()

        async def note(lease):
            await store.put("flags/by", type(lease).__name__, holding=lease)
            seen.put_nowait((type(lease).__name__, asyncio.get_running_loop(), REQUEST.get()))

        REQUEST.set("startup")
        async with store.mirror("flags/") as flags, store.singleton("a", note, every="1h"), store.worker("q", note):
            assert await seen.get() == ("Lock", asyncio.get_running_loop(), "startup")
            await store.push("q", 1)
            assert await seen.get() == ("Job", asyncio.get_running_loop(), "startup")
            while flags.get("by") != "Job":  # noqa: ASYNC110
                await asyncio.sleep(0.005)
        assert ((await store.usage()).jobs, flags.is_current) == (0, False)

    on_asyncio(place, program)


def test_a_mirror_changes_only_between_turns_of_the_loop(tmp_path):
    async def program(store):
        async with store.mirror() as keys:
            with sync.connect_store(address) as other:
                other.put("new", 1)
            assert keys == {}
            while not keys:  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    with place_for("client", tmp_path) as address:
        on_asyncio(address, program)


def test_a_cancelled_task_lets_jobs_finish(place):
    async def program(store):
        started, may_end = asyncio.Event(), asyncio.Event()

        async def send(job):
            started.set()
            await may_end.wait()
            await store.put("sent", job.value)

        async def serve():
            async with store.worker("q", send, grace=PATIENCE):
                try:
                    await asyncio.Event().wait()
                finally:
                    asyncio.get_running_loop().call_later(0.1, may_end.set)

        await store.push("q", 1)
        task = asyncio.create_task(serve())
        await started.wait()
        task.cancel()
        await asyncio.wait([task])
        assert (task.cancelled(), (await store.get("sent")).value, (await store.usage()).jobs) == (True, 1, 0)

    on_asyncio(place, program)


def test_a_lease_stays_until_its_cancelled_task_has_ended(place):
    async def program(store):
        started, last_writes = asyncio.Semaphore(0), asyncio.Queue()

        async def run(lease):
            started.release()
            try:
                await asyncio.Event().wait()
            finally:
                last_writes.put_nowait(await store.add("ends", holding=lease))

        await store.push("q", 1)
        async with store.singleton("a", run), store.worker("q", run, grace=0):
            await started.acquire()
            await started.acquire()
        assert {await last_writes.get(), await last_writes.get()} == {1, 2}
        async with store.take("q") as job, store.lock("a"):
            assert job.attempt == 1

    on_asyncio(place, program)


@pytest.mark.parametrize("error", [ValueError, asyncio.CancelledError])
def test_an_error_in_a_task_fails_the_job_and_is_logged(place, caplog, error):
    async def program(store):
        async def send(_):
            raise error

        await store.push("q", 1)
        async with store.worker("q", send, attempts=2, backoff=0), store.take("q/failed") as failed:
            assert error.__name__ in failed.error

    on_asyncio(place, program)
    assert sum(record.levelname == "ERROR" and bool(record.exc_info) for record in caplog.records) == 2


# ---------------------------------------------------------------------------------------- threads


@pytest.mark.slow
def test_no_thread_sees_half_a_commit(store):
    def write():
        for number in range(1, commits + 1):
            store.commit([*(Put(f"k/{key}", number) for key in range(50)), sync.Delete(f"k/{number % 50}")])

    commits, interval = extent(20, 100), sys.getswitchinterval()
    with store.mirror("k/") as keys:
        sys.setswitchinterval(1e-5)
        try:
            (writer := threading.Thread(target=write)).start()
            while writer.is_alive():
                for copy in (dict(keys), {**keys}, dict(keys.items())):
                    assert (len(copy), len(set(copy.values()))) in ((0, 0), (49, 1))
        finally:
            sys.setswitchinterval(interval)
            writer.join()
        wait_until(lambda: keys.get("1") == commits)
        with pytest.raises(TypeError):
            keys["1"] = 1


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_cannot_read_stale_keys(store):
    with store.mirror() as keys, warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        if not (child := os.fork()):
            try:
                keys.get("dark")
            except RuntimeError as error:
                os._exit(7 * ("before a fork" in str(error) and not keys.is_current))
            finally:
                os._exit(0)
        assert (os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), keys) == (7, {})


def test_jobs_run_in_threads_side_by_side(store):
    together = threading.Barrier(3, timeout=PATIENCE)

    def send(job):
        together.wait()
        store.commit([sync.Add(REQUEST.get(), job.value)], finish=job)

    for number in range(6):
        store.push("q", number)
    context = contextvars.Context()
    context.run(REQUEST.set, "sum")
    with context.run(store.worker, "q", send, concurrency=3):
        wait_until(lambda: not store.usage().jobs)
    assert store.get("sum").value == 15


def test_a_job_goes_back_although_its_thread_goes_on(store):
    taken, may_end = [], threading.Event()
    store.push("q", 1)
    with store.worker("q", lambda job: (taken.append(job), may_end.wait()), grace=0):
        wait_until(lambda: taken)
    wait_until(lambda: summary(store.list_jobs("q")) == [(1, 0, False)])
    assert taken[0].lost.is_set()
    may_end.set()


def test_an_error_in_a_thread_that_was_given_up_is_logged(store, caplog):
    has_begun, may_end = threading.Event(), threading.Event()

    def send(_):
        has_begun.set()
        may_end.wait()
        raise ValueError("no paper")

    store.push("q", 1)
    with store.worker("q", send, grace=0):
        wait_until(has_begun.is_set)
    store.close()
    may_end.set()
    wait_until(lambda: "ValueError: no paper" in caplog.text)


@pytest.mark.slow
def test_a_thread_is_told_to_stop_and_keeps_its_lock_until_it_does(store, caplog):
    locks, may_end = [], threading.Event()

    def lead(lock):
        locks.append(lock)
        lock.lost.wait()
        may_end.wait()
        lock.check()

    with store.singleton("a", lead, grace=0):
        wait_until(lambda: locks)
    assert (locks[0].lost.is_set(), len(store.holders("a"))) == (True, 1)
    may_end.set()
    wait_until(lambda: not store.holders("a"))
    assert "ERROR" not in {record.levelname for record in caplog.records}


OWN_LOCK = "the function of the singleton 'a' waits for the lock of that name"


def test_a_thread_that_waits_for_the_lock_of_its_singleton_is_logged(store, caplog):
    def lead(lock):
        with store.lock("a"):
            has_got_it.set()

    has_got_it = threading.Event()
    with store.singleton("a", lead, every="1h"):
        wait_until(lambda: OWN_LOCK in caplog.text)
        store.end_lock("a", store.holders("a")[0].token)
        assert has_got_it.wait(PATIENCE)


def test_a_task_that_waits_for_the_lock_of_its_singleton_is_logged(place, caplog):
    async def program(store):
        async def lead(lock):
            async with store.lock("a"):
                pytest.fail("it has got the lock twice")

        async with store.singleton("a", lead, grace=0):
            while OWN_LOCK not in caplog.text:  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    on_asyncio(place, program)


def test_a_thread_that_lost_its_lock_ends_before_the_next_run(store):
    locks, may_end = [], threading.Event()
    with store.singleton("a", lambda lock: (locks.append(lock), lock.lost.wait(), may_end.wait())):
        wait_until(lambda: locks)
        store.end_lock("a", locks[0].token)
        assert locks[0].lost.wait(PATIENCE)
        with store.lock("a", wait=False):
            may_end.set()
        wait_until(lambda: len(locks) == 2)


def test_closing_the_store_does_not_wait_for_a_thread(place, monkeypatch):
    monkeypatch.setattr(renewal, "CLOSE_SECONDS", 0.01)
    started, may_end = threading.Event(), threading.Event()
    store = opening(sync, place)
    block = store.singleton("a", lambda _: (started.set(), may_end.wait()))
    block.__enter__()
    assert started.wait(PATIENCE)
    store.close()
    may_end.set()
    with pytest.raises(Exception, match="closed"):
        block.__exit__(None, None, None)


@pytest.mark.slow
def test_sys_exit_in_a_thread_fails_the_job(store):
    store.push("q", 1)
    with store.worker("q", lambda _: sys.exit(1), attempts=1), store.take("q/failed", timeout=PATIENCE) as failed:
        assert "SystemExit" in failed.error


@pytest.mark.parametrize("call", ["singleton", "worker"])
def test_a_forgotten_with_statement_warns(tmp_path, call):
    async def program(store):
        with pytest.warns(RuntimeWarning, match=f"{call}.*never entered"):
            getattr(store, call)("a", print)

    with pytest.warns(RuntimeWarning, match=f"{call}.*never entered"), sync.open_store(tmp_path) as store:
        getattr(store, call)("a", print)
    on_asyncio(tmp_path, program)


def test_a_client_is_told_that_the_members_lack_its_machine(tmp_path):
    class Counter(trio_raft.StateMachine[int, int]):
        def apply(self, entry):
            return entry.command

        def query(self, question: int) -> int:
            return question

    with place_for("client", tmp_path) as address, sync.connect_store(address, machine=Counter) as store:
        for call in (store.propose, store.query):
            with pytest.raises(ValueError, match="without your state machine"):
                call(1)


def test_an_async_function_is_refused_in_plain_python(store):
    with pytest.raises(TypeError, match=r"trio_raft\.aio"):
        store.worker("q", asyncio.sleep)
    store.push("q", 1)
    with store.worker("q", lambda _: asyncio.sleep(0), attempts=1), store.take("q/failed", timeout=PATIENCE) as failed:
        assert "coroutine" in failed.error
