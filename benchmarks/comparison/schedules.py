"""Processes that all have the same cron schedules: what they cost while none is due, and how soon due ones start.

``schedule_client.py`` answers these requests::

    {"do": "open", "count": 1000,       {}, when the blocks of ``bill/0`` and so on have begun
     "cron": "0 3 * * *"}
    {"do": "close"}                     {}, when they have ended, one after the other
    {"do": "starts", "since": …}        {"starts": […]}, of its runs that were due since then; all in Unix seconds
"""

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import trio

from . import store
from .children import Answer, BenchmarkFailed, Child, deadline, output_of, run_child
from .fleet import Figure, record, with_goal
from .interleaving import Plan, Results, Turn, one_round
from .machine import Meter, resident_bytes
from .outside import client_address, leader_address
from .systems import BASELINE, EXTRA_SECONDS, PROGRAMS, STORE
from .tables import Row, by_round, side_by_side

LOADS = ("idle", "due", "limit")
DEFAULT_LOADS = ("idle", "due")

PROCESSES = 4
FEW = 10
MANY = 1000
MOST = 20_000
"""Schedules in each process."""

CALM_TURNS = 4
IDLE_TURNS = 20
"""Before the idle time is measured, and during it. By default, that includes several renewals of each lease."""
DUE_SECONDS = 25.0
"""From an instant until its runs are counted. A lease that they have kept from being renewed is lost by then."""
SETTLE_SECONDS = 300.0
"""For one process to open or close all its blocks, or to take over all schedules."""
POLL_SECONDS = 0.25

LEAP_DAY = "0 3 29 2 *"
EACH_MINUTE = "* * * * *"


@attrs.frozen
class Idle:
    """The figures of a time in which nothing is due."""

    cpu: Figure
    entries: Figure


def _idle(schedules: str, *, most_percent: float | None = None) -> Idle:
    return Idle(Figure(f"{schedules}, % of a core", limit=most_percent), Figure(f"{schedules}, entries/s"))


NONE_IDLE = _idle("no schedules")
FEW_IDLE = _idle(f"{FEW} idle")
MANY_IDLE = _idle(f"{MANY:,} idle", most_percent=3)
MOST_IDLE = _idle(f"{MOST:,} idle")

DUE_LAST = Figure(f"{MANY:,} due, last start, s", limit=10)
DUE_WRONG = Figure(f"{MANY:,} due, runs too few or too many", limit=0)
DUE_CPU = Figure(f"{MANY:,} due, leader's CPU s")
DUE_ELECTIONS = Figure(f"{MANY:,} due, elections", limit=0)
DUE_LOST = Figure(f"{MANY:,} due, lost leases", limit=0)

MOST_OPEN = Figure(f"{MOST:,}, slowest start of a process, s")
MOST_LEASES = Figure(f"{MOST:,}, leases per process", limit=1)
MOST_MEMBER_MIB = Figure(f"{MOST:,}, leader's MiB")
MOST_PROCESS_MIB = Figure(f"{MOST:,}, largest process's MiB")
MOST_KILLED = Figure(f"{MOST:,}, holder killed until a run, s")
MOST_CLOSED = Figure(f"{MOST:,}, holder's orderly stop, s")
MOST_STOPPED = Figure(f"{MOST:,}, from then until a run, s")
MOST_ELECTIONS = Figure(f"{MOST:,}, elections", limit=0)
MOST_LOST = Figure(f"{MOST:,}, lost leases", limit=0)

