"""``ReplicatedSQLite`` beside dqlite: inserts, point reads, and inserts during a long query.

``sqlite_node.py`` and ``peers/dqlite/main.go`` answer ``leader``, ``usage``, and these requests::

    {"do": "fill", "count": 4096,       {}, when the table has so many more rows
     "command_bytes": 100}
    {"do": "insert", "callers": 64,     as for ``propose``. dqlite's callers share so many connections, and it adds
     "seconds": 1.0, "connections": 1,  ``busy``: how often an insert failed as busy, and was repeated
     "command_bytes": 100}
    {"do": "read", …,                   the same for reads of the first 4,096 rows. dqlite ignores the consistency,
     "consistency": "lease",            and whether the query is declared quick
     "quick": true}
    {"do": "long query", "count": 9999, as for ``propose``: one caller inserts while a query reads so many rows.
     "command_bytes": 100}              ``seconds`` is the time of the query

Only ``sqlite_node.py`` answers::

    {"do": "features"}                  {"quick": …}: whether its version of trio_raft has quick queries
    {"do": "call", …, "steps": 9999}    as for ``insert``, with a command that first runs so many steps of Python
"""

import itertools
import statistics
import sys
import timeit
from collections.abc import Sequence
from functools import partial

import attrs

from node_program import compute

from . import sqlite_size
from .children import Answer
from .interleaving import Plan, Results, Turn, one_round
from .outside import Outside, python_client
from .store import LEAST_OF_BASELINE, callers_in_words
from .systems import BASELINE, EXTRA_SECONDS, PEERS, PROGRAMS, SUBJECT, System
from .tables import Row, at_least, by_round, side_by_side, yes_or_no
from .writes import measure_request

LOADS = ("inserts", "reads", "long-query", "size")
ROUTES = "routes"
"""A further load, which runs only if it is named: a small and a slow command, by each way to the leader."""
SLOW_SECONDS = 0.003
"""How long the slow command runs Python."""

COLUMNS = {
    "what": "{}",
    "ours": "{:,.1f}",
    "beside": "{}",
    "its": "{:,.1f}",
    "figure": "{:,.2f}",
    "lowest": "{:,.2f}",
    "highest": "{:,.2f}",
    "goal": "{}",
    "met": "{}",
}

ROWS = 4096
CONNECTIONS = (1, 2, 4, 16, 64)
"""Sizes of dqlite's pool. The table compares with the best one."""
CONSISTENCIES = ("linearizable", "lease")
UNDECLARED: dict[object, str] = {f"{each}, quick": each for each in CONSISTENCIES}
"""For each kind of quick read, the same read without the declaration."""
GOALS: dict[tuple[str, int, object], float] = {
    ("insert", 1, None): 1,
    ("insert", 64, None): 8,
    ("read", 1, "linearizable"): 0.3,
    ("read", 1, "lease"): 0.7,
    ("read", 64, "linearizable"): 1,
}
"""Relative to dqlite: by the call, the number of callers, and the kind of read."""

QUERY_TURNS = 5
"""The long query lasts about so many turns."""
TRIAL_STEPS_PER_SECOND = 1_000_000
"""A shorter query finds the speed of the machine. It has so many steps for each second of a turn."""
SLOWEST = "long query: slowest insert, ms"
SLOWEST_GOAL_MS = 100

ITEMS = System(SUBJECT.name, (sys.executable, str(PROGRAMS / "sqlite_node.py")))

DQLITE = System(
    "dqlite",
    (str(PEERS / "dqlite"),),
    remark="a snapshot every 100,000 entries; its reads ask no other member, so they are not linearizable",
    package="dqlite",
    needs=PEERS / "dqlite",
)


def with_database(system: System) -> System:
    """The subject and a baseline run another program here."""
    if system.name == BASELINE:
        return attrs.evolve(system, program=(*system.python, *ITEMS.program[1:]))
    return ITEMS if system == SUBJECT else system


