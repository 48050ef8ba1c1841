"""What a call costs in syncs and round trips, on slow disks and long links. Each load has its own delays.

``sqlite_node.py`` answers ``insert in session`` as it does ``insert``. ``throughput_node.py`` answers::

    {"do": "call at random", "call": "read",   as for ``propose``, with ``mean_ms``. So many calls begin each second,
     "rate": 500, "seconds": 2.0,              whether or not the earlier ones have ended. A call is ``read`` or
     "command_bytes": 100}                     ``write``
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import attrs

from .delays import NO_DELAYS, Delays
from .interleaving import Plan, Results, Turn, one_round, warm_up
from .outside import python_client
from .sqlite import with_clients, with_database
from .systems import EXTRA_SECONDS, System
from .tables import Row, at_least, at_most, side_by_side
from .writes import measure_request

COLUMNS = {
    "what": "{}",
    "system": "{}",
    "ours": "{:,.1f}",
    "its": "{:,.1f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
}

CALLERS = 64
RATE = 500
PAIRS = 3
"""Of turns in a round, for a ratio of two rates."""

CLOUD_DISK = Delays(sync_ms=8)
ZONES = Delays(round_trip_ms=10)
REGIONS = Delays(round_trip_ms=40)

CLIENT = f"sync {CLOUD_DISK.sync_ms:g} ms: inserts/s of one client, to node.propose"
SESSION = f"no delay: inserts/s of {CALLERS} callers in a session, to those without"
LEADER_READS = f"{ZONES.round_trip_ms:g} ms apart, {RATE} reads/s on the leader: mean ms, to a round trip"
FOLLOWER_READS = f"{ZONES.round_trip_ms:g} ms apart, {RATE} reads/s on a follower: mean ms, to a round trip"
WRITES = f"{REGIONS.round_trip_ms:g} ms apart, {RATE} writes/s on the leader: mean ms, to a round trip"
GOALS = {
    CLIENT: partial(at_least, 0.95),
    SESSION: partial(at_least, 0.85),
    LEADER_READS: partial(at_most, 1.2),
    FOLLOWER_READS: partial(at_most, 1.2),
    WRITES: partial(at_most, 1.1),
}

MeasureRate = Callable[..., Awaitable[Row]]
"""Takes the ``seconds`` of a turn."""


@attrs.frozen
class Load:
    """A kind of turn, and the clusters that it needs."""

    measure_turn: Callable[[Plan, Turn], Awaitable[None]]
    delays: Delays
    adapt: Callable[[System], System] = lambda system: system


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and ratio, or for each of its pairs."""
    for number in range(plan.rounds):
        for name in plan.loads or LOADS:
            load = LOADS[name]
            of_load = attrs.evolve(plan, systems=[load.adapt(system) for system in plan.systems], delays=load.delays)
            await one_round(of_load, number, results, partial(load.measure_turn, of_load))


async def _measure_client(plan: Plan, turn: Turn) -> None:
    async with python_client(
        turn, "sqlite_client.py", loop="trio", directory=plan.directory, command_bytes=plan.command_bytes
    ) as client:
        embedded = partial(_measure_request, plan, turn, turn.leader, "insert", callers=1)
        await _measure_pairs(plan, turn, CLIENT, ours=partial(client.measure, "insert", callers=1), its=embedded)


async def _measure_session(plan: Plan, turn: Turn) -> None:
    ask = partial(_measure_request, plan, turn, turn.leader, callers=CALLERS)
    await _measure_pairs(plan, turn, SESSION, ours=partial(ask, "insert in session"), its=partial(ask, "insert"))


async def _measure_pairs(plan: Plan, turn: Turn, what: str, *, ours: MeasureRate, its: MeasureRate) -> None:
    """The order within a pair alternates, which cancels a drift."""
    sides = [("ours", ours), ("its", its)]
    for _, measure_rate in sides:
        await measure_rate(seconds=plan.warm_up_seconds / 2)
    for pair in range(PAIRS):
        figures = {side: await measure_rate(seconds=plan.seconds / 2) for side, measure_rate in sides}
        rates: Row = {side: each["writes_per_second"] for side, each in figures.items()}
        turn.record({**rates, "others_percent": figures["ours"]["others_percent"]}, what=what, pair=pair)
        turn.report(f"{what}: {rates['ours']:,.0f} to {rates['its']:,.0f}")
        sides.reverse()


async def _measure_reads(plan: Plan, turn: Turn) -> None:
    follower = next(name for name in turn.cluster.servers if name != turn.leader)
    await _measure_at_random(plan, turn, LEADER_READS, member=turn.leader, call="read")
    await _measure_at_random(plan, turn, FOLLOWER_READS, member=follower, call="read")


async def _measure_writes(plan: Plan, turn: Turn) -> None:
    await warm_up(turn.cluster, turn.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
    await _measure_at_random(plan, turn, WRITES, member=turn.leader, call="write")


async def _measure_at_random(plan: Plan, turn: Turn, what: str, *, member: str, call: str) -> None:
    ask = partial(_measure_request, plan, turn, member, "call at random", call=call, rate=RATE, callers=1)
    await ask(seconds=plan.warm_up_seconds / 2)
    figures = await ask(seconds=plan.seconds)
    turn.record({**figures, "ours": figures["mean_ms"], "its": plan.delays.round_trip_ms}, what=what)
    turn.report(f"{what}: {figures['mean_ms']:.1f} to {plan.delays.round_trip_ms:g}")


async def _measure_request(
    plan: Plan, turn: Turn, member: str, do: str, *, callers: int, seconds: float, **more: object
) -> Row:
    request = {"do": do, "callers": callers, "seconds": seconds, "command_bytes": plan.command_bytes, **more}
    load = partial(turn.cluster.servers[member].ask, within=seconds + EXTRA_SECONDS, **request)
    return await measure_request(turn.cluster, turn.leader, load, callers=callers, command_bytes=plan.command_bytes)


LOADS = {
    "client": Load(_measure_client, CLOUD_DISK, lambda system: with_clients(with_database(system))),
    "session": Load(_measure_session, NO_DELAYS, with_database),
    "reads": Load(_measure_reads, ZONES),
    "writes": Load(_measure_writes, REGIONS),
}


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each ratio and system, with its goal."""
    table = []
    for what, with_goal in GOALS.items():
        for system in dict.fromkeys(row["system"] for row in rows):
            if own := [row for row in rows if row["what"] == what and row["system"] == system]:
                figures = side_by_side(_by_turn(own, "ours"), _by_turn(own, "its"))
                table.append(with_goal({"what": what, "system": system, **figures}))
    return table


def _by_turn(rows: Sequence[Row], figure: str) -> dict[object, float]:
    return {number: float(row[figure] or 0) for number, row in enumerate(rows)}
