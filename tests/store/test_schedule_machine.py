"""The table of schedules under random and malformed commands, without a cluster."""

import math
import random
from collections import Counter

import attrs
import msgpack
import pytest

from tests.store.driving import Driver, commit_v2, put
from tests.support import outcomes
from tests.support.extent import seeds
from trio_raft import NotYet, Rejected
from trio_raft.store import StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.schedules import Claim, schedule_in
from trio_raft.store._machine import schedules

NAMES, MOST = ("a", "b", "a/b", "é"), 3
OUTCOMES = outcomes.UNUSED, outcomes.UNUSED, outcomes.CANCELLED, outcomes.FAILED, outcomes.LOST, outcomes.DONE
VALUES = *map(msgpack.packb, (5, 0.5, 600.0, 0, -1, True, math.nan, math.inf, 1e300, "5", [1] * 20)), b"\xc1", b"\xdd"
ODD = {
    str: ("", "\0", "x" * 101, "x" * 5000, "\ud800"),
    bytes: (b"", b"\xc1", b"x" * 5000),
    float: (0.0, -1.0, 1e-9, 0.001, float(v1.MAX_TTL_SECONDS), v3.LATEST_TIME, 1e300, math.inf, -math.inf, math.nan),
    int: (-1, 0, 5, 6, 1 << 62),
    bool: (False, True),
}


