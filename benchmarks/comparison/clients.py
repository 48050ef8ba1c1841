"""A client in its own process, beside embedded callers and etcd's Go client, and each ratio beside its goal."""

import statistics
from collections.abc import Sequence
from functools import partial

import attrs
import trio

from .children import BenchmarkFailed, deadline
from .interleaving import Plan, Results, Turn, each_turn, warm_up
from .machine import resident_bytes
from .outside import Outside, etcd_client, python_client
from .systems import ETCD, EXTRA_SECONDS, SUBJECT, Etcd
from .tables import Row, at_least, side_by_side, spread, yes_or_no
from .writes import measure_load

COLUMNS = {
    "load": "{}",
    "per_second": "{:,.0f}",
    "beside": "{}",
    "its_per_second": "{:,.0f}",
    "figure": "{:.2f}",
    "lowest": "{:.2f}",
    "highest": "{:.2f}",
    "goal": "{}",
    "met": "{}",
    "rounds": "{:d}",
}

MANY, MOST = 64, 256
"""Numbers of callers. They are fixed, because the goals are for them."""
KEYS = 4096
WAITING = 10_000
PAIRS = 6
"""Turns with and without waiting queries in each round. They are short, so that other programs disturb both alike."""
POLL_SECONDS = 0.02

CLIENT, ASYNCIO, EMBEDDED, NONE_WAITING = "Trio client", "asyncio client", "embedded", "none waiting"


@attrs.frozen
class Load:
    """What the callers of one client process do."""

    name: str
    call: str
    callers: int
    connections: int = 1


ONE_WRITER = Load("writes, 1 caller", "put", 1)
MANY_WRITERS = Load(f"writes, {MANY} callers", "put", MANY)
MOST_WRITERS = Load(f"writes, {MOST} callers", "put", MOST)
QUERIES = Load(f"queries, {MANY} callers", "get", MANY)
CONNECTIONS = Load(f"writes, {MANY} connections", "put", MANY, connections=MANY)
BESIDE_WAITING = f"writes, {WAITING:,} queries wait"
MEMORY = "KiB per waiting query"


@attrs.frozen
class Goal:
    """One row of the table: the rate of ``who`` is at least this multiple of that of ``beside``."""

    load: str
    beside: str
    least: float
    who: str = CLIENT


GOALS = (
    Goal(ONE_WRITER.name, ETCD.name, 0.8),
    Goal(MANY_WRITERS.name, EMBEDDED, 0.6),
    Goal(MANY_WRITERS.name, ETCD.name, 2),
    Goal(MOST_WRITERS.name, EMBEDDED, 0.6),
    Goal(MOST_WRITERS.name, ETCD.name, 2),
    Goal(QUERIES.name, ETCD.name, 1.5),
    Goal(CONNECTIONS.name, ETCD.name, 1),
    Goal(MANY_WRITERS.name, CLIENT, 0.7, who=ASYNCIO),
    Goal(BESIDE_WAITING, NONE_WAITING, 0.95),
)
MOST_KIB = 10
"""The goal for a waiting query, in the server and the client together."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, load and kind of caller."""

    async def measure_turn(turn: Turn) -> None:
        if turn.system.name == SUBJECT.name:
            await _measure_subject(turn, plan)
        elif turn.system.name == ETCD.name:
            client = await etcd_client(turn, command_bytes=plan.command_bytes)
            await _warm_up(client, plan, fill=True)
            for load in (ONE_WRITER, MANY_WRITERS, MOST_WRITERS, QUERIES, CONNECTIONS):
                await _measure_client(client, ETCD.name, load, plan.seconds)
        else:
            raise BenchmarkFailed(f"only {SUBJECT.name} and {ETCD.name} have a client program")

    # Twice as many, because a closed client may keep its place for a moment.
    room = f"--max-clients={2 * MANY}"
    systems = [
        system if isinstance(system, Etcd) else attrs.evolve(system, program=(*system.program, room))
        for system in plan.systems
    ]
    await each_turn(attrs.evolve(plan, systems=systems), results, measure_turn)


async def _measure_subject(turn: Turn, plan: Plan) -> None:
    """The two sides of a ratio follow each other directly."""
    start = partial(
        python_client, turn, "throughput_client.py", directory=plan.directory, command_bytes=plan.command_bytes
    )

    async def measure_embedded(load: Load) -> None:
        figures = await measure_load(
            turn.cluster, turn.leader, callers=load.callers, seconds=plan.seconds, command_bytes=plan.command_bytes
        )
        _record(turn, EMBEDDED, load.name, figures)

    async with start(loop="trio") as client:
        # First: after a load, the queries would fill freed memory and seem smaller.
        await _measure_memory(client)
        await warm_up(turn.cluster, turn.leader, seconds=plan.seconds, command_bytes=plan.command_bytes)
        await _warm_up(client, plan, fill=True)
        await _measure_client(client, CLIENT, ONE_WRITER, plan.seconds)
        async with start(loop="asyncio") as on_asyncio:
            await _warm_up(on_asyncio, plan, fill=False)
            await _measure_client(on_asyncio, ASYNCIO, MANY_WRITERS, plan.seconds)
        for load in (MANY_WRITERS, MOST_WRITERS):
            await _measure_client(client, CLIENT, load, plan.seconds)
            await measure_embedded(load)
        await _measure_client(client, CLIENT, QUERIES, plan.seconds)
        await _measure_beside_waiting(client, plan.seconds / 4)
        await _measure_client(client, CLIENT, CONNECTIONS, plan.seconds)


