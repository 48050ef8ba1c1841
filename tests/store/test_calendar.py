"""Cron follows the wall clocks of a majority, and no instant runs twice."""

import random
from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import pytest
import trio

from tests.store.driving import SETTINGS, Driver
from tests.store.test_background import Runs, lines
from tests.store.test_restores import open_site  # noqa: F401
from tests.support import outcomes
from tests.support.extent import extent
from trio_raft import Snapshots, Timeouts
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._client.last_runs import LastRuns
from trio_raft.store._client.values import unpack
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.run_history import MAX_SPANS, RunHistory, Span
from trio_raft.store._format.schedules import Claim
from trio_raft.testing._world.environment import EPOCH

HOUR, DAY, YEAR = 3600, 86400, 365 * 86400
TIMEOUTS = Timeouts(heartbeat_timeout=4, election_timeout=4, verify_interval=600)
SLOW = attrs.evolve(SETTINGS, heals=False, snapshots=Snapshots(), timeouts=TIMEOUTS, time_limit=1000)
"""Heartbeats would take most of the CPU time."""


def true_time():
    return EPOCH + trio.current_time()


class Dues:
    """A function that notes what each run is for, and by how much it is late by the true time."""

    def __init__(self):
        self.instants, self.delays = [], []

    async def __call__(self, lock):
        self.instants.append(lock.due.timestamp())
        self.delays.append(true_time() - lock.due.timestamp())

    async def expect_punctual_runs(self, minutes=2):
        before = len(self.delays)
        await trio.sleep(60 * minutes)
        assert [-0.6 < delay < 1.5 for delay in self.delays[before:]] == [True] * minutes, self.delays
        assert len(set(self.instants)) == len(self.instants)


@asynccontextmanager
async def cluster_and_store(raft_cluster, size=1):
    async with raft_cluster(StoreMachine, SLOW, size=size) as cluster, cluster.open_client() as client:
        async with use_store(client, timeouts=TIMEOUTS) as store:
            await trio.sleep_until(30 + (-EPOCH % 60))  # Half a minute from each instant.
            yield cluster, store


async def boot(cluster, date):
    await cluster.kill(*cluster.ids)
    set_dates(cluster, date)
    await cluster.start()


def set_dates(cluster, date):
    for member in cluster.ids:
        cluster.set_date(member, date)


# ---------------------------------------------------------------------------------------- in a cluster


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("date", [8 * HOUR, YEAR, -5 * HOUR, -YEAR])
async def test_cron_is_right_two_minutes_after_a_wrong_clock_was_corrected(raft_cluster, date):
    """And stays so after a restart (X17)."""
    dues = Dues()
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        await dues.expect_punctual_runs(1)
        await boot(cluster, date)
        await trio.sleep(120)
        set_dates(cluster, 0)
        await trio.sleep(120)
        await dues.expect_punctual_runs()
        await cluster.restart("n1")
        await trio.sleep(60)
        await dues.expect_punctual_runs()


@pytest.mark.soak
@pytest.mark.slow
async def test_a_joint_restart_while_log_time_is_behind_starts_no_early_run(raft_cluster):
    dues = Dues()
    async with raft_cluster(StoreMachine, SLOW, size=1) as cluster:
        set_dates(cluster, -5 * HOUR)
        async with cluster.open_client() as client, use_store(client, timeouts=TIMEOUTS) as store:
            await store.put("key", 1)
            set_dates(cluster, 0)
            await trio.sleep(40)
            async with store.singleton("job", dues, cron="* * * * *", ttl=60):
                await trio.sleep(60)
                await boot(cluster, 0)
                await trio.sleep(120)
    assert len(dues.delays) == 3
    assert all(-0.6 < delay < 15 for delay in dues.delays), dues.delays


@pytest.mark.slow
async def test_a_long_outage_while_log_time_is_ahead_starts_no_early_run(raft_cluster):
    dues = Dues()
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        set_dates(cluster, -60)
        await trio.sleep(60)
        await boot(cluster, 8 * HOUR)  # As if they had been off for so long.
        await trio.sleep(60)
    assert dues.instants[-1] > EPOCH + 8 * HOUR
    assert min(dues.delays) > -8 * HOUR - 0.6


