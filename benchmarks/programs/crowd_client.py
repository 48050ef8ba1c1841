"""Many clients with TLS in one process, each with a lease and a mirror. ``comparison/crowd.py`` has the requests."""

import argparse
import os

import trio

from node_program import Answer, Request, RequestFailed, serve_requests, tune_garbage_collector
from trio_raft.store import LeaseLost, Mirror, Store, connect_store

LEASE_SECONDS = 10
PREFIX, KEY = f"crowd{os.getpid()}/", "moved"
POLL_SECONDS = 0.02


class Crowd:
    """Clients that have a connection each. One more client, the writer, changes their key."""

    def __init__(self, addresses: list[str], tls: str, writer: Store, nursery: trio.Nursery) -> None:
        self._addresses = addresses
        self._tls = tls
        self._writer = writer
        self._nursery = nursery
        self._mirrors: list[Mirror[object]] = []
        self._lost = 0

    async def handle(self, request: Request) -> Answer:
        """Answer one request."""
        match request["do"]:
            case "join":
                for _ in range(request["count"]):
                    await self._nursery.start(self._client)
                # A full collection would stall all clients at once, which processes of their own never do.
                tune_garbage_collector()
                return {}
            case "move":
                await self._writer.put(PREFIX + KEY, True)
                for mirror in self._mirrors:
                    while not mirror.get(KEY):  # noqa: ASYNC110  # A mirror announces no change.
                        await trio.sleep(POLL_SECONDS)
                return {}
            case "count lost":
                return {"lost": self._lost}
            case unknown:
                raise RequestFailed(f"unknown request {unknown!r}")

    async def _client(self, *, task_status: trio.TaskStatus[None]) -> None:
        async with connect_store(self._addresses, tls=self._tls) as store, store.mirror(PREFIX) as mirror:
            self._mirrors.append(mirror)
            try:
                async with store.lease(LEASE_SECONDS):
                    task_status.started()
                    await trio.sleep_forever()
            except LeaseLost:
                self._lost += 1
            await trio.sleep_forever()


async def serve(addresses: list[str], tls: str) -> None:
    """Answer requests until standard input ends."""
    async with connect_store(addresses, tls=tls) as writer, trio.open_nursery() as nursery:
        await serve_requests(Crowd(addresses, tls, writer, nursery).handle)
        nursery.cancel_scope.cancel()


def main() -> None:
    """Read the arguments and run the clients."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("addresses", nargs="+", metavar="HOST:PORT", help="members of the store")
    parser.add_argument("--tls", required=True, metavar="DIRECTORY", help="a client's certificate")
    arguments = parser.parse_args()
    tune_garbage_collector()
    trio.run(serve, arguments.addresses, arguments.tls)


if __name__ == "__main__":
    main()
