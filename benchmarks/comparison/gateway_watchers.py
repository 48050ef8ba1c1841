"""How long a gateway's other clients wait while many watchers reconnect and some are stalled, beside etcd."""

import statistics
import sys
from collections.abc import Sequence
from functools import partial

from .children import BenchmarkFailed
from .interleaving import Plan, Results, Turn, each_turn
from .machine import Meter
from .systems import ETCD, EXTRA_SECONDS, PROGRAMS, SUBJECT, Driven
from .tables import Row, by_round, side_by_side, yes_or_no

COLUMNS = {
    "what": "{}",
    "ours": "{:,.1f}",
    "its": "{:,.1f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
    "rounds": "{:d}",
}

PROBES = {"renewal": "renewal on a new connection", "small": "small put to watcher", "large": "large put to watcher"}
RECONNECTED, PUTS = "all watchers reconnected, ms", "puts/s of the writers"
"""These have no goal. They show whether a system serves the probes at the cost of the other clients."""
LARGE_BYTES = 512 << 10
MOST = 2.0
"""The goal for the ratio of each probe's time to etcd's."""

DRIVER = (sys.executable, str(PROGRAMS / "watchers_client.py"))


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and figure."""
    await each_turn(plan, results, partial(_measure_turn, plan))


async def _measure_turn(plan: Plan, turn: Turn) -> None:
    if not isinstance(turn.system, Driven):
        raise BenchmarkFailed(f"only {SUBJECT.name} and {ETCD.name} have a gateway")
    before, meter = await turn.cluster.usage(turn.leader), Meter(turn.cluster.processes().values())
    answer = await turn.cluster.driver_of(turn.leader).ask(
        do="reconnect",
        member=turn.leader,
        watchers=plan.watchers,
        stalled=plan.stalled,
        callers=plan.callers[0],
        seconds=plan.seconds,
        command_bytes=plan.command_bytes,
        large_bytes=LARGE_BYTES,
        within=plan.seconds + 2 * EXTRA_SECONDS,
    )
    others_percent = round(100 * meter.read().others_share, 1)
    if await turn.cluster.usage(turn.leader) != before:
        raise BenchmarkFailed("the leader changed")
    figures = {
        f"{words}, {name} ms": 1000 * statistic(answer["times"][probe])
        for probe, words in PROBES.items()
        for name, statistic in (("p50", statistics.median), ("max", max))
    }
    for what, value in (figures | {RECONNECTED: 1000 * answer["reconnected"], PUTS: answer["puts_per_second"]}).items():
        turn.record({"value": value, "others_percent": others_percent}, what=what)
        turn.report(f"{what}: {value:,.1f}")


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each figure, with its ratio to etcd's."""
    table: list[Row] = []
    for what in dict.fromkeys(row["what"] for row in rows):
        values_of = partial(by_round, rows, "value", what=what)
        row = {"what": what, **side_by_side(values_of(system=SUBJECT.name), values_of(system=ETCD.name))}
        if what not in (RECONNECTED, PUTS) and (ratio := row["figure"]) is not None:
            row |= {"goal": f"≤ {MOST:g}", "met": yes_or_no(float(ratio) <= MOST)}
        table.append(row)
    return table
