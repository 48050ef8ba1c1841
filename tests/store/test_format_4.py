"""Store format 4: the switch, spare attempts only for deaths, and failures in a full store."""

import io
import logging
from contextlib import suppress

import msgpack
import pytest
import trio

from tests.store.driving import Driver, commit, commit_v2, one_store, put, take_v2, two_stores
from tests.store.limited import limited_client
from tests.store.test_worker_commands import push, status, work
from tests.support import outcomes
from trio_raft import PermissionDenied, sync
from trio_raft.store import Push, StoreFull, StoreMachine
from trio_raft.store._client.format_switch import REFUSED_SECONDS
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.results import unpack_job_answer, unpack_work_result
from trio_raft.store._machine.failure_quota import MIN_RESERVED_DELIVERIES, SHORT_ERROR_BYTES
from trio_raft.testing import ClusterSettings, MemoryStore

pytestmark = pytest.mark.slow

ERROR = b"ConnectionError: " + b"x" * 900


@pytest.fixture
def driver():
    made = Driver()
    made.apply(v4.StoreFormatV4())
    return made


class Worker:
    """The commands of one worker.  The machine is restored before each, so its snapshots must have all that counts."""

    def __init__(self, driver, name, attempts=1):
        self.driver, self.name, self.attempts = driver, name, attempts
        self.seen, self.numbers = 0, {}

    def say(self, room=0, *, renews=(), done=(), returns=(), arrives=True):
        """``returns`` has pairs of a job and its outcome."""
        self.driver.restore(self.driver.saved())
        command = work(
            self.name,
            seen=self.seen,
            room=room,
            attempts=self.attempts,
            holder=bytes(v3.HOLDER_BYTES),
            renewed=[self.numbers[job] for job in renews],
            done=[self.numbers[job] for job in done],
            returned=[(self.numbers[job], outcome, ERROR) for job, outcome in returns],
        )
        result = unpack_work_result(self.driver.apply(command))
        for offer in result.offers if arrives else []:
            self.seen = self.numbers[offer.job_id] = offer.number
        return result


def shown(driver, job):
    return unpack_job_answer(driver.machine.query(v3.StoreJobV3(job)))


def size(driver):
    _, _, _, used, _ = driver.machine.query(v1.StoreUsageV1())
    return used


def cut_off_with_two_jobs(driver, attempts=1):
    """Returns the worker and its first job.  The second is done, so that only the first is left."""
    job, neighbour = push(driver, b"1", b"2")
    worker = Worker(driver, "a-1", attempts)
    worker.say(2)
    driver.advance(6)
    driver.apply(v2.StoreRepairJobV2(neighbour, delete=True))
    assert status(driver, job) == ("q", "waiting", 1)
    return worker, job


# ---------------------------------------------------------------------------------------- the switch


@pytest.mark.parametrize("before", [commit(), commit_v2(), v3.StoreRestoredV3()])
def test_each_format_switches_as_it_would_to_format_3(before):
    """Also in the revisions after a restore, whose term is the Unix time."""
    drivers = Driver(), Driver()
    for each, switch in zip(drivers, [v3.StoreRestoredV3(), v4.StoreFormatV4()], strict=True):
        each.apply(commit(put("a"), v1.PushV1("q", b"1")))
        each.apply(before)
        each.apply(switch)
        each.term = 1_800_000_000
        each.apply(v3.StoreRestoredV3())
        each.apply(commit(put("b")))
        each.restore(each.saved())
    assert [each.machine.state_version for each in drivers] == [3, 4]
    sections = [[*msgpack.Unpacker(io.BytesIO(each.saved()))] for each in drivers]
    assert sections[0] == [section for section in sections[1] if section[0] != "calendar"]


async def test_only_workers_and_takers_switch(raft_cluster):
    async def function(job):
        pass

    for way in "take", "worker":
        async with two_stores(raft_cluster) as (cluster, store, _):
            await store.push("q", 1)
            async with store.lock("lock"):
                await trio.sleep(1)
            assert [each.state_version for each in cluster.machines.values()] == [2]
            async with store.take("q") if way == "take" else store.worker("q", function):
                await trio.sleep(1)
            assert [each.state_version for each in cluster.machines.values()] == [4]


