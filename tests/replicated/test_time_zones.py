"""``check_machine`` warns of a command that depends on the host's time zone, wherever the developer is."""

import time
from datetime import UTC, date, datetime
from itertools import product

import pytest

import trio_raft
from tests.support.extent import extent
from trio_raft.testing import check_machine

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

ZONES = extent(["UTC0", "PST8", "HST10"], ["UTC0", "PST8", "HST10", "EST5", "AKST9", "AOE12", "CET-1", "LINT-14"])
MOMENTS = extent([("UTC0", 22), ("LINT-14", 12)], [*product(["UTC0", "AOE12", "LINT-14"], range(0, 24, 4))])
"""The host's zone, and the hour in UTC.  Of the first two, one needs a zone in the east, and one in the west."""


class Calendar(trio_raft.Replicated):
    @trio_raft.command
    def local_day(self) -> date:
        return date.fromtimestamp(self.entry.time)

    @trio_raft.command
    def local_day_of(self, moment: float) -> date:
        return date.fromtimestamp(moment)

    @trio_raft.command
    def local_hour(self) -> int:
        return time.localtime(self.entry.time).tm_hour

    @trio_raft.command
    def day_in_utc(self) -> date:
        return datetime.fromtimestamp(self.entry.time, UTC).date()


@pytest.fixture
def warns(monkeypatch, caplog):
    def warns(zone, call):
        """Check one call on a host in this zone, and count the warnings about the zone."""
        monkeypatch.setenv("TZ", zone)
        time.tzset()
        check_machine(Calendar, [call])
        return sum("another time zone" in message for message in caplog.messages)

    yield warns
    monkeypatch.undo()
    time.tzset()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("zone", ZONES)
def test_a_local_date_is_found(warns, zone):
    assert warns(zone, Calendar.local_day()) == 1


@pytest.mark.soak
@pytest.mark.parametrize(("zone", "hour"), MOMENTS)
def test_a_local_date_is_found_at_any_time_of_day(warns, zone, hour):
    moment = datetime(2023, 11, 14, hour, tzinfo=UTC).timestamp()
    assert warns(zone, Calendar.local_day_of(moment)) == 1


@pytest.mark.soak
def test_a_command_that_differs_in_every_zone_warns_once(warns):
    assert warns("UTC0", Calendar.local_hour()) == 1


@pytest.mark.soak
def test_a_date_in_a_named_zone_passes(warns):
    assert not warns("HST10", Calendar.day_in_utc())
