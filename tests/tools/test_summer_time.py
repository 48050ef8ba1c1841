"""``lock --every`` allows for the hour that summer time takes from a period, but only then."""

import time
from datetime import datetime

import pytest

from trio_raft._cli.store import period


@pytest.fixture
def _berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("_berlin")
@pytest.mark.parametrize(
    ("last", "now", "hours", "runs"),
    [
        ("2027-03-28T00:00+01", "2027-03-28T06:00+02", 6, True),
        ("2027-03-28T01:00+01", "2027-03-28T03:00+02", 2, True),
        ("2027-03-27T04:00+01", "2027-03-28T04:00+02", 24, True),
        # A late machine does not repeat the run: at the change, a period later, in autumn, and in another time zone.
        ("2027-03-28T01:50+01", "2027-03-28T03:10+02", 1, False),
        ("2027-03-28T06:00+02", "2027-03-28T11:00+02", 6, False),
        ("2027-10-31T00:00+02", "2027-10-31T04:00+01", 6, False),
        ("2027-07-01T00:00+02", "2027-07-01T00:00+01", 2, False),
    ],
)
def test_a_start_that_comes_early(monkeypatch, last, now, hours, runs):
    last, now = (datetime.fromisoformat(each).timestamp() for each in (last, now))
    monkeypatch.setattr(time, "time", lambda: now)
    assert (now >= last + hours * 3600 - period._lead(hours * 3600)) is runs