@pytest.mark.soak
async def test_a_refused_switch_is_silent_and_asked_again_after_a_minute(raft_cluster, monkeypatch, caplog):
    asked = []

    def refuse(command):
        asked.append(trio.current_time())
        raise ValueError("a member cannot decode it")

    async with one_store(raft_cluster) as store:
        monkeypatch.setattr(store._calls.format_switch, "_propose", refuse)
        caplog.clear()
        for _ in range(9):
            await store.push("q", 1)
            async with store.take("q"):
                await trio.sleep(10)
        assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []
    first, second = asked
    assert second - first >= REFUSED_SECONDS


async def test_a_limited_client_may_switch_only_if_it_may_write(raft_cluster):
    async with raft_cluster(StoreMachine, ClusterSettings(max_clients=10), size=1) as cluster:
        async with limited_client(cluster, may_write=False) as client:
            with pytest.raises(PermissionDenied):
                await client.propose(v4.StoreFormatV4())
        async with limited_client(cluster) as client:
            await client.propose(v4.StoreFormatV4())
        assert [each.state_version for each in cluster.machines.values()] == [4]


# ---------------------------------------------------------------------------------------- spare attempts


@pytest.mark.soak
@pytest.mark.parametrize(
    "values",
    [
        pytest.param(["bad"], marks=pytest.mark.soak),
        ["bad", "sound"],
        pytest.param(["sound", "bad"], marks=pytest.mark.soak),
    ],
)
async def test_a_job_that_raised_in_an_outage_is_not_called_again(raft_cluster, caplog, values):
    """(X13)"""
    calls = []

    async def function(job):
        calls.append(job.value)
        await trio.sleep(3)
        if job.value == "bad":
            raise ValueError("unreadable")

    async with (
        two_stores(raft_cluster) as (cluster, store, other),
        store.worker("q", function, concurrency=2, attempts=1, ttl=10),
    ):
        await other.commit([Push("q", value) for value in values])
        await trio.sleep(1)
        cluster.partition(["app"])
        await trio.sleep(13)
        cluster.heal()
        await trio.sleep(30)
        [failed] = (await other.list_jobs("q/failed")).items
        found = await other.get_job(failed.id)
    assert sorted(calls) == sorted(values)
    assert (found.value, found.attempts, found.error) == ("bad", 1, "ValueError: unreadable")
    moves = [message for message in caplog.messages if "moves to the queue" in message]
    assert moves
    assert all(failed.id in message and "after attempt 1" in message for message in moves)


@pytest.mark.parametrize("outcome", [outcomes.FAILED, outcomes.LOST])
@pytest.mark.parametrize("offered_to", ["nobody", "the same", "another", "a taker"])
def test_a_late_report_fails_a_job_that_nobody_has_accepted(driver, caplog, outcome, offered_to):
    job, neighbour = push(driver, b"1", b"2")
    worker, other = Worker(driver, "a-1"), Worker(driver, "b-1")
    worker.say(2)
    driver.advance(4)
    if offered_to == "a taker":
        driver.apply(take_v2("taker"))
    elif offered_to != "nobody":
        (worker if offered_to == "the same" else other).say(1)
    driver.advance(2)
    assert (job in driver.machine._state.jobs.takers) == (offered_to != "nobody")
    result = worker.say(1, done=[neighbour], returns=[(job, outcome)])
    assert (result.failed, result.offers, other.say(1).offers) == ([worker.numbers[job]], [], [])
    assert (status(driver, job), shown(driver, job).error) == (("q/failed", "failed", 1), ERROR)
    assert worker.say(1, returns=[(job, outcome)]).failed == []
    assert len(caplog.messages) == 1


def test_a_late_report_leaves_a_job_its_other_attempts(driver):
    worker, job = cut_off_with_two_jobs(driver, attempts=2)
    [offer] = worker.say(1, returns=[(job, outcomes.FAILED)]).offers
    assert offer.attempt == 2


