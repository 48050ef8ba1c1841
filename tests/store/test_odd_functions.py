"""Nothing that a function raises, returns or exhausts harms its worker, its singleton or the store."""

import asyncio
import dataclasses
import io
import logging
import sys
import time
from contextlib import suppress

import pytest
import trio

import trio_raft.store
from tests.store import odd_errors
from tests.store.driving import client_store, one_store, two_stores
from tests.store.styles import PATIENCE
from tests.store.test_background import Runs, jobs, lines
from trio_raft import aio, sync
from trio_raft.store import Job, Push

pytestmark = pytest.mark.real_clock


@pytest.fixture
def log(monkeypatch):
    """As an application's handler gets it.  pytest's own would keep the exceptions, and raise if it cannot show one."""
    text = io.StringIO()
    logger = logging.getLogger("trio_raft.store")
    monkeypatch.setattr(logger, "handlers", [logging.StreamHandler(text)])
    monkeypatch.setattr(logger, "propagate", False)
    return text


def failures_of(style, directory, function, count):
    """Let a worker make one attempt at each of so many jobs.  Returns the errors of those that fail, by their value."""

    async def call(job):
        return function(job)

    async def main(module, sleep):
        async with module.open_store(directory) as store:
            async with store.worker("mail", call, attempts=1):
                await store.commit(pushes)
                while (await store.list_jobs("mail")).items:
                    assert time.monotonic() < deadline
                    await sleep(0.01)
            return await store.list_jobs("mail/failed")

    pushes = [Push("mail", number) for number in range(count)]
    deadline = time.monotonic() + PATIENCE
    if style == "trio":
        page = trio.run(main, trio_raft.store, trio.sleep)
    elif style == "asyncio":
        page = asyncio.run(main(aio, asyncio.sleep))
    else:
        with sync.open_store(directory) as store:
            with store.worker("mail", function, attempts=1):
                store.commit(pushes)
                while store.list_jobs("mail").items:
                    assert time.monotonic() < deadline
                    time.sleep(0.01)
            page = store.list_jobs("mail/failed")
    return {job.value: job.error for job in page.items}


def cancelled_of_another_task():
    async def main():
        with trio.move_on_after(0):
            try:
                await trio.sleep_forever()
            except trio.Cancelled as cancelled:
                caught.append(cancelled)
                raise

    caught = []
    trio.run(main)
    return caught[0]


@pytest.mark.slow
@pytest.mark.parametrize("style", ["trio", "asyncio", "threads"])
def test_an_odd_exception_fails_its_job_once_and_is_logged(style, tmp_path, log):
    def function(job):
        calls.append(job.value)
        raise makers[job.value]()

    cancelled = cancelled_of_another_task()
    expected = odd_errors.ALL | {(lambda: cancelled): "Cancelled", StopIteration: "StopIteration"}
    if style != "trio":
        expected |= {BaseException: "BaseException", asyncio.CancelledError: "CancelledError"}
    makers = [*expected]
    calls = []
    errors = failures_of(style, tmp_path, function, len(makers))
    assert calls == [*range(len(makers))]
    assert [part for number, part in enumerate(expected.values()) if part not in errors.get(number, "")] == []
    assert log.getvalue().count("has failed") == len(makers)
    assert "raise makers[job.value]()\ntests.store.odd_errors.Empty" in log.getvalue()


@pytest.mark.parametrize("style", ["trio", "asyncio", "threads"])
def test_an_odd_result_is_ignored(style, tmp_path):
    results = [odd_errors.NoTruth(), odd_errors.NoText(), ValueError("only returned"), False]
    assert failures_of(style, tmp_path, lambda job: results[job.value], len(results)) == {}


@pytest.mark.slow
async def test_an_odd_exception_fails_only_one_run_of_a_singleton(raft_cluster, log):
    async def function(_):
        raise makers.pop()()

    makers = [*odd_errors.CHEAP]
    async with one_store(raft_cluster) as store, store.singleton("report", function, every=1):
        await trio.sleep(len(odd_errors.CHEAP) - 0.5)
    assert (makers, log.getvalue().count("has raised an exception")) == ([], len(odd_errors.CHEAP))


async def test_an_odd_exception_in_the_block_of_take_uses_an_attempt(raft_cluster):
    async with one_store(raft_cluster) as store:
        job_id = await store.push("mail", 1)
        with suppress(odd_errors.LooksUpAttributes):
            async with store.take("mail", attempts=1):
                raise odd_errors.LooksUpAttributes
        assert "LooksUpAttributes" in (await store.get_job(job_id)).error


@dataclasses.dataclass
class Exits:
    number: int

    def __post_init__(self):
        sys.exit("no such order")


def test_a_value_whose_class_exits_fails_its_job(raft_store):
    with raft_store.worker("mail", print, attempts=1, value_type=Exits):
        job_id = raft_store.push("mail", {"number": 1})
        raft_store.advance(1)
        assert "no such order" in raft_store.get_job(job_id).error


async def test_an_exit_during_the_conversion_ends_the_block_on_trio(raft_cluster):
    """It may come from the handler of a signal."""
    async with two_stores(raft_cluster) as (cluster, other, _):
        job_id = await other.push("mail", {"number": 1})
        with pytest.raises(SystemExit):
            async with client_store(cluster) as store, store.worker("mail", Runs(), attempts=1, value_type=Exits):
                await trio.sleep(100)
        assert (await other.get_job(job_id)).state == "waiting"


@pytest.mark.parametrize("block", ["worker", "singleton"])
async def test_a_base_exception_in_a_group_ends_the_block_with_its_traceback(raft_cluster, block):
    class DiskIsBroken(BaseException):
        def __len__(self):
            return 0

    async def write_archive():
        raise DiskIsBroken

    async def function(_: Job):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_archive)
            nursery.start_soon(trio.sleep_forever)

    async with two_stores(raft_cluster) as (cluster, other, _):
        await other.push("mail", 1)
        with pytest.raises(DiskIsBroken) as caught:
            async with client_store(cluster) as store, getattr(store, block)("mail", function):
                await trio.sleep(100)
        assert caught.traceback[-1].name == "write_archive"
        assert (await jobs(other), await other.holders("mail")) == ([(1, 0, False)], ())


def test_jobs_wait_while_the_system_has_no_thread(raft_store, monkeypatch, caplog):
    def start_unless_exhausted(function, deliver, name=None):
        if is_exhausted and name == "trio_raft function":
            raise RuntimeError("can't start new thread")
        start(function, deliver, name)

    start = trio.lowlevel.start_thread_soon
    monkeypatch.setattr(trio.lowlevel, "start_thread_soon", start_unless_exhausted)
    is_exhausted = True
    attempts = []
    with raft_store.worker("mail", lambda job: attempts.append(job.attempt), attempts=1, concurrency=2):
        raft_store.commit([Push("mail", 1), Push("mail", 2)])
        raft_store.advance(20)
        is_exhausted = False
        raft_store.advance(10)
    [line] = lines(caplog, "worker")
    assert (attempts, "can't start new thread" in line) == ([1, 1], True)
