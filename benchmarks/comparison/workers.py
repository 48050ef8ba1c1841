"""One asyncio worker of the store beside arq and pgqueuer. ``worker_program.py`` describes the requests."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

import attrs

from .children import BenchmarkFailed, Child, run_child
from .interleaving import Plan, Results, Turn, one_round
from .machine import Meter, with_descendants
from .queue_peers import ARQ, PGQUEUER, QueuePeer
from .store import LEAST_OF_BASELINE, with_store
from .systems import BASELINE, EXTRA_SECONDS, PROGRAMS, SUBJECT
from .tables import Row, at_least, at_most, by_round, side_by_side

COLUMNS = {
    "members": "{:d}",
    "load": "{}",
    "ours": "{:,.1f}",
    "beside": "{}",
    "its": "{:,.1f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
    "rounds": "{:d}",
}

CONCURRENCIES = (1, 8, 64)
PEER_OF = {3: ARQ.name, 1: PGQUEUER.name}
"""By the number of the store's members."""
LEAST = {ARQ.name: {1: 1.2, 8: 1.2, 64: 2.0}, PGQUEUER.name: {1: 1.0, 8: 1.0, 64: 0.6}}
"""The goal for each ratio to a peer, by the concurrency."""
MOST_GROWTH = 1.05
"""The goal for the time to a job's start beside a baseline, and for the most memory beside that after a tenth."""

START = "push to start, p50 ms"
MEMORY = "worker's MiB, half of the jobs fail"
WARM_UP_JOBS = 20
SLOWEST_PER_SECOND = 100
"""A backlog's timeout allows for this rate."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, number of members, system and load. Only the last round measures the memory."""
    plan = with_store(plan)
    for number in range(plan.rounds):
        for members, peer in PEER_OF.items():
            systems = [each for each in plan.systems if each.name == peer or not isinstance(each, QueuePeer)]
            measure_turn = partial(_measure_turn, plan, members)
            await one_round(attrs.evolve(plan, systems=systems, members=members), number, results, measure_turn)


async def _measure_turn(plan: Plan, members: int, turn: Turn) -> None:
    if isinstance(turn.system, QueuePeer):
        await _measure_loads(plan, members, turn, turn.cluster.driver_of(turn.leader))
        return
    if turn.system.name not in (SUBJECT.name, BASELINE):
        raise BenchmarkFailed(f"only {SUBJECT.name}, {ARQ.name} and {PGQUEUER.name} have workers")
    async with _store_worker(plan, turn, "worker") as worker:
        term = (await turn.cluster.usage(turn.leader))["term"]
        await _measure_loads(plan, members, turn, worker)
        if (await turn.cluster.usage(turn.leader))["term"] != term:
            raise BenchmarkFailed("the leader changed")
        if (turn.system.name, members, turn.round) == (SUBJECT.name, 1, plan.rounds):
            await _measure_memory(plan, turn, worker)


@asynccontextmanager
async def _store_worker(plan: Plan, turn: Turn, name: str) -> AsyncIterator[Child]:
    address = (await turn.cluster.servers[turn.leader].ask(do="clients", within=EXTRA_SECONDS))["address"]
    command = [*turn.system.python, str(PROGRAMS / "worker_store.py"), address]
    async with run_child(name, command, plan.directory / f"{name}.log") as child:
        yield child


async def _measure_loads(plan: Plan, members: int, turn: Turn, worker: Child) -> None:
    def new_meter() -> Meter:
        return Meter(with_descendants({*turn.cluster.processes().values(), worker.process.pid}))

    def record(load: str, value: float, meter: Meter, **labels: int) -> None:
        figures: Row = {"value": value, "others_percent": round(100 * meter.read().others_share, 1)}
        turn.record(figures, members=members, load=load, **labels)
        turn.report(
            f"{load}: {value:,.1f}"
            if isinstance(turn.system, QueuePeer)
            else f"cluster of {members}, {load}: {value:,.1f}"
        )

    for concurrency in plan.callers:
        # The rate of a small backlog gives the size of one that lasts for a turn.
        count = max(4 * concurrency, WARM_UP_JOBS)
        await _push(plan, worker, count)
        count = concurrency * max(4, round(plan.seconds * await _drain(worker, count, concurrency) / concurrency))
        await _push(plan, worker, count)
        meter = new_meter()
        rate = await _drain(worker, count, concurrency)
        record(f"jobs/s, concurrency {concurrency}", rate, meter, concurrency=concurrency)
    meter = new_meter()
    answer = await worker.ask(
        do="one by one", seconds=plan.seconds, command_bytes=plan.command_bytes, within=plan.seconds + EXTRA_SECONDS
    )
    record(START, answer["p50_ms"], meter)


async def _measure_memory(plan: Plan, turn: Turn, pusher: Child) -> None:
    await _push(plan, pusher, plan.jobs)
    # A new process, because memory that earlier loads have freed would hide a leak.
    async with _store_worker(plan, turn, "failing") as worker:
        answer = await worker.ask(
            do="drain failing", count=plan.jobs, concurrency=max(plan.callers), within=_timeout(plan.jobs)
        )
    sizes = [size / (1 << 20) for size in answer["resident_bytes"]]
    turn.record({"value": max(sizes), "after_a_tenth": sizes[0]}, members=1, load=MEMORY)
    turn.report(f"{MEMORY}, after each tenth of {plan.jobs:,}: {' '.join(f'{size:.1f}' for size in sizes)}")


async def _push(plan: Plan, worker: Child, count: int) -> None:
    await worker.ask(do="push", count=count, command_bytes=plan.command_bytes, within=_timeout(count))


async def _drain(worker: Child, count: int, concurrency: int) -> float:
    return float(
        (await worker.ask(do="drain", count=count, concurrency=concurrency, within=_timeout(count)))["per_second"]
    )


def _timeout(count: int) -> float:
    return EXTRA_SECONDS + count / SLOWEST_PER_SECOND


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each number of members and load beside its peer, one beside a baseline, and the memory's."""
    timed = [row for row in rows if row["load"] != MEMORY]
    loads = dict.fromkeys((int(row["members"] or 0), row["load"], int(row.get("concurrency") or 0)) for row in timed)
    beside_peers: list[Row] = []
    beside_baseline: list[Row] = []
    for members, load, concurrency in loads:
        peer = PEER_OF[members]
        ours, theirs, before = (
            by_round(rows, "value", members=members, load=load, system=name) for name in (SUBJECT.name, peer, BASELINE)
        )
        row: Row = {"members": members, "load": load, "beside": peer if theirs else None, **side_by_side(ours, theirs)}
        beside_peers.append(at_least(LEAST[peer][concurrency], row) if concurrency in LEAST[peer] else row)
        if before:
            row = {**row, "beside": BASELINE, **side_by_side(ours, before)}
            beside_baseline.append(at_most(MOST_GROWTH, row) if load == START else at_least(LEAST_OF_BASELINE, row))
    table = beside_peers + beside_baseline
    if most := by_round(rows, "value", load=MEMORY):
        figures = side_by_side(most, by_round(rows, "after_a_tenth", load=MEMORY))
        table.append(at_most(MOST_GROWTH, {"members": 1, "load": MEMORY, "beside": "first tenth", **figures}))
    return table
