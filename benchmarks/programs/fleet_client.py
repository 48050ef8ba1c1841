"""Many clients of the store in one process. ``comparison/fleet.py`` describes the requests."""

import argparse
import itertools
import time

import trio

from node_program import Answer, Request, RequestFailed, serve_requests, summary, tune_garbage_collector
from trio_raft.store import Mirror, Store, connect_store

PREFIX, KEY = "flags/", "flag"
POLL_SECONDS = 0.002


async def _run_for_ever(_lock_or_job: object) -> None:
    await trio.sleep_forever()


class Fleet:
    """Clients that have a connection each. One more client, the writer, changes their key."""

    def __init__(self, addresses: list[str], writer: Store, nursery: trio.Nursery) -> None:
        self._addresses, self._writer, self._nursery = addresses, writer, nursery
        self._mirrors: list[Mirror[object]] = []
        self._values = map(str, itertools.count())

    async def handle(self, request: Request) -> Answer:
        """Answer one request."""
        match request["do"]:
            case "join":
                await self._join(request["count"], request["seconds"], with_jobs=request["with_jobs"])
                return {}
            case "change":
                return await self._change(request["seconds"], request["command_bytes"])
            case "count current":
                return {"current": sum(mirror.is_current for mirror in self._mirrors)}
            case unknown:
                raise RequestFailed(f"unknown request {unknown!r}")

    async def _join(self, count: int, seconds: float, *, with_jobs: bool) -> None:
        began, leases = trio.current_time(), (await self._writer.usage()).leases
        for number in range(count):
            await trio.sleep_until(began + seconds * number / count)
            await self._nursery.start(self._client, with_jobs)
        # Each singleton holds the lock or waits for it, and so has a lease.
        while with_jobs and (await self._writer.usage()).leases < leases + count:  # noqa: ASYNC110
            await trio.sleep(POLL_SECONDS)
        # A full collection would stall all clients at once, which processes of their own never do.
        tune_garbage_collector()

    async def _client(self, with_jobs: bool, *, task_status: trio.TaskStatus[None]) -> None:
        async with connect_store(self._addresses) as store, store.mirror(PREFIX) as mirror:
            self._mirrors.append(mirror)
            task_status.started()
            if with_jobs:
                async with store.singleton("fleet", _run_for_ever), store.worker("fleet", _run_for_ever):
                    await trio.sleep_forever()
            await trio.sleep_forever()

    async def _change(self, seconds: float, command_bytes: int) -> Answer:
        latencies: list[float] = []
        began = time.perf_counter()
        while (sent_at := time.perf_counter()) < began + seconds or not latencies:
            value = next(self._values).ljust(command_bytes - len(PREFIX + KEY))
            await self._writer.put(PREFIX + KEY, value)
            for mirror in self._mirrors:
                while mirror.get(KEY) != value:  # noqa: ASYNC110  # A mirror announces no change.
                    await trio.sleep(POLL_SECONDS)
            latencies.append(time.perf_counter() - sent_at)
        return summary(latencies, time.perf_counter() - began)


async def serve(addresses: list[str]) -> None:
    """Answer requests until standard input ends."""
    async with connect_store(addresses) as writer, trio.open_nursery() as nursery:
        await serve_requests(Fleet(addresses, writer, nursery).handle)
        nursery.cancel_scope.cancel()


def main() -> None:
    """Read the arguments and run the clients."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("addresses", nargs="+", metavar="HOST:PORT", help="members of the store")
    addresses = parser.parse_args().addresses
    tune_garbage_collector()
    trio.run(serve, addresses)


if __name__ == "__main__":
    main()
