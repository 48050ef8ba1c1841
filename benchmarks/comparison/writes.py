"""Embedded writes for each number of callers, and the rate, latency and processor time of any load."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from .children import Answer, BenchmarkFailed
from .interleaving import Plan, Turn, warm_up
from .machine import Meter
from .systems import BASELINE, SUBJECT, Cluster
from .tables import Row

LEAST_IN_FLIGHT = 256
"""From this number of callers on, one task of trio_raft also keeps as many writes in flight."""


async def measure_turn(plan: Plan, turn: Turn) -> None:
    """Make one row for each number of callers, and for each number of writes that one task has in flight."""
    await warm_up(turn.cluster, turn.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
    for callers in plan.callers:
        figures = await measure_load(
            turn.cluster, turn.leader, callers=callers, seconds=plan.seconds, command_bytes=plan.command_bytes
        )
        turn.record(figures, callers=callers)
        turn.report(f"{callers} callers, {figures['writes_per_second']:,.0f} writes/s")
    for count in plan.callers:
        if count >= LEAST_IN_FLIGHT and turn.system.name in (SUBJECT.name, BASELINE):
            size = plan.command_bytes
            load = partial(
                turn.cluster.load, turn.leader, do="submit", callers=count, seconds=plan.seconds, command_bytes=size
            )
            figures = await measure_request(turn.cluster, turn.leader, load, callers=count, command_bytes=size)
            turn.record(figures, in_flight=count)
            turn.report(f"one task, {count} in flight, {figures['writes_per_second']:,.0f} writes/s")


async def measure_load(cluster: Cluster, leader: str, *, callers: int, seconds: float, command_bytes: int) -> Row:
    """Let callers in the leader's driver write, and measure writes, latency and CPU time. Raises BenchmarkFailed."""
    load = partial(cluster.load, leader, callers=callers, seconds=seconds, command_bytes=command_bytes)
    return await measure_request(cluster, leader, load, callers=callers, command_bytes=command_bytes)


async def measure_request(
    cluster: Cluster, leader: str, load: Callable[[], Awaitable[Answer]], *, callers: int, command_bytes: int
) -> Row:
    """Measure any load that is answered as ``propose`` is. Raises BenchmarkFailed."""
    before = await cluster.usage(leader)
    meter = Meter(cluster.processes().values())
    done = await load()
    spent = meter.read()
    after = await cluster.usage(leader)
    if before["term"] != after["term"]:
        raise BenchmarkFailed(f"the leader changed while {callers} callers were measured")
    calls = max(1, done["writes"])
    figures: Row = {
        "writes_per_second": round(done["writes"] / done["seconds"], 1),
        "p50_ms": round(done["p50_ms"], 3),
        "p99_ms": round(done["p99_ms"], 3),
        "max_ms": round(done["max_ms"], 3),
        "entries_per_sync": _entries_per_sync(before, after),
        "leader_cpu_us_per_command": round(spent.by_process[cluster.processes()[leader]] * 1e6 / calls, 2),
        "cpu_us_per_command": round(sum(spent.by_process.values()) * 1e6 / calls, 2),
        "others_percent": round(100 * spent.others_share, 1),
        "writes": done["writes"],
        "seconds": round(done["seconds"], 3),
        "command_bytes": command_bytes,
    }
    if "mean_ms" in done:
        figures["mean_ms"] = round(done["mean_ms"], 3)
    if "delay_ms" in done:
        figures["delay_ms"] = done["delay_ms"]
    if "work_per_second" in done:
        figures["work_per_second"] = round(done["work_per_second"], 1)
    return figures


def _entries_per_sync(before: Mapping[str, float], after: Answer) -> float | None:
    if "batches" not in after:
        return None
    batches = after["batches"] - before["batches"]
    return round((after["entries"] - before["entries"]) / batches, 2) if batches else None