def with_clients(system: System) -> System:
    """Let the members of ``sqlite_node.py`` serve clients."""
    return attrs.evolve(system, program=(*system.program, "--max-clients=4"))


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and figure."""
    loads = plan.loads or LOADS
    without_baseline = attrs.evolve(plan, systems=[system for system in plan.systems if system.name != BASELINE])
    serving = attrs.evolve(plan, systems=[with_clients(system) for system in plan.systems if system != DQLITE])
    slow_steps = _steps_in(SLOW_SECONDS)
    for number in range(plan.rounds):
        if "inserts" in loads or "reads" in loads:
            await one_round(plan, number, results, partial(_measure_rates, plan, loads))
        if ROUTES in loads:
            await one_round(serving, number, results, partial(_measure_routes, plan, slow_steps))
        if "long-query" in loads:
            await one_round(without_baseline, number, results, partial(_measure_long_query, plan))
        if "size" in loads and ITEMS in plan.systems:
            alone = attrs.evolve(plan, systems=[ITEMS])
            for mebibytes in plan.mebibytes:
                await one_round(alone, number, results, partial(sqlite_size.measure_turn, plan, mebibytes))


async def _ask(plan: Plan, turn: Turn, do: str, **request: object) -> Answer:
    timeout = EXTRA_SECONDS + 2 * QUERY_TURNS * plan.seconds
    return await turn.cluster.servers[turn.leader].ask(
        do=do, command_bytes=plan.command_bytes, within=timeout, **request
    )


async def _prepare(plan: Plan, turn: Turn) -> None:
    await _ask(plan, turn, "fill", count=ROWS)
    for do in ("insert", "read"):
        load = {"callers": 4, "connections": 1, "consistency": "linearizable", "quick": False}
        await _ask(plan, turn, do, seconds=plan.warm_up_seconds, **load)


async def _measure_rates(plan: Plan, loads: Sequence[str], turn: Turn) -> None:
    await _prepare(plan, turn)
    for callers in plan.callers:
        pools = [size for size in CONNECTIONS if size <= callers] if turn.system == DQLITE else [1]
        for connections in pools:
            measure_rate = partial(_measure_rate, plan, turn, callers=callers, connections=connections)
            if "inserts" in loads:
                await measure_rate("insert")
            if "reads" in loads and turn.system == DQLITE:
                await measure_rate("read")
            elif "reads" in loads:
                declarations = (False, True) if (await _ask(plan, turn, "features"))["quick"] else (False,)
                for consistency, quick in itertools.product(CONSISTENCIES, declarations):
                    await measure_rate(
                        "read", read_in_words(consistency, quick=quick), consistency=consistency, quick=quick
                    )


async def _measure_rate(
    plan: Plan, turn: Turn, do: str, kind: str | None = None, *, callers: int, connections: int, **more: object
) -> None:
    answer: Answer = {}

    async def load() -> Answer:
        request = {"callers": callers, "connections": connections, "seconds": plan.seconds, **more}
        answer.update(await _ask(plan, turn, do, **request))
        return answer

    figures = await measure_request(turn.cluster, turn.leader, load, callers=callers, command_bytes=plan.command_bytes)
    figures["busy_per_second"] = answer.get("busy", 0) / answer["seconds"]
    turn.record({**figures, "kind": kind}, do=do, callers=callers, connections=connections)
    variant = connections_in_words(connections) if turn.system == DQLITE else kind
    turn.report(f"{_rate_in_words(do, callers, variant)}: {figures['writes_per_second']:,.0f}")


def _steps_in(seconds: float) -> int:
    """How many steps ``compute`` makes in this time. Found once, so that all systems get the same work."""
    trial_steps = 10_000
    fastest = min(timeit.repeat(partial(compute, trial_steps), number=1, repeat=20))
    return round(trial_steps * seconds / fastest)


async def _measure_routes(plan: Plan, slow_steps: int, turn: Turn) -> None:
    """There is no client of a follower, because a busy client moves to the leader."""
    size = plan.command_bytes
    servers = turn.cluster.servers
    follower = next(name for name in servers if name != turn.leader)
    async with python_client(
        turn, "sqlite_client.py", loop="trio", directory=plan.directory, command_bytes=size
    ) as client:
        routes = {
            "on the leader": Outside(turn, servers[turn.leader], size),
            "on a follower": Outside(turn, servers[follower], size),
            "in a client": client,
        }
        for route, caller in routes.items():
            call = partial(caller.measure_own, "call", call="compute and insert")
            await call(steps=0, callers=4, seconds=plan.warm_up_seconds / 2)
            for (do, steps), callers in itertools.product((("command", 0), ("slow command", slow_steps)), plan.callers):
                figures = await call(steps=steps, callers=callers, seconds=plan.seconds)
                turn.record({**figures, "kind": route}, do=do, callers=callers)
                turn.report(f"{_rate_in_words(do, callers, route)}: {figures['writes_per_second']:,.0f}")


async def _measure_long_query(plan: Plan, turn: Turn) -> None:
    await _prepare(plan, turn)
    trial_steps = round(TRIAL_STEPS_PER_SECOND * plan.seconds)
    trial = await _ask(plan, turn, "long query", count=trial_steps)
    seconds = QUERY_TURNS * plan.seconds
    without = await _ask(plan, turn, "insert", callers=1, connections=1, seconds=seconds)
    during = await _ask(plan, turn, "long query", count=round(trial_steps * seconds / trial["seconds"]))
    figures = {
        "long query: seconds": during["seconds"],
        "long query: inserts/s": during["writes"] / during["seconds"],
        SLOWEST: during["max_ms"],
        "no query: slowest insert, ms": without["max_ms"],
    }
    for what, value in figures.items():
        turn.record({"value": value}, what=what)
        turn.report(f"{what}: {value:,.1f}")


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each rate and each figure, with its goal."""
    return [
        *_rates([row for row in rows if row.get("do") == "insert"]),
        *_rates([row for row in rows if row.get("do") == "read"]),
        *_routes([row for row in rows if row.get("do") == "command"]),
        *_routes([row for row in rows if row.get("do") == "slow command"]),
        *_long_query([row for row in rows if "what" in row and "mebibytes" not in row]),
        *sqlite_size.summarise([row for row in rows if "mebibytes" in row]),
    ]


