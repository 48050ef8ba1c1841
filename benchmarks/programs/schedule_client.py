"""A process with many schedules. ``comparison/schedules.py`` describes the requests."""

import argparse
import time
from collections import defaultdict
from contextlib import AsyncExitStack

import trio

from node_program import Answer, Request, RequestFailed, serve_requests, tune_garbage_collector
from trio_raft.store import Lock, Store, connect_store


class Application:
    """Has a schedule for each tenant. Its runs only note when they start."""

    def __init__(self, store: Store, blocks: AsyncExitStack) -> None:
        self._store = store
        self._blocks = blocks
        self._starts: defaultdict[float, list[float]] = defaultdict(list)
        """By the instant that they are for."""

    async def handle(self, request: Request) -> Answer:
        """Answer one request."""
        match request["do"]:
            case "open":
                for tenant in range(request["count"]):
                    singleton = self._store.singleton(f"bill/{tenant}", self._bill, cron=request["cron"])
                    await self._blocks.enter_async_context(singleton)
                return {}
            case "close":
                await self._blocks.aclose()
                return {}
            case "starts":
                since = request["since"]
                return {"starts": [start for due, starts in self._starts.items() if due >= since for start in starts]}
            case unknown:
                raise RequestFailed(f"unknown request {unknown!r}")

    async def _bill(self, lock: Lock) -> None:
        if lock.due is None:
            raise AssertionError("a run of a schedule is due at some time")
        self._starts[lock.due.timestamp()].append(time.time())


async def serve(addresses: list[str]) -> None:
    """Answer requests until standard input ends."""
    async with connect_store(addresses) as store, AsyncExitStack() as blocks:
        await serve_requests(Application(store, blocks).handle)


def main() -> None:
    """Read the arguments and run the schedules."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("addresses", nargs="+", metavar="HOST:PORT", help="members of the store")
    addresses = parser.parse_args().addresses
    tune_garbage_collector()
    trio.run(serve, addresses)


if __name__ == "__main__":
    main()
