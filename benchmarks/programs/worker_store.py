"""The store's worker for ``compare.py workers``. It uses only calls of 0.4.0, so that a baseline can run it."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import attrs

import trio_raft.aio
from trio_raft.store import Push
from worker_program import main

QUEUE = "jobs"


@attrs.frozen
class StoreQueue:
    """A ``worker_program.Queue``."""

    _store: trio_raft.aio.Store

    async def push(self, value: str, count: int) -> None:
        """Add the jobs in one commit."""
        await self._store.commit([Push(QUEUE, value)] * count)

    def worker(self, function: Callable[[], None], concurrency: int) -> AbstractAsyncContextManager[object]:
        """A job that fails is not retried."""

        async def call(_job: object) -> None:
            function()

        return self._store.worker(QUEUE, call, concurrency=concurrency, attempts=1)

    async def unfinished(self) -> int:
        """The store has no other queue."""
        failed = await self._store.queue_length(f"{QUEUE}/failed")
        return (await self._store.usage()).jobs - failed


@asynccontextmanager
async def open_queue(address: str) -> AsyncIterator[StoreQueue]:
    """Connect to a member."""
    async with trio_raft.aio.connect_store([address], "store") as store:
        yield StoreQueue(store)


if __name__ == "__main__":
    main(open_queue)