@pytest.mark.soak
@pytest.mark.slow
async def test_a_long_pause_while_log_time_is_ahead_starts_no_early_run(raft_cluster):
    dues = Dues()
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        set_dates(cluster, -5)
        await trio.sleep(40)
        cluster.pause("n1")
        await trio.sleep(510)
        cluster.resume("n1")
        await trio.sleep(60)
    assert len(dues.delays) == 3
    assert min(dues.delays[1:]) > 5 - 0.6


@pytest.mark.soak
@pytest.mark.slow
async def test_a_short_start_with_an_old_date_changes_nothing_while_log_time_is_behind(raft_cluster):
    dues = Dues()
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        set_dates(cluster, 5 * HOUR)
        await trio.sleep(70)
        await boot(cluster, -YEAR)
        await trio.sleep(25)
        set_dates(cluster, 5 * HOUR)
        await trio.sleep(60)
    assert min(dues.instants) > EPOCH


async def test_a_first_schedule_makes_up_no_instant_from_before_it(raft_cluster):
    dues = Dues()
    async with raft_cluster(StoreMachine, SLOW, size=1) as cluster:
        set_dates(cluster, -DAY)
        async with use_store(await cluster.wait_leader()) as store:
            set_dates(cluster, 0)
            await trio.sleep(40)
            async with store.singleton("job", dues, cron="0 3 * * *"):
                await trio.sleep(60)
    assert dues.instants == []


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("date", [YEAR, -YEAR])
async def test_clocks_that_are_wrong_for_a_moment_change_nothing(raft_cluster, date):
    dues = Dues()
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        await trio.sleep(20)
        set_dates(cluster, date)
        await trio.sleep(20)
        set_dates(cluster, 0)
        await dues.expect_punctual_runs()
    assert [-0.6 < delay < 1.5 for delay in dues.delays] == [True] * 3


@pytest.mark.soak
@pytest.mark.slow
async def test_one_wrong_clock_among_three_changes_nothing(raft_cluster):
    dues = Dues()
    async with cluster_and_store(raft_cluster, 3) as (cluster, store), store.singleton("job", dues, cron="* * * * *"):
        cluster.set_date((await cluster.wait_leader()).node_id, 8 * HOUR)
        await dues.expect_punctual_runs(extent(1, 2))


@pytest.mark.soak
@pytest.mark.slow
async def test_instants_that_have_run_are_skipped_with_a_warning(raft_cluster, caplog):
    dues, periodic = Dues(), Runs()
    async with cluster_and_store(raft_cluster) as (cluster, store), AsyncExitStack() as blocks:
        await blocks.enter_async_context(store.singleton("job", dues, cron="* * * * *", ttl=60))
        await blocks.enter_async_context(store.singleton("other", periodic, every=30, ttl=60))
        await trio.sleep(300)
        set_dates(cluster, -240)
        await trio.sleep(360)
    assert dues.instants == [dues.instants[0] + 60 * minute for minute in range(7)]
    assert "which had its run before the members' clocks were set back" in lines(caplog, "singleton")[0]
    assert set(periodic.gaps()) <= {30, 31, 32}


async def test_clocks_that_are_set_forward_log_no_skipped_run(raft_cluster, caplog):
    async with cluster_and_store(raft_cluster) as (cluster, store), store.singleton("job", Dues(), cron="0 9 * * *"):
        await trio.sleep(1)
        set_dates(cluster, 8 * HOUR)
        await trio.sleep(40)
    assert lines(caplog, "singleton") == []


@pytest.mark.soak
async def test_waiting_for_log_time_to_meet_the_clocks_writes_nothing(raft_cluster):
    async with cluster_and_store(raft_cluster) as (cluster, store):
        async with store.singleton("job", Dues(), cron="0 3 * * *"):
            await trio.sleep(1)
        set_dates(cluster, -2 * HOUR)
        await trio.sleep(40)
        leader = await cluster.wait_leader()
        before = leader.commit_index
        await trio.sleep(120)
        assert leader.commit_index - before <= 2  # The client keeps its sessions.
        [problem] = [each for each in (await leader.status()).problems if each.code == "clock_skew"]
        assert "corrects itself in 39h" in problem.remedy
        assert "during which leases last 5 % longer" in problem.remedy
        assert "Cron follows the wall clocks" in problem.remedy
        assert "restart" not in problem.remedy


