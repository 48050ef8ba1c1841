"""Many clients with a connection each, beside etcd: their rates, and what they cost the members.

``fleet_client.py`` and etcd's client answer these requests::

    {"do": "join", "count": 200,        {}, when so many more clients have a mirror, or a watch of etcd; they start
     "seconds": 2.0,                    evenly over this time. With jobs, a client of the store also has a singleton
     "with_jobs": false}                and a worker
    {"do": "change", "seconds": 2.0,    as for ``propose``; the next put begins when all clients have the last one
     "command_bytes": 100}
    {"do": "count current"}             {"current": …}, the number of such mirrors; only ``fleet_client.py``
"""

import statistics
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import trio

from . import store
from .children import BenchmarkFailed, output_of, progress, run_child
from .interleaving import Plan, Results, Turn, one_round
from .machine import Meter, allow_open_files, resident_bytes
from .outside import Outside, client_address, etcd_client, leader_address
from .plain import GRPC, plain_clients
from .systems import BASELINE, ETCD, EXTRA_SECONDS, PROGRAMS, START_SECONDS, STORE, Etcd
from .tables import Row, at_least, by_round, side_by_side, yes_or_no

COLUMNS = {name: form for name, form in store.COLUMNS.items() if "cpu" not in name}

LOADS = ("shared", "connections", "plain", "processes", "start", "mirrors", "idle")
"""In the order of their measurement."""

CONNECTIONS = {16: {"put": 0.75, "get": 1.3}, 64: {"put": 0.85, "get": 1.1}}
"""Numbers of connections, with the goal for each call."""
PLAIN_PROCESSES = 16
MIRRORS = 200
FEW, MANY = 100, 1000
"""Numbers of idle clients."""
STARTS = 3
JOINS_PER_TURN = 100
"""So many clients start in the time of one turn. Real processes do not start in step either."""
MIRROR_TURNS, IDLE_TURNS = 5, 10
"""Idle clients are measured for so many turns. The default time includes each of their periodic calls."""
PROCESSES = 4
"""For the idle clients. The event loop of a single one would take so long for a turn that handshakes time out."""
SPARE_FILES = 256

TIMED = "import sys, time; began = time.perf_counter()\n{}; print(time.perf_counter() - began)"
IMPORT_TRIO = TIMED.format("import trio")
FIRST_PUT = TIMED.format(
    "import trio_raft.sync\nwith trio_raft.sync.connect_store(sys.argv[1:]) as s: s.put('first', 1)"
)


@attrs.frozen
class Figure:
    """One row of the table. Its ratio is to etcd's figure, or to ``beside``, which is another one of the store."""

    load: str
    beside: "Figure | None" = None
    least: float | None = None
    most: float | None = None
    """Goals for the ratio."""
    limit: float | None = None
    """A goal for the store's own figure."""


def _shared(call: str) -> Figure:
    return Figure(f"{store.CALLS[call]}, {store.CALLERS} callers of one client")


def _connected(call: str, connections: int) -> Figure:
    return Figure(f"{store.CALLS[call]}, {connections} connections", least=CONNECTIONS[connections][call])


def _plain(callers: str, **goals: float) -> dict[str, Figure]:
    return {call: Figure(f"{store.CALLS[call]}, {callers}", least=least) for call, least in goals.items()}


def _stale(cpu: Figure) -> Figure:
    return Figure(cpu.load.replace("% of a core", "not current"), limit=0)


CALLS = ("put", "get")
ONE_PLAIN = _plain("1 plain-Python caller", put=0.8, get=1.8)
MANY_PLAIN = _plain(f"{PLAIN_PROCESSES} plain-Python processes", put=1, get=2)
TRIO_MS = Figure("import trio, ms")
START_MS = Figure("import and first put, ms", TRIO_MS, most=2.5)
MIRRORS_CPU = Figure(f"{MIRRORS} idle mirrors, % of a core", limit=5)
CHANGE_CPU = Figure(f"a change to {MIRRORS} mirrors, CPU ms", most=2)
CHANGE_MS = Figure(f"a change to {MIRRORS} mirrors, p50 ms")
FEW_CPU, FEW_MIB, FEW_GROWTH = (Figure(f"{FEW} idle clients, {unit}") for unit in ("% of a core", "MiB", "MiB added"))
MANY_CPU = Figure(f"{MANY:,} idle clients, % of a core", limit=25)
MANY_MIB, MANY_GROWTH = (Figure(f"{MANY:,} idle clients, {unit}") for unit in ("MiB", "MiB added"))

