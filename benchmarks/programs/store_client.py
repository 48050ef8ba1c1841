"""The client program of the store's measurements. ``comparison/outside.py`` describes the requests."""

import argparse
import itertools
import time
from functools import partial
from typing import Any

import attrs
import trio

from client_program import TRIO, Call, Driver, Workload
from node_program import DISTINCT_KEYS, KEY_BYTES, Answer, Request, RequestFailed, summary, tune_garbage_collector
from store_mix import Mix, follow
from trio_raft.store import Push, Put, Store, StoreMachine, connect_store

PUTS_IN_COMMIT = 1000
FILLERS = 2
"""Commits in flight while filling. More would only make their delays differ, and with them the ends of their ttls."""
STRIDE = 7919
"""A prime, so that a short turn visits all parts of a large store."""
POLL_SECONDS = 0.02
WATCH_PAUSE_SECONDS = 0.005
QUEUE = "jobs"
DELAY_SECONDS = 3600
"""Longer than any run."""

_own_numbers = itertools.count()


def key_of(number: int) -> str:
    """Scattered, because keys that arrive in their order are the cheapest to keep sorted."""
    return f"{number * 2654435761 % (1 << 32):08x}"


def value_for(request: Request) -> bytes:
    """With its key, it has the size that the request names."""
    return bytes(int(request["command_bytes"]) - KEY_BYTES)


class Table:
    """The keys that puts and gets choose from."""

    def __init__(self) -> None:
        self._keys = DISTINCT_KEYS

    def put(self, request: Request) -> Call:
        """Write a key."""
        keys, value = self._keys, value_for(request)
        return lambda store, number: store.put(key_of(number * STRIDE % keys), value)

    def get(self, _request: Request) -> Call:
        """Read a key that was written."""

        async def call(store: Store, number: int) -> None:
            if await store.get(key_of(number % self._keys)) is None:
                raise AssertionError("the key was not written")

        return call

    async def fill(self, store: Store, request: Request) -> Answer:
        """Write all keys in large commits."""
        self._keys, value, began = request["count"], value_for(request), time.perf_counter()
        expiry = None if request["ttl"] is None else began + request["ttl"]
        starts = iter(range(0, self._keys, PUTS_IN_COMMIT))

        async def filler(_number: int) -> None:
            for start in starts:
                ttl = None if expiry is None else expiry - time.perf_counter()
                if ttl is not None and ttl < POLL_SECONDS:
                    return
                numbers = range(start, min(start + PUTS_IN_COMMIT, self._keys))
                await store.commit([Put(key_of(number), value, ttl=ttl) for number in numbers])

        await TRIO.run_all(filler, FILLERS)
        if expiry is not None and expiry - time.perf_counter() < POLL_SECONDS:
            raise RequestFailed("the keys expired before all were written: the machine has become slower")
        return {"seconds": time.perf_counter() - began}


def put_with_ttl(request: Request) -> Call:
    """Write one of as many keys as the table has. None expires during a run."""
    value = value_for(request)
    return lambda store, number: store.put("t" + key_of(number % DISTINCT_KEYS), value, ttl=DELAY_SECONDS)


def compare_and_set(request: Request) -> Call:
    """Replace the caller's own key, if it has the revision of the caller's last write."""
    value, keys = value_for(request), own_keys(request)
    revisions: dict[str, str] = {}

    async def call(store: Store, number: int) -> None:
        key = keys[number % len(keys)]
        revisions[key] = await store.put(key, value, expect=revisions.get(key))

    return call


def add(request: Request) -> Call:
    """Increase the caller's own counter."""
    keys = own_keys(request)
    return lambda store, number: store.add(keys[number % len(keys)])


def own_keys(request: Request) -> list[str]:
    """A new key for each caller. A caller's numbers differ by multiples of the number of callers."""
    return ["o" + key_of(next(_own_numbers)) for _ in range(request["callers"])]


def push(request: Request) -> Call:
    """Push a job that nobody takes."""
    value = value_for(request)
    return lambda store, _number: store.push("pushed", value)


def put_other(request: Request) -> Call:
    """Write one key that is not in the table."""
    value = value_for(request)
    return lambda store, _number: store.put("other", value)


