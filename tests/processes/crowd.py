"""A child process with many clients, each with a lease of 10 s and a mirror.

    python crowd.py CLIENTS CERTIFICATES ADDRESS...

CERTIFICATES is a directory, or empty.  It prints ``arrived`` when all clients have both, and ``moved`` when all have
seen the key ``moved``.  It ends with an error if a lease is lost.
"""

import gc
import sys

import trio

from trio_raft import TLS
from trio_raft._runtime.platform import raise_open_file_limit
from trio_raft.store import connect_store

ARRIVAL_SECONDS = 20
"""A client needs 5 ms of CPU time to start, and more with TLS.  These clients have no machines of their own."""


async def main(clients, certificates, addresses):
    async def client(delay):
        await trio.sleep(delay)
        tls = TLS.from_directory(certificates) if certificates else None
        async with connect_store(addresses, tls=tls) as store, store.lease(10), store.mirror("") as mirror:
            mirrors.append(mirror)
            await trio.sleep_forever()

    mirrors = []
    async with trio.open_nursery() as nursery:
        for number in range(clients):
            nursery.start_soon(client, number * ARRIVAL_SECONDS / clients)
        for state, holds in (("arrived", lambda _: True), ("moved", lambda mirror: "moved" in mirror)):
            while sum(map(holds, mirrors)) < clients:  # noqa: ASYNC110  # a mirror tells nobody
                await trio.sleep(0.1)
            print(state, flush=True)  # noqa: T201


if __name__ == "__main__":
    raise_open_file_limit()
    gc.set_threshold(50_000)  # A real client has a process of its own, and few objects to scan.
    trio.run(main, int(sys.argv[1]), sys.argv[2], sys.argv[3:])
