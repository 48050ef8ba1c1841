"""The client of ``sqlite_deploy.py``. Its arguments are the members, as ``ID=HOST:PORT``.

One task writes and another reads, until the input ends. Each request is answered with the calls since the last one::

    {"do": "report"}    {"write_s": …, "read_s": …, "calls": …, "errors": […]}, with the times of the slowest calls
"""

import sys
from collections.abc import Awaitable, Callable

import attrs
import trio

import trio_raft
from node_program import Answer, Request, serve_requests, tune_garbage_collector
from sqlite_deploy_node import CLUSTER_ID, Shop

PAUSE_SECONDS = 0.02


@attrs.frozen
class Outcome:
    """The duration of one call, and its error if it has failed."""

    seconds: float
    error: str | None


@attrs.define
class Caller:
    """Repeats one call, and keeps the outcomes."""

    _call: Callable[[], Awaitable[object]]
    _outcomes: list[Outcome] = attrs.field(factory=list, init=False)
    _call_ended: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def run(self) -> None:
        """Call until cancelled."""
        while True:
            began = trio.current_time()
            error = None
            try:
                await self._call()
            except trio_raft.RaftError as failure:
                error = repr(failure)
            self._outcomes.append(Outcome(trio.current_time() - began, error))
            self._call_ended.set()
            await trio.sleep(PAUSE_SECONDS)

    async def take_outcomes(self) -> list[Outcome]:
        """Return and forget the outcomes. First wait for the call that is under way, which may be the slowest."""
        self._call_ended = trio.Event()
        await self._call_ended.wait()
        outcomes = self._outcomes
        self._outcomes = []
        return outcomes


async def serve(members: dict[str, str]) -> None:
    """Call the shop, and answer requests until standard input ends."""
    async with trio_raft.open_client(members, CLUSTER_ID, Shop) as client, trio.open_nursery() as nursery:
        writer = Caller(lambda: client.propose(Shop.order()))
        reader = Caller(lambda: client.query(Shop.last_order()))

        async def report(_request: Request) -> Answer:
            writes = await writer.take_outcomes()
            reads = await reader.take_outcomes()
            return {
                "write_s": max(each.seconds for each in writes),
                "read_s": max(each.seconds for each in reads),
                "calls": len(writes) + len(reads),
                "errors": [each.error for each in writes + reads if each.error],
            }

        nursery.start_soon(writer.run)
        nursery.start_soon(reader.run)
        await serve_requests(report)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    tune_garbage_collector()
    trio.run(serve, dict(member.split("=", 1) for member in sys.argv[1:]))
