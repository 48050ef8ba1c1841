"""What a burst costs: many subscribers at once, more writes than a cluster can apply, and messages under load.

``bursts_node.py`` and ``overload_client.py`` answer ``leader``, ``usage``, and these requests::

    {"do": "capacity", "member": "n1", …}    as for ``propose``, with the writes of the overload
    {"do": "overload", "member": "n1",       {"writes_per_second": …, "refused_writes": …, "next_read_ms": …,
     "rate": 400.0, "seconds": 4.0, …}        "members": […]}, with the reads of each. The named member gets the
                                             writes; the node of another one only reads

Only ``bursts_node.py`` answers::

    {"do": "arrive", "count": 1000}          {"longest_turn": …, "states_per_second": …}; the turn is a share of
                                             ``heartbeat_timeout``
    {"do": "read", …}                        as for ``propose``, with linearizable queries of the class
"""

import sys
from collections.abc import Mapping, Sequence
from functools import partial
from operator import itemgetter

import attrs
import trio

from . import embedded, gateway
from .children import Answer, BenchmarkFailed, Child
from .embedded import Ratio, Setup, Trial
from .interleaving import Plan, Results, Turn, each_turn
from .store import LEAST_OF_BASELINE
from .systems import BASELINE, EXTRA_SECONDS, PROGRAMS, SUBJECT, Etcd, System
from .tables import Row, at_most, by_round, median, medians, print_table, side_by_side, spread

LOADS = ("arrivals", "database", "store", "messages", "reads")

COLUMNS = {**embedded.COLUMNS, "ours": "{:,.2f}", "its": "{:,.2f}", "figure": "{:,.3f}"}
OVERLOAD_COLUMNS = {
    "load": "{}",
    "times_capacity": "{:g}",
    "system": "{}",
    "offered": "{:,.0f}",
    "writes_per_second": "{:,.0f}",
    "refused_writes": "{:,.0f}",
    "read_p50_ms": "{:,.0f}",
    "read_p99_ms": "{:,.0f}",
    "missed_percent": "{:.1f}",
    "next_read_ms": "{:,.0f}",
    "elections": "{:g}",
}

ARRIVALS = (500, 1000)
FACTORS = (0.5, 1, 2, 4)
"""Of the capacity."""
OVERLOAD_TURNS = {"database": 4, "store": 2}
"""An overload lasts so many turns."""
CALLERS = 64
SUBSCRIBERS = 1000
MESSAGE_PAIRS = 5
READ_PAIRS = 11

CHAT = Setup("bursts_node.py", ("class",))
ORDERS = Setup("bursts_node.py", ("database",))
DRIVER = (sys.executable, str(PROGRAMS / "overload_client.py"))


def _message_ratios() -> list[Ratio]:
    ratios = []
    for machine in ("class", "database"):
        setup = Setup("subscribers_node.py", (machine,), subscribers=SUBSCRIBERS)
        trial = Trial(
            f"{machine} with subscribers, {CALLERS} writers", setup, {"do": "propose", "timed": True}, CALLERS
        )
        ratios.append(Ratio(trial, BASELINE, [trial], "delay_ms", most=0.4))
        ratios.append(Ratio(trial, BASELINE, [trial], least=0.9))
    return ratios


def _read_ratios() -> list[Ratio]:
    trials = [Trial(f"class: reads/s, {CALLERS} callers, linearizable", CHAT, {"do": "read"}, CALLERS)]
    for consistency in ("linearizable", "lease"):
        request = {"do": "read", "consistency": consistency, "quick": False}
        trials.append(Trial(f"database: reads/s, {CALLERS} callers, {consistency}", embedded.SQLITE, request, CALLERS))
    return [Ratio(trial, BASELINE, [trial], least=LEAST_OF_BASELINE) for trial in trials]


async def measure(plan: Plan, results: Results) -> None:
    """The first baseline takes part in all loads. Further ones only read, so they need not know subscribers."""
    loads = plan.loads or LOADS
    baselines = [system for system in plan.systems if system.name.startswith(BASELINE)]
    ours = [system for system in plan.systems if system == SUBJECT]
    ours += [attrs.evolve(system, name=BASELINE) for system in baselines[:1]]

    def running(setup: Setup) -> Plan:
        return attrs.evolve(plan, systems=[embedded.with_program(system, setup) for system in ours])

    if "arrivals" in loads:
        for count in ARRIVALS:
            await each_turn(running(CHAT), results, partial(_measure_arrival, count))
    if "database" in loads:
        await each_turn(running(ORDERS), results, partial(_measure_overloads, plan, "database"))
    if "store" in loads:
        stores: list[System] = [*ours, *(system for system in plan.systems if isinstance(system, Etcd))]
        served = attrs.evolve(plan, systems=[gateway.with_gateway(system, DRIVER) for system in stores])
        await each_turn(served, results, partial(_measure_overloads, plan, "store"))
    if "messages" in loads:
        pairs = attrs.evolve(plan, systems=ours, rounds=plan.rounds * MESSAGE_PAIRS)
        await embedded.measure_ratios(pairs, results, "messages", _message_ratios())
    if "reads" in loads:
        pairs = attrs.evolve(plan, rounds=plan.rounds * READ_PAIRS, seconds=plan.seconds / 4)
        await embedded.measure_ratios(pairs, results, "reads", _read_ratios())


