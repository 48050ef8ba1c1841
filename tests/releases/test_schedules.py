"""Periodic work in a fleet with 0.4.0, which keeps a period in a key, and this checkout, which keeps it in a table."""

import sys
import time
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
import trio

from tests.releases.test_rolling_upgrade import NEW, Cluster
from tests.releases.test_store_upgrade import StoreCluster
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft.store._format.schedules import OVERDUE_SECONDS
from trio_raft.store._machine.run_rules import tolerance

pytestmark = pytest.mark.processes

OLD = "8f1b4dd2"
OLD_APP, NEW_APP = "old client", "new client"
PERIOD, HOUR = 1.5, 3600


class Fleet(StoreCluster):
    program = "tests.releases.schedule_user"

    async def upgrade(self, name):
        await self.kill(name)
        await self.start(name, NEW)

    async def lock_every(self, release, period):
        """Has the command run?"""
        connection = ["--address", ",".join(self.addresses.values()), "--cluster-id", "store", "--timeout", "30"]
        command = [sys.executable, "-m", "trio_raft", "lock", *connection, "--every", f"{period}s", "shell"]
        with trio.fail_after(60):
            ended = await trio.run_process([*command, "--", "echo"], capture_stdout=True, **self.python_of(release))
        return bool(ended.stdout)


@pytest.fixture
def open_fleet(tmp_path, python_of):
    python_of(OLD)  # A skip inside Trio would arrive in an exception group.

    @asynccontextmanager
    async def opened(members, applications):
        with held_ports(len(members)) as ports:
            fleet = Fleet(tmp_path, python_of, ports)
            try:
                async with trio.open_nursery() as nursery:
                    for name, release in zip(fleet.addresses, members, strict=True):
                        nursery.start_soon(fleet.start, name, release)
                    for name in applications:
                        nursery.start_soon(fleet.start, name, OLD if name == OLD_APP else NEW)
                yield fleet
                assert [name for name in fleet.processes if "Traceback" in fleet.log_of(name).read_text()] == []
            finally:
                with trio.CancelScope(shield=True):
                    for name in list(fleet.processes):
                        await Cluster.kill(fleet, name)

    return opened


def check_no_period_is_cut_short_or_lost(starts):
    gaps = [later - earlier for earlier, later in pairwise(sorted(starts))]
    assert all(PERIOD - tolerance(PERIOD) <= gap < 2 * PERIOD for gap in gaps), gaps


def check_began_between(schedule, earliest, latest, *, period):
    """The key of 0.4.0 tells the start only roughly: it lasts a little longer, and expires with a tick."""
    assert earliest - 1 <= schedule["base"] <= latest + 1
    assert schedule["next"] == pytest.approx(schedule["base"] + period, abs=0.001)


async def test_applications_of_both_versions_hand_over_a_period(open_fleet):
    async with open_fleet([NEW], [OLD_APP, NEW_APP]) as fleet:

        async def hand_over(giver, taker, count):
            """Returns the starts of the giver, once the taker has made so many further runs."""
            before = len(await fleet.call(taker, "runs", "job"))
            await fleet.call(taker, "enter", "job", {"every": PERIOD})
            await fleet.call(giver, "exit", "job")
            starts = await fleet.call(giver, "runs", "job")
            await fleet.call(taker, "runs", "job", before + count)
            return starts

        await fleet.call(NEW_APP, "enter", "job", {"every": PERIOD})
        await fleet.call(NEW_APP, "runs", "job", 1)
        first_starts = await hand_over(NEW_APP, OLD_APP, 2)
        *_, last_but_one, _ = await fleet.call(OLD_APP, "runs", "job")
        # Each run of 0.4.0 puts off the time at which the schedule is overdue.
        schedule = await fleet.call("n1", "schedule", "job", PERIOD)
        assert schedule["overdue"] > last_but_one + PERIOD + tolerance(PERIOD) + OVERDUE_SECONDS
        old_starts = await hand_over(OLD_APP, NEW_APP, 1)
        new_starts = await fleet.call(NEW_APP, "runs", "job")

        assert await fleet.call(OLD_APP, "runs", "job") == old_starts
        assert first_starts[-1] < old_starts[0] < old_starts[-1] < new_starts[len(first_starts)]
        check_no_period_is_cut_short_or_lost(old_starts + new_starts)


async def test_every_works_beside_an_old_member_and_cron_waits_for_its_upgrade(open_fleet):
    async with open_fleet([NEW, NEW, OLD], [NEW_APP]) as fleet:
        await fleet.call("n1", "lead")
        before = time.time()
        rules = {"job": {"every": PERIOD}, "hourly": {"every": HOUR}, "leap": {"cron": "0 3 29 2 *"}}
        for name, rule in rules.items():
            await fleet.call(NEW_APP, "enter", name, rule)
        [began] = await fleet.call(NEW_APP, "runs", "hourly", 1)
        await fleet.call(NEW_APP, "runs", "job", 2)
        assert await fleet.call("n1", "store_format") == 2

        await fleet.upgrade("n3")
        await fleet.call("n1", "wait_for_format", 3)
        await fleet.call("n1", "schedule", "job", PERIOD)
        count = len(await fleet.call(NEW_APP, "runs", "job"))
        await fleet.call("n1", "schedule", "leap", 0)
        assert await fleet.call(NEW_APP, "runs", "leap") == []
        await fleet.call("n1", "run_now", "leap")
        await fleet.call(NEW_APP, "runs", "leap", 1)

        check_no_period_is_cut_short_or_lost(await fleet.call(NEW_APP, "runs", "job", count + 1))
        await fleet.call(NEW_APP, "exit", "hourly")
        await fleet.call(NEW_APP, "enter", "hourly", rules["hourly"])
        check_began_between(await fleet.call("n1", "schedule", "hourly", HOUR), before, began, period=HOUR)
        assert await fleet.call(NEW_APP, "runs", "hourly") == [began]
        [warning] = [line for line in fleet.log_of(NEW_APP).read_text().splitlines() if "Upgrade all members" in line]
        assert "leap" in warning


async def test_a_period_that_the_old_version_began_stays_valid_and_can_be_changed(open_fleet):
    async with open_fleet([OLD], [OLD_APP]) as fleet:
        before = time.time()
        await fleet.call(OLD_APP, "enter", "job", {"every": HOUR})
        [began] = await fleet.call(OLD_APP, "runs", "job", 1)
        await fleet.call(OLD_APP, "exit", "job")
        assert await fleet.lock_every(OLD, HOUR)
        shell_ended = time.time()
        assert await fleet.call("n1", "store_format") == 2
        await fleet.upgrade("n1")
        # So a period that counted from now would be noticed.
        await trio.sleep(max(shell_ended + PERIOD - time.time(), 0))

        for period in extent([2 * HOUR], [HOUR, 2 * HOUR]):
            await fleet.call("n1", "enter", "job", {"every": period})
            check_began_between(await fleet.call("n1", "schedule", "job", period), before, began, period=period)
            await fleet.call("n1", "exit", "job")
            assert not await fleet.lock_every(NEW, period)
            check_began_between(await fleet.call("n1", "schedule", "shell", period), began, shell_ended, period=period)
        assert await fleet.call("n1", "runs", "job") == []
        assert not await fleet.lock_every(OLD, 2 * HOUR)

        # These periods have passed since the last start.
        assert await fleet.lock_every(NEW, PERIOD)
        await fleet.call("n1", "enter", "job", {"every": PERIOD})
        await fleet.call("n1", "runs", "job", 1)