async def test_status_permits_a_reboot_while_log_time_is_behind(raft_cluster):
    async with cluster_and_store(raft_cluster) as (cluster, _):
        set_dates(cluster, 2 * HOUR)
        await trio.sleep(40)
        leader = await cluster.wait_leader()
        [problem] = [each for each in (await leader.status()).problems if each.code == "clock_skew"]
        assert "reboot" not in problem.remedy
        assert "no action" not in problem.remedy
        assert problem.text.endswith("The difference shrinks by 3 s a minute")


# ---------------------------------------------------------------------------------------- restores


@pytest.mark.slow
@pytest.mark.parametrize("rule", [{"cron": "0 * * * *"}, pytest.param({"every": "1h"}, marks=pytest.mark.soak)])
@pytest.mark.parametrize("backup_has_schedule", [True, pytest.param(False, marks=pytest.mark.soak)])
async def test_a_restore_repeats_no_run_whichever_process_gets_the_lock(
    autojump_clock,
    open_site,  # noqa: F811
    rule,
    backup_has_schedule,
):
    """The process that has made the run does not even have the block any more (X17)."""
    dues = Dues()
    await trio.sleep((-EPOCH - 30) % HOUR)
    async with open_site() as site:
        await site.found("n1")
        async with site.connect(host="maker") as maker, site.connect(host="other") as other:
            await maker.put("key", 1)
            if backup_has_schedule and "cron" in rule:
                async with other.singleton("job", dues, **rule):
                    await trio.sleep(1)
            backup = await site.backup()
            async with maker.singleton("job", dues, **rule):
                await trio.sleep(40)
            async with other.singleton("job", dues, **rule):
                await trio.sleep(1)
                await site.stop()
                await site.restore(backup, "restored")
                await trio.sleep(40)
                assert len(await other.holders("job")) == 1
    assert len(dues.instants) == 1


def test_a_process_can_tell_a_run_by_hand_for_an_instant_that_is_now_ahead():
    """It has repeated a run that failed before the clocks were set back."""
    LastRuns(calls=None).with_instant("job", instant=8.0 * HOUR, following=1.0 * HOUR).validate()


# ---------------------------------------------------------------------------------------- the machine


class Hourly:
    """One holder of an hourly schedule, on a machine without a cluster."""

    def __init__(self, *, format_4=True, hours=1):
        self.step = hours * HOUR
        self.driver = Driver()
        self.driver.time = 1000 * DAY + 1800
        self.offset = 0
        self.driver.apply(v2.StoreLockV2("lease", 1e9, "job", 1, b"", True))
        if format_4:
            self.driver.apply(v4.StoreFormatV4())
        self.claim()

    def claim(self):
        """The hour that it gets a run for, counted from the first; or None."""
        instant = (self.driver.time + self.offset) // self.step * self.step
        following = instant + self.step
        command = v3.StoreClaimV3("job", "lease", "run", b"", cron="@hourly", instant=instant, following=following)
        self.driver.restore(self.driver.saved())
        due = Claim(*unpack(self.driver.apply(command)[0])).due
        return round((due - 1000 * DAY) / HOUR) if due else None

    def live(self, hours):
        runs = []
        for _ in range(hours):
            self.driver.advance(HOUR)
            runs.append(self.claim())
        return runs

    def set_clocks(self, offset):
        self.offset = offset
        self.driver.apply(v4.StoreCalendarV4(self.driver.term, offset, 1.0))
        return self.claim()


def test_the_hours_that_a_wrong_clock_has_passed_get_their_runs():
    job = Hourly()
    assert (job.live(2), job.set_clocks(4 * HOUR), job.live(1)) == ([1, 2], 6, [7])
    assert (job.set_clocks(0), job.live(6)) == (3, [4, 5, None, None, 8, 9])


def test_they_get_them_also_after_many_longer_outages():
    job = Hourly()
    for _ in range(MAX_SPANS):
        job.live(1)
        job.driver.advance(11 * HOUR)
    assert (job.live(1), job.set_clocks(4 * HOUR), job.set_clocks(0)) == ([97], 101, None)
    assert job.live(5) == [98, 99, 100, None, 102]


def test_a_run_in_a_wrong_year_is_made_again_at_its_true_time():
    job = Hourly()
    assert (job.live(1), job.set_clocks(YEAR), job.set_clocks(0), job.live(1)) == ([1], 8761, None, [2])
    job.driver.advance(YEAR - 2 * HOUR)
    assert (job.claim(), job.live(2)) == (8760, [8761, 8762])