@pytest.mark.parametrize(
    ("ending", "expected"),
    [
        (outcomes.UNUSED, ("q/failed", "failed", 1)),
        (outcomes.CANCELLED, ("q/failed", "failed", 1)),
        (outcomes.FAILED, ("q/failed", "failed", 2)),
        ("dies in company", ("q/failed", "failed", 2)),
        (outcomes.DONE, None),
    ],
)
def test_a_spent_job_that_runs_elsewhere_ends_that_call_and_gets_no_other(driver, ending, expected):
    worker, job = cut_off_with_two_jobs(driver)
    other = Worker(driver, "b-1")
    push(driver, b"3")
    other.say(2)
    assert worker.say(returns=[(job, outcomes.FAILED)]).failed == []
    assert status(driver, job) == ("q", "running", 1)
    if ending == "dies in company":
        driver.advance(6)
    elif ending == outcomes.DONE:
        other.say(done=[job])
    else:
        other.say(returns=[(job, ending)])
    assert status(driver, job) == expected


@pytest.mark.parametrize("refund_comes_first", [False, True])
def test_a_refund_does_not_revive_a_spent_job(driver, caplog, refund_comes_first):
    """Two outages: the first worker's call has failed, and the second worker never got the job."""
    worker, job = cut_off_with_two_jobs(driver)
    other = Worker(driver, "b-1")
    other.say(1, arrives=False)
    driver.advance(6)
    if refund_comes_first:
        other.say()
    worker.say(returns=[(job, outcomes.FAILED)])
    assert other.say(1).offers == []
    assert (status(driver, job), shown(driver, job).error) == (("q/failed", "failed", 1), ERROR)


@pytest.mark.parametrize(("attempts", "expected"), [(1, ("q/failed", "failed", 1)), (2, ("q", "waiting", 1))])
def test_a_refund_of_an_earlier_delivery_revives_only_a_job_that_has_attempts_left(driver, attempts, expected):
    worker, job = cut_off_with_two_jobs(driver, attempts)
    other = Worker(driver, "b-1", attempts)
    other.say(1)
    other.say(returns=[(job, outcomes.FAILED)])
    assert status(driver, job) == ("q/failed", "failed", 2)
    worker.say(returns=[(job, outcomes.UNUSED)])
    assert status(driver, job) == expected


def test_a_death_after_the_reported_failure_still_earns_a_spare_attempt(driver):
    worker, job = cut_off_with_two_jobs(driver, attempts=2)
    push(driver, b"3")
    Worker(driver, "b-1", 2).say(2)
    driver.advance(6)
    worker.say(returns=[(job, outcomes.FAILED)])
    assert status(driver, job) == ("q", "waiting", 2)


@pytest.mark.parametrize(
    ("ending", "expected"),
    [
        (outcomes.FAILED, ("q/failed", "failed", 1)),
        (outcomes.UNUSED, ("q", "waiting", 0)),
        (outcomes.DONE, None),
        ("dies", ("q", "waiting", 1)),
    ],
)
def test_a_job_waits_for_the_rest_of_a_report(driver, ending, expected):
    worker, job = cut_off_with_two_jobs(driver)
    other = Worker(driver, "b-1")
    for _ in range(10):
        assert worker.say(1).offers == other.say(1).offers == []
        driver.advance(5 / 3)
    other.say(-1)
    if ending == "dies":
        driver.advance(5)
    elif ending == outcomes.DONE:
        worker.say(done=[job])
    else:
        worker.say(returns=[(job, ending)])
    assert status(driver, job) == expected


def test_a_pause_that_is_reported_in_time_earns_no_spare_attempt(driver):
    jobs = push(driver, b"1", b"2")
    worker = Worker(driver, "a-1")
    worker.say(2)
    worker.say(returns=[(job, outcomes.LOST) for job in jobs])
    assert [status(driver, job) for job in jobs] == [("q/failed", "failed", 1)] * 2


