"""The fixture ``raft_store``, as the tests of applications use it."""

import asyncio
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
import trio

import trio_raft.aio
import trio_raft.store
from tests.store.test_own_machine import AtLeast, Bank, Deposit, Hold
from tests.support.extent import extent
from trio_raft.store import ConfigurationError, LeaseLost, NoLeader
from trio_raft.store.raw import RawStore, Read, Write
from trio_raft.sync import connect_store
from trio_raft.testing import MemoryStore
from trio_raft.testing._store import settling

pytestmark = pytest.mark.real_clock


@pytest.fixture(params=["asyncio", "trio", "trio, autojump", "trio, no time"])
def run(request, raft_store):
    """Runs ``main(connect_store, sleep_forever)`` in one style."""

    async def on_trio(main):
        with trio.fail_after(100):  # A clock that jumps must not take a wait for the store for idleness.
            await main(trio_raft.store.connect_store, trio.sleep_forever)

    if request.param == "asyncio":
        return lambda main: asyncio.run(main(trio_raft.aio.connect_store, lambda: asyncio.Event().wait()))
    clocks = {"trio, autojump": trio.testing.MockClock(autojump_threshold=0), "trio, no time": trio.testing.MockClock()}
    return lambda main: trio.run(on_trio, main, clock=clocks.get(request.param))


@pytest.fixture
def impatient(monkeypatch):
    """For functions that never end."""
    monkeypatch.setattr(settling, "WAIT_TICKS", 20)
    monkeypatch.setattr(settling, "LATER_WAIT_TICKS", 2)
    monkeypatch.setattr(settling, "MAX_ROUNDS", 100)
    monkeypatch.setattr(settling, "MAX_GRACE_SECONDS", 0.5)


# ---------------------------------------------------------------------------------------- time


def test_keys_expire_and_jobs_come_due_only_in_advance(raft_store):
    done = []
    raft_store.put("key", 1, ttl="1h")
    raft_store.push("mail", "late", delay=timedelta(days=30))
    with connect_store() as store, store.worker("mail", lambda job: done.append(job.value)):
        raft_store.advance("59m59s")
        assert store.get("key").value == 1
        raft_store.advance(1)
        assert (store.get("key"), done) == (None, [])
        raft_store.advance(timedelta(days=30, hours=-1))
        assert done == ["late"]


def test_small_steps_add_up(raft_store):
    runs = []
    with raft_store.singleton("report", runs.append, every=1), raft_store.mirror() as mirror:
        for _ in range(50):
            raft_store.advance(0.1)
            assert mirror.is_current
        assert len(runs) == 6


def test_advance_waits_for_slow_functions_and_their_retries(raft_store):
    attempts = []

    def fail(job):
        time.sleep(0.02)
        attempts.append(job.attempt)
        raise OSError("down")

    with raft_store.worker("mail", fail, attempts=3, backoff=10):
        raft_store.push("mail", 1)
        for seconds, expected in (0, [1]), (9, [1]), (1, [1, 2]), ("1h", [1, 2, 3]):
            raft_store.advance(seconds)
            assert attempts == expected
    assert raft_store.queue_length("mail/failed") == 1


@pytest.mark.slow
def test_a_day_with_two_processes(raft_store, run):
    async def main(connect, _):
        seen = []

        async def report(lock):
            await first.add("reports", holding=lock)
            seen.append((flags.is_current, others.is_current))

        async with connect() as first, connect() as second, first.mirror("flags/") as flags:
            await raft_store.advance(0.3)
            async with (
                second.mirror("flags/") as others,
                second.lease(ttl=5) as lease,
                first.singleton("report", report, every="1h"),
                second.singleton("report", report, every="1h"),
                second.worker("mail", print, concurrency=8),
            ):
                await raft_store.advance("24h")
                lease.check()
                raft_store.put("flags/dark", True)
                await raft_store.advance()
                assert (dict(flags), flags.is_current) == ({"dark": True}, True)
        assert seen == [(True, True)] * 25

    run(main)
    assert raft_store.get("reports").value == 25


