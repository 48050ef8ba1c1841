"""arq's worker for ``compare.py workers``."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import arq  # type: ignore[import-not-found]
import attrs

from worker_program import main

POLL_SECONDS = 0.002
"""arq's default of half a second would decide every figure."""
PUSHERS = 50
CODEC = {"job_serializer": json.dumps, "job_deserializer": json.loads}


@attrs.frozen
class ArqQueue:
    """A ``worker_program.Queue``."""

    _redis: Any

    async def push(self, value: str, count: int) -> None:
        """Each job is a transaction. Those of several connections share a sync."""
        for left in range(count, 0, -PUSHERS):
            await asyncio.gather(*(self._redis.enqueue_job("call", value) for _ in range(min(left, PUSHERS))))

    @asynccontextmanager
    async def worker(self, function: Callable[[], None], concurrency: int) -> AsyncIterator[None]:
        """It keeps no results, as the store keeps none."""

        async def call(_context: object, _value: str) -> None:
            function()

        worker = arq.Worker(
            [arq.func(call, name="call")],
            redis_pool=self._redis,
            max_jobs=concurrency,
            poll_delay=POLL_SECONDS,
            keep_result=0,
            log_results=False,
            handle_signals=False,
            **CODEC,
        )
        running = asyncio.create_task(worker.async_run())
        try:
            yield
        finally:
            worker.allow_pick_jobs = False
            # Redis's client can swallow a cancellation.
            while not running.done():
                running.cancel()
                await asyncio.wait([running], timeout=POLL_SECONDS)
            with suppress(asyncio.CancelledError):
                await running

    async def unfinished(self) -> int:
        """A job stays in the queue while it runs."""
        return int(await self._redis.zcard(self._redis.default_queue_name))


@asynccontextmanager
async def open_queue(address: str) -> AsyncIterator[ArqQueue]:
    """Connect to Redis."""
    host, port = address.split(":")
    redis = await arq.create_pool(arq.connections.RedisSettings(host, int(port)), **CODEC)
    try:
        yield ArqQueue(redis)
    finally:
        await redis.aclose()


if __name__ == "__main__":
    main(open_queue)
