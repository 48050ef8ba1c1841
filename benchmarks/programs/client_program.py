"""Shared by the client programs of the benchmarks: callers outside the cluster, on Trio or on asyncio.

A program names its state machine and its calls in a ``Workload``, and passes that to ``main``.
``comparison/outside.py`` describes the requests.
"""

import argparse
import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any

import attrs
import trio

import trio_raft
import trio_raft.aio
from node_program import (
    Answer,
    Job,
    Request,
    RequestFailed,
    RunAll,
    all_on_trio,
    serve_requests_in_thread,
    summary,
    tune_garbage_collector,
)

AnyClient = Any
"""A client or a store, for Trio or for asyncio."""

Call = Callable[[AnyClient, int], Awaitable[object]]
"""Makes one call. No two calls of a request get the same number."""


@attrs.frozen(kw_only=True)
class Workload:
    """A cluster's state machine, and what callers can do with it."""

    cluster_id: str
    machine: type[trio_raft.StateMachine[Any, Any]]
    greet: Callable[[AnyClient], Awaitable[object]]
    """A first write, so that connection and session exist before anything is measured."""
    calls: Mapping[str, Callable[[Request], Call]]
    """By name: prepares a call for a request."""
    requests: Mapping[str, Callable[[AnyClient, Request], Awaitable[Answer]]] = attrs.field(factory=dict)
    """By name: answers a further request, on the first connection."""


@attrs.frozen(kw_only=True)
class Loop:
    """What differs between Trio and asyncio."""

    open_client: Callable[..., AbstractAsyncContextManager[Any]]
    in_thread: Callable[[Callable[[], str]], Awaitable[str]]
    run_all: RunAll
    in_background: Callable[[Job, int], AbstractAsyncContextManager[None]]
    """Runs so many tasks for the length of a block, then cancels them."""


class Driver:
    """The connections of this process, and its calls that wait."""

    def __init__(self, workload: Workload, loop: Loop, address: str) -> None:
        self._workload = workload
        self._loop = loop
        self._address = address
        self._clients: list[AnyClient] = []
        self._connections = AsyncExitStack()
        self._waiting = AsyncExitStack()

    async def serve(self) -> None:
        """Answer one request after the other until standard input ends."""
        async with self._connections, self._waiting:
            await serve_requests_in_thread(self._handle, self._loop.in_thread)

    async def _handle(self, request: Request) -> Answer:
        match request["do"]:
            case "connect":
                await self._connect(request["connections"])
            case "call":
                return await self._call_in_loops(self._prepare(request), request["callers"], request["seconds"])
            case "call each":
                await self._call_each(self._prepare(request), request["callers"], request["count"])
            case "wait":
                await self._wait(self._prepare(request), request["count"])
            case "stop waiting":
                await self._waiting.aclose()
            case own if own in self._workload.requests:
                return await self._workload.requests[own](self._clients[0], request)
            case unknown:
                raise RequestFailed(f"unknown request {unknown!r}")
        return {}

    def _prepare(self, request: Request) -> Call:
        if request["call"] not in self._workload.calls:
            raise RequestFailed(f"unknown call {request['call']!r}")
        return self._workload.calls[request["call"]](request)

    def _client_of(self, caller: int) -> AnyClient:
        return self._clients[caller % len(self._clients)]

    async def _connect(self, connections: int) -> None:
        await self._waiting.aclose()
        await self._connections.aclose()
        workload = self._workload
        self._clients = [
            await self._connections.enter_async_context(
                self._loop.open_client(self._address, workload.cluster_id, workload.machine)
            )
            for _ in range(connections)
        ]
        for client in self._clients:
            await workload.greet(client)

    async def _call_in_loops(self, call: Call, callers: int, seconds: float) -> Answer:
        latencies: list[float] = []
        began = time.perf_counter()
        end = began + seconds

        async def caller(number: int) -> None:
            # Local names, so that this loop costs almost nothing beside the library.
            now, note, client = time.perf_counter, latencies.append, self._client_of(number)
            sent_at = now()
            while sent_at < end or not latencies:
                await call(client, number)
                done_at = now()
                note(done_at - sent_at)
                sent_at = done_at
                number += callers

        await self._loop.run_all(caller, callers)
        return summary(latencies, time.perf_counter() - began)

    async def _call_each(self, call: Call, callers: int, count: int) -> None:
        async def caller(first: int) -> None:
            for number in range(first, count, callers):
                await call(self._client_of(first), number)

        await self._loop.run_all(caller, callers)

    async def _wait(self, call: Call, count: int) -> None:
        async def waiter(number: int) -> None:
            await call(self._client_of(number), number)
            raise AssertionError("a call that should wait has returned")

        await self._waiting.enter_async_context(self._loop.in_background(waiter, count))


@asynccontextmanager
async def _background_on_trio(job: Job, count: int) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(all_on_trio, job, count)
        yield
        nursery.cancel_scope.cancel()


async def _all_on_asyncio(job: Job, count: int) -> None:
    async with asyncio.TaskGroup() as group:
        for number in range(count):
            group.create_task(job(number))


@asynccontextmanager
async def _background_on_asyncio(job: Job, count: int) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(_all_on_asyncio(job, count))
        yield
        task.cancel()


TRIO = Loop(
    open_client=trio_raft.open_client,
    in_thread=trio.to_thread.run_sync,
    run_all=all_on_trio,
    in_background=_background_on_trio,
)

ASYNCIO = Loop(
    open_client=trio_raft.aio.open_client,
    in_thread=asyncio.to_thread,
    run_all=_all_on_asyncio,
    in_background=_background_on_asyncio,
)


def main(workload: Workload) -> None:
    """Read the arguments, and answer requests until standard input ends."""
    parser = argparse.ArgumentParser(description="A client, controlled over standard input and output.")
    parser.add_argument("address", metavar="HOST:PORT", help="a member of the cluster")
    parser.add_argument("--loop", choices=("trio", "asyncio"), default="trio")
    arguments = parser.parse_args()
    tune_garbage_collector()
    if arguments.loop == "asyncio":
        asyncio.run(Driver(workload, ASYNCIO, arguments.address).serve())
    else:
        trio.run(Driver(workload, TRIO, arguments.address).serve)