async def test_a_function_sleeps_on_the_autojump_clock(raft_store, autojump_clock):
    done = []

    async def send(job):
        await trio.sleep(2)
        done.append(job.value)

    with trio.fail_after(100):
        async with trio_raft.store.connect_store() as store, store.worker("mail", send):
            await store.push("mail", 1)
            await raft_store.advance(10)
            assert done == [1]
            await store.push("mail", 2)
            await trio.sleep(1)
    assert done == [1, 2]


def test_the_clock_begins_at_any_date_and_then_only_goes_forward(raft_store, run):
    async def main(connect, _):
        began, runs = datetime(2020, 1, 1, 2, 59, tzinfo=UTC), []
        assert await raft_store.advance(began) == began
        async with connect() as store, store.singleton("report", lambda lock: runs.append(lock.due), cron="0 3 * * *"):
            with pytest.raises(ValueError, match="cannot go back"):
                await raft_store.advance(began - timedelta(seconds=1))
            assert await raft_store.advance(due := began + timedelta(days=1, minutes=1)) == due
            assert runs == [due - timedelta(days=1), due]
            assert await raft_store.advance("1h") == due + timedelta(hours=1)

    run(main)


def test_a_function_with_a_time_limit_gets_more_real_time(raft_store, monkeypatch):
    def work(job):
        until = host.settling.ticks + 2 * settling.WAIT_TICKS
        while host.settling.ticks < until:
            time.sleep(0.001)
        were_stopped.append(job.lost.is_set())

    monkeypatch.setattr(settling, "WAIT_TICKS", 20)
    monkeypatch.setattr(settling, "LIMITED_FACTOR", 100)
    host, were_stopped = raft_store._host, []
    with raft_store.worker("mail", work, time_limit="1h"):
        raft_store.push("mail", 1, delay=1)
        raft_store.advance("2h")
        assert were_stopped == [False]


def test_the_timeout_of_a_blocking_call_is_in_real_time(raft_store):
    raft_store.put("key", 1, ttl=0.1)
    with pytest.raises(TimeoutError), raft_store.take("empty", timeout=0.15):
        pass
    assert raft_store.get("key", timeout=0.001).value == 1


def test_a_thread_that_blocks_hangs_neither_advance_nor_its_block(raft_store, impatient):
    release = threading.Event()
    with raft_store.worker("mail", lambda _: release.wait(), grace="1h"):
        raft_store.push("mail", 1)
        raft_store.advance("24h")
        assert raft_store.queue_length("mail") == 0
    assert raft_store.queue_length("mail") == 1
    release.set()


def test_a_task_that_never_rests_does_not_hang_advance(raft_store, impatient):
    async def main():
        async def count(_):
            while True:
                await store.add("count")

        async with trio_raft.aio.connect_store() as store, store.singleton("counter", count):
            await raft_store.advance("1h")

    asyncio.run(main())
    assert raft_store.get("count").value > 0


# ---------------------------------------------------------------------------------------- leases


def test_end_lease_cancels_a_block(raft_store, run):
    async def main(connect, sleep_forever):
        async with connect() as store:
            with pytest.raises(LeaseLost):
                async with store.lock("printer"):
                    await raft_store.end_lease("printer")
                    await sleep_forever()
            assert await store.holders("printer") == ()

    run(main)


@pytest.mark.parametrize("by", ["queue", "id"])
def test_end_lease_cancels_a_job_and_uses_an_attempt(raft_store, run, impatient, by):
    async def main(connect, sleep_forever):
        ended = []

        async def send(job):
            try:
                if job.attempt == 1:
                    await sleep_forever()
            finally:
                ended.append(job.attempt)

        async with connect() as store, store.worker("mail", send):
            job_id = await store.push("mail", 1)
            await raft_store.end_lease("mail" if by == "queue" else job_id)
            assert ended == [1]
            await raft_store.advance(5)
            assert ended == [1, 2]

    run(main)


def test_end_lease_removes_the_keys_of_a_plain_lease(raft_store):
    with pytest.raises(LeaseLost), raft_store.lease() as lease:
        raft_store.put("services/a", 1, lease=lease)
        raft_store.end_lease(lease)
        assert lease.lost.is_set()
        assert raft_store.get("services/a") is None