class Requests:
    """Mostly such as a caller would send, so that the table has something to lose."""

    def __init__(self, seed, driver):
        self.draw, self.driver = random.Random(seed), driver
        self.state = driver.machine._state

    def command(self):
        kinds = [self.claim] * 4 + [self.end_run, self.end_run, self.repair, self.key, self.lock]
        return self.spoiled(self.draw.choice(kinds)(self.draw.choice(NAMES)))

    def query(self):
        draw, name = self.draw, self.draw.choice(NAMES)
        page = v3.StoreSchedulesV3(draw.choice(["", name]), draw.choice(["", *NAMES]), draw.choice([1, 100]))
        return self.spoiled(draw.choice([v3.StoreDueV3(name), page]))

    def spoiled(self, request):
        fields = [(name, value) for name, value in attrs.asdict(request, recurse=False).items() if type(value) in ODD]
        if type(request).__module__ != v3.__name__ or self.draw.random() > 0.2:
            return request
        name, value = self.draw.choice(fields)
        return attrs.evolve(request, **{name: self.draw.choice(ODD[type(value)])})

    def claim(self, name):
        draw, time = self.draw, self.driver.time
        lease = draw.choice(["", "gone", *[each.id for each in self.state.leases.holders(name)] * 4])
        who, last = (name, lease, f"run{self.driver.index}", b"\xc0"), draw.choice([0.0, 0.0, time - 3, time + 3])
        if draw.random() < 0.6:
            period = draw.choice([0.001, 0.5, 5.0, 600.0])
            return v3.StoreClaimV3(*who, period=period, lead=period * draw.choice([0, 0, 0.1, 1]), last=last)
        instant = 60 * (time // 60 + draw.choice([0, 0, 0, -1, 1]))
        return v3.StoreClaimV3(*who, cron="* * * * * UTC", instant=instant, following=instant + 60, last=last)

    def end_run(self, name):
        draw, schedule = self.draw, self.state.schedules.by_name.get(name)
        run = (schedule and schedule.last.id) or "unknown"
        return v3.StoreEndRunV3(name, run, draw.choice(OUTCOMES), b"oh", *draw.choices([0.0, 0.1, 30.0], k=2))

    def repair(self, name):
        return v3.StoreRepairScheduleV3(name, self.draw.random() < 0.5)

    def key(self, name):
        draw, key = self.draw, v3.STARTED + name
        puts = put(key, draw.choice(VALUES), draw.choice([None, 0.1, 5.0, 600.0]))
        changes = draw.choice([[puts], [puts], [v1.DeleteV1(key)], [puts, v1.DeleteV1(key)], [v1.AddV1(key, 1)]])
        others = v2.StoreDeletePrefixV2(key, "", False, ""), v2.StoreQuotaV2(draw.choice([0, 1 << 20, 1 << 20]))
        return draw.choice([commit_v2(*changes)] * 4 + [*others])

    def lock(self, name):
        if (holders := self.state.leases.holders(name)) and self.draw.random() < 0.6:
            return v2.StoreReleaseV2(holders[0].id, 10.0, outcomes.UNUSED, b"")
        return v2.StoreLockV2(f"lease{self.driver.index}", self.draw.choice([2.0, 100.0]), name, 1, b"\xc0", True)


def outcome_of(call, request):
    """Any other exception would stop a server."""
    try:
        return call(request)
    except (Rejected, NotYet) as refusal:
        return type(refusal)


def derived(driver):
    table = driver.machine._state.schedules
    return table.failed, table.next_expiry, table.overdue(driver.time), driver.machine.next_expiry()


def waiting(driver):
    return {name for name in NAMES if outcome_of(driver.machine.query, v3.StoreDueV3(name)) is NotYet}


@pytest.mark.parametrize("seed", seeds(1, 100))
def test_random_commands_keep_the_table_sound(seed, monkeypatch):
    """The twin is restored from a snapshot now and then."""
    monkeypatch.setattr(schedules, "MAX_SCHEDULES", MOST)
    driver, twin, counts = Driver(), Driver(), Counter()
    requests, table = Requests(seed, driver), driver.machine._state.schedules
    for each in driver, twin:
        each.apply(v3.StoreRestoredV3())
    for _ in range(400):
        waited, seconds = waiting(driver), requests.draw.choice([0, 0, 0, 0.05, 1, 7, 70])
        driver.topics.clear()
        for each in driver, twin:
            each.advance(seconds)  # It checks that nothing is left to expire.
        before, command = driver.machine.state_digest(), requests.command()
        outcome = outcome_of(driver.apply, command)
        assert outcome == outcome_of(twin.apply, command), command
        if isinstance(outcome, type):
            assert driver.machine.state_digest() == before, command
        counts[type(command), isinstance(outcome, type)] += 1
        assert {("schedule", name) for name in waited - waiting(driver)} <= driver.topics, command
        assert all(each.is_due == (each.due <= driver.time) for each in table.by_name.values()), command
        assert len(table.by_name) <= MOST
        if requests.draw.random() < 0.2:
            twin.restore(twin.saved())
        assert (driver.machine, derived(driver)) == (twin.machine, derived(twin)), command
        query = requests.query()
        assert outcome_of(driver.machine.query, query) == outcome_of(twin.machine.query, query), query
    kinds = v3.StoreClaimV3, v3.StoreEndRunV3, v3.StoreRepairScheduleV3
    assert all(counts[kind, is_refused] for kind in kinds for is_refused in (False, True))


def claim(driver, name, **rule):
    [packed] = driver.apply(v3.StoreClaimV3(name, "", "run", b"\xc0", **rule))
    return Claim(*msgpack.unpackb(packed))


def names_in(driver):
    _, _, *rows = driver.machine.query(v3.StoreSchedulesV3("", "", 100))
    return [schedule_in(msgpack.unpackb(row)[0]).name for row in rows]


def test_full_table_forgets_only_an_ended_period_that_nobody_runs(monkeypatch):
    monkeypatch.setattr(schedules, "MAX_SCHEDULES", 4)
    driver = Driver()
    claim(driver, "cron", cron="* * * * * UTC", instant=960.0, following=1020.0)
    for name, period in ("held", 10.0), ("long", 1000.0), ("short", 50.0):
        claim(driver, name, period=period)
    driver.apply(v2.StoreLockV2("lease", 500.0, "held", 1, b"\xc0", True))
    driver.advance(30)
    with pytest.raises(StoreFull, match="4 schedules"):
        claim(driver, "new", period=10.0)
    assert claim(driver, "long", period=1000.0).next == 2000
    driver.advance(30)
    assert claim(driver, "new", period=10.0).due == driver.time
    assert names_in(driver) == ["cron", "held", "long", "new"]


def test_a_cron_line_that_hangs_is_overdue_although_later_ones_claim_their_periods():
    def start(run):
        assert Claim(*msgpack.unpackb(driver.apply(v3.StoreClaimV3("a", "", run, b"", period=30.0, lead=3.0))[0])).due

    def overdue():
        return driver.machine._state.schedules.overdue(driver.time)

    driver, seen = Driver(), []
    start("hung")
    driver.apply(v2.StoreLockV2("lease", 1000.0, "a", 1, b"", True))
    for number in range(5):
        driver.advance(30)
        start(f"waiting {number}")
        driver.apply(v3.StoreEndRunV3("a", f"waiting {number - 1}", outcomes.UNUSED, b"", 0.0, 0.0))
        seen.append(overdue())
    driver.apply(v3.StoreEndRunV3("a", "hung", outcomes.DONE, b"", 0.0, 0.0))
    assert (seen, overdue()) == ([0, 0, 0, 1, 1], 0)


@pytest.mark.parametrize(("wrong", "right"), [(1e8, 0.0), (0.0, -1e8)], ids=["calendar", "log time"])
def test_run_by_cron_in_a_wrong_year_does_not_silence_a_later_period(wrong, right):
    """``wrong`` and ``right`` are the calendar's offsets before and after the correction."""

    def claim_instant():
        instant = (driver.time + wrong) // 60 * 60
        return claim(driver, "a", cron="* * * * *", instant=instant, following=instant + 60)

    driver = Driver()
    driver.advance(1e9)
    driver.apply(v4.StoreCalendarV4(driver.term, wrong, 1.0))
    claim_instant()
    driver.advance(60)
    assert claim_instant().due
    driver.apply(v4.StoreCalendarV4(driver.term, right, 1.0))
    assert claim(driver, "a", period=8.0).next == driver.time + 8
