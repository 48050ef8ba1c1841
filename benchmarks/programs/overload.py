"""Shared by the drivers of ``compare.py bursts``: writes that arrive at a fixed rate, and reads beside them."""

import time
from collections.abc import Awaitable, Callable, Sequence

import trio

from node_program import Answer, call_at_random

READS_PER_SECOND = 30
"""On each member."""
PATIENCE_SECONDS = 1.0
"""A read gives up after so long."""

Call = Callable[[], Awaitable[bool]]
"""Returns False if the system has refused it."""


async def overload(write: Call, reads: Sequence[Call], *, rate: float, seconds: float) -> Answer:
    """Write until the last read has ended. Then cancel the writes that wait, and time the first of ``reads``."""
    outcomes: list[bool] = []
    members: list[Answer] = []

    async def write_once() -> None:
        outcomes.append(await write())

    async def write_for_ever() -> None:
        due = began
        while True:
            while due <= trio.current_time():  # A busy event loop must not lower the rate.
                writers.start_soon(write_once)
                due += 1 / rate
            await trio.sleep_until(due)

    async def read_member(read: Call) -> None:
        members.append(await read_for(read, seconds))

    began = trio.current_time()
    async with trio.open_nursery() as writers:
        writers.start_soon(write_for_ever)
        async with trio.open_nursery() as readers:
            for read in reads:
                readers.start_soon(read_member, read)
        writes_per_second = outcomes.count(True) / (trio.current_time() - began)
        writers.cancel_scope.cancel()
    ended = time.perf_counter()
    while not await reads[0]():  # noqa: ASYNC110  # The request has a deadline.
        await trio.sleep(1 / READS_PER_SECOND)
    return {
        "writes_per_second": writes_per_second,
        "refused_writes": outcomes.count(False),
        "next_read_ms": 1000 * (time.perf_counter() - ended),
        "members": members,
    }


async def read_for(read: Call, seconds: float) -> Answer:
    """As ``call_at_random``, with the ``missed_percent``: reads that were refused, or have given up."""
    outcomes: list[bool] = []

    async def read_once() -> None:
        began = trio.current_time()
        is_answered = False
        with trio.move_on_after(PATIENCE_SECONDS):
            is_answered = await read()
        outcomes.append(is_answered and trio.current_time() - began <= PATIENCE_SECONDS)

    answer = await call_at_random(read_once, rate=READS_PER_SECOND, seconds=seconds)
    return {**answer, "missed_percent": 100 * outcomes.count(False) / len(outcomes)}
