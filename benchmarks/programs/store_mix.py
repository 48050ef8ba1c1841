"""A mixed load on the store, for ``store_client.py``. What it keeps in the store is bounded."""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from client_program import TRIO, Call
from node_program import DISTINCT_KEYS, KEY_BYTES, Answer, Request
from trio_raft import NoLeader
from trio_raft.store import Conflict, HistoryGone, LeaseLost, Store

COUNTERS, LOCKS, QUEUES = 256, 8, 4
LONGEST_TTL = 20

Operation = Callable[[Store, int, bytes], Awaitable[object]]
"""Gets a random number below ``DISTINCT_KEYS``, and a value."""


def _key(number: int) -> str:
    return f"k/{number:03x}"


async def _compare_and_set(store: Store, number: int, value: bytes) -> None:
    item = await store.get(_key(number))
    with suppress(Conflict):
        await store.put(_key(number), value, expect=item.revision if item else None)


async def _watch(store: Store, number: int, value: bytes) -> None:
    """A short watch: the present item, and one change."""
    watch = aiter(store.watch(_key(number)))
    await anext(watch)
    await store.put(_key(number), value)
    await anext(watch)


async def _lock(store: Store, number: int, value: bytes) -> None:
    async with store.lock(f"lock{number % LOCKS}") as lock:
        await store.put(_key(number), value, holding=lock)


async def _job(store: Store, number: int, value: bytes) -> None:
    queue = f"queue{number % QUEUES}"
    await store.push(queue, value)
    async with store.take(queue):
        pass


PERCENT: dict[Operation, int] = {
    lambda store, number, value: store.put(_key(number), value): 30,
    lambda store, number, value: store.put(_key(number), value, ttl=1 + number % LONGEST_TTL): 15,
    lambda store, number, _value: store.delete(_key(number)): 10,
    lambda store, number, _value: store.add(f"counter/{number % COUNTERS}"): 15,
    lambda store, number, _value: store.get(_key(number)): 15,
    _compare_and_set: 9,
    _watch: 2,
    _lock: 2,
    _job: 2,
}


def follow(_request: Request) -> Call:
    """A watch that lasts for the whole run, of a sixteenth of the keys."""

    async def call(store: Store, number: int) -> None:
        async with store.mirror(f"k/{number:x}"):
            await trio.sleep_forever()

    return call


class Mix:
    """The load, which goes on from one request to the next."""

    def __init__(self) -> None:
        self._first_revision: str | None = None

    async def run(self, store: Store, request: Request) -> Answer:
        """All callers are due at the same moments, so the calls overlap even at a low rate."""
        self._first_revision = self._first_revision or await store.put("first", None)
        value = bytes(request["command_bytes"] - KEY_BYTES)
        operations = [operation for operation, percent in PERCENT.items() for _ in range(percent)]
        began = trio.current_time()
        end, period = began + request["seconds"], request["callers"] / request["rate"]
        done = failed = 0

        async def caller(_number: int) -> None:
            nonlocal done, failed
            due = began
            while max(due, trio.current_time()) < end:
                await trio.sleep_until(due)
                due += period
                try:
                    await random.choice(operations)(store, random.randrange(DISTINCT_KEYS), value)
                    done += 1
                except (NoLeader, LeaseLost):
                    # A long run outlasts a stall of the machine.
                    failed += 1
            await trio.sleep_until(end)

        await TRIO.run_all(caller, request["callers"])
        seconds = trio.current_time() - began
        return {"done": done, "failed": failed, "seconds": seconds, "history_full": await self._is_history_full(store)}

    async def _is_history_full(self, store: Store) -> bool:
        """It is when the store has dropped the first change."""
        try:
            await anext(aiter(store.watch(after=self._first_revision)))
        except HistoryGone:
            return True
        return False