async def _warm_up(client: Outside, plan: Plan, *, fill: bool) -> None:
    if fill:
        await client.call_each("put", callers=MANY, count=KEYS)
    await client.measure("put", callers=MANY, seconds=plan.warm_up_seconds / 2)


async def _measure_client(client: Outside, who: str, load: Load, seconds: float) -> None:
    await client.connect(load.connections)
    _record(client.turn, who, load.name, await client.measure(load.call, callers=load.callers, seconds=seconds))


def _record(turn: Turn, who: str, load: str, figures: Row) -> None:
    turn.record(figures, who=who, load=load)
    turn.report(f"{who}, {load}: {figures['writes_per_second']:,.0f}/s")


async def _measure_memory(client: Outside) -> None:
    processes = client.turn.cluster.servers[client.turn.leader].process.pid, client.child.process.pid
    before = [resident_bytes(process) for process in processes]
    await _start_waiting(client)
    in_server, in_client = (
        (resident_bytes(process) - earlier) / WAITING / 1024 for process, earlier in zip(processes, before, strict=True)
    )
    await _stop_waiting(client)
    client.turn.record({"server": in_server, "client": in_client, "both": in_server + in_client}, load=MEMORY)


async def _measure_beside_waiting(client: Outside, seconds: float) -> None:
    """The queries wait on the writers' own connection. The order within a pair alternates, which cancels a drift."""
    waiting = False
    turns: list[tuple[Row, str, int]] = []
    for pair in range(PAIRS):
        for second in (False, True):
            if second:
                await (_stop_waiting if waiting else _start_waiting)(client)
                waiting = not waiting
            figures = await client.measure("put", callers=MANY, seconds=seconds)
            turns.append((figures, CLIENT if waiting else NONE_WAITING, pair))
    # One turn is too short for the kernel's ticks, and would make a quiet machine look busy.
    others = round(statistics.mean(float(figures["others_percent"] or 0) for figures, _, _ in turns), 1)
    for figures, who, pair in turns:
        client.turn.record({**figures, "others_percent": others}, who=who, load=BESIDE_WAITING, pair=pair)
    if waiting:
        await _stop_waiting(client)


async def _start_waiting(client: Outside) -> None:
    """Return when the leader's state machine has put off all queries."""
    leader = client.turn.cluster.servers[client.turn.leader]

    async def put_off() -> int:
        count: int = (await leader.ask(do="clients", within=EXTRA_SECONDS))["put_off"]
        return count

    expected = await put_off() + WAITING
    await client.child.ask(do="wait", call="get absent", count=WAITING, within=EXTRA_SECONDS)
    with deadline(EXTRA_SECONDS, f"{WAITING:,} queries to reach the leader"):
        while await put_off() < expected:  # noqa: ASYNC110  # The count is in another process.
            await trio.sleep(POLL_SECONDS)
    await _settle(client)


async def _stop_waiting(client: Outside) -> None:
    await client.child.ask(do="stop waiting", within=EXTRA_SECONDS)
    await _settle(client)


async def _settle(client: Outside) -> None:
    """These writes queue behind what the connection still carries, so the next turn does not pay for that."""
    await client.call_each("put", callers=MANY, count=4 * MANY)


def summarise(rows: list[Row]) -> list[Row]:
    """Make one row for each goal. Its figure is the median of the ratios within a round, or within a pair."""
    table: list[Row] = []
    for goal in GOALS:
        ours, theirs = _rates(rows, goal.load, goal.who), _rates(rows, goal.load, goal.beside)
        if not ours and not theirs:
            continue
        figures = side_by_side(ours, theirs)
        table.append(
            {
                "load": goal.load if goal.who == CLIENT else f"{goal.load}, {goal.who}",
                "per_second": figures["ours"],
                "beside": goal.beside,
                "its_per_second": figures["its"],
                **at_least(goal.least, figures),
                "rounds": len({row["round"] for row in rows if row["load"] == goal.load}),
            }
        )
    for place in ("server", "client", "both"):
        if sizes := [float(row[place] or 0) for row in rows if row["load"] == MEMORY]:
            table.append({"load": f"{MEMORY}, {place}", **spread(sizes), "rounds": len(sizes)})
            if place == "both":
                table[-1] |= {"goal": f"≤ {MOST_KIB}", "met": yes_or_no(statistics.median(sizes) <= MOST_KIB)}
    return table


def _rates(rows: Sequence[Row], load: str, who: str) -> dict[object, float]:
    """Calls per second, by round and pair."""
    return {
        (row["round"], row.get("pair")): float(row["writes_per_second"] or 0)
        for row in rows
        if row["load"] == load and row["who"] == who
    }
