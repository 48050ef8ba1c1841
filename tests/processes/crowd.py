"""A child process with many clients, each with a lease of 10 s and a watch.

    python crowd.py CLIENTS CERTIFICATES ADDRESS...

CERTIFICATES is a directory, or empty.  It prints ``arrived`` when all clients have both, and ``moved`` when all have
seen the key ``moved``.  It ends with an error if a lease is lost.
"""

import gc
import os
import sys
from collections import Counter

import trio

from trio_raft import Timeouts, open_client
from trio_raft._client.client import settings_of
from trio_raft._runtime.platform import raise_open_file_limit
from trio_raft._runtime.threads import client_environment
from trio_raft._settings.variables import as_tls
from trio_raft._transport.default import own_transport
from trio_raft.store import StoreMachine, use_store

ARRIVAL_SECONDS = 20
"""A client needs 5 ms of CPU time to start.  These clients have no machines of their own."""


async def main(clients, certificates, addresses):
    async def run(delay):
        await trio.sleep(delay)
        opening = open_client(addresses, "store", StoreMachine, transport=transport)
        async with opening as client, use_store(client) as store, store.lease(10):
            watch = store.watch("moved")
            await anext(watch)
            count("arrived")
            await anext(watch)
            count("moved")
            await trio.sleep_forever()

    def count(state):
        counts[state] += 1
        if counts[state] == clients:
            print(state, flush=True)  # noqa: T201

    # One for all, because loading certificates takes ten times as long as the rest of a client's start.
    settings = settings_of(addresses, "store", as_tls(certificates or None), Timeouts(), insecure=False)
    transport, counts = await own_transport(settings, client_environment()), Counter()
    if certificates:
        transport.credentials.keep_current = lambda *_: trio.Event().wait()
    async with trio.open_nursery() as nursery:
        for number in range(clients):
            nursery.start_soon(run, number * ARRIVAL_SECONDS / clients)


if __name__ == "__main__":
    raise_open_file_limit()
    os.nice(10)  # Real clients have machines of their own, and do not take the cores from the members.
    gc.set_threshold(50_000)  # A real client has a process of its own, and few objects to scan.
    trio.run(main, int(sys.argv[1]), sys.argv[2], sys.argv[3:])