def _rates(rows: Sequence[Row]) -> list[Row]:
    """Of one kind of call."""
    table = []
    for do, callers in dict.fromkeys((str(row["do"]), int(row["callers"] or 0)) for row in rows):
        ours = [row for row in rows if row["callers"] == callers and row["system"] == ITEMS.name]
        theirs = [row for row in rows if row["callers"] == callers and row["system"] == DQLITE.name]
        earlier = [row for row in rows if row["callers"] == callers and row["system"] == BASELINE]
        beside, best = _best_pool(theirs)
        for kind in dict.fromkeys(row.get("kind") for row in ours) or [None]:
            rates = _rates_with(kind, ours)
            row: Row = {"what": _rate_in_words(do, callers, kind), "beside": beside, **side_by_side(rates, best)}
            goal = GOALS.get((do, callers, kind))
            table.append(row if goal is None else at_least(goal, row))
            if (undeclared := UNDECLARED.get(kind)) is not None:
                figures = side_by_side(rates, _rates_with(undeclared, ours))
                table.append(at_least(1, row | {"beside": "undeclared"} | figures))
            if before := _rates_with(kind, earlier):
                table.append(at_least(LEAST_OF_BASELINE, row | {"beside": BASELINE} | side_by_side(rates, before)))
        table += _busy_failures(theirs, callers)
    return table


def _routes(rows: Sequence[Row]) -> list[Row]:
    """Of one kind of command. These rates have no goal."""
    table: list[Row] = []
    for do, callers, route in dict.fromkeys((str(row["do"]), int(row["callers"] or 0), row["kind"]) for row in rows):
        ours, before = (
            by_round(rows, "writes_per_second", system=system, callers=callers, kind=route)
            for system in (ITEMS.name, BASELINE)
        )
        what = _rate_in_words(do, callers, route)
        table.append({"what": what, "beside": BASELINE if before else None, **side_by_side(ours, before)})
    return table


def _rates_with(kind: object, rows: Sequence[Row]) -> dict[object, float]:
    return by_round([row for row in rows if row.get("kind") == kind], "writes_per_second")


def _pools(rows: Sequence[Row], figure: str) -> dict[str, dict[object, float]]:
    """A figure by round, for each of dqlite's pools."""
    sizes = dict.fromkeys(int(row["connections"] or 0) for row in rows)
    return {f"{DQLITE.name}, {connections_in_words(size)}": by_round(rows, figure, connections=size) for size in sizes}


def _best_pool(rows: Sequence[Row]) -> tuple[str | None, dict[object, float]]:
    """The name and the rates of the one with the highest median."""
    pools = _pools(rows, "writes_per_second")
    return max(pools.items(), key=lambda pool: statistics.median(pool[1].values()), default=(None, {}))


def _busy_failures(rows: Sequence[Row], callers: int) -> list[Row]:
    what = f"busy failures/s, {callers_in_words(callers)}"
    pools = _pools(rows, "busy_per_second")
    return [
        {"what": what, "beside": name, **side_by_side({}, busy)} for name, busy in pools.items() if any(busy.values())
    ]


def _long_query(rows: Sequence[Row]) -> list[Row]:
    table = []
    for what in dict.fromkeys(row["what"] for row in rows):
        ours = by_round(rows, "value", what=what, system=ITEMS.name)
        theirs = by_round(rows, "value", what=what, system=DQLITE.name)
        row: Row = {"what": what, "beside": DQLITE.name if theirs else None, **side_by_side(ours, theirs)}
        if what == SLOWEST and ours:
            is_met = max(ours.values()) < SLOWEST_GOAL_MS
            row |= {"goal": f"ours < {SLOWEST_GOAL_MS} in each round", "met": yes_or_no(is_met)}
        table.append(row)
    return table


def _rate_in_words(do: str, callers: int, variant: object) -> str:
    words = f"{do}s/s, {callers_in_words(callers)}"
    return words if variant is None else f"{words}, {variant}"


def read_in_words(consistency: str, *, quick: bool) -> str:
    """For the name of a rate."""
    return f"{consistency}, quick" if quick else consistency


def connections_in_words(connections: int) -> str:
    """For the name of a pool."""
    return "1 connection" if connections == 1 else f"{connections} connections"
