"""A ``Replicated`` class: its writes beside a hand-written machine and beside PySyncObj, and with a large state."""

import json
import sys
from collections.abc import Sequence
from functools import partial
from importlib.metadata import distributions
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs
import trio

from . import replicated_size
from .interleaving import Plan, Results, Turn, one_round, warm_up
from .store import LEAST_OF_BASELINE, callers_in_words
from .systems import BASELINE, PEERS, PROGRAMS, SUBJECT, System
from .tables import Row, at_least, by_round, side_by_side, spread, yes_or_no
from .writes import measure_request

STATES = ("numbers", "records", "nested", "thread")
LOADS = ("hand-written", "pysyncobj", *STATES)

COLUMNS = {
    "what": "{}",
    "ours": "{:,.0f}",
    "beside": "{}",
    "its": "{:,.0f}",
    "figure": "{:,.2f}",
    "lowest": "{:,.2f}",
    "highest": "{:,.2f}",
    "goal": "{}",
    "met": "{}",
}

CALLERS = (1, 64)
PAIRS = 10
"""Of short turns in a round, beside the hand-written machine."""
IN_FLIGHT = (64, 1024, 8192)

PACKAGES = PEERS / f"pysyncobj-{sys.implementation.cache_tag}"
TUNED = {"logCompactionMinEntries": 100_000}
"""As rarely as trio_raft takes snapshots."""
SETTINGS: dict[str, dict[str, object]] = {
    "default": {},
    "no batches": {**TUNED, "appendEntriesUseBatch": False},
    "fast timers": {**TUNED, "autoTickPeriod": 0.001, "appendEntriesPeriod": 0.001},
}
"""Without batches, PySyncObj is fastest for one caller; with fast timers, for many calls in flight."""


@attrs.frozen
class PySyncObj(System):
    """PySyncObj, which runs on this interpreter."""

    async def version(self) -> str | None:
        """That of the installed package."""
        await trio.lowlevel.checkpoint()
        return next((each.version for each in distributions(name="pysyncobj", path=[str(PACKAGES)])), None)


PYSYNCOBJ = PySyncObj(
    "pysyncobj",
    ("env", f"PYTHONPATH={PACKAGES}", sys.executable, str(PROGRAMS / "pysyncobj_node.py")),
    remark="with its journal file, which it does not sync",
    needs=PACKAGES / "pysyncobj",
)


def _node(name: str, program: str, variant: str) -> System:
    return System(name, (sys.executable, str(PROGRAMS / program), variant))


METHODS = _node(SUBJECT.name, "replicated_node.py", "methods")
PLAIN = _node("trio_raft.sync", "replicated_node.py", "plain")
HAND_WRITTEN = _node("hand-written", "replicated_node.py", "hand-written")


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and load."""
    loads = plan.loads or LOADS
    for number in range(plan.rounds):
        if SUBJECT in plan.systems and "hand-written" in loads:
            pairs = partial(_measure_pairs, plan, _beside_methods(plan))
            await one_round(attrs.evolve(plan, systems=[METHODS]), number, results, pairs)
        if "pysyncobj" in loads:
            await one_round(attrs.evolve(plan, systems=_peers(plan)), number, results, partial(_measure_peer, plan))
        for state in STATES:
            if SUBJECT in plan.systems and state in loads:
                ours = _node(SUBJECT.name, "replicated_size_node.py", state)
                large = attrs.evolve(plan, systems=[ours, *_on_baseline(plan, ours)])
                await one_round(large, number, results, partial(replicated_size.measure_turn, plan, state))


def _beside_methods(plan: Plan) -> System:
    """The class on a baseline's package, or else the hand-written machine."""
    return next(iter(_on_baseline(plan, METHODS)), HAND_WRITTEN)


def _on_baseline(plan: Plan, ours: System) -> list[System]:
    """The same program on the baseline's package, if there is one."""
    baselines = [system for system in plan.systems if system.name == BASELINE]
    return [attrs.evolve(system, program=(*system.python, *ours.program[1:])) for system in baselines]


