"""The members are upgraded from 0.5.0, in which each singleton has a lease, while both versions run schedules."""

import json
import math
import struct
import sys
import time
from itertools import pairwise

import pytest
import trio

from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, Cluster
from tests.releases.test_schedules import NEW_APP, OLD_APP, Fleet
from tests.support.ports import held_ports
from trio_raft.store._format.schedules import SHORT_PERIOD

pytestmark = pytest.mark.processes

OLD = "3f7d2314"
APPLICATIONS = OLD_APP, NEW_APP
OTHER = {OLD_APP: NEW_APP, NEW_APP: OLD_APP}

PERIOD = SHORT_PERIOD + 1
PERIODIC = "periodic/0", "periodic/1"
OFFSETS = {f"minutely/{seconds}": seconds for seconds in range(0, 60, 2)}
"""Each of these schedules has a zone that is so far ahead of UTC.  So one of them is due every two seconds."""
RULES = {
    **{name: {"every": PERIOD} for name in PERIODIC},
    **{name: {"cron": "* * * * *", "zone": f"Ahead{seconds}"} for name, seconds in OFFSETS.items()},
}


def write_zones(directory):
    """In version 1 of TZif (RFC 8536): no transitions, and one offset."""
    directory.mkdir()
    for seconds in OFFSETS.values():
        header = struct.pack(">4s16x6l", b"TZif", 0, 0, 0, 0, 1, 4)
        (directory / f"Ahead{seconds}").write_bytes(header + struct.pack(">lbb4s", seconds, 0, 0, b"ZZZ"))


async def until(ask, is_enough):
    gives_up = trio.current_time() + 60
    while not is_enough(answer := await ask()):
        assert trio.current_time() < gives_up, answer
        await trio.sleep(0.05)
    return answer


class SharingFleet(Fleet):
    """Both applications have all schedules, and each holds half of them."""

    async def begin(self):
        self.holders = {name: APPLICATIONS[number % 2] for number, name in enumerate(RULES)}
        for name, holder in self.holders.items():
            await self.call(holder, "enter", name, RULES[name])
        for name, holder in self.holders.items():
            await self.token_of(name)
            await self.call(OTHER[holder], "enter", name, RULES[name])
            await self.call(NEW_APP, "schedule", name, RULES[name].get("every", 0))

    async def token_of(self, name):
        """Waits for the expected holder, which both versions must then show."""
        process = self.processes[self.holders[name]].pid
        holder = await until(lambda: self.call(NEW_APP, "holder", name), lambda found: found and found[0] == process)
        assert await self.call(OLD_APP, "holder", name) == holder
        return holder[1]

    async def swap(self):
        """Each lock goes to the other version, as in a deploy."""
        for name, giver in self.holders.items():
            before = await self.token_of(name)
            await self.call(giver, "exit", name)
            self.holders[name] = OTHER[giver]
            assert await self.token_of(name) > before
            await self.call(giver, "enter", name, RULES[name])

    async def end_lock(self, name, *, caller):
        before = await self.token_of(name)
        assert await self.call(caller, "call_store", "end_lock", name, before) is None
        self.holders[name] = OTHER[self.holders[name]]
        assert await self.token_of(name) > before

    async def runs(self):
        """By name: the due time, the token and the application of each, in order."""
        runs = {name: [] for name in RULES}
        for application in APPLICATIONS:
            for name, records in (await self.call(application, "dues_and_tokens")).items():
                runs[name] += [(due, token, application) for due, token in records]
        return {name: sorted(each) for name, each in runs.items()}

    async def wait_for_periods(self):
        """Until the present holder of each has run it."""
        for name in PERIODIC:
            token = await self.token_of(name)
            await until(self.runs, lambda runs: any(run[1] == token for run in runs[name]))  # noqa: B023

    async def wait_for_leases(self, count):
        await until(lambda: self.call(OLD_APP, "leases"), lambda found: found == count)

    async def listed_by(self, release):
        connection = ["--address", ",".join(self.addresses.values()), "--timeout", "30"]
        command = [sys.executable, "-m", "trio_raft", "schedule", "list", "--json", *connection]
        with trio.fail_after(60):
            ended = await trio.run_process(command, capture_stdout=True, **self.python_of(release))
        return {each["name"]: each for each in json.loads(ended.stdout)["items"]}


