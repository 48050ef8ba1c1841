"""A node inside an application: beside threads that compute, reading SQLite, and with one caller's writes.

Each row of the table is a ratio of two *trials*: a request to a cluster of some *setup*. The sides of a ratio may
differ by less than the machine drifts. So all clusters of a load run at once, and its trials take short turns.

Beside the requests of ``systems`` and ``sqlite``, the plain node of ``replicated_node.py`` answers::

    {"do": "pace", "rate": 20,             as for ``propose``. So many writes begin each second, even if earlier ones
     "seconds": 1.0, "command_bytes": 100} still wait

If a request to a Python program has ``"threads": 4``, so many threads compute in its process meanwhile, and the answer
has their ``work_per_second``.
"""

import json
import statistics
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal

import attrs

from . import sqlite
from .children import BenchmarkFailed, progress
from .interleaving import Plan, Results, Turn
from .machine import Meter
from .outside import Outside, python_client
from .plain import plain_clients
from .store import LEAST_OF_BASELINE, callers_in_words
from .systems import BASELINE, EXTRA_SECONDS, HASHICORP, PROGRAMS, SUBJECT, Cluster, System
from .tables import Row, at_least, at_most, by_round, side_by_side

COLUMNS = sqlite.COLUMNS

MEMBERS = 3
RATE, LATENCY, WORK = "writes_per_second", "p50_ms", "work_per_second"
PACED_WRITES_PER_SECOND = 20


@attrs.frozen
class Setup:
    """The program of a cluster's members, and where its callers run."""

    program: str | None
    """None for a peer, which has its own."""
    options: tuple[str, ...] = ()
    rows: int = 0
    """Of its database, at the start."""
    client: Literal["plain", "asyncio"] | None = None
    """None if the callers run in the leader's process."""
    subscribers: int = 0
    """In the leader's process."""


BYTES = Setup("throughput_node.py")
INLINE = Setup("throughput_node.py", ('--settings={"inline_writes": true}',))
PLAIN = Setup("replicated_node.py", ("plain",))
PYTHONS_INTERVAL = Setup("replicated_node.py", ("plain", '--settings={"switch_interval": 0}'))
SQLITE = Setup("sqlite_node.py", rows=sqlite.ROWS)
PLAIN_SQLITE = Setup("sqlite_node.py", ("--plain",), rows=sqlite.ROWS)
PEER = Setup(None)
PEER_SQLITE = Setup(None, rows=sqlite.ROWS)


@attrs.frozen
class Trial:
    """One request, which is repeated in each round."""

    name: str
    setup: Setup
    request: Mapping[str, object] = attrs.field(hash=False)
    callers: int = 1

    @property
    def labels(self) -> Row:
        """They tell its figures from those of all other trials."""
        setup = " ".join([self.setup.program or "peer", *self.setup.options])
        return {"trial": self.name, "setup": setup, "request": json.dumps(self.request), "callers": self.callers}


@attrs.frozen
class Ratio:
    """One row of the table, or one for each baseline."""

    ours: Trial
    peer: str
    """The first word in the name of the system that runs ``theirs``."""
    theirs: Sequence[Trial]
    """Of several trials or builds, the one with the highest median counts."""
    figure: str = RATE
    least: float | None = None
    most: float | None = None


def _beside_busy_threads(name: str, setup: Setup, goals: Mapping[int, float | None], **request: str) -> list[Ratio]:
    """``goals``: by the number of threads."""
    idle = Trial("no busy thread", setup, request)
    ratios = []
    for threads, most in goals.items():
        busy = Trial(f"{name}, {_threads_in_words(threads)}, ms", setup, {**request, "threads": threads})
        ratios.append(Ratio(busy, SUBJECT.name, [idle], LATENCY, most=most))
        ratios.append(Ratio(busy, BASELINE, [busy], LATENCY))
    return ratios


def _threads_in_words(threads: int) -> str:
    return "1 busy thread" if threads == 1 else f"{threads} busy threads"


def _styles() -> list[Ratio]:
    no_goals: dict[int, float | None] = {1: None, 4: None}
    plain_client = Setup("store_node.py", client="plain")
    asyncio_client = Setup("throughput_node.py", ("--max-clients=1",), client="asyncio")
    return [
        *_beside_busy_threads("Trio write", Setup("replicated_node.py", ("methods",)), no_goals, do="propose"),
        *_beside_busy_threads("asyncio write", Setup("replicated_node.py", ("asyncio",)), no_goals, do="propose"),
        *_beside_busy_threads("plain SQLite insert", PLAIN_SQLITE, no_goals, do="insert"),
        *_beside_busy_threads("plain client's put", plain_client, no_goals, do="call", call="put"),
        *_beside_busy_threads("asyncio client's write", asyncio_client, no_goals, do="call", call="put"),
    ]


