"""Singletons with ``every`` and ``cron``: when they run, and what they say when they cannot."""

import itertools
import threading
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
import trio

from tests.store.driving import SETTINGS, client_store, one_store, two_stores
from tests.store.test_background import Runs, lines
from tests.store.test_memory_store import run  # noqa: F401
from tests.support.extent import extent
from trio_raft.store import LeaseLost, StoreFull, StoreMachine
from trio_raft.store._background.function import UserFunction, as_user_function
from trio_raft.store._client.schedules import list_schedules
from trio_raft.store._client.values import unpack
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.schedules import OUTCOMES, Claim
from trio_raft.sync import connect_store
from trio_raft.testing import ClusterSettings, Latency, MemoryStore
from trio_raft.testing._store import server

pytestmark = pytest.mark.slow

NOON = datetime(2027, 1, 4, 12, tzinfo=UTC)


@pytest.fixture
def memory(monkeypatch):
    """A store whose time begins at ``NOON``."""
    monkeypatch.setattr(server, "unix_time", NOON.timestamp)
    with MemoryStore() as store:
        yield store


@pytest.fixture
def raft_store(memory):
    """For ``run``."""
    return memory


def live(memory, duration, runs, **options):
    """One process, from its start to its stop."""
    with connect_store() as store, store.singleton("job", runs.append, **options):
        memory.advance(duration)


def hours(runs):
    return [(lock.due - NOON) / timedelta(hours=1) for lock in runs]


async def outcome(store):
    [[listed]] = [page async for page in list_schedules(store._calls)]
    return OUTCOMES[listed.schedule.last.outcome], listed.schedule.last.error.decode()


def claims_through(store, send):
    """``send(propose)`` stands between each claim and the cluster."""
    propose = store._calls._propose

    def intercept(command):
        return send(lambda: propose(command)) if isinstance(command, v3.StoreClaimV3) else propose(command)

    store._calls._propose = intercept


# ---------------------------------------------------------------------------------------- every


@pytest.mark.real_clock
@pytest.mark.parametrize(("old", "new", "expected"), [("7d", "1d", [0, 24, 48, 72]), ("3h", "2d", [0, 48])])
def test_a_changed_period_counts_from_the_last_start(memory, old, new, expected):
    live(memory, "2h", runs := [], every=old)
    memory.advance("5h")
    for _ in range(6):
        live(memory, "12h", runs, every=new)
    assert hours(runs) == expected


@pytest.mark.real_clock
def test_a_process_that_comes_back_makes_one_run_and_says_so(memory, caplog):
    live(memory, "1m", runs := [], every="1h")
    memory.advance("10h29m")
    live(memory, "2h", runs, every="1h")
    assert hours(runs) == [0, 10.5, 11.5, 12.5]
    [line] = lines(caplog, "singleton")
    assert "missed a run at 2027-01-04 13:00:00+00:00" in line


@pytest.mark.real_clock
@pytest.mark.parametrize("rule", [{"every": "1m"}, {"cron": "* * * * *"}])
def test_a_full_store_runs_the_job_that_frees_it(memory, rule, caplog):
    memory.set_quota(2000)
    with suppress(StoreFull):
        for number in itertools.count():
            memory.put(f"seen/{number}", True)
    memory.set_quota(1000)
    with memory.singleton("clean", lambda lock: memory.delete_prefix("seen/", holding=lock), **rule):
        memory.advance("1m")
    assert (list(memory.list("seen/").items), lines(caplog, "")) == ([], [])


@pytest.mark.real_clock
def test_a_run_that_the_store_cannot_record_is_due_by_the_wall_clock(memory, monkeypatch):
    monkeypatch.setattr("trio_raft.store._machine.schedules.MAX_SCHEDULES", 0)
    before = datetime.now(UTC)
    live(memory, "1m", runs := [], every="1h")
    [lock] = runs
    assert before <= lock.due <= datetime.now(UTC)


