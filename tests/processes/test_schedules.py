"""Three ``trio-raft serve`` and three applications with a job for each minute, through deploys, a failover and outages.

It takes eleven minutes: ``SOAK=1 pytest tests/processes/test_schedules.py -s``.  ``--schedule-minutes`` shortens it.
"""

import math
import re
import signal
import time

import pytest
import trio

from tests.processes.deployed import until
from tests.processes.programs import TIMEOUT_SECONDS
from tests.processes.scheduled import NAME
from tests.processes.test_queue_deploys import SERVERS, Processes
from tests.support.ports import held_ports
from trio_raft.store import connect_store

APPLICATIONS = ("trio", "asyncio", "plain")


class Fleet(Processes):
    def command_of_application(self, name):
        return ["tests.processes.scheduled", name, *self.addresses]

    async def holder(self):
        async with connect_store(self.addresses) as store:
            [holder] = await until(lambda: store.holders(NAME))
        [name] = [name for name in APPLICATIONS if str(self.running[name].pid) in re.findall(r"\d+", str(holder.value))]
        return name

    async def stop(self, names, number):
        for name in names:
            self.check_running(name)
            self.running[name].send_signal(number)
        for name in names:
            with trio.fail_after(TIMEOUT_SECONDS):
                status = await self.running[name].wait()
            assert status == (0 if number == signal.SIGTERM else -number), self.outputs[name].read_text()

    async def start_all(self, names):
        for name in names:
            await self.start(name)
        for name in names:
            await self.wait_ready(name)

    async def deploy(self, at):
        """Restart each application in turn.  The holder of the lock is first."""
        holder = await self.holder()
        await sleep_until(at)
        for name in sorted(APPLICATIONS, key=lambda name: name != holder):
            await self.stop([name], signal.SIGTERM)
            await self.start_all([name])

    def times(self, event):
        """For each run: the instant that it is for, and when it began or ended."""
        lines = [line.split() for line in self.lines().elements() if line.startswith(f"{event} ")]
        return sorted((float(due), float(at)) for _, due, at in lines)

    async def wait_for_run(self, due):
        async def has_ended():
            return due in dict(self.times("ended"))

        await until(has_ended, pause=0.5)


async def sleep_until(instant):
    await trio.sleep(max(instant - time.time(), 0))


# ---------------------------------------------------------------------------------------- what happens around a minute


async def a_deploy_before(fleet, minute):
    await fleet.deploy(at=minute - 10)


async def a_deploy_just_before(fleet, minute):
    await fleet.deploy(at=minute - 0.05)


async def a_deploy_during_the_claim(fleet, minute):
    await fleet.deploy(at=minute + 0.02)


async def a_deploy_during_the_run(fleet, minute):
    await fleet.deploy(at=minute + 0.6)


async def a_killed_leader(fleet, minute):
    await sleep_until(minute - 0.3)
    await fleet.stop([leader := fleet.leader()], signal.SIGKILL)
    await fleet.wait_for_run(minute)
    await fleet.start_all([leader])


async def no_application(fleet, minute):
    await sleep_until(minute - 3)
    await fleet.stop(APPLICATIONS, signal.SIGTERM)
    await sleep_until(minute + 5)
    await fleet.start_all(APPLICATIONS)


async def a_paused_holder(fleet, minute):
    """When it wakes, it must not repeat the run that another process has made."""
    process = fleet.running[await fleet.holder()]
    await sleep_until(minute - 2)
    process.send_signal(signal.SIGSTOP)
    await fleet.wait_for_run(minute)
    process.send_signal(signal.SIGCONT)


async def no_quorum(fleet, minute, seconds=15):
    await sleep_until(minute - 3)
    await fleet.stop(down := sorted(SERVERS, key=lambda name: name != fleet.leader())[:2], signal.SIGKILL)
    await sleep_until(minute + seconds)
    await fleet.start_all(down)


async def no_quorum_for_two_minutes(fleet, minute):
    await no_quorum(fleet, minute - 60, seconds=65)


PLAN = (
    a_deploy_during_the_run,
    a_killed_leader,
    no_quorum,
    a_paused_holder,
    a_deploy_just_before,
    None,  # It has no run: the next minute's makes up for both.
    no_quorum_for_two_minutes,
    a_deploy_during_the_claim,
    no_application,
    a_deploy_before,
)


@pytest.mark.soak
async def test_each_minute_has_one_run_or_is_made_up(tmp_path, request):
    with held_ports(3) as ports:
        fleet = Fleet(tmp_path, ports)
        try:
            await fleet.start_all(SERVERS)
            if time.time() % 60 > 30:  # The applications must have started before the first minute.
                await trio.sleep(-time.time() % 60)
            first = 60 * math.ceil(time.time() / 60)
            await fleet.start_all(APPLICATIONS)
            steps = enumerate(PLAN[: request.config.option.schedule_minutes])
            plan = {first + 60 * number: disturb for number, disturb in steps if disturb}
            for minute, disturb in plan.items():
                await disturb(fleet, minute)
                await sleep_until(minute)
                await fleet.wait_for_run(minute)
                late = dict(fleet.times("began"))[minute] - minute
                print(f"{late:6.2f} s late with {disturb.__name__.replace('_', ' ')}", flush=True)  # noqa: T201
            await fleet.stop(APPLICATIONS, signal.SIGTERM)
            await fleet.stop(SERVERS, signal.SIGTERM)
        finally:
            await fleet.kill_all()

    began, ended = fleet.times("began"), fleet.times("ended")
    assert [due for due, _ in began] == [due for due, _ in ended] == list(plan)
    assert all(due <= at < due + 60 for due, at in began)
    assert all(end < start for (_, end), (_, start) in zip(ended, began[1:], strict=False))
    lines = list(fleet.lines().elements())
    assert len([line for line in lines if "has missed a run" in line]) == (no_quorum_for_two_minutes in plan.values())
    assert [line for line in lines if "Traceback" in line or "was cut off" in line] == []
