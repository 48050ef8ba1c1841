"""The store beside etcd, each through its client in a process of its own."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import attrs

from .children import BenchmarkFailed
from .interleaving import Plan, Results, Turn, each_turn
from .outside import Outside, etcd_client, python_client
from .systems import BASELINE, ETCD, EXTRA_SECONDS, STORE, SUBJECT, Etcd, System
from .tables import Row, at_least, by_round, median, side_by_side

COLUMNS = {
    "load": "{}",
    "ours": "{:,.2f}",
    "cpu_us_per_command": "{:,.0f}",
    "beside": "{}",
    "its": "{:,.2f}",
    "its_cpu_us": "{:,.0f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
    "rounds": "{:d}",
}

CALLERS, FEW_WAITERS, MANY_WAITERS = 64, 10, 1000
KEYS = 4096
LEAST_OF_BASELINE = 0.95
"""The goal for each rate, relative to a baseline."""

CALLS = {
    "put": "puts/s",
    "ttl": "puts with a ttl/s",
    "cas": "compare-and-sets/s",
    "add": "adds/s",
    "push": "pushes/s",
    "get": "gets/s",
}
"""The loads that repeat one call, each with the unit of its row. Both clients know the calls by these names."""
LOADS = (*CALLS, "watch", "jobs", "lock")
"""In the order of their measurement. Locks come last, because they leave work behind."""

WATCH = "put to watcher, p50 ms"
FEW, MANY = f"lock handovers/s, {FEW_WAITERS} waiters", f"lock handovers/s, {MANY_WAITERS:,} waiters"
JOBS = {"jobs/s, 1 worker": 1, f"jobs/s, {CALLERS} workers": CALLERS}
"""The workers of each load. etcd has no such queue."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and load."""
    await each_turn(with_store(plan), results, partial(measure_turn, plan))


async def measure_turn(plan: Plan, turn: Turn) -> None:
    """Make one row for each load."""
    async with any_client(turn, plan) as client:
        await _measure_loads(client, plan)


@asynccontextmanager
async def any_client(turn: Turn, plan: Plan) -> AsyncIterator[Outside]:
    """A client of the turn's system, which is the store or etcd."""
    if turn.system.name in (STORE.name, BASELINE):
        async with store_client(turn, plan.directory, plan.command_bytes) as client:
            yield client
    elif isinstance(turn.system, Etcd):
        yield await etcd_client(turn, command_bytes=plan.command_bytes)
    else:
        raise BenchmarkFailed(f"only {SUBJECT.name} and {ETCD.name} have a store")


def as_store(system: System) -> System:
    """The system, which runs the store if it is trio_raft."""
    if system.name == BASELINE:
        return attrs.evolve(system, program=(*system.python, *STORE.program[1:]))
    return STORE if system == SUBJECT else system


def with_store(plan: Plan) -> Plan:
    """The plan, in which trio_raft runs the store."""
    return attrs.evolve(plan, systems=[as_store(system) for system in plan.systems])


@asynccontextmanager
async def store_client(turn: Turn, directory: Path, command_bytes: int) -> AsyncIterator[Outside]:
    """Run a client of the turn's store for the length of a block."""
    async with python_client(
        turn, "store_client.py", loop="trio", directory=directory, command_bytes=command_bytes
    ) as client:
        yield client


async def fill_and_warm_up(client: Outside, plan: Plan) -> None:
    """Write the keys that gets read."""
    await client.call_each("put", callers=CALLERS, count=KEYS)
    await client.measure("put", callers=CALLERS, seconds=plan.warm_up_seconds)


async def _measure_loads(client: Outside, plan: Plan) -> None:
    await fill_and_warm_up(client, plan)
    for load in sorted(plan.loads or LOADS, key=LOADS.index):
        if load in CALLS:
            for callers in plan.callers:
                name = f"{CALLS[load]}, {callers_in_words(callers)}"
                _record(client, name, await client.measure(load, callers=callers, seconds=plan.seconds))
        elif load == "watch":
            _record(client, WATCH, await client.measure_own("watch", callers=1, seconds=plan.seconds), "p50_ms")
        elif load == "lock":
            # Twice as long, so that the default time includes a renewal of the waiters' leases.
            for name, waiters in ((FEW, FEW_WAITERS), (MANY, MANY_WAITERS)):
                _record(client, name, await client.measure_own("hand over", callers=waiters, seconds=2 * plan.seconds))
        elif not isinstance(client.turn.system, Etcd):
            await client.child.ask(do="fill queue", count=KEYS, command_bytes=plan.command_bytes, within=EXTRA_SECONDS)
            for name, workers in JOBS.items():
                _record(client, name, await client.measure("work", callers=workers, seconds=plan.seconds))


def callers_in_words(callers: int) -> str:
    """For the name of a load."""
    return "1 caller" if callers == 1 else f"{callers:,} callers"


def _record(client: Outside, load: str, figures: Row, name: str = "writes_per_second") -> None:
    client.turn.record({**figures, "value": figures[name]}, load=load)
    client.turn.report(f"{load}: {figures[name]:,}")


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each load, one that compares many waiters of a lock with few, and those beside a baseline."""
    loads = sorted(dict.fromkeys(str(row["load"]) for row in rows), key=lambda load: load in JOBS)
    table = [_beside(ETCD.name, rows, load) for load in loads]
    many, few = (by_round(rows, "value", system=STORE.name, load=load) for load in (MANY, FEW))
    if many:
        table.append({"load": MANY, "beside": f"{FEW_WAITERS} waiters", **side_by_side(many, few)})
    changes = [_beside(BASELINE, rows, load) for load in loads]
    return table + [
        row if row["load"] == WATCH else at_least(LEAST_OF_BASELINE, row) for row in changes if row["beside"]
    ]


def _beside(other: str, rows: Sequence[Row], load: str) -> Row:
    sides = (STORE.name, other)
    ours, theirs = (by_round(rows, "value", system=name, load=load) for name in sides)
    cpu, its_cpu = (median([*by_round(rows, "cpu_us_per_command", system=name, load=load).values()]) for name in sides)
    beside = other if theirs else None
    return {
        "load": load,
        "cpu_us_per_command": cpu,
        "beside": beside,
        "its_cpu_us": its_cpu,
        **side_by_side(ours, theirs),
    }