def test_a_first_instant_that_passes_while_the_clocks_are_ahead_is_made_up():
    job = Hourly()
    job.set_clocks(YEAR)
    job.driver.advance(HOUR)
    assert job.set_clocks(0) == 1


def test_the_duration_of_a_run_leaves_out_a_correction():
    job = Hourly()
    job.live(1)
    job.driver.advance(20)
    job.set_clocks(-8 * HOUR)
    job.driver.apply(v3.StoreEndRunV3("job", "run", outcomes.DONE, b"", 0.0, 20.0))
    last = job.driver.machine._state.schedules.by_name["job"].last
    assert last.ended - last.started == 20


def test_a_visit_to_a_past_year_repeats_no_run():
    job = Hourly()
    assert (job.live(1), job.set_clocks(-YEAR), job.set_clocks(0), job.live(1)) == ([1], None, None, [2])


def test_a_second_visit_to_a_past_year_repeats_no_monthly_run():
    job = Hourly(hours=720)
    job.driver.advance(30 * DAY)
    assert job.claim() is not None
    for _ in range(2):
        assert (job.set_clocks(-YEAR), job.set_clocks(0)) == (None, None)
        job.driver.advance(8 * DAY)


@pytest.mark.parametrize(("offset", "expected"), [(-2 * HOUR, [None, None, 4]), (-YEAR, [-8756, -8755, -8754])])
def test_a_schedule_of_format_3_repeats_no_run_and_is_not_silenced(offset, expected):
    job = Hourly(format_4=False)
    assert (job.live(3), job.set_clocks(offset), job.live(3)) == ([1, 2, 3], None, expected)


@pytest.mark.parametrize(("told", "is_due"), [(-1, True), (1, False)])
def test_a_request_in_a_backup_starts_no_run_if_a_process_has_made_that(told, is_due):
    job = Hourly()
    job.driver.apply(v3.StoreRepairScheduleV3("job", remove=False))
    job.driver.apply(v4.StoreRestoredV4())
    started = job.driver.time + told
    job.driver.apply(v4.StoreLastRunsV4([v4.LastRunsV4("job", 0.0, [(started, started, started + 1800)])]))
    job.driver.advance(10)
    assert (job.claim() is not None) == is_due


def test_a_run_that_is_given_back_stays_due():
    job = Hourly()
    assert job.live(2) == [1, 2]
    job.driver.apply(v3.StoreEndRunV3("job", "run", outcomes.UNUSED, b"", 0.0, 0.0))
    assert (job.claim(), job.claim()) == (2, None)


def test_a_correction_from_an_earlier_term_has_no_effect():
    job = Hourly()
    job.driver.term += 1
    job.driver.apply(v4.StoreCalendarV4(job.driver.term - 1, YEAR, 1.0))
    assert job.live(1) == [1]


def test_a_calendar_that_was_ahead_of_log_time_starts_no_run_until_the_next_leader_has_set_it():
    job = Hourly()
    assert (job.live(1), job.set_clocks(5 * HOUR)) == ([1], 6)
    job.driver.term += 1
    assert (job.live(5)[-1], job.set_clocks(0), job.live(1)) == (None, None, [7])


@pytest.mark.parametrize("seed", range(20))
def test_a_history_is_bounded_and_forgets_no_run(seed):
    draw, history, made = random.Random(seed), RunHistory(), set()
    for _ in range(100):
        instant = 60.0 * draw.randrange(1, 300)
        if history.has_run(instant, 0):
            continue
        history = history.with_spans([Span(instant, instant, instant + 60)])
        if draw.random() < 0.2:
            history = history.without(instant)
            assert not history.has_run(instant, 0)
        else:
            made.add(instant)
        assert len(history.spans) <= MAX_SPANS + 1
        assert all(history.has_run(each, 0) for each in made)


def test_a_year_that_is_too_early_repeats_no_run_although_another_was_made_hours_ahead():
    now, ahead = EPOCH, EPOCH + 8 * HOUR
    history = RunHistory(spans=(Span(now, now, now + HOUR), Span(ahead, ahead, ahead + HOUR)))
    history = history.without_far_future(date=now - 365 * 24 * HOUR, log_time=now)
    assert [history.has_run(each, now + 60) for each in (now, now + HOUR, ahead)] == [True, False, True]