FIGURES = (
    *map(_shared, CALLS),
    *(_connected(call, connections) for connections in CONNECTIONS for call in CALLS),
    *ONE_PLAIN.values(),
    *MANY_PLAIN.values(),
    *(START_MS, MIRRORS_CPU, _stale(MIRRORS_CPU), CHANGE_CPU, CHANGE_MS),
    *(FEW_CPU, _stale(FEW_CPU), MANY_CPU, _stale(MANY_CPU)),
    Figure(MANY_CPU.load, FEW_CPU, most=10),
    Figure(MANY_MIB.load, FEW_MIB, most=10),
    Figure(MANY_GROWTH.load, FEW_GROWTH),
)


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, system and figure. The idle clients get new members, whose memory is unused."""
    allow_open_files(MANY + SPARE_FILES)
    plan = attrs.evolve(store.with_store(plan), loads=plan.loads or LOADS)
    of_store = attrs.evolve(plan, systems=[system for system in plan.systems if not isinstance(system, Etcd)])
    for number in range(plan.rounds):
        if set(plan.loads) != {"idle"}:
            await one_round(plan, number, results, partial(_measure_turn, plan))
        if "idle" in plan.loads:
            await one_round(of_store, number, results, partial(_measure_idle_clients, plan))


async def _measure_turn(plan: Plan, turn: Turn) -> None:
    is_etcd = isinstance(turn.system, Etcd)
    if {"shared", "connections"} & set(plan.loads):
        async with store.any_client(turn, plan) as client:
            await _measure_rates(plan, client)
    if "plain" in plan.loads:
        await _measure_plain(plan, turn, ONE_PLAIN, processes=1)
    if "processes" in plan.loads:
        await _measure_plain(plan, turn, MANY_PLAIN, processes=PLAIN_PROCESSES)
    if "start" in plan.loads and not is_etcd:
        await _measure_start(turn)
    if "mirrors" in plan.loads:
        async with _fleet(plan, turn) as fleet:
            await _measure_mirrors(plan, fleet)


def record(turn: Turn, figure: Figure, value: float, details: Row | None = None) -> None:
    """Add one figure to the results, and print it."""
    turn.record({**(details or {}), "value": value}, load=figure.load)
    turn.report(f"{figure.load}: {value:,.2f}")


async def _measure_rate(plan: Plan, client: Outside, figure: Figure, call: str, callers: int) -> None:
    figures = await client.measure(call, callers=callers, seconds=plan.seconds)
    record(client.turn, figure, float(figures["writes_per_second"] or 0), figures)


async def _measure_rates(plan: Plan, client: Outside) -> None:
    await store.fill_and_warm_up(client, plan)
    for call in CALLS if "shared" in plan.loads else ():
        await _measure_rate(plan, client, _shared(call), call, store.CALLERS)
    for connections in CONNECTIONS if "connections" in plan.loads else ():
        await client.connect(connections)
        for call in CALLS:
            await _measure_rate(plan, client, _connected(call, connections), call, connections)


async def _measure_plain(plan: Plan, turn: Turn, figure_of: Mapping[str, Figure], *, processes: int) -> None:
    if isinstance(turn.system, Etcd) and not (GRPC / "grpc").exists():
        progress(f"skipped: grpcio is not installed ({GRPC} is missing): run benchmarks/peers/install.sh")
        return
    async with plain_clients(plan, turn, processes) as clients:
        for call, figure in figure_of.items():
            figures = await clients.measure(call, seconds=plan.seconds)
            record(turn, figure, float(figures["writes_per_second"] or 0), figures)


async def _measure_start(turn: Turn) -> None:
    """An installed package has its bytecode. The first start writes that, and the median leaves it out."""
    python, address = ("env", "-u", "PYTHONDONTWRITEBYTECODE", *turn.system.python, "-P"), await leader_address(turn)

    async def milliseconds(program: str) -> float:
        return 1000 * float(await output_of([*python, "-c", program, address], within=START_SECONDS))

    pairs = [(await milliseconds(IMPORT_TRIO), await milliseconds(FIRST_PUT)) for _ in range(STARTS)]
    for figure, times in zip((TRIO_MS, START_MS), zip(*pairs, strict=True), strict=True):
        record(turn, figure, statistics.median(times))


@asynccontextmanager
async def _fleet(plan: Plan, turn: Turn, addresses: Sequence[str] = (), number: int = 0) -> AsyncIterator[Outside]:
    """Without ``addresses``, all clients use the leader, as etcd's do here."""
    if isinstance(turn.system, Etcd):
        yield await etcd_client(turn, command_bytes=plan.command_bytes)
        return
    command = [*turn.system.python, str(PROGRAMS / "fleet_client.py"), *(addresses or [await leader_address(turn)])]
    async with run_child("fleet", command, plan.directory / f"fleet{number}.log") as child:
        yield Outside(turn, child, plan.command_bytes)


