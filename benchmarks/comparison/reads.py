"""Linearizable reads as applications make them: through a node or a client, on any member, and in any style.

``reads_program.py`` answers ``leader``, ``usage``, ``clients``, and these requests::

    {"do": "fill", "command_bytes": 100}    {}, when the database or the class has its rows
    {"do": "row", "callers": 64,            as for ``propose``; each call reads one row
     "seconds": 0.2, "command_bytes": 100}
    {"do": "page", …}                       the same for 100 rows
    {"do": "mixed", …}                      the same as ``row``, but every tenth call writes a row
"""

import itertools
from collections.abc import Sequence
from functools import partial

import attrs

from .children import run_child
from .interleaving import Plan, Results, Turn, one_round
from .outside import Outside, client_address
from .store import LEAST_OF_BASELINE, callers_in_words
from .systems import BASELINE, EXTRA_SECONDS, PROGRAMS, SUBJECT, System
from .tables import Row, at_least, by_round, median, side_by_side

COLUMNS = {
    "what": "{}",
    "through": "{}",
    "ours": "{:,.0f}",
    "cpu_us_per_command": "{:,.0f}",
    "beside": "{}",
    "its": "{:,.0f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
}

MACHINES = ("sqlite", "class")
STYLES = ("trio", "asyncio", "plain")
CALLS = {"row": "one row", "page": "100 rows", "mixed": "10 % writes"}
LOADS = (*MACHINES, *STYLES, *CALLS)
"""Of each of the three kinds, those that are named are measured; all if none is named."""

FIRST_WAY = "trio node, leader"
"""The way to read with which all others are compared."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system, machine, way to read, call and number of callers."""
    for number, machine, style in itertools.product(range(plan.rounds), _chosen(plan, MACHINES), _chosen(plan, STYLES)):
        systems = [attrs.evolve(system, program=_command(system, machine, style)) for system in plan.systems]
        measure_turn = partial(_measure_turn, plan, machine, style)
        await one_round(attrs.evolve(plan, systems=systems), number, results, measure_turn)


def _chosen(plan: Plan, names: Sequence[str]) -> Sequence[str]:
    return [name for name in names if name in plan.loads] or names


def _command(system: System, machine: str, style: str) -> tuple[str, ...]:
    return (*system.python, str(PROGRAMS / "reads_program.py"), machine, style)


async def _measure_turn(plan: Plan, machine: str, style: str, turn: Turn) -> None:
    """The clients of all styles read from the nodes on Trio."""
    servers = turn.cluster.servers
    await servers[turn.leader].ask(do="fill", command_bytes=plan.command_bytes, within=EXTRA_SECONDS)
    follower = next(name for name in servers if name != turn.leader)
    for role, member in (("leader", turn.leader), ("follower", follower)):
        await _measure_way(plan, machine, f"{style} node, {role}", Outside(turn, servers[member], plan.command_bytes))
        for client_style in _chosen(plan, STYLES) if style == "trio" else ():
            command = [*_command(turn.system, machine, client_style), member]
            command.append(f"{member}={await client_address(turn, member)}")
            async with run_child("client", command, plan.directory / "client.log") as child:
                client = Outside(turn, child, plan.command_bytes)
                await _measure_way(plan, machine, f"{client_style} client, {role}", client)


async def _measure_way(plan: Plan, machine: str, way: str, driver: Outside) -> None:
    calls = _chosen(plan, list(CALLS))
    await driver.measure_own(calls[-1], callers=4, seconds=plan.warm_up_seconds)
    for call, callers in itertools.product(calls, plan.callers):
        what = f"{machine}, {CALLS[call]}, {callers_in_words(callers)}"
        figures = await driver.measure_own(call, callers=callers, seconds=plan.seconds)
        driver.turn.record(figures, what=what, through=way)
        driver.turn.report(f"{what}, {way}: {figures['writes_per_second']:,.0f}")


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each rate beside that of a Trio node on the leader, and one beside a baseline."""
    table: list[Row] = []
    changes: list[Row] = []
    for what, way in itertools.product(*(dict.fromkeys(row[label] for row in rows) for label in ("what", "through"))):
        figure_of = partial(by_round, rows, what=what, through=way, system=SUBJECT.name)
        ours = figure_of("writes_per_second")
        row: Row = {
            "what": what,
            "through": way,
            "cpu_us_per_command": median([*figure_of("cpu_us_per_command").values()]),
        }
        first = {} if way == FIRST_WAY else figure_of("writes_per_second", through=FIRST_WAY)
        table.append(row | {"beside": FIRST_WAY if first else None} | side_by_side(ours, first))
        if before := figure_of("writes_per_second", system=BASELINE):
            changes.append(at_least(LEAST_OF_BASELINE, row | {"beside": BASELINE} | side_by_side(ours, before)))
    return table + changes
