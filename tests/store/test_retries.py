"""Delays, the pauses between attempts, and what each end of a block costs a job."""

import contextlib
import itertools
import logging

import pytest
import trio

from tests.store.driving import SETTINGS, Driver, client_store, commit_v2, one_store, take_v2, two_stores
from tests.support import outcomes
from trio_raft.store import Conflict, LeaseLost, Push, QueueInfo, StoreMachine, use_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2


def about(seconds):
    return pytest.approx(seconds, abs=0.2)


async def fail(store, queue="q", error=None, **keywords):
    """One delivery that raises."""
    with contextlib.suppress(OSError):
        async with store.take(queue, **keywords) as job:
            raise error or OSError("away")
    return job


async def finish(store, queue="q", **keywords):
    async with store.take(queue, **keywords) as job:
        return job


async def only_job(store, queue="q"):
    [job] = (await store.list_jobs(queue)).items
    return job


# ---------------------------------------------------------------------------------------- delays and backoff


async def test_jobs_come_when_they_are_due(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.commit([Push("q", 20, delay=20), Push("q", 5, delay=5.0), Push("q", 0)])
        began = trio.current_time()
        await store.push("q", 10, delay=10)
        assert await store.queue_length("q") == 4
        for delay in (0, 5, 10, 20):
            assert ((await finish(store)).value, trio.current_time() - began) == (delay, about(delay))
            with pytest.raises(Conflict):
                await finish(store, wait=False)


async def test_a_worker_that_waits_for_a_delayed_job_gets_an_earlier_one(raft_cluster):
    async def push():
        for delay in (1000, 3):
            await trio.sleep(1)
            await store.push("q", delay, delay=delay)

    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        await store.put("ready", True)
        nursery.start_soon(push)
        began = trio.current_time()
        assert ((await finish(store)).value, trio.current_time() - began) == (3, about(5))


async def test_a_delay_outlasts_a_restart_from_a_snapshot(raft_cluster):
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster) as store:
        await store.push("q", 1, delay=20)
        began = trio.current_time()
        await cluster.nodes["n1"].snapshot()
        await cluster.kill("n1")
        await cluster.restart("n1")
        await finish(store)
        assert 20 - 0.1 < trio.current_time() - began < 22


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("keywords", "pauses"),
    [
        ({}, [5, 10, 20, 40]),
        ({"attempts": 3, "backoff": 0.5}, [0.5, 1]),
        ({"backoff": 0}, [0] * 4),
        ({"attempts": 1}, []),
    ],
)
async def test_the_pause_doubles_until_the_job_fails(raft_cluster, keywords, pauses):
    async with one_store(raft_cluster) as store:
        job_id, times = await store.push("q", 1), []
        for attempt in range(1, len(pauses) + 2):
            job = await fail(store, error=OSError(attempt), **keywords)
            assert (job.id, job.attempt, job.error) == (job_id, attempt, f"OSError: {attempt - 1}" * (attempt > 1))
            times.append(trio.current_time())
        assert [later - earlier for earlier, later in itertools.pairwise(times)] == about(pauses)
        assert (await store.list_queues()).items == [QueueInfo("q/failed", 1, 0)]
        job = await finish(store, "q/failed", wait=False)
        assert (job.id, job.attempt, job.error) == (job_id, 1, f"OSError: {attempt}")


@pytest.mark.parametrize(("backoff", "pauses"), [(1000.0, [1000, 2000] + [3600] * 1100), (1e9, [1e9] * 3)])
def test_doubling_ends_at_an_hour(backoff, pauses):
    driver = Driver()
    driver.apply(commit_v2(v1.PushV1("q", b"\1")))
    for number, pause in enumerate(pauses):
        driver.apply(take_v2(str(number), wait=False, attempts=v2.MAX_ATTEMPTS, backoff=backoff))
        driver.apply(v2.StoreReleaseV2(str(number), 5.0, outcomes.FAILED, b""))
        driver.advance(pause - 1)
        with pytest.raises(Conflict):
            driver.apply(take_v2("early", wait=False))
        driver.advance(1)


@pytest.mark.soak
async def test_a_minute_of_trouble_costs_no_job(raft_cluster):
    async def work():
        while len(sent) < 20:
            with contextlib.suppress(OSError):
                async with store.take("q") as job:
                    if trio.current_time() < returns:
                        raise OSError
                    sent.append(job.value)

    async with one_store(raft_cluster) as store:
        await store.commit([Push("q", number) for number in range(20)])
        sent, returns = [], trio.current_time() + 60
        with trio.fail_after(80):
            await work()
        assert (sent, (await store.list_queues()).items) == (list(range(20)), [])


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("queue", ["q", "q/failed"])
async def test_other_jobs_pass_one_that_waits(raft_cluster, queue):
    async with one_store(raft_cluster) as store:
        await store.commit([Push(queue, "bad"), Push(queue, "good")])
        await fail(store, queue)
        await store.push(queue, "new")
        assert [(await finish(store, queue, wait=False)).value for _ in range(2)] == ["good", "new"]
        assert (await finish(store, queue)).value == "bad"


