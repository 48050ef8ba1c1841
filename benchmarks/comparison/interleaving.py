"""Rounds in which all systems take turns, so that slow changes of the machine affect all of them.

The order changes in every round. Each turn uses a new cluster. If a system fails, this is reported, it has no row in
that round, and the others continue.
"""

import shutil
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import attrs

from .children import BenchmarkFailed, progress
from .delays import NO_DELAYS, Delays
from .systems import Cluster, System
from .tables import Row

WARM_UP_CALLERS, WARM_UP_SECONDS = 16, 0.5
LONE_WRITES_SECONDS = 0.3


@attrs.frozen(kw_only=True)
class Plan:
    """The settings from the command line."""

    systems: Sequence[System]
    callers: Sequence[int]
    rounds: int
    seconds: float
    minutes: float
    rate: int
    command_bytes: int
    directory: Path
    keys: int = 1_000_000
    loads: Sequence[str] = ()
    """Of the store or the fleet. Empty stands for all."""
    watchers: int = 480
    stalled: int = 100
    jobs: int = 100_000
    processes: int = 20
    mebibytes: Sequence[int] = (200, 2048)
    members: int = 3
    delays: Delays = NO_DELAYS

    @property
    def warm_up_seconds(self) -> float:
        """Never longer than a turn."""
        return min(self.seconds, WARM_UP_SECONDS)


@attrs.define
class Results:
    """The results so far. They remain valid after an interruption."""

    rows: list[Row] = attrs.field(factory=list)
    failures: list[str] = attrs.field(factory=list)
    """One text for each failed turn."""


@attrs.frozen(kw_only=True)
class Turn:
    """One system in one round, with its cluster."""

    system: System
    round: int
    cluster: Cluster
    leader: str
    results: Results

    def record(self, figures: Row, **labels: int | str) -> None:
        """Add one row to the results."""
        self.results.rows.append({"system": self.system.name, **labels, **figures, "round": self.round})

    def report(self, text: str) -> None:
        """Print a line of progress."""
        progress(f"round {self.round}, {self.system.name}: {text}")


MeasureTurn = Callable[[Turn], Awaitable[None]]


async def each_turn(plan: Plan, results: Results, measure: MeasureTurn) -> None:
    """Measure every system in every round."""
    for number in range(plan.rounds):
        await one_round(plan, number, results, measure)


async def one_round(plan: Plan, number: int, results: Results, measure: MeasureTurn) -> None:
    """Measure every system once, each on a new cluster. The first round has the number 0."""
    systems = deque(plan.systems)
    systems.rotate(-number)
    for system in systems:
        directory = plan.directory / "turn"
        directory.mkdir()
        try:
            async with attrs.evolve(system, delays=plan.delays).start(directory, plan.members) as cluster:
                leader = await cluster.leader()
                await _check_delays(plan, cluster, leader)
                await measure(Turn(system=system, round=number + 1, cluster=cluster, leader=leader, results=results))
        except BenchmarkFailed as failure:
            results.failures.append(f"round {number + 1}, {system.name}: {failure}")
            progress(results.failures[-1])
        finally:
            shutil.rmtree(directory)


async def _check_delays(plan: Plan, cluster: Cluster, leader: str) -> None:
    """A system may sync or connect in a way that is not delayed. Its figures would then be far too good."""
    if least := plan.delays.least_write_ms:
        lone = await cluster.load(leader, callers=1, seconds=LONE_WRITES_SECONDS, command_bytes=plan.command_bytes)
        if lone["p50_ms"] < least:
            raise BenchmarkFailed(
                f"a write took {lone['p50_ms']:.1f} ms, less than the delays of {least:g} ms. They reach only "
                f"fsync, fdatasync, writes with RWF_DSYNC, and connections over IPv4"
            )


async def warm_up(cluster: Cluster, leader: str, *, seconds: float, command_bytes: int) -> None:
    """Put a short load on the cluster, to warm up connections, caches and batching. ``seconds``: of a turn."""
    await cluster.load(
        leader, callers=WARM_UP_CALLERS, seconds=min(seconds, WARM_UP_SECONDS), command_bytes=command_bytes
    )
