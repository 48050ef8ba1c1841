"""The measurements of ``snapshots.py``.

Files that were just written are still in the system's memory when they are read again.  So the figures contain the
library and the disk's writes and syncs, but not the disk's reads.
"""

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import attrs
import trio

from plain_copy import copy_rate, held_memory, make_file

from .children import Child
from .snapshots_cluster import (
    Cluster,
    Figure,
    Plan,
    ask,
    check_term,
    follower_of,
    in_thread,
    run_cluster,
    show,
    wait_for_state,
    wait_until_installed,
)

MEGABYTE = 1_000_000
WATCH_SECONDS = 0.005
LONGEST_HEARTBEAT_GAP = 0.2
"""With the default settings, heartbeats are 0.1 to 0.2 s apart."""
WRITERS = {"callers": 8, "pause": 0.02}
"""A light load of a few hundred writes a second.  It shows how long a write waits for a transfer, and not how the
processes compete for the processor."""

Figures = AsyncIterator[Figure]


async def install(plan: Plan) -> Figures:
    """Measure how fast a follower installs a snapshot, and how much that delays heartbeats and writes."""
    size = f"{plan.state_bytes / (1 << 20):,.0f} MiB"
    rates, copies, late = await _install_at_full_rate(plan)
    rate, copy = median(rates) / MEGABYTE, median(copies) / MEGABYTE
    yield Figure(
        name=f"a snapshot of {size}, without a rate limit",
        value=rate,
        unit="MB/s",
        goal=f"≥ half of the plain copy's {copy:.0f}",
        met=rate >= copy / 2,
        note=f"{rate / copy:.2f} of it; each: {_each(rates)} against {_each(copies)}",
    )
    # The process that only waits shows the delays that the machine itself causes.
    watcher = f"a process that only waits was late by {late.watcher:.0f} ms, and by {late.quiet_watcher:.0f} ms before"
    quiet = f"without a transfer {late.quiet_heartbeat:.0f} ms; {watcher}"
    worst = late.heartbeat
    yield Figure(
        name="the longest delay of a heartbeat during the transfer",
        value=worst,
        unit="ms",
        goal="≤ 50",
        met=worst <= 50,
        note=quiet,
    )
    note = f"without a transfer {late.quiet_loop:.0f} ms"
    yield Figure(name="the longest delay of a task on an event loop", value=late.loop, unit="ms", note=note)
    async for line in _writes_meanwhile(plan):
        yield line


def _each(rates: list[float]) -> str:
    return ", ".join(f"{rate / MEGABYTE:.0f}" for rate in rates)


@attrs.define
class _Late:
    """The longest delays in milliseconds; ``quiet_…`` without a transfer."""

    heartbeat: float = 0.0
    loop: float = 0.0
    quiet_heartbeat: float = 0.0
    quiet_loop: float = 0.0
    watcher: float = 0.0
    """The delay of this process, which only waits: it is caused by the machine."""
    quiet_watcher: float = 0.0

    async def watch(self) -> None:
        """Measure the delays of this process until cancelled."""
        while True:
            due = trio.current_time() + WATCH_SECONDS
            await trio.sleep_until(due)
            self.watcher = max(self.watcher, 1000 * (trio.current_time() - due))

    def take_watcher(self) -> float:
        """Return the longest delay since the last call."""
        worst, self.watcher = self.watcher, 0.0
        return worst


async def _install_at_full_rate(plan: Plan) -> tuple[list[float], list[float], _Late]:
    late = _Late()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(late.watch)
        rates, copies = await _install_and_copy(plan, late)
        nursery.cancel_scope.cancel()
    return rates, copies, late