FIGURES = (
    *(NONE_IDLE.cpu, FEW_IDLE.cpu, MANY_IDLE.cpu, FEW_IDLE.entries, MANY_IDLE.entries),
    Figure(MANY_IDLE.entries.load, FEW_IDLE.entries, most=2),
    *(DUE_LAST, DUE_WRONG, DUE_CPU, DUE_ELECTIONS, DUE_LOST),
    *(MOST_OPEN, MOST_IDLE.cpu, MOST_IDLE.entries, MOST_LEASES, MOST_MEMBER_MIB, MOST_PROCESS_MIB),
    *(MOST_KILLED, MOST_CLOSED, MOST_STOPPED, MOST_ELECTIONS, MOST_LOST),
)


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and figure. Each load gets new members."""
    plan = attrs.evolve(store.with_store(plan), loads=plan.loads or DEFAULT_LOADS)
    without_baseline = attrs.evolve(plan, systems=[system for system in plan.systems if system.name != BASELINE])
    for number in range(plan.rounds):
        if "idle" in plan.loads:
            await one_round(plan, number, results, partial(_measure_idle, plan))
        if "due" in plan.loads:
            await one_round(plan, number, results, partial(_measure_due, plan))
        if "limit" in plan.loads:
            await one_round(without_baseline, number, results, partial(_measure_limit, plan))


async def _measure_idle(plan: Plan, turn: Turn) -> None:
    async with _applications(plan, turn, PROCESSES) as applications:
        for count, figures in (0, NONE_IDLE), (FEW, FEW_IDLE), (MANY, MANY_IDLE):
            for application in applications:
                await application.ask(do="close", within=SETTLE_SECONDS)
            await _open_all(turn, applications, count, LEAP_DAY)
            await _measure_idle_time(plan, turn, applications, figures)


async def _measure_due(plan: Plan, turn: Turn) -> None:
    """The first process holds all locks, so it makes all runs."""
    async with _applications(plan, turn, PROCESSES) as applications:
        await _open_all(turn, applications, MANY, EACH_MINUTE)
        calm = time.time() + CALM_TURNS * plan.seconds
        instant = calm - calm % 60 + 60
        await trio.sleep(max(instant - 1 - time.time(), 0))
        before = await _count(turn)
        meter = Meter(_processes(turn, applications))
        await trio.sleep(instant + DUE_SECONDS - time.time())
        spent = meter.read()
        after = await _count(turn)
        starts = await _starts(applications, since=instant)
    details: Row = {"others_percent": round(100 * spent.others_share, 1)}
    record(turn, DUE_LAST, max(starts, default=instant + DUE_SECONDS) - instant, details)
    record(turn, DUE_WRONG, abs(len(starts) - MANY))
    record(turn, DUE_CPU, spent.by_process[_leader_process(turn)])
    record(turn, DUE_ELECTIONS, after["term"] - before["term"])
    record(turn, DUE_LOST, after["granted"] - before["granted"])


async def _measure_limit(plan: Plan, turn: Turn) -> None:
    """The locks go from process to process, in the order in which those have started."""
    before = await _count(turn)
    async with _applications(plan, turn, plan.processes) as applications:
        first, second, third, *_ = applications
        record(turn, MOST_OPEN, await _open_all(turn, applications, MOST, LEAP_DAY))
        await _measure_idle_time(plan, turn, applications, MOST_IDLE)
        record(turn, MOST_LEASES, (await _count(turn))["leases"] / len(applications))
        record(turn, MOST_MEMBER_MIB, resident_bytes(_leader_process(turn)) / (1 << 20))
        record(turn, MOST_PROCESS_MIB, max(resident_bytes(each.process.pid) for each in applications) / (1 << 20))
        await _time_until_run(turn, first)

        first.process.kill()
        record(turn, MOST_KILLED, await _time_until_run(turn, second))
        await _wait_until_calm(turn)

        began = time.perf_counter()
        await second.ask(do="close", within=SETTLE_SECONDS)
        record(turn, MOST_CLOSED, time.perf_counter() - began)
        record(turn, MOST_STOPPED, await _time_until_run(turn, third))
        await _wait_until_calm(turn)
        after = await _count(turn)
    record(turn, MOST_ELECTIONS, after["term"] - before["term"])
    # Each process has one lease, and each lock has had three holders.
    record(turn, MOST_LOST, after["granted"] - before["granted"] - len(applications) - 3 * MOST)


# ---------------------------------------------------------------------------------------------- the applications


@asynccontextmanager
async def _applications(plan: Plan, turn: Turn, count: int) -> AsyncIterator[list[Child]]:
    addresses = [await client_address(turn, member) for member in turn.cluster.servers]
    command = [*turn.system.python, str(PROGRAMS / "schedule_client.py"), *addresses]
    async with AsyncExitStack() as stack:
        applications = []
        for number in range(count):
            log = plan.directory / f"application{number}.log"
            application = await stack.enter_async_context(run_child(f"application {number}", command, log))
            await _starts([application], since=0)  # It has connected.
            applications.append(application)
        yield applications


async def _open_all(turn: Turn, applications: Sequence[Child], count: int, cron: str) -> float:
    """One after the other. Returns the longest time until the store had all schedules and requests of one."""
    slowest = 0.0
    for earlier, application in enumerate(applications):
        began = time.perf_counter()
        await application.ask(do="open", count=count, cron=cron, within=SETTLE_SECONDS)
        with deadline(SETTLE_SECONDS, f"the schedules of {application.name}"):
            while (now := await _count(turn))["schedules"] < count or now["waiters"] < earlier * count:  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
        slowest = max(slowest, time.perf_counter() - began)
    return slowest


async def _starts(applications: Sequence[Child], *, since: float) -> list[float]:
    answers = [await application.ask(do="starts", since=since, within=EXTRA_SECONDS) for application in applications]
    return [start for answer in answers for start in answer["starts"]]


async def _time_until_run(turn: Turn, application: Child) -> float:
    """Ask for a run of the last schedule, and wait until this process has made its first."""
    began = time.time()
    command = [*turn.system.python, "-P", "-m", "trio_raft", "schedule", "start", f"bill/{MOST - 1}"]
    command += [f"--address={await leader_address(turn)}", f"--timeout={EXTRA_SECONDS}"]
    await output_of(command, within=SETTLE_SECONDS)
    with deadline(SETTLE_SECONDS, f"a run in {application.name}"):
        while not (starts := await _starts([application], since=0)):  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
    return starts[0] - began


# ---------------------------------------------------------------------------------------------- the members


async def _count(turn: Turn) -> Answer:
    """The leader's ``usage`` and ``count leases``."""
    leases = await turn.cluster.driver_of(turn.leader).ask(do="count leases", within=EXTRA_SECONDS)
    return leases | await turn.cluster.usage(turn.leader)


