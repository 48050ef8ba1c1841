"""The instants of cron expressions, above all where the clocks change."""

import bisect
import sys
from datetime import UTC, date, datetime, timedelta, timezone
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest

from tests.support.extent import extent
from trio_raft.store import InvalidArgument
from trio_raft.store._background.cron import Cron

MINUTE, HOUR, DAY = 60, 3600, 86400
YEAR = range(1735689600, 1767225600)  # 2025, whose rules no update of the database changes.
BERLIN, NEW_YORK, LORD_HOWE = "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"
AT_MIDNIGHT = ["America/Santiago", "America/Havana", "Africa/Cairo"]
BY_TWO_HOURS = "Antarctica/Troll"

MINUTES = {"0": [0], "30": [30], "15,45": [15, 45], "*/15": [0, 15, 30, 45], "59": [59], "*": range(60)}
HOURS = {"*": range(24), "*/3": range(0, 24, 3), "1-3": [1, 2, 3], **{str(hour): [hour] for hour in (0, 1, 2, 3, 23)}}


def at(text):
    return datetime.fromisoformat(text).timestamp()


def changes(zone):
    """The starts of the days of the year, in UTC, on which the clocks change."""
    offset = {day: datetime.fromtimestamp(day, ZoneInfo(zone)).utcoffset() for day in [*YEAR[::DAY], YEAR.stop]}
    days = [day for day in YEAR[::DAY] if offset[day] != offset[day + DAY]]
    assert len(days) == 2
    return days


def runs(cron, start, stop):
    """The instants from start to before stop, found as a singleton finds them."""
    found = []
    time = cron.around(start - 1)[1]
    while time < stop:
        found.append(time)
        latest, time = cron.around(time)
        assert latest == found[-1] < time
    return found


def daemon(zone, start, stop):
    """Wake each minute.  List the time, what the clock shows, and all that it has reached for the first time."""
    ticks, highest = [], None
    for time in range(start, stop, MINUTE):
        local = datetime.fromtimestamp(time, ZoneInfo(zone)).replace(tzinfo=None)
        highest, reached = highest or local, []
        while highest < local:
            highest += timedelta(minutes=1)
            reached.append(highest)
        ticks.append((time, local, reached))
    return ticks


@pytest.mark.slow
@pytest.mark.parametrize(
    "zone", [*extent([], [BERLIN, NEW_YORK]), LORD_HOWE, *extent(AT_MIDNIGHT[:2], AT_MIDNIGHT), BY_TWO_HOURS]
)
def test_instants_are_those_of_a_daemon_that_wakes_each_minute(zone):
    for day in changes(zone):
        ticks = daemon(zone, day - 2 * DAY, day + 3 * DAY)
        change = next(time for time, _, reached in ticks[1:] if len(reached) != 1)
        near = extent([-HOUR, -1, 0, 20 * MINUTE, HOUR], [*range(-3 * HOUR, 3 * HOUR, 5 * MINUTE), -1, 0.5, HOUR - 1])
        for hour, hours in HOURS.items():
            in_hours = [tick for tick in ticks if tick[1].hour in hours or len(tick[2]) > 1]
            for minute in extent(["0", "15,45", "*/15"], MINUTES):
                fixed = "*" not in minute + hour
                expected = [
                    time
                    for time, local, reached in in_hours
                    if any(t.minute in MINUTES[minute] and t.hour in hours for t in (reached if fixed else [local]))
                ]
                cron = Cron(f"{minute} {hour} * * *", zone)
                for time in (change + seconds for seconds in near):
                    index = bisect.bisect(expected, time)
                    assert cron.around(time) == (expected[index - 1], expected[index]), (cron.text, time)


@pytest.mark.parametrize(
    ("zone", "skipped", "repeated"),
    [
        (BERLIN, "2025-03-30T03:00+02:00", "2025-10-26T02:30+02:00"),
        (NEW_YORK, "2025-03-09T03:00-04:00", "2025-11-02T02:30-05:00"),
        (LORD_HOWE, "2025-10-05T02:30+11:00", "2025-04-06T02:30+10:30"),
    ],
)
def test_nightly_job_runs_once_in_each_night_of_a_year(zone, skipped, repeated):
    start, stop = (datetime(year, 1, 1, tzinfo=ZoneInfo(zone)).timestamp() for year in (2025, 2026))
    found = runs(Cron("30 2 * * *", zone), start, stop)
    local = [datetime.fromtimestamp(time, ZoneInfo(zone)) for time in found]
    assert [each.date() for each in local] == [date(2025, 1, 1) + timedelta(days) for days in range(365)]
    assert {at(skipped), at(repeated)} <= set(found)
    assert {(each.hour, each.minute) for each in local if each.timestamp() != at(skipped)} == {(2, 30)}


@pytest.mark.parametrize("zone", [BERLIN, *extent([], [NEW_YORK]), LORD_HOWE])
def test_quarter_hours_stay_a_quarter_of_an_hour_apart(zone):
    for span in extent([range(day - 3 * DAY, day + 4 * DAY) for day in changes(zone)], [YEAR]):
        assert runs(Cron("*/15 * * * *", zone), span.start, span.stop) == list(span[:: 15 * MINUTE])