async def test_a_job_stays_in_the_failed_queue(raft_cluster):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        await fail(store, attempts=1)
        assert [(await fail(store, "q/failed", attempts=1, backoff=0)).attempt for _ in range(3)] == [1, 2, 3]
        assert (await store.list_queues()).items == [QueueInfo("q/failed", 1, 0)]


# ---------------------------------------------------------------------------------------- stops and timeouts


async def stop(store, how):
    """One delivery that ends in this way."""
    stops = KeyboardInterrupt, SystemExit, BaseExceptionGroup
    with trio.CancelScope() as scope, contextlib.suppress(*stops):
        async with store.take("q", attempts=2, backoff=0) as job:
            if how == "cancel":
                scope.cancel()
            elif how == "deadline":
                scope.relative_deadline = 1
            else:
                raise how
            await trio.sleep_forever()
    return job


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("how", "free"),
    [("deadline", 0), ("cancel", 20), (SystemExit(), 20), (BaseExceptionGroup("", [SystemExit(), OSError()]), 0)],
    ids=["deadline", "cancel", "exit", "exit with an error"],
)
async def test_a_job_that_always_stops_its_worker_fails_in_the_end(raft_cluster, how, free):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        assert [(await stop(store, how)).attempt for _ in range(free + 2)] == [1] * free + [1, 2]
        assert ("OSError" if isinstance(how, BaseExceptionGroup) else "timeout") in (
            await only_job(store, "q/failed")
        ).error


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("how", [KeyboardInterrupt(), BaseExceptionGroup("", [KeyboardInterrupt()])], ids=repr)
async def test_ctrl_c_never_uses_an_attempt_and_keeps_the_place(raft_cluster, how):
    async with one_store(raft_cluster) as store:
        await store.commit([Push("q", "first"), Push("q", "second")])
        for _ in range(25):
            job = await stop(store, how)
            assert (job.value, job.attempt, job.error) == ("first", 1, "")


async def test_closing_the_store_never_uses_an_attempt(raft_cluster):
    async def work(store, task_status):
        with pytest.raises(LeaseLost):
            async with store.take("q", attempts=1) as job:
                task_status.started(job)
                await trio.sleep_forever()

    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        await client.propose(commit_v2(v1.PushV1("q", b"\1"), v1.PushV1("q", b"\2")))
        for _ in range(25):
            async with trio.open_nursery() as nursery, use_store(client) as store:
                job = await nursery.start(work, store)
                assert (job.value, job.attempt) == (1, 1)


async def test_a_job_whose_worker_dies_uses_an_attempt(raft_cluster):
    async with two_stores(raft_cluster) as (cluster, store, other):
        await store.push("q", 1)
        with pytest.raises(LeaseLost):
            async with store.take("q", ttl=5, backoff=7):
                began = trio.current_time()
                cluster.partition(["app"])
                await trio.sleep_forever()
        job = await finish(other)
        assert (job.attempt, "the worker died" in job.error, trio.current_time() - began) == (2, True, about(5 + 7))
        cluster.heal()


# ---------------------------------------------------------------------------------------- errors


class Unprintable(OSError):
    def __str__(self):
        raise RuntimeError


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("error", "text"),
    [
        (OSError("é" * 1_000_000), "OSError: " + "é" * 495),
        (OSError("\ud800 %s \x1b[2J\n<b>"), "OSError: \\ud800 %s \x1b[2J\n<b>"),
        (Unprintable(), f"{__name__}.Unprintable: <exception str() failed>"),
    ],
    ids=["long", "odd", "unprintable"],
)
async def test_any_error_is_kept_as_a_short_text(raft_cluster, error, text):
    async with one_store(raft_cluster) as store:
        await store.push("q", 1)
        await fail(store, error=error)
        assert (await only_job(store)).error == text


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("is_member", [False, True])
async def test_the_move_is_logged_by_the_member_and_by_the_worker(raft_cluster, caplog, is_member):
    """Once in each process, and on one line, whatever the error says.  A member leaves the error out."""
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        async with use_store(await cluster.wait_leader() if is_member else client) as store:
            job_id = await store.push("q", 1)
            await fail(store, attempts=2, backoff=0)
            assert "q/failed" not in caplog.text
            await fail(store, error=OSError("%s\n\x1b[2J"), attempts=2)
            logged = [(level, text) for name, level, text in caplog.record_tuples if name == "trio_raft.store"]
    text = f"job {job_id} moves to the queue 'q/failed' after attempt 2"
    texts = [text] if is_member else [text, f"{text}. Its last error: 'OSError: %s\\n\\x1b[2J'"]
    assert logged == [(logging.WARNING, each) for each in texts]


def test_the_move_is_logged_also_if_the_worker_is_dead(caplog):
    driver = Driver()
    driver.apply(commit_v2(v1.PushV1("q", b"\1")))
    driver.apply(take_v2("dies", attempts=1))
    driver.advance(60)
    [record] = caplog.records
    assert "'q/failed' after attempt 1" in record.getMessage()
