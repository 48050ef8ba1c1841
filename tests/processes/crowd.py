"""A child process with many clients, each with a lease of 10 s and a watch.

    python crowd.py CLIENTS SECONDS CERTIFICATES ADDRESS...

The clients start within SECONDS.  CERTIFICATES is a directory, or empty.  It prints the seconds so far and ``arrived``
when all clients have both, and ``moved`` when all have seen the key ``moved``.  It ends with an error if a lease is
lost.
"""

import gc
import sys
from collections import Counter

import trio

from trio_raft._runtime.platform import raise_open_file_limit
from trio_raft._transport import default
from trio_raft.store import connect_store


async def main(clients, seconds, certificates, addresses):
    async def run(delay):
        await trio.sleep(delay)
        async with connect_store(addresses, tls=certificates or None) as store, store.lease(10):
            watch = store.watch("moved")
            await anext(watch)
            count("arrived")
            await anext(watch)
            count("moved")
            await trio.sleep_forever()

    def count(state):
        counts[state] += 1
        if counts[state] == clients:
            print(f"{trio.current_time() - began:.3f} s: {state}", flush=True)  # noqa: T201

    counts = Counter()
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in range(clients):
            nursery.start_soon(run, number * seconds / clients)


def share_certificates():
    """Loading them takes ten times as long as the rest of a client's start.

    A shared ``transport=`` would not do: only a client with ``tls=`` keeps a spare connection, and takes longer turns.
    """
    load, loaded = default.load_credentials, {}

    def load_once(config, tls):
        if tls not in loaded:
            loaded[tls] = load(config, tls)
        return loaded[tls]

    default.load_credentials = load_once


if __name__ == "__main__":
    share_certificates()
    raise_open_file_limit()
    gc.set_threshold(50_000)  # A real client has a process of its own, and few objects to scan.
    trio.run(main, int(sys.argv[1]), float(sys.argv[2]), sys.argv[3], sys.argv[4:])