@pytest.mark.parametrize(
    ("expression", "latest", "first"),
    [
        ("@hourly", "2025-06-11T12:00", "2025-06-11T13:00"),
        ("@daily", "2025-06-11", "2025-06-12"),
        ("@midnight", "2025-06-11", "2025-06-12"),
        ("@weekly", "2025-06-08", "2025-06-15"),
        ("@monthly", "2025-06-01", "2025-07-01"),
        ("@yearly", "2025-01-01", "2026-01-01"),
        ("@annually", "2025-01-01", "2026-01-01"),
        ("5/20 9-17 * jun mon-fri", "2025-06-11T12:25", "2025-06-11T12:45"),
        ("0 0 * * 7", "2025-06-08", "2025-06-15"),
        ("0 0 10 * FRI", "2025-06-10", "2025-06-13"),  # Either day.
        ("0 0 */2 * FRI", "2025-05-23", "2025-06-13"),  # Both, because of the star.
        ("0 0 L * *", "2025-05-31", "2025-06-30"),
        ("0 0 LW * *", "2025-05-30", "2025-06-30"),
        ("0 0 * * 5L", "2025-05-30", "2025-06-27"),
        ("0 0 * * MON#1", "2025-06-02", "2025-07-07"),
        ("0 0 29 2 *", "2024-02-29", "2028-02-29"),
    ],
)
def test_syntax(expression, latest, first):
    expected = tuple(datetime.fromisoformat(each).replace(tzinfo=UTC).timestamp() for each in (latest, first))
    assert Cron(expression, None).around(at("2025-06-11T12:30Z")) == expected


def test_rare_and_distant_instants():
    leap_sunday = Cron("0 0 * 2 SUN#5", None)
    assert leap_sunday.around(0) == (0.0, at("1976-02-29T00:00Z"))
    for time in at("2088-02-29T00:00Z"), at("2128-02-28T23:59:59.9Z"):
        assert leap_sunday.around(time) == (at("2088-02-29T00:00Z"), at("2128-02-29T00:00Z"))
    assert Cron("@yearly", BERLIN).around(0) == (0.0, at("1971-01-01T00:00+01:00"))
    assert Cron("@daily", BERLIN).around(at("8000-07-01T12:00Z")) == (at("8000-06-30T22:00Z"), at("8000-07-01T22:00Z"))


def test_text_is_the_same_for_each_spelling():
    assert Cron(" 0\t3 * *  mon\n", ZoneInfo(BERLIN)).text == Cron("0 3 * * MON", BERLIN).text
    assert Cron("0 3 * * MON", BERLIN).text == "0 3 * * MON Europe/Berlin"
    assert {Cron("@daily", zone).text for zone in (None, "UTC", "utc", UTC, ZoneInfo("UTC"))} == {"0 0 * * * UTC"}
    assert len(Cron("0," * 155 + "10 * * * *", "America/Argentina/ComodRivadavia").text) <= 400


@pytest.mark.parametrize(
    ("expression", "advice"),
    [
        ("", "five fields"),
        ("0 3 * *", "five fields"),
        ("@reboot", "five fields"),
        ("0 0 3 * * *", "use every"),
        ("60 * * * *", "bad minute"),
        ("*/0 * * * *", "bad minute"),
        ("0\0 * * * *", "bad minute"),
        ("9" * 300 + " * * * *", "bad minute"),
        ("0 22-2 * * *", "bad hour"),
        ("0 0 ? * MON", "bad day-of-month"),
        ("0 0 30 2 *", "bad day-of-month"),
        ("0 0 * 13 *", "bad month"),
        ("0 0 * * MON#6", "bad day-of-week"),
        ("0 0 */31 2 MON#2", "never fires"),
        ("*/30 2 * 3 0L", "never fires in Europe/Berlin"),  # Always in the skipped hour.
        ("\u0663 * * * *", "not ASCII"),
        ("0 0 * * \u017fun", "not ASCII"),  # Its upper case is ASCII.
        ("\ud800 * * * *", "not ASCII"),
        ("9" * 5000 + " * * * *", "longer than"),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_bad_expression(expression, advice):
    with pytest.raises(InvalidArgument, match=f"^cron .*{advice}") as caught:
        Cron(expression, BERLIN)
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 250


@pytest.mark.parametrize(
    "zone",
    [
        *("", "../x", "/UTC", "Europe", "Europe/", "Europe/Bonn", "Europe/Berlin/X", "Europe/Berlin\n", "+01:00"),
        *("localtime", "posixrules", "right/UTC", "tzdata.zi", "UTC\0", "\ud800", "A" * 5000),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_unknown_zone(zone):
    with pytest.raises(InvalidArgument, match=r"^zone .* is unknown. Give an IANA name") as caught:
        Cron("@daily", zone)
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 250


def test_wrong_types():
    for expression in None, 5, b"@daily":
        with pytest.raises(TypeError, match=r"^cron must be a str"):
            Cron(expression, None)
    with files("tzdata").joinpath("zoneinfo/UTC").open("rb") as file:
        nameless = ZoneInfo.from_file(file)
    for zone in 1, b"UTC", timezone(timedelta(hours=2)), timezone(timedelta(0), "GMT"), nameless:
        with pytest.raises(TypeError, match=r"^zone must be a name"):
            Cron("@daily", zone)


def test_missing_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    with pytest.raises(ModuleNotFoundError, match=r"pip install cronsim$"):
        Cron("@daily", None)
