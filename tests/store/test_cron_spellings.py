"""Expressions, zones and names as people type them, often after another scheduler."""

# ruff: noqa: F811  (The fixtures are imported.)

from datetime import UTC, datetime, timedelta, timezone, tzinfo

import pytest
import trio

from tests.store.driving import one_store
from tests.store.test_background import Runs, lines
from tests.store.test_memory_store import run  # noqa: F401
from tests.store.test_schedules import NOON, hours, live, memory, raft_store  # noqa: F401
from trio_raft.store import InvalidArgument
from trio_raft.sync import connect_store

pytestmark = pytest.mark.real_clock


class ForeignUtc(tzinfo):
    """Like those of pytz and dateutil."""

    def utcoffset(self, time):
        return timedelta(0)

    def dst(self, time):
        return timedelta(0)

    def tzname(self, time):
        return "UTC"


def refusal(**options):
    with connect_store() as store, pytest.raises(InvalidArgument) as caught, store.singleton("job", id, **options):
        pass
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 300
    return str(caught.value)


# ---------------------------------------------------------------------------------------- ranges


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        ("SAT-SUN", "Sat Sun"),
        ("fri-Sun", "Fri Sat Sun"),
        ("5-0", "Fri Sat Sun"),
        ("6-00", "Sat Sun"),
        ("6-SUN", "Sat Sun"),
        ("6-7", "Sat Sun"),
        ("Mon-Sun", "Tue Wed Thu Fri Sat Sun Mon"),
        ("FRI-SUN/2", "Fri Sun"),
        ("THU-0/2", "Thu Sat"),
        ("TUE,SAT-SUN,3-4", "Tue Wed Thu Sat Sun"),
        ("SAT-SUN,WED#1", "Wed Sat Sun"),
        ("SUN-SUN", "Sun"),
        ("0-0", "Sun"),
        ("7-0", "Sun"),
        ("SUN-TUE", "Tue Sun Mon"),
    ],
)
def test_a_range_may_end_on_sunday(memory, caplog, days, expected):
    live(memory, "7d", runs := [], cron=f"0 8 * * {days}")
    assert " ".join(lock.due.strftime("%a") for lock in runs) == expected
    assert lines(caplog, "singleton") == []


@pytest.mark.parametrize("cron", ["0 8 * * SAT-MON", "0 22-2 * * *", "50-0/5 * * * *", "0 0 1 nov-feb SAT-SUN"])
def test_another_backward_range_is_refused_with_a_form_that_works(memory, cron):
    assert "Split it in two, as in 22-23,0-2 or FRI-SAT,SUN-MON" in refusal(cron=cron)
    live(memory, "1s", [], cron="0 22-23,0-2 * * FRI-SAT,SUN-MON")


@pytest.mark.parametrize("days", ["8-0", "SAT-SUN-0", "SAT-SUN#1", "SAT-0L", "-SUN", "SAT-SUN/0", "SAT-SUNDAY"])
def test_a_bad_range_to_sunday_stays_refused(memory, days):
    assert "bad day-of-week" in refusal(cron=f"0 8 * * {days}")


# ---------------------------------------------------------------------------------------- zones


@pytest.mark.parametrize("zone", [UTC, timezone(timedelta(0), "UTC"), ForeignUtc(), "utc", "uTc"])
def test_each_spelling_of_utc_continues_the_same_schedule(memory, zone):
    live(memory, "1h", runs := [], cron="0 16 * * *")
    memory.advance("5h")
    live(memory, "1d", runs, cron="0 16 * * *", zone=zone)
    assert hours(runs) == [4, 28]
    assert {lock.due.tzinfo for lock in runs} == {UTC}


@pytest.mark.parametrize(
    ("cron", "zone"),
    [
        ("CRON_TZ=Asia/Tokyo 0 5 * * *", "Asia/Tokyo"),
        ('CRON_TZ="Asia/Tokyo"\n0 5 * * *', "Asia/Tokyo"),
        ("TZ=Asia/Tokyo @midnight", "Asia/Tokyo"),
        ("tz=utc 0 0 5 * * *", "utc"),
        ("TZ=UTC 5 * * *", "UTC"),
        ("TZ=UTC", "UTC"),
        ("0 5 * * * Europe/Amsterdam", "Europe/Amsterdam"),
        ("0 5 * * MON UTC", "UTC"),
        ("@daily America/New_York", "America/New_York"),
        ("TZ=0", "Europe/Berlin"),
        ("TZ= * * * * *", "Europe/Berlin"),
        ("CRON_TZ=UTC+9 5 * * * *", "Europe/Berlin"),
    ],
)
def test_a_zone_in_the_expression_is_refused_with_the_argument_to_pass(memory, cron, zone):
    assert refusal(cron=cron).endswith(f"zone={zone!r}")