@pytest.mark.real_clock
def test_deleting_the_key_starts_a_run_and_a_new_period(memory):
    runs = []
    with memory.singleton("job", runs.append, every="1d"):
        memory.advance("6h")
        memory.delete("trio_raft/started/job")
        memory.advance("1d")
    assert hours(runs) == [0, 6, 30]


@pytest.mark.parametrize("period", [pytest.param(1, marks=pytest.mark.soak), 3])
async def test_delays_do_not_add_up(raft_cluster, period):
    sample, settings = Runs(0.2), ClusterSettings(max_clients=10, link=Latency(0.01), disk=Latency(0.005))
    async with raft_cluster(StoreMachine, settings) as cluster, client_store(cluster) as store:
        await store.put("ready", True)
        async with store.singleton("sample", sample, every=period):
            await trio.sleep(8.5 * period)
    first, *later = sample.starts
    delays = [start - first - n * period for n, start in enumerate(later, 1)]
    assert len(delays) == 8
    assert all(abs(delay) < min(1, period / 2) for delay in delays)  # The manual calls these small.
    assert max(delays) - min(delays) < 0.25  # The first run is left out, because it waits for no timer.


@pytest.mark.soak
async def test_a_late_answer_does_not_shorten_the_period(raft_cluster):
    async def answer_late(propose):
        result = await propose()
        await trio.sleep(3)
        return result

    report = Runs()
    async with two_stores(raft_cluster) as (_, store, other):
        claims_through(store, answer_late)
        async with store.singleton("report", report, every=20):
            await trio.sleep(8)
        async with other.singleton("report", report, every=20):
            await trio.sleep(30)
    assert report.gaps() == [20]


@pytest.mark.soak
async def test_a_blocked_event_loop_does_not_shorten_the_period(raft_cluster):
    report, delays = Runs(), [3]

    async def start_late(call, finish):
        await trio.sleep(delays.pop() if delays else 0)
        as_user_function(report, store._holding).start(call, finish)

    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        function = UserFunction(report, lambda call, finish: nursery.start_soon(start_late, call, finish))
        async with store.singleton("report", function, every=10):
            await trio.sleep(25)
    assert report.gaps() == [10, 10]


@pytest.mark.real_clock
def test_a_suspended_machine_catches_up(memory):
    runs = []
    with memory.singleton("job", runs.append, every="1h", ttl="1d"):
        memory.advance("1m")
        memory._host.server.began += 58 * 60  # Trio's clock has missed this time.
        memory.advance("1m")
    assert hours(runs) == [0, 1]


# ---------------------------------------------------------------------------------------- a claim without a call


@pytest.mark.soak
@pytest.mark.parametrize("rule", [{"every": 60}, pytest.param({"cron": "* * * * *"}, marks=pytest.mark.soak)])
async def test_a_claim_whose_answer_is_lost_in_an_outage_is_given_back(raft_cluster, rule):
    report, is_cut = Runs(), trio.Event()

    async def lose_answer(propose):
        result = await propose()
        if not is_cut.is_set() and Claim(*unpack(result[0])).due:
            cluster.partition(["app"])
            is_cut.set()
            await trio.sleep_forever()
        return result

    async with two_stores(raft_cluster) as (cluster, store, other):
        await other.put("ready", True)
        claims_through(store, lose_answer)
        async with store.singleton("report", report, **rule):
            await is_cut.wait()
            await trio.sleep(15)
            assert report.starts == []
            cluster.heal()
            await trio.sleep(8)
            assert (report.ends, await outcome(other)) == (["done"], ("done", ""))


async def test_a_claim_that_is_answered_during_a_stop_is_left_to_the_next_process(raft_cluster):
    async def answer_late(propose):
        result = await propose()
        await trio.sleep(2)
        return result

    old, new = Runs(), Runs()
    async with two_stores(raft_cluster) as (_, store, other):
        await store.put("ready", True)
        claims_through(store, answer_late)
        async with store.singleton("report", old, every="1d"):
            await trio.sleep(1)
        async with other.singleton("report", new, every="1d"):
            await trio.sleep(1)
    assert (old.ends, new.ends) == ([], ["done"])


