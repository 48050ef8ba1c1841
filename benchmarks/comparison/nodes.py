"""Cluster size: the leader's processor time per command with 3, 5 and 7 nodes."""

from functools import partial

import attrs

from .interleaving import Plan, Results, Turn, one_round, warm_up
from .writes import measure_load

SIZES = (3, 5, 7)

COLUMNS = {
    "callers": "{:d}",
    "system": "{}",
    "nodes": "{:d}",
    "writes_per_second": "{:,.0f}",
    "p50_ms": "{:.2f}",
    "p99_ms": "{:.2f}",
    "leader_cpu_us_per_command": "{:.1f}",
    "others_percent": "{:.0f}",
    "rounds": "{:d}",
}
KEYS = ("callers", "system", "nodes")


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, size, system and number of callers."""

    async def measure_turn(turn: Turn, *, size: int) -> None:
        await warm_up(turn.cluster, turn.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
        for callers in plan.callers:
            figures = await measure_load(
                turn.cluster, turn.leader, callers=callers, seconds=plan.seconds, command_bytes=plan.command_bytes
            )
            turn.record(figures, callers=callers, nodes=size)
            turn.report(f"{size} nodes, {figures['leader_cpu_us_per_command']} µs per command on the leader")

    for number in range(plan.rounds):
        for size in SIZES:
            await one_round(attrs.evolve(plan, members=size), number, results, partial(measure_turn, size=size))
