"""Shared by the node programs of the benchmarks: the request protocol, and callers that write in a closed loop.

Requests and answers are JSON objects, one per line; each request is answered before the next one is read. The callers
run in the node's process and only propose and note the time, so that the benchmark measures the library.
"""

import gc
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import trio

KEY_BYTES = 8
DISTINCT_KEYS = 4096

Request = dict[str, Any]
Answer = dict[str, Any]


class RequestFailed(Exception):
    """The request failed. The text is sent as the answer."""


def tune_garbage_collector() -> None:
    """Exclude all objects that exist now from garbage collection, and collect less often.

    With a thousand writes in flight this saves a third of the processor time, and the longest pauses. The library
    leaves this choice to the program.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000)


def given_settings(group: str) -> dict[str, Any]:
    """The ``timeouts`` or ``limits`` that the environment has, in the variables that ``trio-raft serve`` reads."""
    prefix = f"TRIO_RAFT_{group.upper()}_"
    texts = {name.removeprefix(prefix).lower(): text for name, text in os.environ.items() if name.startswith(prefix)}
    return {name: int(text) if text.isdecimal() else text for name, text in texts.items() if text}


async def serve_requests(handle: Callable[[Request], Awaitable[Answer]]) -> None:
    """Answer one request after the other until standard input ends."""
    # Duplicates, because the streams close their descriptors, and the interpreter needs its own until the end.
    requests = trio.lowlevel.FdStream(os.dup(sys.stdin.fileno()))
    answers = trio.lowlevel.FdStream(os.dup(sys.stdout.fileno()))
    unfinished = b""
    async for chunk in requests:
        *lines, unfinished = (unfinished + chunk).split(b"\n")
        for line in lines:
            try:
                answer = await handle(json.loads(line))
            except RequestFailed as problem:
                answer = {"error": str(problem)}
            await answers.send_all(json.dumps(answer).encode() + b"\n")


def serve_plain_requests(handle: Callable[[Request], Answer]) -> None:
    """The same for a program without async."""
    for line in sys.stdin:
        try:
            answer = handle(json.loads(line))
        except RequestFailed as problem:
            answer = {"error": str(problem)}
        print(json.dumps(answer), flush=True)


def distinct_commands(command_bytes: int) -> list[bytes]:
    """Make commands of this size, each with a different key in its first eight bytes. They share no memory."""
    padding = b"v" * (command_bytes - KEY_BYTES)
    # Make only a few large ones: four thousand of a megabyte would measure the machine's memory.
    count = min(DISTINCT_KEYS, max(16, (1 << 24) // command_bytes))
    return [b"%08d" % number + padding for number in range(count)]


async def propose_in_loops(
    propose: Callable[[bytes], Awaitable[object]], *, callers: int, seconds: float, command_bytes: int
) -> Answer:
    """Run callers for some seconds. Each proposes its next command when the last one was applied."""
    commands = distinct_commands(command_bytes)
    latencies: list[float] = []
    began = time.perf_counter()
    end = began + seconds

    async def caller(number: int) -> None:
        # Local names, so that this loop costs almost nothing beside the library.
        now, note, count = time.perf_counter, latencies.append, len(commands)
        sent_at = now()
        while sent_at < end or not latencies:
            await propose(commands[number % count])
            done_at = now()
            note(done_at - sent_at)
            sent_at = done_at
            number += callers

    async with trio.open_nursery() as nursery:
        for number in range(callers):
            nursery.start_soon(caller, number)
    return summary(latencies, time.perf_counter() - began)


def write_in_loop(write: Callable[[bytes], object], *, seconds: float, command_bytes: int) -> Answer:
    """Run one caller without async for some seconds."""
    commands = itertools.cycle(distinct_commands(command_bytes))
    latencies: list[float] = []
    began = time.perf_counter()
    while (sent_at := time.perf_counter()) < began + seconds or not latencies:
        write(next(commands))
        latencies.append(time.perf_counter() - sent_at)
    return summary(latencies, time.perf_counter() - began)


def summary(latencies: list[float], elapsed: float) -> Answer:
    """The answer to a request that writes."""
    latencies.sort()
    return {
        "writes": len(latencies),
        "seconds": elapsed,
        "p50_ms": 1000 * latencies[len(latencies) // 2],
        "p99_ms": 1000 * latencies[len(latencies) * 99 // 100],
        "max_ms": 1000 * latencies[-1],
    }