def _application() -> list[Ratio]:
    ratios = []
    for rate in (0, PACED_WRITES_PER_SECOND):
        for threads in (1, 4):
            request = {"do": "pace", "rate": rate, "threads": threads}
            ours = Trial(f"work/s of {_threads_in_words(threads)}, {rate} writes/s", PLAIN, request)
            ratios.append(Ratio(ours, SUBJECT.name, [Trial("switch_interval=0", PYTHONS_INTERVAL, request)], WORK))
    return ratios


def _point_reads(setup: Setup, callers: int, consistency: str, *, quick: bool, least: float | None) -> list[Ratio]:
    who = "a plain thread" if setup == PLAIN_SQLITE else callers_in_words(callers)
    request = {"do": "read", "consistency": consistency, "quick": quick}
    ours = Trial(f"reads/s, {who}, {sqlite.read_in_words(consistency, quick=quick)}", setup, request, callers)
    pools = [
        Trial(sqlite.connections_in_words(size), PEER_SQLITE, {"do": "read", "connections": size}, callers)
        for size in sqlite.CONNECTIONS
        if size <= callers
    ]
    beside_dqlite = Ratio(ours, sqlite.DQLITE.name, pools, least=least)
    return [beside_dqlite] if quick else [beside_dqlite, Ratio(ours, BASELINE, [ours], least=LEAST_OF_BASELINE)]


def _reads() -> list[Ratio]:
    return [
        *_point_reads(SQLITE, 64, "linearizable", quick=False, least=1),
        *_point_reads(SQLITE, 64, "linearizable", quick=True, least=1),
        *_point_reads(SQLITE, 1, "lease", quick=True, least=1.5),
        *_point_reads(SQLITE, 64, "lease", quick=True, least=1),
        *_point_reads(PLAIN_SQLITE, 1, "lease", quick=False, least=2),
        *_point_reads(PLAIN_SQLITE, 1, "lease", quick=True, least=2),
    ]


def _lone_writes() -> list[Ratio]:
    request = {"do": "propose"}
    default = Trial("writes/s, 1 caller", BYTES, request)
    inline = Trial("writes/s, 1 caller, inline_writes", INLINE, request)
    peers = [Trial("1 caller", PEER, request)]
    return [
        Ratio(default, BASELINE, [default], least=1.15),
        Ratio(default, HASHICORP.name, peers),
        Ratio(inline, HASHICORP.name, peers, least=1),
        Ratio(inline, BASELINE, [default], least=1.45),
    ]


def _many_writes() -> list[Ratio]:
    trials = [Trial(f"writes/s, {callers_in_words(count)}", BYTES, {"do": "propose"}, count) for count in (64, 1024)]
    return [Ratio(trial, BASELINE, [trial], least=LEAST_OF_BASELINE) for trial in trials]


RATIOS = {
    "busy": _beside_busy_threads("plain write", PLAIN, {1: 8, 4: 30}, do="propose"),
    "reads": _reads(),
    "writes": _lone_writes(),
    "many-writes": _many_writes(),
    "styles": _styles(),
    "application": _application(),
}
LOADS = tuple(RATIOS)
DEFAULT_LOADS = ("busy", "reads", "writes")


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each load, round, system and trial, and one for the use of the machine during each load."""
    for load in plan.loads or DEFAULT_LOADS:
        await measure_ratios(plan, results, load, RATIOS[load])


async def measure_ratios(plan: Plan, results: Results, load: str, ratios: Sequence[Ratio]) -> None:
    """Measure one load."""
    trials = _trials(ratios, plan.systems)
    async with AsyncExitStack() as running:
        drivers = await _start(plan, results, trials, running)
        turns = [(drivers[system, trial.setup], trial) for system, trial in trials if (system, trial.setup) in drivers]
        await _take_turns(plan, results, load, turns)


def _trials(ratios: Sequence[Ratio], systems: Sequence[System]) -> list[tuple[System, Trial]]:
    """Each one once. The sides of a ratio follow each other where they can."""
    found: list[tuple[System, Trial]] = []
    for ratio in ratios:
        for name, trials in ((SUBJECT.name, [ratio.ours]), (ratio.peer, ratio.theirs)):
            found += [(system, trial) for system in systems if _is_a(name, system.name) for trial in trials]
    return list(dict.fromkeys(found))


def _is_a(peer: str, system: object) -> bool:
    return str(system).partition(" ")[0] == peer


async def _start(
    plan: Plan, results: Results, trials: Sequence[tuple[System, Trial]], running: AsyncExitStack
) -> dict[tuple[System, Setup], Outside]:
    """Start the clusters, and return the process with the callers of each. All elect their leaders at the same time."""
    clusters: dict[tuple[System, Setup], tuple[Cluster, Path]] = {}
    for system, setup in dict.fromkeys((system, trial.setup) for system, trial in trials):
        directory = Path(running.enter_context(TemporaryDirectory(dir=plan.directory)))
        with _reporting(results, system.name):
            cluster = await running.enter_async_context(with_program(system, setup).start(directory, MEMBERS))
            clusters[system, setup] = (cluster, directory)
    drivers = {}
    for (system, setup), (cluster, directory) in clusters.items():
        with _reporting(results, system.name):
            turn = Turn(system=system, round=0, cluster=cluster, leader=await cluster.leader(), results=results)
            drivers[system, setup] = await _driver(attrs.evolve(plan, directory=directory), turn, setup, running)
    return drivers


def with_program(system: System, setup: Setup) -> System:
    """The system, whose members run the setup's program."""
    if setup.program is None:
        return system
    return attrs.evolve(system, program=(*system.python, str(PROGRAMS / setup.program), *setup.options))