# ---------------------------------------------------------------------------------------- cron


@pytest.mark.real_clock
def test_a_week_of_nightly_runs_in_each_style(memory, run):  # noqa: F811
    locks = []

    async def main(connect, _):
        async def bill(lock):
            lock.check()
            await store.add("bills", holding=lock)
            locks.append(lock)

        async with connect() as store, store.singleton("bill", bill, cron="0 3 * * *", zone="Europe/Berlin"):
            await memory.advance("7d")

    run(main)
    assert [str(lock.due) for lock in locks] == [f"2027-01-{day:02} 03:00:00+01:00" for day in range(5, 12)]
    assert memory.get("bills").value == 7


@pytest.mark.real_clock
def test_missed_instants_are_made_up_by_one_run(memory, caplog):
    live(memory, "14h59m", runs := [], cron="0 3 * * *")
    memory.advance("2m")
    live(memory, "1m", runs, cron="0 3 * * *")
    assert (hours(runs), lines(caplog, "")) == ([15], [])
    memory.advance("3650d")
    live(memory, "1d", runs, cron="0 3 * * *")
    assert hours(runs) == [15, 15 + 3650 * 24, 15 + 3651 * 24]
    [line] = lines(caplog, "singleton")
    assert "missed a run at 2027-01-06 03:00:00+00:00" in line


@pytest.mark.real_clock
def test_an_instant_in_an_outage_is_made_up_once(memory):
    runs = []
    with connect_store() as one, connect_store() as two:
        with one.singleton("job", runs.append, cron="@hourly"), two.singleton("job", runs.append, cron="@hourly"):
            memory.advance("59m50s")
            with memory.outage():
                memory.advance("30s")
            memory.advance("1h")
    assert hours(runs) == [1, 2]


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ({"cron": "0 3 * * *"}, {"cron": "0 14 * * *"}, [26]),
        ({"cron": "0 3 * * *"}, {"cron": "0 3 * * *", "zone": "Australia/Lord_Howe"}, [28]),
        ({"cron": "0 16 * * *"}, {"cron": "0 16 * * *", "zone": "UTC"}, [4, 28]),
        ({"cron": "0 */4 * * *"}, {"cron": "0 3 * * *"}, [4, 15]),
        ({"every": "5h"}, {"cron": "0 3 * * *"}, [0, 15]),
        ({"cron": "0 16 * * *"}, {"every": "1d"}, [4, 28]),
    ],
)
def test_a_changed_rule_runs_for_no_past_instant(memory, old, new, expected):
    live(memory, "4h30m", runs := [], **old)
    memory.advance("4h")
    live(memory, "1d", runs, **new)
    assert hours(runs) == expected


@pytest.mark.real_clock
@pytest.mark.parametrize(("cron", "expected"), [("0 4 * * *", [16]), ("0 2 * * *", [])])
def test_a_missed_run_passes_to_a_later_instant_of_a_changed_expression(memory, caplog, cron, expected):
    live(memory, "1h", runs := [], cron="0 3 * * *")
    memory.advance("16h")
    live(memory, "1h", runs, cron=cron)
    assert hours(runs) == expected
    [line] = lines(caplog, "singleton")
    assert "missed a run at 2027-01-05 03:00:00+00:00" in line


@pytest.mark.real_clock
def test_a_run_by_hand_waits_for_the_present_one_and_moves_no_instant(memory):
    def start():
        memory._call(None, lambda store: store._calls.propose(v3.StoreRepairScheduleV3("job", remove=False)))

    def job(lock):
        runs.append(lock)
        if len(runs) == 1:
            start()
            start()

    runs = []
    with memory.singleton("job", job, cron="0 3 * * *"):
        memory.advance("1h")
        start()
        memory.advance("1d")
    assert hours(runs) == [1, 1, 15]


