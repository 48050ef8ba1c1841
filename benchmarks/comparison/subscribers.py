"""What subscribers cost a writer, how soon they get a message, and what programs without messages pay.

Besides ``leader`` and ``usage``, ``subscribers_node.py`` answers::

    {"do": "subscribe", "count": 1000}        {}, when so many new subscribers have replaced the earlier ones
    {"do": "propose", "message": "mutable",   as for any system, with ``gaps``, when all subscribers have all messages.
     "timed": true, …}                        If it is ``timed``, also with the median ``delay_ms`` of a message
"""

import itertools
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs
import trio

from .children import Answer
from .interleaving import MeasureTurn, Plan, Results, Turn, one_round, warm_up
from .machine import Meter
from .replicated import METHODS
from .sqlite import ITEMS
from .store import callers_in_words
from .systems import BASELINE, EXTRA_SECONDS, PROGRAMS, SUBJECT, System
from .tables import Row, at_least, at_most, side_by_side, spread
from .writes import measure_load, measure_request

MACHINES = {"class": METHODS, "database": ITEMS}
"""Each with a program that publishes nothing."""

LOADS = (*MACHINES, "idle", "no-messages")

COLUMNS = {
    "what": "{}",
    "ours": "{:,.1f}",
    "its": "{:,.1f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "gaps": "{:,}",
    "goal": "{}",
    "met": "{}",
}

SUBSCRIBERS = 1000
MESSAGES = ("frozen", "mutable")
PAIRS = 5
"""Of turns in a round, with and without subscribers."""
IDLE_PAIRS = 3
MIN_IDLE_SECONDS = 1
"""Of a turn. Between two heartbeats, an idle leader uses no CPU time at all."""
BASELINE_PAIRS = 15

LEAST_WITH_SUBSCRIBERS = 0.7
MOST_DELAY_MS = 1
LEAST_OF_BASELINE = 0.98

Side = Callable[[], Awaitable[Row]]
"""Measures one turn of a pair."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each pair of turns, and for each delay."""
    for number in range(plan.rounds):
        for system, measure_turn in _turns(plan):
            await one_round(attrs.evolve(plan, systems=[system]), number, results, measure_turn)


def _turns(plan: Plan) -> Iterator[tuple[System, MeasureTurn]]:
    loads = plan.loads or LOADS
    baselines = [system for system in plan.systems if system.name == BASELINE and "no-messages" in loads]
    for machine, silent in MACHINES.items():
        if machine in loads:
            yield _publishing(machine), partial(_measure_writes, plan, machine)
        for baseline in baselines:
            other = attrs.evolve(baseline, program=(*baseline.python, *silent.program[1:]))
            yield silent, partial(_measure_beside_baseline, plan, machine, other)
    if "idle" in loads:
        yield _publishing("class"), partial(_measure_idle, plan)


def _publishing(machine: str) -> System:
    return System(SUBJECT.name, (sys.executable, str(PROGRAMS / "subscribers_node.py"), machine))