def test_another_process_takes_over_a_singleton(raft_store):
    leaders = queue.Queue()

    def lead(name):
        return lambda lock: (leaders.put(name), lock.lost.wait())

    with connect_store() as first, connect_store() as second, first.singleton("leader", lead("first")):
        assert leaders.get(timeout=60) == "first"
        with second.singleton("leader", lead("second")):
            raft_store.end_lease("leader")
            assert leaders.get(timeout=60) == "second"


async def test_a_deadline_of_trio_uses_an_attempt(raft_store, autojump_clock):
    raft_store.push("mail", 1)
    async with trio_raft.store.connect_store() as store:
        with trio.move_on_after(1):
            async with store.take("mail"):
                await trio.sleep_forever()
        await raft_store.advance(5)
        async with store.take("mail", wait=False) as job:
            assert (job.attempt, job.error) == (2, "the worker ran into a timeout")


# ---------------------------------------------------------------------------------------- outages


@pytest.mark.parametrize("seconds", extent([2, 100], [0, 2, 5, 9, 10, 11, 100]))
def test_everything_resumes_after_an_outage(raft_store, run, seconds):
    async def main(connect, _):
        done, runs = [], []
        async with (
            connect() as store,
            store.mirror("flags/") as flags,
            store.singleton("report", runs.append, every=60),
            store.worker("mail", done.append, concurrency=2),
        ):
            async with raft_store.outage():
                with pytest.raises(NoLeader, match="outage"):
                    await store.put("lost", 1)
                await raft_store.advance(seconds)
                assert flags.is_current == (seconds < 3)
                assert store.why_not_connected
                assert len(runs) == 1
            assert flags.is_current
            await store.push("mail", 1)
            await raft_store.advance()
            assert (len(done), await store.get("lost")) == (1, None)
            await raft_store.advance(60)
            assert len(runs) == 2 + (seconds > 60)

    run(main)


def test_an_outage_of_a_year_takes_few_steps(raft_store):
    runs, done = [], []
    with (
        raft_store.mirror() as mirror,
        raft_store.singleton("report", runs.append, every="1h"),
        raft_store.worker("mail", done.append),
    ):
        with raft_store.outage():
            raft_store.advance(timedelta(days=365))
        raft_store.push("mail", 1)
        raft_store.advance()
        assert (mirror.is_current, len(runs), len(done)) == (True, 2, 1)


def test_overlapping_calls_fail_at_once_in_an_outage(raft_store):
    async def main():
        async with trio_raft.aio.connect_store() as store:
            await store.put("key", 1)
            await raft_store.advance()
            async with raft_store.outage():
                calls = [call for _ in range(3) for call in (store.get("key"), store.put("key", 2))]
                assert [type(error) for error in await asyncio.gather(*calls, return_exceptions=True)] == [NoLeader] * 6

    asyncio.run(main())


def test_a_lease_outlasts_only_a_short_outage(raft_store):
    with pytest.raises(LeaseLost), raft_store.lock("printer", ttl=10) as lock:
        raft_store.advance("1h")
        with raft_store.outage():
            raft_store.advance(8)
        raft_store.advance("1h")
        assert not lock.lost.is_set()
        with raft_store.outage():
            raft_store.advance(9)
            assert lock.lost.is_set()
    assert raft_store.holders("printer") == ()


def test_a_process_ends_in_an_outage(raft_store, run):
    async def main(connect, _):
        outage = raft_store.outage()
        async with connect() as store, store.worker("mail", print), store.lock("printer"):
            await outage.__aenter__()
        await outage.__aexit__()
        await raft_store.advance(10)

    run(main)
    assert raft_store.holders("printer") == ()


# ---------------------------------------------------------------------------------------- one's own machine