@pytest.mark.real_clock
def test_a_run_by_hand_after_a_failure_is_for_the_same_instant(memory):
    def job(lock):
        runs.append(lock)
        assert len(runs) > 1

    runs = []
    with memory.singleton("job", job, cron="0 23 * * *"):
        for _ in range(2):
            memory.advance("13h")
            memory._call(None, lambda store: store._calls.propose(v3.StoreRepairScheduleV3("job", remove=False)))
        memory.advance()
    assert hours(runs) == [11, 11, 26]


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe"])
def test_a_year_of_nights_has_one_run_each(memory, zone):
    live(memory, "365d", runs := [], cron="30 2 * * *", zone=zone)
    times = [lock.due for lock in runs]
    assert {(later.date() - earlier.date()).days for earlier, later in itertools.pairwise(times)} == {1}
    unusual = [f"{each:%m-%d %H:%M}" for each in times if f"{each:%H:%M}" != "02:30"]
    gaps = {"Europe/Berlin": ["03-28 03:00"], "America/New_York": ["03-14 03:00"]}
    assert (len(times), unusual, times[0].tzinfo) == (365, gaps.get(zone, []), ZoneInfo(zone))


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("zone", "days"),
    [
        pytest.param("Europe/Berlin", (82, 299), marks=pytest.mark.soak),
        pytest.param("America/New_York", (68, 306), marks=pytest.mark.soak),
        ("Australia/Lord_Howe", (89, 271)),
    ],
)
@pytest.mark.parametrize("quarter", extent([None], range(4)))
def test_quarters_of_an_hour_go_through_the_changes_of_the_clock(memory, zone, days, quarter):
    """``days``: from ``NOON`` to the day of each change."""
    now = 0
    for first, length in [(day, 1) for day in days] if quarter is None else [(92 * quarter, 92)]:
        memory.advance(timedelta(days=first - now))
        runs, now = [], first + length
        with memory.singleton(f"from {first}", runs.append, cron="*/15 * * * *", zone=zone):
            memory.advance(timedelta(days=length))
        seconds = [lock.due.timestamp() - NOON.timestamp() for lock in runs]
        assert seconds == [*range(86400 * first + 900, 86400 * now + 1, 900)]
        assert len({lock.due.utcoffset() for lock in runs}) == 1 + sum(first <= day < now for day in days)


# ---------------------------------------------------------------------------------------- trouble


@pytest.mark.soak
async def test_after_a_failed_run_the_lock_moves_on(raft_cluster, caplog):
    broken, sound = Runs(error=OSError("no volume")), Runs()
    async with two_stores(raft_cluster) as (_, store, other), store.singleton("export", broken, every=10):
        await trio.sleep(2)
        assert await outcome(store) == ("failed", "OSError: no volume")
        async with other.singleton("export", sound, every=10):
            await trio.sleep(40)
    assert (len(broken.starts), len(sound.starts)) == (2, 3)
    assert ["The next run is due at 2027-01-15" in line for line in lines(caplog, "singleton")] == [True, True]


@pytest.mark.real_clock
def test_a_hung_run_is_logged_at_growing_intervals(memory, caplog):
    answer = threading.Event()
    with memory.singleton("rates", lambda _: answer.wait(), every="1m"):
        memory.advance("5m")
        found = lines(caplog, "singleton")
        answer.set()
    assert [line.split("lasted ")[1].split(",")[0] for line in found] == ["60 s", "120 s", "240 s"]
    assert "due at 2027-01-04 12:01:00+00:00" in found[0]


async def test_a_missed_run_does_not_hide_a_hung_one(raft_cluster, caplog):
    async with one_store(raft_cluster) as store:
        async with store.singleton("a", Runs(), every=3):
            await trio.sleep(2)
        await trio.sleep(6)
        async with store.singleton("a", Runs(5), every=3):
            await trio.sleep(4)
    missed, hung = lines(caplog, "singleton")
    assert ("has missed a run" in missed, "has lasted 3 s" in hung) == (True, True)