async def _measure_writes(plan: Plan, machine: str, turn: Turn) -> None:
    await warm_up(turn.cluster, turn.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
    for message, callers in itertools.product(MESSAGES, plan.callers):
        what = f"{machine}, {message} messages, {callers_in_words(callers)}"
        write = partial(_write, plan, turn, message=message, callers=callers)
        ours, its = partial(write, subscribers=SUBSCRIBERS), partial(write, subscribers=0)
        await _measure_pairs(turn, "rates", f"{what}: writes/s with subscribers, to without", ours, its, pairs=PAIRS)
        timed = await write(subscribers=SUBSCRIBERS, timed=True)
        turn.record(timed, kind="delays", what=f"{what}: ms from result to message", callers=callers)


async def _write(plan: Plan, turn: Turn, *, subscribers: int, callers: int, **more: object) -> Row:
    await _subscribe(turn, subscribers)
    seconds = plan.seconds / 5 if callers == 1 else plan.seconds  # Beside many callers, subscribers lag.
    request = {"do": "propose", "callers": callers, "seconds": seconds, "command_bytes": plan.command_bytes, **more}
    answer: Answer = {}

    async def load() -> Answer:
        answer.update(await turn.cluster.servers[turn.leader].ask(within=seconds + EXTRA_SECONDS, **request))
        return answer

    figures = await measure_request(turn.cluster, turn.leader, load, callers=callers, command_bytes=plan.command_bytes)
    return {**figures, "gaps": answer["gaps"]}


async def _subscribe(turn: Turn, count: int) -> None:
    await turn.cluster.servers[turn.leader].ask(do="subscribe", count=count, within=EXTRA_SECONDS)


async def _measure_idle(plan: Plan, turn: Turn) -> None:
    async def idle(subscribers: int) -> Row:
        await _subscribe(turn, subscribers)
        await trio.sleep(plan.seconds / 4)
        meter = Meter(turn.cluster.processes().values())
        await trio.sleep(max(plan.seconds, MIN_IDLE_SECONDS))
        spent = meter.read()
        used = spent.by_process[turn.cluster.processes()[turn.leader]]
        return {"cpu_ms_per_second": 1000 * used / spent.seconds, "others_percent": 100 * spent.others_share}

    await warm_up(turn.cluster, turn.leader, seconds=plan.seconds / 4, command_bytes=plan.command_bytes)
    what = "idle: the leader's CPU ms/s with subscribers, to without"
    await _measure_pairs(turn, "idle", what, partial(idle, SUBSCRIBERS), partial(idle, 0), pairs=IDLE_PAIRS)


async def _measure_beside_baseline(plan: Plan, machine: str, other: System, turn: Turn) -> None:
    """Both clusters keep running, because they differ by less than the machine drifts."""
    with TemporaryDirectory(dir=plan.directory) as directory:
        async with other.start(Path(directory), plan.members) as cluster:
            sides = [(turn.cluster, turn.leader), (cluster, await cluster.leader())]
            for side in sides:
                await warm_up(*side, seconds=plan.seconds, command_bytes=plan.command_bytes)
            for callers in plan.callers:
                what = f"{machine}, no messages, {callers_in_words(callers)}: writes/s, to the baseline's"
                write = partial(
                    measure_load, callers=callers, seconds=plan.seconds / 5, command_bytes=plan.command_bytes
                )
                ours, its = (partial(write, *side) for side in sides)
                await _measure_pairs(turn, BASELINE, what, ours, its, pairs=BASELINE_PAIRS)


async def _measure_pairs(turn: Turn, kind: str, what: str, ours: Side, its: Side, *, pairs: int) -> None:
    """The order within a pair alternates, which cancels a drift."""
    sides = [("ours", ours), ("its", its)]
    for pair in range(pairs):
        for side, measure_side in sides:
            turn.record(await measure_side(), kind=kind, what=what, side=side, pair=pair)
        sides.reverse()
    turn.report(what)


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each ratio and each delay, with its goal."""
    summaries = {"rates": _rates, "delays": _delays, "idle": _idle, BASELINE: _beside_baseline}
    table: list[Row] = []
    for kind, summary in summaries.items():
        for what in dict.fromkeys(row["what"] for row in rows if row["kind"] == kind):
            own = [row for row in rows if row["what"] == what]
            table.append({"what": what, **summary(own)})
    return table


def _rates(rows: Sequence[Row]) -> Row:
    return at_least(LEAST_WITH_SUBSCRIBERS, {**_ratio(rows, "writes_per_second"), "gaps": _gaps(rows)})


def _delays(rows: Sequence[Row]) -> Row:
    """Many callers keep the event loop busy, so only a lone one has a goal."""
    row: Row = {**spread([float(row["delay_ms"] or 0) for row in rows]), "gaps": _gaps(rows)}
    return at_most(MOST_DELAY_MS, row) if rows[0]["callers"] == 1 else row


def _idle(rows: Sequence[Row]) -> Row:
    return _ratio(rows, "cpu_ms_per_second")


def _beside_baseline(rows: Sequence[Row]) -> Row:
    return at_least(LEAST_OF_BASELINE, _ratio(rows, "writes_per_second"))


def _ratio(rows: Sequence[Row], figure: str) -> Row:
    def by_pair(side: str) -> dict[object, float]:
        return {(row["round"], row["pair"]): float(row[figure] or 0) for row in rows if row["side"] == side}

    return side_by_side(by_pair("ours"), by_pair("its"))


def _gaps(rows: Sequence[Row]) -> int:
    return sum(int(row["gaps"] or 0) for row in rows)
