"""Shared by the programs of ``compare.py workers``: one asyncio worker, whose jobs do nothing.

A program passes its ``Queue`` to ``main``, and then answers these requests::

    {"do": "leader"}                           {"leader": "n1"}, when a peer's only server is connected
    {"do": "push", "count": 1000,
     "command_bytes": 100}                     {}, when these jobs wait
    {"do": "drain", "count": 1000,
     "concurrency": 8}                         {"per_second": …}, when a new worker has finished that backlog
    {"do": "drain failing", "count": 1000,     {"resident_bytes": […]}, after each tenth of the backlog; every second
     "concurrency": 8}                         job raises an exception
    {"do": "one by one", "seconds": 1.0,
     "command_bytes": 100}                     as for ``propose``; from the call of a push to the start of its job
"""

import argparse
import asyncio
import json
import os
import sys
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from node_program import Answer, Request, RequestFailed, summary, tune_garbage_collector

JOBS_IN_PUSH = 500
PAUSE_SECONDS = 0.02
"""Before a lone push, so that the worker has acknowledged the last job, and is idle."""
POLL_SECONDS = 0.01


class Queue(Protocol):
    """A connection to one queue."""

    async def push(self, value: str, count: int) -> None:
        """Add this many jobs."""

    def worker(self, function: Callable[[], None], concurrency: int) -> AbstractAsyncContextManager[object]:
        """Call the function for each job, for the length of a block."""
        ...

    async def unfinished(self) -> int:
        """The number of jobs that wait or are not yet acknowledged, without the failed ones."""
        ...


async def _acknowledged(queue: Queue) -> None:
    while await queue.unfinished():  # noqa: ASYNC110  # The count is in another process.
        await asyncio.sleep(POLL_SECONDS)


async def _work_off(queue: Queue, request: Request, job: Callable[[int], None]) -> None:
    """Call ``job`` with 1, 2, 3 and so on, until the backlog is gone."""
    calls, count, last_began = 0, request["count"], asyncio.Event()

    def function() -> None:
        nonlocal calls
        calls += 1
        if calls == count:
            last_began.set()
        job(calls)

    async with queue.worker(function, request["concurrency"]):
        await last_began.wait()
        await _acknowledged(queue)
    if calls != count:
        raise RequestFailed(f"{count} jobs caused {calls} calls")


async def _drain(queue: Queue, request: Request) -> Answer:
    starts: list[float] = []
    await _work_off(queue, request, lambda _number: starts.append(time.perf_counter()))
    # The time begins when the worker has started, and has filled its places once.
    first = request["concurrency"]
    return {"per_second": (len(starts) - first) / (starts[-1] - starts[first - 1])}


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def _drain_failing(queue: Queue, request: Request) -> Answer:
    sizes: list[int] = []
    tenths = {-(-request["count"] * tenth // 10) for tenth in range(1, 11)}

    def job(number: int) -> None:
        if number in tenths:
            sizes.append(_resident_bytes())
        if number % 2:
            raise ValueError(f"job {number} fails")

    await _work_off(queue, request, job)
    return {"resident_bytes": sizes}


async def _one_by_one(queue: Queue, request: Request) -> Answer:
    value, starts, latencies = "v" * request["command_bytes"], asyncio.Queue[float](), list[float]()

    async def one() -> float:
        await asyncio.sleep(PAUSE_SECONDS)
        sent_at = time.perf_counter()
        await queue.push(value, 1)
        return await starts.get() - sent_at

    async with queue.worker(lambda: starts.put_nowait(time.perf_counter()), 1):
        await one()  # This job also waits for the worker's start.
        began = time.perf_counter()
        while time.perf_counter() < began + request["seconds"] or not latencies:
            latencies.append(await one())
        await _acknowledged(queue)
    return summary(latencies, time.perf_counter() - began)


async def _handle(queue: Queue, request: Request) -> Answer:
    match request["do"]:
        case "leader":
            return {"leader": "n1"}
        case "push":
            for left in range(request["count"], 0, -JOBS_IN_PUSH):
                await queue.push("v" * request["command_bytes"], min(left, JOBS_IN_PUSH))
            return {}
        case "drain":
            return await _drain(queue, request)
        case "drain failing":
            return await _drain_failing(queue, request)
        case "one by one":
            return await _one_by_one(queue, request)
        case unknown:
            raise RequestFailed(f"unknown request {unknown!r}")


async def _serve(opening: AbstractAsyncContextManager[Queue]) -> None:
    async with opening as queue:
        while line := await asyncio.to_thread(sys.stdin.readline):
            try:
                answer = await _handle(queue, json.loads(line))
            except RequestFailed as problem:
                answer = {"error": str(problem)}
            print(json.dumps(answer), flush=True)


def main(open_queue: Callable[[str], AbstractAsyncContextManager[Queue]]) -> None:
    """Read the arguments, and answer requests until standard input ends."""
    parser = argparse.ArgumentParser(description="A worker, controlled over standard input and output.")
    parser.add_argument("address", metavar="HOST:PORT", help="the server")
    address = parser.parse_args().address
    tune_garbage_collector()
    asyncio.run(_serve(open_queue(address)))