async def fill_queue(store: Store, request: Request) -> Answer:
    """Push jobs in large commits. Every tenth is delayed, each by another time."""
    count, value, began = request["count"], value_for(request), time.perf_counter()
    starts = iter(range(0, count, PUTS_IN_COMMIT))

    def job(number: int) -> Push:
        return Push(QUEUE, value, delay=DELAY_SECONDS + number * STRIDE % count / 100 if number % 10 == 9 else 0)

    async def filler(_number: int) -> None:
        for start in starts:
            await store.commit(map(job, range(start, min(start + PUTS_IN_COMMIT, count))))

    await TRIO.run_all(filler, FILLERS)
    return {"seconds": time.perf_counter() - began}


def work(_request: Request) -> Call:
    """Take a job, and finish it with the push of another, so that the queue keeps its length."""

    async def call(store: Store, _number: int) -> None:
        async with store.take(QUEUE) as job:
            await store.commit([Push(QUEUE, job.value)], finish=job)

    return call


async def count_keys(store: Store, _request: Request) -> Answer:
    """Expired keys count until they are removed."""
    return {"keys": (await store.usage()).keys}


async def hand_over(store: Store, request: Request) -> Answer:
    """Pass a lock around. The time begins when all callers wait for it."""
    callers = request["callers"]
    name, grants = f"lock{callers}", list[float]()

    async def caller(_number: int) -> None:
        while True:
            async with store.lock(name):
                grants.append(time.perf_counter())

    async with trio.open_nursery() as nursery:
        async with store.lock(name):
            nursery.start_soon(TRIO.run_all, caller, callers)
            while (await store.usage()).leases <= callers:  # noqa: ASYNC110  # The count is in another process.
                await trio.sleep(POLL_SECONDS)
            began = time.perf_counter()
        await trio.sleep(request["seconds"])
        while not grants:  # noqa: ASYNC110  # Only in a very short turn.
            await trio.sleep(POLL_SECONDS)
        answer = summary([b - a for a, b in zip([began, *grants], grants, strict=False)], time.perf_counter() - began)
        nursery.cancel_scope.cancel()
    return answer


async def watch(store: Store, request: Request) -> Answer:
    """Time one put after the other, from its call until a watcher has the change."""
    value, latencies = value_for(request), list[float]()
    send, arrivals = trio.open_memory_channel[float](1)

    async def watcher() -> None:
        async for _ in store.watch("watched"):
            await send.send(time.perf_counter())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher)
        await arrivals.receive()  # The present items.
        began = time.perf_counter()
        while time.perf_counter() < began + request["seconds"] or not latencies:
            await trio.sleep(WATCH_PAUSE_SECONDS)
            sent_at = time.perf_counter()
            await store.put("watched", value)
            latencies.append(await arrivals.receive() - sent_at)
        nursery.cancel_scope.cancel()
    return summary(latencies, time.perf_counter() - began)


def _connect(tls: str | None, address: str, cluster_id: str, _machine: object) -> Any:
    return connect_store([address], cluster_id, tls=tls)


def main() -> None:
    """Read the arguments, and answer requests until standard input ends."""
    parser = argparse.ArgumentParser(description="A client of the store, controlled over standard input and output.")
    parser.add_argument("address", metavar="HOST:PORT", help="a member of the store")
    parser.add_argument("--loop", choices=("trio",))
    parser.add_argument("--tls", metavar="DIRECTORY", help="a client's certificate; the quota then stays as it is")
    arguments, table = parser.parse_args(), Table()
    workload = Workload(
        cluster_id="store",
        machine=StoreMachine,
        greet=lambda store: store.commit([]) if arguments.tls else store.set_quota(1 << 62),
        calls={
            "put": table.put,
            "get": table.get,
            "ttl": put_with_ttl,
            "cas": compare_and_set,
            "add": add,
            "push": push,
            "put other": put_other,
            "work": work,
            "follow": follow,
        },
        requests={
            "fill": table.fill,
            "fill queue": fill_queue,
            "count keys": count_keys,
            "hand over": hand_over,
            "watch": watch,
            "mix": Mix().run,
        },
    )
    driver = Driver(workload, attrs.evolve(TRIO, open_client=partial(_connect, arguments.tls)), arguments.address)
    tune_garbage_collector()
    trio.run(driver.serve)


if __name__ == "__main__":
    main()