@pytest.mark.parametrize("cron", ["0 5 * * * europe/berlin", "0 5 * * * +02:00", "@daily PDT", "0 5 * * * (UTC +2)"])
def test_the_error_names_zone_also_for_an_unknown_one(memory, cron):
    assert "zone" in refusal(cron=cron)


# ---------------------------------------------------------------------------------------- steps


@pytest.mark.parametrize(
    ("cron", "period"),
    [
        ("*/90 * * * *", "90 minutes"),
        ("*/120 * * * *", "120 minutes"),
        ("0-59/61 * * * *", "61 minutes"),
        ("0,30/90 */36 * * *", "90 minutes"),
        ("0 */36 * * *", "36 hours"),
        ("0 0 5/45 * *", "45 days"),
        ("0 0 * */18 *", "18 months"),
        ("0 0 * * TUE-SUN/14", "14 days"),
    ],
)
def test_a_step_beyond_its_field_is_refused(memory, cron, period):
    problem = refusal(cron=cron)
    assert f"would not run every {period}" in problem
    assert "use every" in problem


@pytest.mark.parametrize("cron", ["*/60 * * * *", "*/59 */24 */31 */12 */7", "15-45/6 * * * *"])
def test_a_step_within_its_field_is_quiet(memory, caplog, cron):
    live(memory, "1s", [], cron=cron)
    assert lines(caplog, "singleton") == []


# ---------------------------------------------------------------------------------------- names


@pytest.mark.parametrize("options", [{"cron": "0 15 * * *"}, {"every": "1h"}, {}])
def test_a_second_singleton_of_one_name_is_refused(memory, options):
    mornings, others = [], []
    with connect_store() as store, store.singleton("report", mornings.append, cron="0 3 * * *"):
        for _ in range(2):
            with pytest.raises(InvalidArgument, match="own name"), store.singleton("report", others.append, **options):
                pass
            memory.advance("1d")
    assert (hours(mornings), others) == ([15, 39], [])


async def test_of_two_singletons_that_open_at_once_one_is_refused(raft_cluster, autojump_clock):
    async def serve(store):
        try:
            async with store.singleton("job", Runs(), every="1h"):
                await trio.sleep(1)
        except InvalidArgument as error:
            refusals.append(error)

    refusals = []
    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        nursery.start_soon(serve, store)
        nursery.start_soon(serve, store)
    assert len(refusals) == 1


def test_one_name_is_quiet_in_two_stores_and_in_turn(memory, caplog):
    with connect_store() as first, connect_store() as second, second.singleton("job", id, cron="@daily"):
        for _ in range(2):
            with first.singleton("job", id, cron="@daily"), first.singleton("other", id, cron="@daily"):
                memory.advance("1s")
    assert lines(caplog, "singleton") == []


async def test_the_successor_of_a_block_that_is_stopping_is_quiet(raft_cluster, autojump_clock, caplog):
    """As when a program reloads its settings during a run."""

    async def serve(store, function):
        async with store.singleton("job", function, every="1h", grace=10):
            await trio.sleep(2)

    old = Runs(seconds=8)
    async with one_store(raft_cluster) as store, trio.open_nursery() as nursery:
        nursery.start_soon(serve, store, old)
        await trio.sleep(3)
        assert (len(old.starts), old.ends) == (1, [])
        await serve(store, Runs())
    assert lines(caplog, "singleton") == []


def test_the_async_styles_take_the_same_spellings(run, memory):
    async def note(lock):
        dues.append(lock.due)

    async def main(connect, _):
        async with connect() as store, store.singleton("job", note, cron="0 8 * * SAT-SUN", zone="utc"):
            for name, cron, problem in [("job", "@daily", "own name"), ("other", "*/90 * * * *", "use every")]:
                with pytest.raises(InvalidArgument, match=problem):
                    async with store.singleton(name, note, cron=cron):
                        pass
            await memory.advance("7d")

    dues = []
    run(main)
    assert dues == [datetime(2027, 1, day, 8, tzinfo=UTC) for day in (9, 10)]