async def _driver(plan: Plan, turn: Turn, setup: Setup, running: AsyncExitStack) -> Outside:
    size = plan.command_bytes
    if setup.client == "plain":
        clients = await running.enter_async_context(plain_clients(plan, turn, 1))
        return Outside(turn, clients.children[0], size)
    if setup.client == "asyncio":
        return await running.enter_async_context(
            python_client(turn, "throughput_client.py", loop="asyncio", directory=plan.directory, command_bytes=size)
        )
    leader = turn.cluster.driver_of(turn.leader)
    if setup.rows:
        await leader.ask(do="fill", count=setup.rows, command_bytes=size, within=EXTRA_SECONDS)
    if setup.subscribers:
        await leader.ask(do="subscribe", count=setup.subscribers, within=EXTRA_SECONDS)
    return Outside(turn, leader, size)


async def _take_turns(plan: Plan, results: Results, load: str, turns: Sequence[tuple[Outside, Trial]]) -> None:
    """The order alternates. Round 0 only warms up. A trial that fails takes no further turn."""
    processes = {driver.child.process.pid for driver, _ in turns}
    meter = Meter(processes.union(*(driver.turn.cluster.processes().values() for driver, _ in turns)))
    for number in range(plan.rounds + 1):
        passed = []
        for driver, trial in turns:
            system = driver.turn.system.name
            with _reporting(results, f"round {number}, {system}, {trial.name}"):
                figures = await _measure_turn(driver, trial, plan.seconds if number else plan.seconds / 2)
                if number:
                    results.rows.append({"system": system, "load": load, **trial.labels, **figures, "round": number})
                passed.append((driver, trial))
        if number and passed:
            progress(f"{load}: round {number} of {plan.rounds}")
        turns = passed[::-1]
    # Over all rounds, because one is too short for the kernel's ticks.
    if turns:
        results.rows.append({"others_percent": round(100 * meter.read().others_share, 1)})


async def _measure_turn(driver: Outside, trial: Trial, seconds: float) -> Row:
    request = dict(trial.request)
    figures = await driver.measure_own(str(request.pop("do")), callers=trial.callers, seconds=seconds, **request)
    del figures["others_percent"]  # It counts the clusters that wait for their turn.
    return figures


@contextmanager
def _reporting(results: Results, who: str) -> Iterator[None]:
    """Note a failure, and go on after the block."""
    try:
        yield
    except BenchmarkFailed as failure:
        results.failures.append(f"{who}: {failure}")
        progress(results.failures[-1])


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each ratio and baseline. Our figure stands alone if nothing was measured beside it."""
    return [row for load, ratios in RATIOS.items() for row in summarise_ratios(rows, load, ratios)]


def summarise_ratios(rows: Sequence[Row], load: str, ratios: Sequence[Ratio]) -> list[Row]:
    """The rows of one load."""
    table = []
    measured = [row for row in rows if row.get("load") == load]
    for trial in dict.fromkeys(ratio.ours for ratio in ratios):
        own = [ratio for ratio in ratios if ratio.ours == trial]
        ours = by_round(measured, own[0].figure, system=SUBJECT.name, **trial.labels)
        compared = [
            _with_goal(ratio, {"what": trial.name, "beside": beside, **side_by_side(ours, theirs)})
            for ratio in own
            for beside, theirs in _other_sides(ratio, measured).items()
        ]
        if compared:
            table += compared
        elif ours:
            table.append({"what": trial.name, **side_by_side(ours, {})})
    return table


def _other_sides(ratio: Ratio, rows: Sequence[Row]) -> dict[str, dict[object, float]]:
    """The figures by round: of each baseline, or of the best among the peer's builds and trials."""
    sides = {}
    for system in dict.fromkeys(str(row["system"]) for row in rows if _is_a(ratio.peer, row["system"])):
        for trial in ratio.theirs:
            if figures := by_round(rows, ratio.figure, system=system, **trial.labels):
                sides[_side_in_words(ratio, system, trial)] = figures
    if ratio.peer == BASELINE or not sides:
        return sides
    best = max(sides, key=lambda name: statistics.median(sides[name].values()))
    return {best: sides[best]}


def _side_in_words(ratio: Ratio, system: str, trial: Trial) -> str:
    if system == SUBJECT.name:
        return trial.name
    return f"{system}, {trial.name}" if len(ratio.theirs) > 1 else system


def _with_goal(ratio: Ratio, row: Row) -> Row:
    if ratio.least is not None:
        return at_least(ratio.least, row)
    return row if ratio.most is None else at_most(ratio.most, row)