async def _join(plan: Plan, fleets: Sequence[Outside], count: int, *, with_jobs: bool) -> None:
    each = count // len(fleets)
    seconds = plan.seconds * each / JOINS_PER_TURN
    for fleet in fleets:
        await fleet.child.ask(
            do="join", count=each, seconds=seconds, with_jobs=with_jobs, within=seconds + EXTRA_SECONDS
        )
    await trio.sleep(plan.seconds)


def _members(turn: Turn) -> list[int]:
    return [server.process.pid for server in turn.cluster.servers.values()]


async def _measure_idle_time(fleets: Sequence[Outside], figure: Figure, clients: int, seconds: float) -> None:
    """Record the busiest member's share of a core. Stale mirrors would show that it has not served all clients."""
    turn, generators = fleets[0].turn, [fleet.child.process.pid for fleet in fleets]
    term = (await turn.cluster.usage(turn.leader))["term"]
    meter = Meter([*_members(turn), *generators])
    await trio.sleep(seconds)
    spent = meter.read()
    if (await turn.cluster.usage(turn.leader))["term"] != term:
        raise BenchmarkFailed(f"the leader changed while {clients} idle clients were measured")
    percent = {process: 100 * used / spent.seconds for process, used in spent.by_process.items()}
    of_clients = sum(map(percent.pop, generators))
    details: Row = {"clients_percent": of_clients, "others_percent": round(100 * spent.others_share, 1)}
    record(turn, figure, max(percent.values()), details)
    if not isinstance(turn.system, Etcd):
        answers = [await fleet.child.ask(do="count current", within=EXTRA_SECONDS) for fleet in fleets]
        record(turn, _stale(figure), clients - sum(answer["current"] for answer in answers))


async def _measure_mirrors(plan: Plan, fleet: Outside) -> None:
    await _join(plan, [fleet], MIRRORS, with_jobs=False)
    await _measure_idle_time([fleet], MIRRORS_CPU, MIRRORS, MIRROR_TURNS * plan.seconds)
    meter = Meter(_members(fleet.turn))
    figures = await fleet.measure_own("change", callers=1, seconds=2 * plan.seconds)
    record(fleet.turn, CHANGE_CPU, 1000 * sum(meter.read().by_process.values()) / int(figures["writes"] or 0), figures)
    record(fleet.turn, CHANGE_MS, float(figures["p50_ms"] or 0))


async def _measure_idle_clients(plan: Plan, turn: Turn) -> None:
    def largest_mib() -> float:
        return max(map(resident_bytes, _members(turn))) / (1 << 20)

    empty, joined = largest_mib(), 0
    async with AsyncExitStack() as stack:
        addresses = [await client_address(turn, member) for member in turn.cluster.servers]
        fleets = [await stack.enter_async_context(_fleet(plan, turn, addresses, n)) for n in range(PROCESSES)]
        for clients, cpu, size, growth in (
            (FEW, FEW_CPU, FEW_MIB, FEW_GROWTH),
            (MANY, MANY_CPU, MANY_MIB, MANY_GROWTH),
        ):
            await _join(plan, fleets, clients - joined, with_jobs=True)
            joined = clients
            await _measure_idle_time(fleets, cpu, clients, IDLE_TURNS * plan.seconds)
            record(turn, size, mib := largest_mib())
            record(turn, growth, mib - empty)


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each figure that was measured, with its goal, and those beside a baseline."""

    def values(system: str, figure: Figure) -> dict[object, float]:
        return by_round(rows, "value", system=system, load=figure.load)

    def row(figure: Figure, beside: str, theirs: dict[object, float]) -> Row:
        figures = side_by_side(values(STORE.name, figure), theirs)
        return {"load": figure.load, "beside": beside if theirs else None, **figures}

    table = []
    for figure in FIGURES:
        if (other := figure.beside) is None:
            table.append(with_goal(figure, row(figure, ETCD.name, values(ETCD.name, figure))))
        else:
            table.append(with_goal(figure, row(figure, other.load, values(STORE.name, other))))
    changes = {figure.load: row(figure, BASELINE, values(BASELINE, figure)) for figure in FIGURES}
    return [each for each in table if each["rounds"]] + [each for each in changes.values() if each["beside"]]


def with_goal(figure: Figure, row: Row) -> Row:
    """The row with the goal of its figure and the verdict, if that has a goal."""
    if figure.least is not None:
        return at_least(figure.least, row)
    column, most = ("figure", figure.most) if figure.limit is None else ("ours", figure.limit)
    if most is None:
        return row
    met = None if (found := row[column]) is None else yes_or_no(float(found) <= most)
    return {**row, "goal": f"≤ {most:g}" if figure.limit is None else f"ours ≤ {most:g}", "met": met}
