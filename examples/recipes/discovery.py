"""An instance of a service registers its address, and knows those of the others.

After an outage longer than the singleton's ``ttl``, the list may be briefly incomplete.

Run it with::

    python discovery.py a 10.0.0.1:8000
"""

import asyncio
import sys
from contextlib import suppress

from trio_raft.aio import Lock, connect_store


async def main(name: str, address: str) -> None:
    async def register(lock: Lock) -> None:
        await store.put(f"services/api/{name}", address, lease=lock)  # The key ends with the lock.
        await asyncio.Event().wait()

    async with (
        connect_store() as store,
        store.singleton(f"api/{name}", register),  # After an outage, this registers again.
        store.mirror("services/api/", value_type=str, wait=False) as instances,
    ):
        while True:
            print(sorted(instances.items()), flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1], sys.argv[2]))
