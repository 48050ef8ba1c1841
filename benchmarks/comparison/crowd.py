"""A crowd with TLS: what it costs while it is idle, and how it moves when the leader is killed.

Each client has a lease of 10 s and a mirror. Under the load ``spread``, the clients know all members. Under ``leader``,
they know only the leader at first, so all of them lose their member. ``crowd_client.py`` answers these requests::

    {"do": "join", "count": 250}    {}, when so many clients have both; they start one after the other
    {"do": "move"}                  {}, when each client has seen a put that began with this request
    {"do": "count lost"}            {"lost": …}, the number of clients that have lost their lease
"""

import math
import statistics
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from operator import itemgetter
from pathlib import Path

import attrs
import trio

from . import store
from .certificates import create_certificates, with_tls
from .children import Answer, BenchmarkFailed, Child, run_child
from .interleaving import Plan, Results, Turn, each_turn
from .machine import Meter, allow_open_files
from .outside import client_address
from .systems import EXTRA_SECONDS, PROGRAMS
from .tables import Row, yes_or_no

COLUMNS = {
    "system": "{}",
    "load": "{}",
    "callers": "{:,}",
    "idle_percent": "{:.1f}",
    "moved_s": "{:.1f}",
    "slowest_s": "{:.1f}",
    "lost_leases": "{:d}",
    "elections": "{:d}",
    "others_percent": "{:.0f}",
    "rounds": "{:d}",
    "met": "{}",
}
"""``idle_percent``: of the busiest member's core. Lost leases and elections are summed up; the rest are medians."""

LOADS = ("leader", "spread")
CLIENTS = 1000
PROCESSES = 4
JOIN_SECONDS = 300.0
CALM_TURNS, IDLE_TURNS, LEASE_TURNS = 4, 10, 12
"""Before the idle time is measured, during it, and from the kill until a lease that was not renewed is lost."""
MOST_IDLE_PERCENT = 20
"""The goal under the load ``spread``. Under both, no lease may be lost."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system, load and number of clients."""
    allow_open_files(4 * max(plan.callers))
    tls = await create_certificates(plan)
    plan = attrs.evolve(plan, systems=[with_tls(system, tls) for system in store.with_store(plan).systems])
    for load in plan.loads or LOADS:
        for clients in plan.callers:
            await each_turn(plan, results, partial(_measure_turn, plan, load, clients, tls / "client"))


async def _measure_turn(plan: Plan, load: str, clients: int, tls: Path, turn: Turn) -> None:
    per_process = math.ceil(clients / PROCESSES)
    known = [turn.leader] if load == "leader" else turn.cluster.servers
    addresses = [await client_address(turn, member) for member in known]
    command = [*turn.system.python, str(PROGRAMS / "crowd_client.py"), f"--tls={tls}", *addresses]
    survivor = next(member for member in turn.cluster.servers if member != turn.leader)
    term = (await turn.cluster.usage(survivor))["term"]
    async with AsyncExitStack() as stack:
        crowd = [
            await stack.enter_async_context(run_child("crowd", command, plan.directory / f"crowd{number}.log"))
            for number in range(PROCESSES)
        ]
        await _ask_all(crowd, do="join", count=per_process, within=JOIN_SECONDS)
        await trio.sleep(CALM_TURNS * plan.seconds)
        figures = await _idle(turn, crowd, IDLE_TURNS * plan.seconds)
        began = time.perf_counter()
        await turn.cluster.kill(turn.leader)
        await _ask_all(crowd, do="move", within=EXTRA_SECONDS)
        moved = time.perf_counter() - began
        await trio.sleep(max(LEASE_TURNS * plan.seconds - moved, 0))
        lost = sum(answer["lost"] for answer in await _ask_all(crowd, do="count lost", within=EXTRA_SECONDS))
        elections = (await turn.cluster.usage(survivor))["term"] - term
    figures |= {"moved_s": moved, "lost_leases": lost, "elections": elections}
    turn.record(figures, load=load, callers=per_process * PROCESSES)
    idle = figures["idle_percent"]
    turn.report(f"{load}: idle {idle} % of a core; moved in {moved:.1f} s; {lost} lost leases; {elections} elections")


async def _ask_all(crowd: Sequence[Child], *, within: float, **request: object) -> list[Answer]:
    """Ask all at the same time. Raises BenchmarkFailed."""
    answers: list[Answer] = []
    failures: list[BenchmarkFailed] = []

    async def ask(child: Child) -> None:
        try:
            answers.append(await child.ask(within=within, **request))
        except BenchmarkFailed as failure:
            failures.append(failure)

    async with trio.open_nursery() as nursery:
        for child in crowd:
            nursery.start_soon(ask, child)
    if failures:
        raise failures[0]
    return answers


async def _idle(turn: Turn, crowd: Sequence[Child], seconds: float) -> Row:
    members = [server.process.pid for server in turn.cluster.servers.values()]
    meter = Meter([*members, *(child.process.pid for child in crowd)])
    await trio.sleep(seconds)
    spent = meter.read()
    busiest = max(spent.by_process[member] for member in members) / spent.seconds
    return {"idle_percent": round(100 * busiest, 1), "others_percent": round(100 * spent.others_share, 1)}


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each system, load and number of clients."""
    table: list[Row] = []
    case_of = itemgetter("system", "load", "callers")
    for system, load, clients in dict.fromkeys(map(case_of, rows)):
        rounds = [row for row in rows if case_of(row) == (system, load, clients)]
        idle = statistics.median(_column(rounds, "idle_percent"))
        lost = int(sum(_column(rounds, "lost_leases")))
        table.append(
            {
                "system": system,
                "load": load,
                "callers": clients,
                "idle_percent": idle,
                "moved_s": statistics.median(_column(rounds, "moved_s")),
                "slowest_s": max(_column(rounds, "moved_s")),
                "lost_leases": lost,
                "elections": int(sum(_column(rounds, "elections"))),
                "others_percent": statistics.median(_column(rounds, "others_percent")),
                "rounds": len(rounds),
                "met": yes_or_no(lost == 0 and (load != "spread" or idle <= MOST_IDLE_PERCENT)),
            }
        )
    return table


def _column(rows: Sequence[Row], name: str) -> list[float]:
    return [float(row[name] or 0) for row in rows]
