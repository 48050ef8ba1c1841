"""pgqueuer's worker for ``compare.py workers``. The variable PGPASSFILE names the file with the password."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import asyncpg  # type: ignore[import-not-found]
import attrs
import pgqueuer  # type: ignore[import-not-found]

from worker_program import main


@attrs.frozen
class PgQueue:
    """A ``worker_program.Queue``. Pushes have their own connection, because a connection runs one query at a time."""

    _pushing: Any
    _working: Any

    async def push(self, value: str, count: int) -> None:
        """Add the jobs in one statement."""
        await _queries(self._pushing).enqueue(["call"] * count, [value.encode()] * count, [0] * count)

    @asynccontextmanager
    async def worker(self, function: Callable[[], None], concurrency: int) -> AsyncIterator[None]:
        """The concurrency is the size of a batch. pgqueuer's own limit on running jobs must be twice that."""

        async def call(_job: object) -> None:
            function()

        manager = pgqueuer.QueueManager(_queries(self._working))
        manager.entrypoint("call")(call)
        async with asyncio.TaskGroup() as group:
            group.create_task(manager.run(batch_size=concurrency))
            yield
            manager.shutdown.set()

    async def unfinished(self) -> int:
        """A job stays in the table while it runs."""
        return int(await self._pushing.fetchval("SELECT count(*) FROM pgqueuer"))


def _queries(connection: object) -> Any:
    return pgqueuer.Queries(pgqueuer.AsyncpgDriver(connection))


@asynccontextmanager
async def open_queue(address: str) -> AsyncIterator[PgQueue]:
    """Connect to PostgreSQL, and create the tables."""
    async with AsyncExitStack() as stack:
        connections = [await asyncpg.connect(f"postgresql://postgres@{address}/postgres", ssl=False) for _ in range(2)]
        for connection in connections:
            stack.push_async_callback(connection.close)
        await _queries(connections[0]).install()
        yield PgQueue(*connections)


if __name__ == "__main__":
    main(open_queue)
