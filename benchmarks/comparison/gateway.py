"""``trio-raft serve --etcd`` beside etcd's own JSON gateway. ``gateway_client.py`` drives both."""

import sys
from collections.abc import Mapping, Sequence
from functools import partial

import attrs

from .children import BenchmarkFailed
from .interleaving import Plan, Results, Turn, each_turn
from .outside import Outside
from .store import KEYS, LEAST_OF_BASELINE, callers_in_words
from .systems import BASELINE, ETCD, PROGRAMS, SUBJECT, Driven, Etcd, Served, System
from .tables import Row, at_least, by_round, medians, side_by_side

COLUMNS = {
    "load": "{}",
    "system": "{}",
    "per_second": "{:,.0f}",
    "p50_ms": "{:.2f}",
    "p99_ms": "{:.2f}",
    "member_cpu_us": "{:,.0f}",
    "cpu_us_per_command": "{:,.0f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
    "rounds": "{:d}",
}

CALLERS = 16
"""Each has a connection of its own."""
FILLERS = 128
"""So many callers write the keys first. Fewer would take long if the links are delayed."""
CALLS = {"put": "puts", "get": "ranges of 1 key", "page": "ranges of 100 keys"}
LEAST = 0.8
"""The goal for each ratio to etcd."""

DRIVER = (sys.executable, str(PROGRAMS / "gateway_client.py"))


def with_gateway(system: System, driver: tuple[str, ...] = DRIVER) -> System:
    """The system as this measurement runs it."""
    if system.name in (SUBJECT.name, BASELINE):
        # -P: a package in the working directory would come before that of the baseline.
        return Served(system.name, (*system.python, "-P", "-m", "trio_raft", "serve"), system.remark, driver=driver)
    return attrs.evolve(system, driver=driver, needs=None, remark="") if isinstance(system, Etcd) else system


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and load."""
    await each_turn(plan, results, partial(_measure_turn, plan))


async def _measure_turn(plan: Plan, turn: Turn) -> None:
    if not isinstance(turn.system, Driven):
        raise BenchmarkFailed(f"only {SUBJECT.name} and {ETCD.name} have a gateway")
    driver = turn.cluster.driver_of(turn.leader)
    await Outside(turn, driver, plan.command_bytes).call_each("put", callers=FILLERS, count=KEYS)
    follower = next(name for name in turn.cluster.servers if name != turn.leader)
    for role, member in (("leader", turn.leader), ("follower", follower)):
        # The figures of "the leader" are then those of the member that is called.
        client = Outside(attrs.evolve(turn, leader=member), driver, plan.command_bytes)
        load_of = partial(client.measure_own, "call", member=member, keys=KEYS)
        await load_of(call="put", callers=CALLERS, seconds=plan.warm_up_seconds)
        for call, unit in CALLS.items():
            for callers in plan.callers:
                figures = await load_of(call=call, callers=callers, seconds=plan.seconds)
                if await turn.cluster.leader() != turn.leader:
                    raise BenchmarkFailed("the leader changed")
                figures["per_second"] = figures.pop("writes_per_second")
                figures["member_cpu_us"] = figures.pop("leader_cpu_us_per_command")
                load = f"{unit} at a {role}, {callers_in_words(callers)}"
                turn.record(figures, load=load)
                turn.report(f"{load}: {figures['per_second']:,.0f}/s")


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each load and system. Ours has the verdict beside etcd, and a baseline's that beside itself."""
    table: list[Row] = []
    for load in dict.fromkeys(row["load"] for row in rows):
        rates_of = partial(by_round, rows, "per_second", load=load)
        ours = rates_of(system=SUBJECT.name)
        verdicts = {
            SUBJECT.name: at_least(LEAST, side_by_side(ours, rates_of(system=ETCD.name))),
            BASELINE: at_least(LEAST_OF_BASELINE, side_by_side(ours, rates_of(system=BASELINE))),
        }
        of_load = medians([row for row in rows if row["load"] == load], ("load", "system"))
        rates = _rates_of_median_rounds(verdicts)
        for row in of_load:
            system = str(row["system"])
            table.append(row | verdicts.get(system, {}) | {"per_second": rates.get(system, row["per_second"])})
    return table


def _rates_of_median_rounds(verdicts: Mapping[str, Row]) -> Row:
    """By system. Our rate has one cell for two ratios, and agrees with that to etcd if both were measured."""
    rates: Row = {}
    for peer, verdict in ((BASELINE, verdicts[BASELINE]), (ETCD.name, verdicts[SUBJECT.name])):
        if verdict["figure"] is not None:
            rates |= {SUBJECT.name: verdict["ours"], peer: verdict["its"]}
    return rates