async def _wait_until_calm(turn: Turn) -> None:
    """Until a second has passed with hardly an entry."""
    with deadline(SETTLE_SECONDS, "the end of a handover"):
        while True:
            before = await _count(turn)
            await trio.sleep(1)
            if (await _count(turn))["entries"] - before["entries"] <= before["leases"]:
                return


def _leader_process(turn: Turn) -> int:
    return turn.cluster.servers[turn.leader].process.pid


def _processes(turn: Turn, applications: Sequence[Child]) -> list[int]:
    return [child.process.pid for child in (*turn.cluster.servers.values(), *applications)]


async def _measure_idle_time(plan: Plan, turn: Turn, applications: Sequence[Child], figures: Idle) -> None:
    await trio.sleep(CALM_TURNS * plan.seconds)
    before = await _count(turn)
    meter = Meter(_processes(turn, applications))
    await trio.sleep(IDLE_TURNS * plan.seconds)
    spent = meter.read()
    after = await _count(turn)
    if after["term"] != before["term"]:
        raise BenchmarkFailed(f"the leader changed while this was measured: {figures.cpu.load}")
    percent = {process: 100 * used / spent.seconds for process, used in spent.by_process.items()}
    of_clients = sum(percent[application.process.pid] for application in applications)
    details: Row = {"clients_percent": of_clients, "others_percent": round(100 * spent.others_share, 1)}
    record(turn, figures.cpu, percent[_leader_process(turn)], details)
    record(turn, figures.entries, (after["entries"] - before["entries"]) / spent.seconds)


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each figure that was measured, with its goal. Its ratio is to a baseline, or to ``beside``."""
    table = []
    for figure in FIGURES:
        ours = by_round(rows, "value", system=STORE.name, load=figure.load)
        if figure.beside is None:
            beside = BASELINE
            theirs = by_round(rows, "value", system=BASELINE, load=figure.load)
        else:
            beside = figure.beside.load
            theirs = by_round(rows, "value", system=STORE.name, load=beside)
        if not ours:
            continue
        row: Row = {"load": figure.load, "beside": beside if theirs else None}
        row |= side_by_side(ours, theirs)
        if figure.limit == 0:
            row["ours"] = max(ours.values())  # A median would hide a failure.
        table.append(with_goal(figure, row))
    return table