@pytest.fixture
async def fleet(tmp_path, python_of, monkeypatch):
    write_zones(tmp_path / "zones")
    monkeypatch.setenv("PYTHONTZPATH", str(tmp_path / "zones"))
    with held_ports(len(FOUNDERS)) as ports:
        fleet = SharingFleet(tmp_path, python_of, ports)
        try:
            yield fleet
        finally:
            with trio.CancelScope(shield=True):
                for name in list(fleet.processes):
                    await Cluster.kill(fleet, name)


def instants(name, began, ended):
    offset = OFFSETS[name]
    return [60 * minute - offset for minute in range(math.ceil((began + offset) / 60), int((ended + offset) / 60) + 1)]


def skipped(runs, began, ended):
    ran = {(name, due) for name in OFFSETS for due, _, _ in runs[name]}
    return {(name, instant) for name in OFFSETS for instant in instants(name, began, ended)} - ran


def check_no_instant_ran_twice(runs):
    for name in OFFSETS:
        dues = [due for due, _, _ in runs[name]]
        assert len(dues) == len(set(dues)), name
    assert {application for name in OFFSETS for _, _, application in runs[name]} == set(APPLICATIONS)


def check_each_period_had_one_run(runs):
    for name in PERIODIC:
        gaps = [later - earlier for earlier, later in pairwise(due for due, _, _ in runs[name])]
        assert all(PERIOD - 0.001 <= gap < 2 * PERIOD for gap in gaps), gaps
        tokens = [token for _, token, _ in runs[name]]
        assert tokens == sorted(tokens)


async def test_rolling_upgrade_skips_and_repeats_no_run(fleet, python_of):
    """The locks change hands in both directions: on old members, on mixed ones, at the switch, and after it."""
    python_of(OLD)  # A skip inside a nursery would arrive in an exception group.
    async with trio.open_nursery() as nursery:
        for name in (*FOUNDERS, *APPLICATIONS):
            nursery.start_soon(fleet.start, name, NEW if name == NEW_APP else OLD)
    await fleet.call("n3", "lead")
    await fleet.begin()
    began = time.time()
    await fleet.wait_for_periods()
    await fleet.swap()
    await fleet.wait_for_periods()

    await fleet.upgrade("n1")
    await fleet.call("n1", "lead")
    await fleet.upgrade("n2")
    await fleet.swap()
    await fleet.wait_for_periods()
    assert await fleet.call("n1", "store_format") == 3
    await fleet.wait_for_leases(2 * len(RULES))

    await fleet.upgrade("n3")
    await fleet.call("n3", "lead")
    await fleet.swap()
    await fleet.wait_for_periods()
    assert await fleet.call("n3", "store_format") == 4
    # Then each singleton of the new version has asked for its lock again, and so shares a lease.
    for _ in range(2):
        await fleet.swap()
        await fleet.wait_for_periods()
    await fleet.wait_for_leases(len(RULES) + 1)

    # Each version ends a lock of its own and one of the other.
    for caller in APPLICATIONS:
        for name in PERIODIC:
            await fleet.end_lock(name, caller=caller)
        await fleet.wait_for_periods()

    listed = await fleet.listed_by(OLD)
    holders = {name: fleet.processes[holder].pid for name, holder in fleet.holders.items()}
    assert {name: each["holder"]["pid"] for name, each in listed.items()} == holders
    assert not any(each["is_overdue"] for each in listed.values())
    assert all((listed[name]["next"] + offset) % 60 == 0 for name, offset in OFFSETS.items())

    ended = time.time()
    runs = await until(fleet.runs, lambda runs: not skipped(runs, began, ended))
    check_no_instant_ran_twice(runs)
    check_each_period_had_one_run(runs)
    logs = "".join(fleet.log_of(name).read_text() for name in fleet.processes)
    assert [line for line in logs.splitlines() if "Traceback" in line or "missed" in line] == []