def _peers(plan: Plan) -> list[System]:
    systems = [METHODS, PLAIN] if SUBJECT in plan.systems else []
    if PYSYNCOBJ in plan.systems:
        for name, settings in SETTINGS.items():
            systems.append(System(f"{PYSYNCOBJ.name}, {name}", (*PYSYNCOBJ.program, json.dumps(settings))))
    return systems


async def _measure_pairs(plan: Plan, other: System, turn: Turn) -> None:
    """Both clusters keep running, because they differ by less than the machine drifts. The order alternates."""
    with TemporaryDirectory(dir=plan.directory) as directory:
        async with other.start(Path(directory), len(turn.cluster.servers)) as cluster:
            sides = [turn, attrs.evolve(turn, system=other, cluster=cluster, leader=await cluster.leader())]
            for side in sides:
                await warm_up(side.cluster, side.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
            for callers in CALLERS:
                for pair in range(PAIRS):
                    for side in sides:
                        figures = await _load(plan, side, "propose", callers, seconds=plan.seconds / 4)
                        numbered = attrs.evolve(side, round=(turn.round - 1) * PAIRS + pair + 1)
                        numbered.record(figures, load="hand-written", what=f"writes/s, {callers_in_words(callers)}")
                    sides.reverse()


async def _measure_peer(plan: Plan, turn: Turn) -> None:
    await _load(plan, turn, "propose", 1, seconds=plan.warm_up_seconds)
    loads = {"writes/s, 1 caller": ("propose", 1)}
    if turn.system != PLAIN:
        loads |= {f"writes/s, {count:,} in flight": ("submit", count) for count in IN_FLIGHT}
    for what, (do, count) in loads.items():
        figures = await _load(plan, turn, do, count, seconds=plan.seconds)
        turn.record(figures, load="pysyncobj", what=what)
        turn.report(f"{what}: {figures['writes_per_second']:,.0f}")


async def _load(plan: Plan, turn: Turn, do: str, callers: int, *, seconds: float) -> Row:
    size = plan.command_bytes
    load = partial(turn.cluster.load, turn.leader, do=do, callers=callers, seconds=seconds, command_bytes=size)
    return await measure_request(turn.cluster, turn.leader, load, callers=callers, command_bytes=size)


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each load and peer, and for each figure of a large state."""
    return [
        *_ratios([row for row in rows if row.get("load") == "hand-written"], goal=0.9),
        *_ratios([row for row in rows if row.get("load") == "pysyncobj"], goal=1),
        *_sizes([row for row in rows if "load" not in row]),
    ]


def _ratios(rows: Sequence[Row], *, goal: float) -> list[Row]:
    rates = partial(by_round, rows, "writes_per_second")
    ours = (METHODS.name, PLAIN.name)
    peers: list[str | None] = [name for name in dict.fromkeys(str(row["system"]) for row in rows) if name not in ours]
    table = []
    for system, what in dict.fromkeys((row["system"], row["what"]) for row in rows if row["system"] in ours):
        for peer in peers or [None]:
            names: Row = {"what": f"{what}, plain Python" if system == PLAIN.name else what, "beside": peer}
            figures = side_by_side(rates(system=system, what=what), rates(system=peer, what=what))
            table.append(at_least(LEAST_OF_BASELINE if peer == BASELINE else goal, {**names, **figures}))
    return table


def _sizes(rows: Sequence[Row]) -> list[Row]:
    table: list[Row] = []
    own = [row for row in rows if row.get("system") != BASELINE]
    for what in dict.fromkeys(str(row["what"]) for row in own):
        ours = by_round(own, "value", what=what)
        earlier = by_round(rows, "value", what=what, system=BASELINE)
        figures = spread([*ours.values()])
        if what.endswith(replicated_size.ELECTIONS):
            figures |= {"goal": "0", "met": yes_or_no(not figures["highest"])}
        elif earlier and all(earlier.values()):
            figures = {"beside": BASELINE, **side_by_side(ours, earlier)}
        table.append({"what": what, **figures})
    return table