async def _install_and_copy(plan: Plan, late: _Late) -> tuple[list[float], list[float]]:
    rates: list[float] = []
    copies: list[float] = []
    while_installing = 0.0
    async with run_cluster(plan, "install", bytes_per_second=0) as cluster:
        source = cluster.directory / "plain"
        await in_thread("the disk", partial(make_file, source, plan.state_bytes))
        leader = await cluster.start_all()
        follower = follower_of(cluster, leader)
        for _ in range(plan.repeat):
            await _fall_behind(cluster, leader, follower)
            async with _held_memory(plan):
                pass
            copies.append(await _plain_copy(source))
            await _look(cluster)
            late.take_watcher()
            await trio.sleep(min(plan.seconds, 5.0))
            late.quiet_heartbeat, late.quiet_loop = _worse(late.quiet_heartbeat, late.quiet_loop, await _look(cluster))
            late.quiet_watcher = max(late.quiet_watcher, late.take_watcher())
            async with _held_memory(plan):
                node = await cluster.start(follower)
            await wait_until_installed(node, plan.state_bytes, "without a rate limit")
            while_installing = max(while_installing, late.take_watcher())
            seen = await _look(cluster)
            late.heartbeat, late.loop = _worse(late.heartbeat, late.loop, seen)
            events = seen[follower]["events"]
            rates.append(plan.state_bytes / (events["SnapshotInstalled"][0] - events["SnapshotReceiving"][0]))
    late.watcher = while_installing
    return rates, copies


async def _fall_behind(cluster: Cluster, leader: Child, follower: str) -> int:
    """Kill the follower, and write and compact without it, so that it needs a snapshot.  Returns the last index.

    The leader keeps its log for a follower that it has just heard, and much longer for one that has acknowledged no
    entry since its last snapshot.  Such a follower would catch up from the log.
    """
    held = (await ask(leader, do="fill", entries=1))["last_index"]
    await wait_for_state(leader, f"{follower} to catch up", lambda state: state["match"][follower] >= held)
    await cluster.kill(follower)
    last_index = int((await ask(leader, do="fill", entries=1000))["last_index"])
    await ask(leader, do="snapshot")
    await wait_for_state(leader, "the leader to compact its log", lambda state: state["first_index"] > held + 1)
    return last_index


@contextlib.asynccontextmanager
async def _held_memory(plan: Plan) -> AsyncIterator[None]:
    with contextlib.ExitStack() as stack:
        held = held_memory(plan.state_bytes * 5 // 4)
        await in_thread("a process to touch its memory", lambda: stack.enter_context(held))
        yield


async def _plain_copy(source: Path) -> float:
    target = source.with_suffix(".copy")
    return await in_thread("the plain copy", partial(copy_rate, source, target))


async def _look(cluster: Cluster) -> dict[str, Any]:
    return {name: await ask(node, do="watch") for name, node in cluster.nodes.items()}


def _worse(heartbeat: float, loop: float, seen: dict[str, Any]) -> tuple[float, float]:
    gap = max(each["heartbeat_gap"] for each in seen.values())
    late = max(each["loop_late"] for each in seen.values())
    return max(heartbeat, 1000 * (gap - LONGEST_HEARTBEAT_GAP)), max(loop, 1000 * late)


async def _writes_meanwhile(plan: Plan) -> Figures:
    """Measure the latency of writes with the default rate limit, in turns without a transfer and during one."""
    quiet: list[float] = []
    during: list[float] = []
    async with run_cluster(plan, "throttled") as cluster:
        leader = await cluster.start_all()
        follower = follower_of(cluster, leader)
        for number in range(1, plan.repeat + 1):
            last_index = await _fall_behind(cluster, leader, follower)
            before = await ask(leader, do="state")
            quiet.append(await _p99(leader, seconds=plan.seconds))
            await cluster.start(follower)
            during.append(await _p99(leader, peer=follower, index=last_index))
            quiet.append(await _p99(leader, seconds=plan.seconds))
            check_term(before, await ask(leader, do="state"))
            show("with the default rate limit", number, plan.repeat)
    p99, calm = 1000 * median(during), 1000 * median(quiet)
    yield Figure(
        name="with the default rate limit: a write's p99 during the transfer",
        value=p99,
        unit="ms",
        goal=f"≤ 2 × {calm:.1f} without a transfer",
        met=p99 <= 2 * calm,
        note=f"each: {_milliseconds(during)} against {_milliseconds(quiet)}",
    )


async def _p99(leader: Child, **until: object) -> float:
    return float((await ask(leader, do="propose", how={**WRITERS, **until}))["p99"])


def _milliseconds(seconds: list[float]) -> str:
    return ", ".join(f"{1000 * each:.1f}" for each in seconds)