async def test_a_loop_over_many_blocks_lets_other_tasks_run(raft_cluster):
    """Such as the one that renews the leases of this process."""

    async def note_progress():
        opened_by_then.append(len(names))

    names, opened_by_then = [], []
    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery, AsyncExitStack() as blocks:
        nursery.start_soon(note_progress)
        while len(names) < 500:
            names.append(f"bill/{len(names)}")
            await blocks.enter_async_context(store.singleton(names[-1], Runs(), every="1d"))
    assert opened_by_then[0] < 500


async def test_a_time_limit_cancels_the_run_and_the_lock_moves_on(raft_cluster, caplog):
    hung, sound = Runs(1e6), Runs()
    async with two_stores(raft_cluster) as (_, store, other), store.singleton("a", hung, every=10, time_limit=3):
        await trio.sleep(2)
        async with other.singleton("a", sound, every=10):
            await trio.sleep(3)
            assert await outcome(store) == ("failed", "the run has exceeded its time limit of 3 s")
            await trio.sleep(17)
    assert (hung.ends, len(sound.starts)) == (["cancelled"], 2)
    [line] = lines(caplog, "singleton")
    assert "time limit of 3 s. The next run is due at" in line


@pytest.mark.soak
async def test_calls_that_ignore_their_time_limit_are_abandoned_up_to_a_bound(raft_cluster, caplog):
    locks, may_end = [], trio.Event()

    async def stubborn(lock):
        locks.append(lock)
        with trio.CancelScope(shield=True):
            await may_end.wait()

    async with one_store(raft_cluster) as store, store.singleton("a", stubborn, every=1, time_limit=0.1):
        try:
            await trio.sleep(25)
            assert (len(locks), await store.holders("a")) == (16, ())
            assert [record.levelname for record in caplog.records].count("CRITICAL") == 1
            with pytest.raises(LeaseLost):
                await store.put("late", 1, holding=locks[0])
        finally:
            may_end.set()
        await trio.sleep(1)
        assert len(locks) > 16


@pytest.mark.real_clock
def test_a_thread_learns_of_its_time_limit(memory):
    ends = []
    with memory.singleton("a", lambda lock: ends.append(lock.lost.wait(60)), every="1h", time_limit="1m"):
        memory.advance("1m")
        assert ends == [True]


async def test_a_run_that_is_cut_off_is_logged_with_the_next(raft_cluster, caplog):
    async with one_store(raft_cluster) as store:
        async with store.singleton("a", Runs(1e6), every=60, grace=1):
            await trio.sleep(2)
        assert await outcome(store) == ("cancelled", "the run was cancelled by a stop")
    [line] = lines(caplog, "singleton")
    assert "cancelled by a stop. The next run is due at" in line


@pytest.mark.soak
async def test_the_next_holder_logs_a_run_that_has_no_outcome(raft_cluster, caplog):
    first, second = Runs(1e6), Runs()
    async with two_stores(raft_cluster) as (cluster, store, other), store.singleton("a", first, every=60):
        await trio.sleep(2)
        cluster.partition(["app"])
        async with other.singleton("a", second, every=60):
            await trio.sleep(15)
            assert (second.starts, await outcome(other)) == ([], ("lost", ""))
            cluster.heal()
            await trio.sleep(8)
            assert await outcome(other) == ("lost", "the run has lost its lock")
    assert sum("was cut off" in line and "The next run is due at" in line for line in lines(caplog, "singleton")) == 1


async def test_closing_the_store_does_not_release_the_lock_of_a_thread_that_runs(raft_cluster):
    never_ends = UserFunction(print, lambda call, finish: None)
    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster, client_store(cluster) as other:
        async with client_store(cluster) as store, store.singleton("a", never_ends, ttl=30):
            await trio.sleep(2)
        await trio.sleep(15)
        assert len(await other.holders("a")) == 1
        await trio.sleep(15)
        assert await other.holders("a") == ()