def without_go_client(system: System) -> System:
    """Here etcd needs only its server."""
    return gateway.with_gateway(system, DRIVER) if isinstance(system, Etcd) else system


async def _measure_arrival(count: int, turn: Turn) -> None:
    answer = await turn.cluster.servers[turn.leader].ask(do="arrive", count=count, within=EXTRA_SECONDS)
    turn.record(answer, load="arrivals", count=count)
    turn.report(f"{count:,} subscribers, a turn of {answer['longest_turn']:.2f} of heartbeat_timeout")


async def _measure_overloads(plan: Plan, load: str, turn: Turn) -> None:
    """Each system is offered multiples of its own capacity."""
    cluster = turn.cluster
    write = partial(
        cluster.driver_of(turn.leader).ask,
        do="capacity",
        member=turn.leader,
        callers=CALLERS,
        command_bytes=plan.command_bytes,
        within=plan.seconds + EXTRA_SECONDS,
    )
    await write(seconds=plan.warm_up_seconds)
    capacity = await write(seconds=plan.seconds)
    for factor in FACTORS:
        leader = await cluster.leader()
        before = await cluster.usage(leader)
        rate = factor * capacity["writes"] / capacity["seconds"]
        seconds = OVERLOAD_TURNS[load] * plan.seconds
        request = {"member": leader, "rate": rate, "seconds": seconds, "command_bytes": plan.command_bytes}
        figures = await _overload(turn, request, within=factor * seconds + EXTRA_SECONDS)
        elections = (await cluster.usage(leader))["term"] - before["term"]
        turn.record({"times_capacity": factor, "offered": rate, **figures, "elections": elections}, load=load)
        turn.report(f"{load} at {factor:g} times its capacity, {figures['missed_percent']:.0f} % of the reads missed")


async def _overload(turn: Turn, request: Mapping[str, object], *, within: float) -> Row:
    """Ask all drivers at once. Each figure of the reads is that of the worst member. Raises BenchmarkFailed."""
    figures: Row = {}
    members: list[Answer] = []
    failures: list[BenchmarkFailed] = []

    async def ask(driver: Child) -> None:
        try:
            answer = await driver.ask(do="overload", within=within, **request)
        except BenchmarkFailed as failure:
            failures.append(failure)
        else:
            members.extend(answer.pop("members"))
            figures.update(answer)

    async with trio.open_nursery() as nursery:
        for driver in turn.cluster.drivers.values():
            nursery.start_soon(ask, driver)
    if failures:
        raise failures[0]
    return {
        **figures,
        "read_p50_ms": max(each["p50_ms"] for each in members),
        "read_p99_ms": max(each["p99_ms"] for each in members),
        "missed_percent": max(each["missed_percent"] for each in members),
    }


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each goal, and then one for each overload of each system."""
    table: list[Row] = []
    for count in ARRIVALS:
        if own := [row for row in rows if row.get("count") == count]:
            what = f"{count:,} subscribers at once"
            table.append(at_most(0.15, _absolute(f"{what}: longest turn, of heartbeat_timeout", own, "longest_turn")))
            table.append(_absolute(f"{what}: states/s", own, "states_per_second"))
    overloads = [row for row in rows if "times_capacity" in row]
    if twofold := [row for row in overloads if (row["load"], row["times_capacity"]) == ("database", 2)]:
        table.append(at_most(0, _absolute("twofold overload: % of reads over 1 s", twofold, "missed_percent")))
        after = side_by_side(*_sides(twofold, "next_read_ms"))
        table.append(at_most(0.05, {"what": "the first read after it, ms", "beside": BASELINE, **after}))
    for ratio in _message_ratios():
        compared = embedded.summarise_ratios(rows, "messages", [ratio])
        table += [{**row, "what": f"{row['what']}: {ratio.figure}"} for row in compared]
    table += embedded.summarise_ratios(rows, "reads", _read_ratios())
    overloads.sort(key=itemgetter("load", "times_capacity"))
    return table + medians(overloads, ("load", "times_capacity", "system"))


def _absolute(what: str, rows: Sequence[Row], figure: str) -> Row:
    """The row's figure is our own, and no ratio."""
    ours, its = ([*side.values()] for side in _sides(rows, figure))
    return {"what": what, "ours": median(ours), "beside": BASELINE, "its": median(its), **spread(ours)}


def _sides(rows: Sequence[Row], figure: str) -> tuple[dict[object, float], dict[object, float]]:
    return by_round(rows, figure, system=SUBJECT.name), by_round(rows, figure, system=BASELINE)


def show(rows: Sequence[Row], columns: Mapping[str, str]) -> None:
    """Print the goals, and the overloads below them."""
    if goals := [row for row in rows if "what" in row]:
        print_table(goals, columns)
    if overloads := [row for row in rows if "what" not in row]:
        print()
        print_table(overloads, OVERLOAD_COLUMNS)
