"""Clients outside the cluster, each in its own process.

``client_program.py`` and ``peers/etcd/main.go`` answer these requests. Each has a table of calls by name::

    {"do": "connect", "connections": 64}       {}, when these connections to the leader have replaced the earlier ones
    {"do": "call", "call": "put",
     "callers": 64, "seconds": 1.0,            as for ``propose``; ``writes`` is the number of calls
     "command_bytes": 100}
    {"do": "call each", "call": "put",
     "callers": 64, "count": 4096,             {}, when the call was made once with each number below ``count``
     "command_bytes": 100}

The callers are spread evenly over the connections. trio_raft's clients also answer::

    {"do": "wait", "call": "get absent",
     "count": 10000}                           {}, at once; the calls go on, and the process fails if one ends
    {"do": "stop waiting"}                     {}, when they are cancelled

``store_client.py`` and etcd's client also answer these, as they do ``call``::

    {"do": "hand over", "callers": 10,
     "seconds": 1.0}                           ``writes`` is the number of times that a lock was granted
    {"do": "watch", "seconds": 1.0,
     "command_bytes": 100}                     the latencies are from the call of a put until its watcher has it

Only ``store_client.py`` answers::

    {"do": "fill", "count": 1000000,           {"seconds": …}, when these keys are written; with a ttl, all expire so
     "ttl": null, "command_bytes": 100}        long after the request
    {"do": "fill queue", "count": 1000000,
     "command_bytes": 100}                     {"seconds": …}, when these jobs are pushed, every tenth with a delay
    {"do": "count keys"}                       {"keys": …}
    {"do": "mix", "callers": 64, "rate": 300,  {"done": …, "failed": …, "seconds": …, "history_full": …}; the rate is
     "seconds": 60.0, "command_bytes": 100}    in operations per second, some of which take several calls
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs

from .children import Child, run_child
from .interleaving import Turn
from .systems import EXTRA_SECONDS, PROGRAMS, START_SECONDS
from .tables import Row
from .writes import measure_request


@attrs.frozen
class Outside:
    """A client process of the cluster of a turn."""

    turn: Turn
    child: Child
    command_bytes: int

    async def connect(self, connections: int) -> None:
        """Replace the client's connections."""
        await self.child.ask(do="connect", connections=connections, within=START_SECONDS)

    async def call_each(self, call: str, *, callers: int, count: int) -> None:
        """Make a call once with each number, for example to fill a table."""
        await self.child.ask(
            do="call each",
            call=call,
            callers=callers,
            count=count,
            command_bytes=self.command_bytes,
            within=EXTRA_SECONDS,
        )

    async def measure(self, call: str, *, callers: int, seconds: float) -> Row:
        """Let callers repeat a call, and return the figures of ``measure_load``. They include the client's CPU time."""
        return await self.measure_own("call", callers=callers, seconds=seconds, call=call)

    async def measure_own(self, do: str, *, callers: int, seconds: float, **more: object) -> Row:
        """As ``measure``, for any request that is answered as ``call`` is."""
        cluster = self.turn.cluster
        return await measure_request(
            attrs.evolve(cluster, drivers={**cluster.drivers, self.child.name: self.child}),
            self.turn.leader,
            lambda: self.child.ask(
                do=do,
                **more,
                callers=callers,
                seconds=seconds,
                command_bytes=self.command_bytes,
                within=seconds + EXTRA_SECONDS,
            ),
            callers=callers,
            command_bytes=self.command_bytes,
        )


async def leader_address(turn: Turn) -> str:
    """Where the leader serves clients."""
    return await client_address(turn, turn.leader)


async def client_address(turn: Turn, member: str) -> str:
    """Where a member serves clients."""
    address: str = (await turn.cluster.driver_of(member).ask(do="clients", within=EXTRA_SECONDS))["address"]
    return address


@asynccontextmanager
async def python_client(
    turn: Turn, program: str, *, loop: str, directory: Path, command_bytes: int
) -> AsyncIterator[Outside]:
    """Run a client program, with one connection to the leader, for the length of a block."""
    command = [*turn.system.python, str(PROGRAMS / program), f"--loop={loop}", await leader_address(turn)]
    async with run_child(f"{loop} client", command, directory / f"{loop}-client.log") as child:
        client = Outside(turn, child, command_bytes)
        await client.connect(1)
        yield client


async def etcd_client(turn: Turn, *, command_bytes: int) -> Outside:
    """The driver of an etcd cluster, with one connection to the leader."""
    client = Outside(turn, turn.cluster.driver_of(turn.leader), command_bytes)
    await client.connect(1)
    return client
