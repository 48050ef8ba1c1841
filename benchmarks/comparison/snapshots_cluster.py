"""For ``snapshots.py``: a cluster of three processes, figures, and progress."""

import json
import os
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import attrs
import trio

from node_program import given_settings

from .children import BenchmarkFailed, Child, deadline, run_child
from .machine import held_ports
from .systems import PROGRAMS

ResultT = TypeVar("ResultT")

NODE_PROGRAM = PROGRAMS / "snapshots_node.py"
TIMEOUT_SECONDS = 600.0
"""The timeout of every request and every wait. It is long, because a slow disk is no failure."""
POLL_SECONDS = 0.2
SNAPSHOTS = {"threshold_entries": 0, "threshold_bytes": 0, "trailing_entries": 10, "keep": 1}
"""Nodes take snapshots only on request, and keep almost no log behind them."""


@attrs.frozen(kw_only=True)
class Figure:
    """One line of the table."""

    name: str
    value: float
    unit: str
    goal: str = ""
    met: bool | None = None
    """Was the goal reached? None without a goal."""
    note: str = ""


@attrs.frozen(kw_only=True)
class Plan:
    """The sizes of all measurements."""

    directory: Path
    state_bytes: int
    """The size of the snapshot that is installed."""
    seconds: float
    """The duration of steady writes."""
    repeat: int


class Cluster:
    """The servers of one cluster, each in its own process."""

    def __init__(self, directory: Path, ports: Sequence[int], snapshots: Mapping[str, int], state_bytes: int) -> None:
        self.directory = directory
        self.nodes: dict[str, Child] = {}
        self._snapshots = snapshots
        self._state_bytes = state_bytes
        self._members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        self._processes: dict[str, AsyncExitStack] = {}

    async def start(self, name: str) -> Child:
        """Start a server. It answers requests when its node is open."""
        settings = {
            "node_id": name,
            "cluster_id": "snapshots",
            "members": self._members,
            "data_directory": str(self.directory / name),
            "snapshots": self._snapshots,
            "timeouts": given_settings("timeouts"),
            "limits": given_settings("limits"),
        }
        command = [sys.executable, str(NODE_PROGRAM), json.dumps(settings), f"--state-bytes={self._state_bytes}"]
        self._processes[name] = process = AsyncExitStack()
        node = await process.enter_async_context(run_child(name, command, self.directory / f"{name}.log"))
        self.nodes[name] = node
        return node

    async def start_all(self) -> Child:
        """Start all servers. Returns the leader."""
        for name in self._members:
            await self.start(name)
        return await self.leader()

    async def leader(self) -> Child:
        """Wait for a leader and return it."""
        node = next(iter(self.nodes.values()))
        answer = await node.ask(do="leader", within=TIMEOUT_SECONDS)
        return self.nodes[answer["leader"]]

    async def kill(self, name: str) -> None:
        """End a server with SIGKILL."""
        del self.nodes[name]
        await self._processes.pop(name).aclose()

    async def aclose(self) -> None:
        for name in list(self.nodes):
            await self.kill(name)


@asynccontextmanager
async def run_cluster(plan: Plan, name: str, **snapshots: int) -> AsyncIterator[Cluster]:
    """Yield a cluster whose servers are not started yet. At the end kill them and remove their files."""
    directory = plan.directory / name
    directory.mkdir()
    with held_ports(3) as ports:
        cluster = Cluster(directory, ports, SNAPSHOTS | snapshots, plan.state_bytes)
        try:
            yield cluster
        finally:
            await cluster.aclose()
            shutil.rmtree(directory)


async def ask(node: Child, **request: object) -> dict[str, Any]:
    """Send a request and return the answer."""
    return await node.ask(within=TIMEOUT_SECONDS, **request)


async def wait_for_state(node: Child, what: str, is_reached: Callable[[dict[str, Any]], bool]) -> None:
    """Ask a node for its state until that is the expected one. Raises BenchmarkFailed."""
    with deadline(TIMEOUT_SECONDS, what):
        while not is_reached(await ask(node, do="state")):  # noqa: ASYNC110  # The state is in another process.
            await trio.sleep(POLL_SECONDS)


async def wait_until_installed(node: Child, total: int, what: str) -> None:
    """Wait until the follower has installed a snapshot."""

    def is_installed(state: dict[str, Any]) -> bool:
        show(what, total if state["installed"] else state["received"] or 0, total)
        return bool(state["installed"])

    await wait_for_state(node, f"{node.name} to install a snapshot", is_installed)


async def in_thread(what: str, work: Callable[[], ResultT]) -> ResultT:
    """Do blocking work. Raises BenchmarkFailed if it takes too long."""
    with deadline(TIMEOUT_SECONDS, what):
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True)


def show(what: str, done: float, total: float) -> None:
    """Show a progress bar, if standard error is a terminal."""
    if sys.stderr.isatty():
        end = "\n" if done >= total else ""
        bar = "█" * round(20 * done / total)
        print(f"\r{what:<48} {bar:<20} {done / total:4.0%} ", end=end, file=sys.stderr, flush=True)


def busy() -> str:
    """The load of the machine, to judge the figures."""
    return f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} processors"


def follower_of(cluster: Cluster, leader: Child) -> str:
    """The name of a follower."""
    return next(name for name in reversed(cluster.nodes) if name != leader.name)


def check_term(before: dict[str, Any], after: dict[str, Any]) -> None:
    """Raises BenchmarkFailed if the leader changed between two states."""
    if before["term"] != after["term"]:
        raise BenchmarkFailed("the leader changed meanwhile: the machine is too busy to measure this")
