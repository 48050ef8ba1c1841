"""``check_machine`` warns of a command that depends on the host's time zone, wherever the developer is."""

import time
from datetime import UTC, date, datetime

import pytest

import trio_raft
from tests.support.extent import extent
from trio_raft.testing import check_machine

pytestmark = pytest.mark.slow

ZONES = extent(["UTC0", "PST8", "HST10"], ["UTC0", "PST8", "HST10", "EST5", "AKST9", "AOE12", "CET-1", "LINT-14"])


class Calendar(trio_raft.Replicated):
    @trio_raft.command
    def local_day(self) -> date:
        return date.fromtimestamp(self.entry.time)

    @trio_raft.command
    def day_in_utc(self) -> date:
        return datetime.fromtimestamp(self.entry.time, UTC).date()


@pytest.fixture
def warns(monkeypatch, caplog):
    def warns(zone, call):
        monkeypatch.setenv("TZ", zone)
        time.tzset()
        check_machine(Calendar, [call])
        return "another time zone" in caplog.text

    yield warns
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize("zone", ZONES)
def test_a_local_date_is_found(warns, zone):
    assert warns(zone, Calendar.local_day())


def test_a_date_in_a_named_zone_passes(warns):
    assert not warns("HST10", Calendar.day_in_utc())
