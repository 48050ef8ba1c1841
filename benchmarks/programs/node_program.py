"""Shared by the node programs of the benchmarks: the request protocol, and callers that write in a closed loop.

Requests and answers are JSON objects, one per line; each request is answered before the next one is read. The callers
run in the node's process and only propose and note the time, so that the benchmark measures the library.
"""

import argparse
import gc
import itertools
import json
import os
import random
import statistics
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import trio

KEY_BYTES = 8
DISTINCT_KEYS = 4096
PACED_WRITERS = 16
"""As many threads as the guide to web applications gives a worker."""

Request = dict[str, Any]
Answer = dict[str, Any]

Job = Callable[[int], Coroutine[Any, Any, object]]
"""The work of one task, which gets its number."""

RunAll = Callable[[Job, int], Awaitable[None]]
"""Runs so many tasks to their end."""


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


def add_settings_option(parser: argparse.ArgumentParser) -> None:
    """Add ``--settings``, whose value is for ``Config(**settings)``."""
    parser.add_argument("--settings", type=json.loads, default={}, metavar="JSON", help="further fields of Config")


async def serve_requests(handle: Callable[[Request], Awaitable[Answer]]) -> None:
    """Answer one request after the other until standard input ends."""
    # Duplicates, because the streams close their descriptors, and the interpreter needs its own until the end.
    requests = trio.lowlevel.FdStream(os.dup(sys.stdin.fileno()))
    answers = trio.lowlevel.FdStream(os.dup(sys.stdout.fileno()))
    unfinished = b""
    async for chunk in requests:
        *lines, unfinished = (unfinished + chunk).split(b"\n")
        for line in lines:
            with answering(line) as (request, answer):
                answer.update(await handle(request))
            await answers.send_all(json.dumps(answer).encode() + b"\n")


async def serve_requests_in_thread(
    handle: Callable[[Request], Awaitable[Answer]], in_thread: Callable[[Callable[[], str]], Awaitable[str]]
) -> None:
    """The same on any event loop: a thread waits for the next request."""
    while line := await in_thread(sys.stdin.readline):
        with answering(line) as (request, answer):
            answer.update(await handle(request))
        print(json.dumps(answer), flush=True)


def serve_plain_requests(handle: Callable[[Request], Answer]) -> None:
    """The same for a program without async."""
    for line in sys.stdin:
        with answering(line) as (request, answer):
            answer.update(handle(request))
        print(json.dumps(answer), flush=True)


@contextmanager
def answering(line: str | bytes) -> Iterator[tuple[Request, Answer]]:
    """The request, and an answer to fill in. A failure of the block goes into the answer."""
    request: Request = json.loads(line)
    answer: Answer = {}
    try:
        with busy_threads(request.get("threads", 0), answer):
            yield request, answer
    except RequestFailed as problem:
        answer["error"] = str(problem)


@contextmanager
def busy_threads(count: int, answer: Answer) -> Iterator[None]:
    """Let so many threads compute during the block. If there are any, add their ``work_per_second`` to the answer."""
    done = [0] * count
    is_over = threading.Event()

    def keep_busy(number: int) -> None:
        while not is_over.is_set():
            compute(1000)
            done[number] += 1

    threads = [threading.Thread(target=keep_busy, args=(number,), daemon=True) for number in range(count)]
    for thread in threads:
        thread.start()
    began, done_before = time.perf_counter(), sum(done)
    try:
        yield
        if threads:
            answer["work_per_second"] = (sum(done) - done_before) / (time.perf_counter() - began)
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def compute(steps: int) -> int:
    """Run Python for a time that is proportional to ``steps``."""
    return sum(n * n for n in range(steps))


def distinct_commands(command_bytes: int) -> list[bytes]:
    """Make commands of this size, each with a different key in its first eight bytes. They share no memory."""
    padding = b"v" * (command_bytes - KEY_BYTES)
    # Make only a few large ones: four thousand of a megabyte would measure the machine's memory.
    count = min(DISTINCT_KEYS, max(16, (1 << 24) // command_bytes))
    return [b"%08d" % number + padding for number in range(count)]


async def all_on_trio(job: Job, count: int) -> None:
    """Run so many tasks to their end."""
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(job, number)


async def propose_in_loops(
    propose: Callable[[bytes], Awaitable[object]],
    *,
    callers: int,
    seconds: float,
    command_bytes: int,
    run_all: RunAll = all_on_trio,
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

    await run_all(caller, callers)
    return summary(latencies, time.perf_counter() - began)


async def call_at_random(call: Callable[[], Awaitable[object]], *, rate: int, seconds: float) -> Answer:
    """Begin calls as independent callers do: at random moments, whether or not the earlier ones have ended."""
    latencies: list[float] = []

    async def timed() -> None:
        sent_at = time.perf_counter()
        await call()
        latencies.append(time.perf_counter() - sent_at)

    chance = random.Random(0)  # All turns get the same moments.
    began = due = trio.current_time()
    async with trio.open_nursery() as nursery:
        while due < began + seconds:
            await trio.sleep_until(due)
            nursery.start_soon(timed)
            due += chance.expovariate(rate)
    return {**summary(latencies, trio.current_time() - began), "mean_ms": 1000 * statistics.fmean(latencies)}


def write_in_loop(write: Callable[[bytes], object], *, seconds: float, command_bytes: int) -> Answer:
    """Run one caller without async for some seconds."""
    commands = itertools.cycle(distinct_commands(command_bytes))
    latencies: list[float] = []
    began = time.perf_counter()
    while (sent_at := time.perf_counter()) < began + seconds or not latencies:
        write(next(commands))
        latencies.append(time.perf_counter() - sent_at)
    return summary(latencies, time.perf_counter() - began)


def write_at_rate(write: Callable[[bytes], object], *, rate: int, seconds: float, command_bytes: int) -> Answer:
    """Begin so many writes each second, from several threads, so that slow writes do not lower the rate."""
    commands = itertools.cycle(distinct_commands(command_bytes))

    def latency_of(command: bytes, due_at: float) -> float:
        write(command)
        return time.perf_counter() - due_at

    def sleep_until(moment: float) -> None:
        time.sleep(max(0, moment - time.perf_counter()))

    began = time.perf_counter()
    with ThreadPoolExecutor(PACED_WRITERS) as writers:
        writes = []
        for number in range(round(rate * seconds)):
            due_at = began + number / rate
            sleep_until(due_at)
            writes.append(writers.submit(latency_of, next(commands), due_at))
        sleep_until(began + seconds)
        return summary([each.result() for each in writes], time.perf_counter() - began)


def summary(latencies: list[float], elapsed: float) -> Answer:
    """The answer to a request that writes."""
    ordered = sorted(latencies) or [0.0]
    return {
        "writes": len(latencies),
        "seconds": elapsed,
        "p50_ms": 1000 * ordered[len(ordered) // 2],
        "p99_ms": 1000 * ordered[len(ordered) * 99 // 100],
        "max_ms": 1000 * ordered[-1],
    }
