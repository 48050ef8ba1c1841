"""A large ``Replicated`` state under a light load: elections, pauses and memory while it is saved and restored."""

import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import trio

from .children import Answer, BenchmarkFailed, Child, run_child
from .interleaving import Plan, Turn
from .machine import Meter, peak_resident_bytes, reset_peak_resident_bytes, resident_bytes
from .store_size import SLOWEST_KEYS_PER_SECOND
from .systems import EXTRA_SECONDS

ELECTIONS = "elections"


@attrs.define
class _Members:
    """The running processes of a turn, of which a follower is replaced."""

    plan: Plan
    turn: Turn
    state: str
    servers: dict[str, Child]
    replacements: AsyncExitStack

    async def ask(self, server: str, do: str, **request: object) -> Answer:
        timeout = EXTRA_SECONDS + self.plan.keys / SLOWEST_KEYS_PER_SECOND
        return await self.servers[server].ask(do=do, within=timeout, **request)

    def record(self, what: str, value: float, **more: float) -> None:
        self.turn.record({"value": value, **more}, what=f"{self.state}, {what}")
        self.turn.report(f"{self.state}, {what}: {value:,.2f}")

    def pids(self) -> list[int]:
        return [server.process.pid for server in self.servers.values()]

    async def term(self) -> int:
        return max([int((await self.ask(server, "usage"))["term"]) for server in self.servers])

    async def longest_step(self) -> float:
        """Of all event loops since the last call, in seconds of CPU time."""
        return max([float((await self.ask(server, "step"))["seconds"]) for server in self.servers])

    async def catch_up(self, server: str) -> Answer:
        """Wait until it has applied what the first leader has applied by now."""
        index = (await self.ask(self.turn.leader, "usage"))["applied"]
        found = await self.ask(server, "catch up", index=index)
        if found["keys"] != self.plan.keys:
            raise BenchmarkFailed(f"{server} has {found['keys']:,} of {self.plan.keys:,} keys")
        return found


async def measure_turn(plan: Plan, state: str, turn: Turn) -> None:
    """Make one row for each figure. The first leader writes all the time."""
    async with AsyncExitStack() as replacements:
        members = _Members(plan, turn, state, dict(turn.cluster.servers), replacements)
        follower = next(server for server in members.servers if server != turn.leader)
        term = await members.term()
        await members.ask(turn.leader, "fill", keys=plan.keys)
        for server in members.servers:
            await members.catch_up(server)
        members.record(f"fill: {ELECTIONS}", await members.term() - term)
        await _collect_garbage(members)
        members.record("at rest: MB", max(map(resident_bytes, members.pids())) / 1e6)
        async with _event(members, "snapshots"):
            await _take_snapshots(members)
        async with _event(members, "digests"):
            await _compare(members)
        async with _event(members, "restart"):
            await _restart(members, follower, is_wiped=False)
        async with _event(members, "wiped follower"):
            await _restart(members, follower, is_wiped=True)
        await _compare(members)
        await _close(members, follower)
        members.record(f"in all: {ELECTIONS}", await members.term() - term)


@asynccontextmanager
async def _event(members: _Members, name: str) -> AsyncIterator[None]:
    await members.ask(members.turn.leader, "pause")
    for pid in members.pids():
        reset_peak_resident_bytes(pid)
    await members.longest_step()
    term = await members.term()
    meter = Meter(members.pids())
    yield
    spent = meter.read()
    # A meter cannot follow a new process.
    others = {"others_percent": 100 * spent.others_share} if set(spent.by_process) == set(members.pids()) else {}
    members.record(f"{name}: seconds", spent.seconds, **others)
    members.record(f"{name}: longest pause, ms", 1000 * (await members.ask(members.turn.leader, "pause"))["seconds"])
    members.record(f"{name}: longest step, ms", 1000 * await members.longest_step())
    members.record(f"{name}: peak MB", max(map(peak_resident_bytes, members.pids())) / 1e6)
    members.record(f"{name}: {ELECTIONS}", await members.term() - term)


async def _collect_garbage(members: _Members) -> None:
    """The fill has made a full collection due, which would otherwise count for the next event."""
    await members.longest_step()
    for server in members.servers:
        await members.ask(server, "collect")
    members.record("full garbage collection: ms", 1000 * await members.longest_step())


async def _take_snapshots(members: _Members) -> None:
    """All members take one at the same time, as they do by themselves."""
    try:
        async with trio.open_nursery() as nursery:
            for server in members.servers:
                nursery.start_soon(members.ask, server, "snapshot")
    except* BenchmarkFailed as failures:
        raise failures.exceptions[0] from None


async def _compare(members: _Members) -> None:
    found = await members.ask(members.turn.leader, "verify")
    if found["diverged"] or found["missing"]:
        raise BenchmarkFailed(f"the states are not known to be equal: {found}")


async def _close(members: _Members, server: str) -> None:
    """An orderly close takes a snapshot if that fits into ``close_timeout``."""
    found = await members.ask(server, "close")
    members.record(f"close {'with' if found['has_snapshot'] else 'without'} a snapshot: seconds", found["seconds"])


async def _restart(members: _Members, server: str, *, is_wiped: bool) -> None:
    old = members.servers[server]
    await attrs.evolve(members.turn.cluster, servers=members.servers).kill(server)
    directory = members.plan.directory / "turn"
    if is_wiped:
        shutil.rmtree(directory / server)
    starting = run_child(server, old.command, directory / f"{server}.log")
    members.servers[server] = await members.replacements.enter_async_context(starting)
    found = await members.catch_up(server)
    if is_wiped and not found["installed"]:
        raise BenchmarkFailed(f"{server} has caught up without a snapshot")
