"""A large ``ReplicatedSQLite``: the time, memory and written bytes of loading it, comparing it, and catching up.

``sqlite_node.py`` also answers these requests::

    {"do": "catch up", "index": 7}      {"rows": …}, when it has applied this entry
    {"do": "verify"}                    {"diverged": […], "missing": […]}
"""

import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import trio

from .children import Answer, BenchmarkFailed, Child, deadline, run_child
from .interleaving import Plan, Turn
from .machine import peak_resident_bytes, reset_peak_resident_bytes, written_bytes
from .systems import EXTRA_SECONDS
from .tables import Row, by_round, side_by_side, yes_or_no

MEBIBYTE = 1 << 20
VALUE_BYTES = 1000
SLOWEST_MEBIBYTES_PER_SECOND = 1
"""For the timeouts."""
QUIET_TURNS = 3
"""A snapshot counts as finished when the members have written almost nothing for so many turns."""

WRITTEN = "bytes written per byte"
PEAK = "peak MB"
GROWTH_GOAL = 1.5
"""From the smaller database to the larger one: for all memory, and for the bytes that loading writes."""


@attrs.define
class _Members:
    """The running processes of a turn, of which a follower is replaced."""

    plan: Plan
    turn: Turn
    mebibytes: int
    servers: dict[str, Child]

    @property
    def rows(self) -> int:
        return self.mebibytes * MEBIBYTE // VALUE_BYTES

    @property
    def timeout(self) -> float:
        return EXTRA_SECONDS + self.mebibytes / SLOWEST_MEBIBYTES_PER_SECOND

    async def ask(self, server: str, do: str, **request: object) -> Answer:
        return await self.servers[server].ask(do=do, within=self.timeout, **request)

    def record(self, what: str, value: float) -> None:
        self.turn.record({"value": value}, what=what, mebibytes=self.mebibytes)
        self.turn.report(f"{self.mebibytes:,} MiB, {what}: {value:,.2f}")

    def pids(self) -> list[int]:
        return [server.process.pid for server in self.servers.values()]

    async def highest(self, counter: str) -> int:
        return max([int((await self.ask(server, "usage"))[counter]) for server in self.servers])

    async def catch_up(self) -> None:
        """Wait until all have applied what the first leader has applied by now."""
        index = (await self.ask(self.turn.leader, "usage"))["applied"]
        for server in self.servers:
            rows = (await self.ask(server, "catch up", index=index))["rows"]
            if rows != self.rows:
                raise BenchmarkFailed(f"{server} has {rows:,} of {self.rows:,} rows")

    async def verify(self) -> None:
        found = await self.ask(self.turn.leader, "verify")
        if found["diverged"] or found["missing"]:
            raise BenchmarkFailed(f"the databases are not known to be equal: {found}")


async def measure_turn(plan: Plan, mebibytes: int, turn: Turn) -> None:
    """Make one row for each figure."""
    members = _Members(plan, turn, mebibytes, dict(turn.cluster.servers))
    term = await members.highest("term")
    async with _step(members, "load"):
        await members.ask(turn.leader, "fill", count=members.rows, command_bytes=VALUE_BYTES)
        await members.catch_up()
    members.record("load: snapshots taken", await members.highest("taken"))
    async with _step(members, "verify"):
        await members.verify()
    follower = next(server for server in members.servers if server != turn.leader)
    await turn.cluster.kill(follower)
    command = members.servers.pop(follower).command
    directory = plan.directory / "turn"
    shutil.rmtree(directory / follower)
    async with AsyncExitStack() as replacement:
        async with _step(members, "wiped follower"):
            starting = run_child(follower, command, directory / f"{follower}.log")
            members.servers[follower] = await replacement.enter_async_context(starting)
            await members.catch_up()
        members.record("wiped follower: snapshots installed", (await members.ask(follower, "usage"))["installed"])
        await members.verify()
        members.record("in all: elections", await members.highest("term") - term)


@asynccontextmanager
async def _step(members: _Members, name: str) -> AsyncIterator[None]:
    """Record the time of the block, and the highest memory and written bytes of any member."""
    before = {pid: written_bytes(pid) for pid in members.pids()}
    for pid in members.pids():
        reset_peak_resident_bytes(pid)
    began = trio.current_time()
    yield
    members.record(f"{name}: seconds", trio.current_time() - began)
    await _wait_until_quiet(members)
    written = max(written_bytes(pid) - before.get(pid, 0) for pid in members.pids())
    members.record(f"{name}: {WRITTEN}", written / (members.mebibytes * MEBIBYTE))
    members.record(f"{name}: {PEAK}", max(map(peak_resident_bytes, members.pids())) / 1e6)


async def _wait_until_quiet(members: _Members) -> None:
    """A snapshot that a step has started belongs to its cost."""
    with deadline(members.timeout, "the members to stop writing"):
        while True:
            before = sum(map(written_bytes, members.pids()))
            await trio.sleep(QUIET_TURNS * members.plan.seconds)
            if sum(map(written_bytes, members.pids())) - before < MEBIBYTE:
                return


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each figure of each larger database, beside that of the smallest."""
    sizes = sorted({int(row["mebibytes"] or 0) for row in rows})
    table = []
    for size in sizes[1:] or sizes:
        for what in dict.fromkeys(str(row["what"]) for row in rows):
            ours = by_round(rows, "value", what=what, mebibytes=size)
            smallest = by_round(rows, "value", what=what, mebibytes=sizes[0]) if size != sizes[0] else {}
            row: Row = {
                "what": f"{size:,} MiB, {what}",
                "beside": f"{sizes[0]:,} MiB" if smallest else None,
                **side_by_side(ours, smallest),
            }
            if row["figure"] is not None and (what.endswith(PEAK) or what == f"load: {WRITTEN}"):
                row |= {"goal": f"≤ {GROWTH_GOAL}", "met": yes_or_no(float(row["figure"]) <= GROWTH_GOAL)}
            table.append(row)
    return table
