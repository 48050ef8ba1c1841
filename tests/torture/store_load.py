"""The load on the store: that of ``tests.store.workload``, with bursts of writes and with locks held through faults."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import trio

from tests.processes.store_user import OnTrio
from tests.store.workload import LOCKS, TTL
from trio_raft import NotLeader, StorageFull
from trio_raft.store import Add, Delete, LeaseLost, Lock, Put

FIRST_REVISION = f"{0:016x}-{0:016x}"
"""Of an empty store."""

DISK_FULL = (StorageFull, NotLeader)
"""What a write and a read raise in a member whose disk is full."""

PACE = 0.25
"""Average seconds between two steps of each task."""

BURST = 6
"""So many writes begin in one turn of the event loop, so that the store sends them as one batch."""

BURST_KEYS, BURST_TOTAL = "burst/", "bursts"
"""Each write of a burst puts a key with this prefix, and adds 1 to this counter."""

PADDING = Delete("absent/" + "x" * 500)
"""It makes a write larger in the log, and changes nothing. So the log needs a new file while a disk is full."""

CHECK_SECONDS = 0.05
"""A holder calls ``check`` this often."""

SECONDS_AFTER_OUTAGE = 1.0
"""A holder stays up to so long after a slow write. A cluster that forgot its lease would grant the lock meanwhile."""


class Client(OnTrio):
    """A user outside the cluster. It outlives all faults."""

    lock_name = "mutex"

    def steps(self) -> list[Callable[[], Awaitable[None]]]:
        return [*super().steps(), self.burst]

    async def work(self) -> None:
        """Repeat all steps until this is cancelled."""

        async def repeat(step: Callable[[], Awaitable[None]]) -> None:
            while True:
                with suppress(*DISK_FULL):
                    await self.repeat(step, lambda: False)

        async with trio.open_nursery() as nursery:
            for step in self.steps():
                nursery.start_soon(repeat, step)

    async def burst(self) -> None:
        async def write(key: str) -> None:
            value = self.new_id()
            changes = [Put(key, value), Add(BURST_TOTAL), PADDING]
            with suppress(*DISK_FULL):
                await self.call(value, "burst", key, partial(self.store.commit, changes))

        async with trio.open_nursery() as nursery:
            for number in range(BURST):
                nursery.start_soon(write, f"{BURST_KEYS}{number}")

    async def use_lock(self) -> None:
        """Unlike the inherited step, this holder goes on calling ``check`` while its write waits for the cluster."""
        name, asked, ttl, lock = self.lock_name, self.now(), self.random.choice(self.lock_ttls), None

        async def write() -> None:
            key, value = f"fenced/{name}", self.new_id()
            put = partial(self.store.put, key, value, holding=lock)
            with suppress(*DISK_FULL):
                await self.call(value, "fenced", key, put, token=lock.token)

        with suppress(LeaseLost):
            async with self.store.lock(name, ttl=ttl, limit=LOCKS[name]) as lock, trio.open_nursery() as nursery:
                nursery.start_soon(self._note_checks, name, lock, asked)
                for _ in range(self.random.choice([1, 2, 3])):
                    await self.rest()
                    began = self.now()
                    await write()
                    await self.sleep(min(self.now() - began, SECONDS_AFTER_OUTAGE))
                nursery.cancel_scope.cancel()
        if lock is not None and self.random.random() < 0.3:
            await self.rest()
            await write()  # As a holder that was paused, and does not know that its time is over.

    async def _note_checks(self, name: str, lock: Lock, asked: float) -> None:
        with suppress(LeaseLost):
            while True:
                # The time is read first: the check then covers it, even if the process is paused in between.
                time = self.now()
                lock.check()
                self.note("held", time=time, lock=name, token=lock.token, asked=asked)
                await self.sleep(CHECK_SECONDS)


class Member(Client):
    """A user in the process of a member. It dies with each power cut, and leaves its locks and jobs behind.

    It keeps away from the clients' lock, which would otherwise belong to a dead holder most of the time.
    """

    lock_name = "pair"
    lock_ttls = (TTL,)

    def steps(self) -> list[Callable[[], Awaitable[None]]]:
        return [self.burst, self.use_lock, self.take_job]