def test_an_own_machine_runs_beside_the_store(raft_store, run):
    async def main(connect, _):
        raft_store.put("flags/dark", True)
        async with connect() as plain, plain.mirror("flags/") as flags, connect(machine=Bank) as store:
            with pytest.raises(LeaseLost):
                async with store.lock("bank") as lock:
                    assert (await store.propose(Deposit(5), holding=lock)).total == 5
                    await raft_store.end_lease(lock)
            with pytest.raises(LeaseLost):
                await store.propose(Deposit(1), holding=lock)
            assert (await store.propose(Hold(3, seconds=3600))).total == 2
            await store.put("flags/dark", False, ttl="2h")
            await raft_store.advance("1h")
            assert ((await store.propose(Deposit(1))).total, flags["dark"]) == (6, False)
            await raft_store.advance("1h")
            assert dict(flags) == {}

    run(main)


def test_a_machine_that_needs_arguments_is_passed_to_the_store():
    class Funded(Bank):
        def __init__(self, total):
            super().__init__()
            self.total = total

    with MemoryStore(), pytest.raises(ConfigurationError, match="needs arguments"), connect_store(machine=Funded):
        pass
    with (
        MemoryStore(machine=Funded(7)) as test_store,
        connect_store(machine=Bank) as store,
        ThreadPoolExecutor() as pool,
    ):
        waiting = pool.submit(store.query, AtLeast(8))
        test_store.advance()
        assert test_store.propose(Deposit(1)).total == 8
        assert waiting.result(60) == store.query(AtLeast(0))


# ---------------------------------------------------------------------------------------- isolation and mistakes


def test_a_store_of_a_module_reaches_each_test_store_in_turn():
    with closing(connect_store()) as store:
        for _ in range(2):
            with MemoryStore() as test_store:
                assert store.add("count") == test_store.get("count").value == 1
    assert [each for each in threading.enumerate() if type(each).__name__ in ("Host", "Guest")] == []


def test_raw_calls_work_and_their_leases_outlast_an_outage(raft_store):
    async def main():
        async with trio_raft.store.connect_store() as store:
            raw = RawStore(store)
            written = await raw.run(Write("key", b"text", await raw.grant(5)))
            async with raft_store.outage():
                await raft_store.advance("1h")
            assert (await store.get("key")).value == "text"
            await raft_store.advance(5)
            assert (await raw.run(Read("key"), stale=True)).count == 0
            [(deleted, _)] = (await raw.changes("key", since=written.revision + 1)).items
            assert deleted.version == 0

    trio.run(main)


def test_mistakes_get_an_error(raft_store):
    with pytest.raises(LookupError, match="nobody holds a lock 'report'"):
        raft_store.end_lease("report")
    with pytest.raises(TypeError, match="not int"):
        raft_store.end_lease(1)
    for duration in -1, float("inf"), float("nan"):
        with pytest.raises(ValueError, match="0 or more"):
            raft_store.advance(duration)
    with pytest.raises(ValueError, match="time zone"):
        raft_store.advance(datetime(2030, 1, 1))
    with pytest.raises(TypeError, match="'5s'"):
        raft_store.advance("soon")
    with pytest.raises(RuntimeError, match="another MemoryStore"), MemoryStore():
        pass
    with pytest.raises(RuntimeError, match="with block"):
        MemoryStore().get("key")


async def test_the_blocks_of_the_fixture_work_on_trio(raft_store):
    runs, jobs = [], []
    with (
        raft_store.lock("printer") as lock,
        raft_store.mirror("flags/") as flags,
        raft_store.singleton("report", runs.append, every=60),
        raft_store.worker("mail", jobs.append),
    ):
        watch = raft_store.watch("flags/", after=raft_store.put("flags/dark", False))
        raft_store.put("flags/dark", True, holding=lock)
        raft_store.push("mail", 1)
        await raft_store.advance()
        assert (next(watch).changes[0].value, flags["dark"], len(runs), len(jobs)) == (True, True, 1, 1)
    raft_store.push("mail", 2)
    with pytest.raises(KeyError), raft_store.take("mail", attempts=1):
        raise KeyError
    assert (raft_store.holders("printer"), raft_store.queue_length("mail/failed")) == ((), 1)


def test_an_event_loop_is_never_blocked():
    async def main():
        store.advance(1)
        with pytest.raises(RuntimeError, match="async with"), store.outage():
            pass

    with pytest.raises(RuntimeError, match="await it"), MemoryStore() as store:
        asyncio.run(main())