@pytest.mark.parametrize("has_new_neighbour", [False, True])
def test_company_ends_when_the_process_turns_out_alive(driver, has_new_neighbour):
    """Only the company at its real death counts."""
    first, job = push(driver, b"1", b"2")
    worker = Worker(driver, "a-1")
    worker.say(2)
    driver.advance(3)
    worker.say(renews=[job])
    driver.advance(3)
    worker.say(done=[first], renews=[job])
    driver.advance(1)
    jobs = [job, *push(driver, *[b"3"] * has_new_neighbour)]
    worker.say(1)
    driver.advance(6)
    assert {status(driver, each)[0] for each in jobs} == {"q" if has_new_neighbour else "q/failed"}


# ---------------------------------------------------------------------------------------- the quota


def fill(driver, quota):
    """With the smallest jobs."""
    driver.apply(v2.StoreQuotaV2(quota))
    jobs = []
    with suppress(StoreFull):
        while True:
            jobs += push(driver, b"1")
    return jobs


@pytest.mark.real_clock
def test_errors_do_not_grow_a_full_store_on_the_fixture(monkeypatch):
    monkeypatch.setattr(logging.getLogger("trio_raft.store"), "disabled", True)

    def function(job):
        raise ConnectionError("x" * 2000)

    with MemoryStore() as memory, sync.connect_store() as store:
        store.set_quota(10_000)
        with suppress(StoreFull):
            while True:
                store.push("q", 1)
        count = store.usage().jobs
        with store.worker("q", function, concurrency=8, attempts=1):
            while store.queue_length("q/failed") < count:
                memory.advance(1)
        assert store.usage().size <= 12_500
        assert all(job.error.startswith("ConnectionError") for job in store.list_jobs("q/failed").items)


@pytest.mark.parametrize("way", ["worker", "take", "expiry of a take", "deaths", "late report"])
def test_no_failure_grows_a_full_store_by_a_quarter(driver, way):
    jobs = fill(driver, 60_000)
    worker = Worker(driver, "a-1")
    if "take" in way:
        for number in range(len(jobs)):
            driver.apply(take_v2(str(number), attempts=1))
            if way == "take":
                driver.apply(v2.StoreReleaseV2(str(number), 5.0, outcomes.FAILED, ERROR))
        driver.advance(61)
    elif way == "deaths":
        while driver.machine.query(v1.StoreLengthV1("q")) != [0]:
            for number in range(len(jobs)):
                driver.apply(work(f"a-{driver.time}{number}", attempts=2, holder=bytes(v3.HOLDER_BYTES)))
            driver.advance(6)
    else:
        worker.say(len(jobs))
        driver.advance(6 if way == "late report" else 0)
        worker.say(returns=[(job, outcomes.FAILED) for job in jobs])
    assert size(driver) <= 75_000
    start = b"the lease expired" if way in ("expiry of a take", "deaths") else b"ConnectionError"
    if way == "late report":
        jobs = jobs[:MIN_RESERVED_DELIVERIES]  # The others have not remembered their deliveries.
    assert {(status(driver, job)[0], shown(driver, job).error[: len(start)]) for job in jobs} == {("q/failed", start)}


@pytest.mark.parametrize(("room", "kept"), [(10_000, 1000), (207, 200), (208, 200), (0, SHORT_ERROR_BYTES)])
def test_an_error_is_cut_to_what_fits_but_not_inside_a_character(driver, room, kept):
    [job] = push(driver, b"1")
    driver.apply(v2.StoreQuotaV2(size(driver) + room))
    driver.apply(take_v2("taker", attempts=1))
    driver.apply(v2.StoreReleaseV2("taker", 5.0, outcomes.FAILED, "é".encode() * 500))
    assert shown(driver, job).error.decode() == "é" * (kept // 2)


def test_a_late_acknowledgement_counts_above_the_quota(driver):
    """(X12)"""
    jobs = push(driver, *[b"1"] * MIN_RESERVED_DELIVERIES)
    driver.apply(v2.StoreQuotaV2(0))
    worker = Worker(driver, "a-1")
    worker.say(len(jobs))
    driver.advance(6)
    worker.say(done=jobs)
    assert size(driver) == 0
