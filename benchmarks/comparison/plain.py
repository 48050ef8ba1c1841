"""Processes of ``plain_client.py``, which call at the same time and are measured as one client."""

import statistics
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs
import trio

from .children import Answer, BenchmarkFailed, Child, run_child
from .interleaving import Plan, Turn
from .outside import leader_address
from .systems import BENCHMARKS, EXTRA_SECONDS, PEERS, PROGRAMS, Etcd
from .tables import Row
from .writes import measure_request

GRPC = PEERS / f"grpc-{sys.implementation.cache_tag}"


@attrs.frozen
class PlainClients:
    """Each process has one connection to the leader, its own key, and one call at a time."""

    turn: Turn
    children: Sequence[Child]
    command_bytes: int

    async def measure(self, call: str, *, seconds: float) -> Row:
        """Let all repeat a call, and return the figures of ``measure_load``. They include the clients' CPU time."""
        cluster = self.turn.cluster
        drivers = {**cluster.drivers, **{child.name: child for child in self.children}}
        return await measure_request(
            attrs.evolve(cluster, drivers=drivers),
            self.turn.leader,
            partial(self._call_together, call, seconds),
            callers=len(self.children),
            command_bytes=self.command_bytes,
        )

    async def _call_together(self, call: str, seconds: float) -> Answer:
        answers: list[Answer] = []
        failures: list[BenchmarkFailed] = []

        async def ask(child: Child) -> None:
            try:
                answers.append(await child.ask(do="call", call=call, seconds=seconds, within=seconds + EXTRA_SECONDS))
            except BenchmarkFailed as failure:
                failures.append(failure)
                nursery.cancel_scope.cancel()

        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for child in self.children:
                nursery.start_soon(ask, child)
        if failures:
            raise failures[0]
        return {
            "writes": sum(answer["writes"] for answer in answers),
            # The processes do not begin in step, so the sum of their own rates would be too high.
            "seconds": trio.current_time() - began,
            "p50_ms": statistics.median(answer["p50_ms"] for answer in answers),
            "p99_ms": max(answer["p99_ms"] for answer in answers),
            "max_ms": max(answer["max_ms"] for answer in answers),
        }


@asynccontextmanager
async def plain_clients(plan: Plan, turn: Turn, count: int) -> AsyncIterator[PlainClients]:
    """Run so many processes for the length of a block. All have connected and are warm when it begins."""
    is_etcd = isinstance(turn.system, Etcd)
    python = ("env", f"PYTHONPATH={GRPC}:{BENCHMARKS.parent}", sys.executable) if is_etcd else turn.system.python
    command = [*python, str(PROGRAMS / "plain_client.py"), f"--command-bytes={plan.command_bytes}"]
    command += ["etcd" if is_etcd else "store", await leader_address(turn)]
    async with AsyncExitStack() as processes:
        children = []
        for number in range(count):
            log = plan.directory / f"plain-client{number}.log"
            running = run_child(f"plain client {number}", [*command, f"--number={number}"], log)
            children.append(await processes.enter_async_context(running))
        clients = PlainClients(turn, children, plan.command_bytes)
        await clients.measure("put", seconds=plan.warm_up_seconds / 2)
        yield clients
